"""Access control: who a caller is, and what the caller may do.

1. This package decides, and `service` asks it before each call. It knows no procedure, but only
   operations on ranges of keys.
2. With a policy, whatever no rule allows is denied. Without one, a node on loopback serves only the
   users that `local_users` names. Operators may do everything.
3. A refusal is a `RequestError`, whose text says what the caller lacks.
"""

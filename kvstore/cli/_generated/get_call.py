# Generated from kv.x and rpc_msg.x by `make generate`.
"""The fixed parts of a call of KV_GET and of its reply. Offsets count from the end of the xid."""

BEFORE_KEY = bytes.fromhex("00000000 00000002 31230010 00000001 00000002 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000 00000000")
"""The call between xid and key: no credentials, and a request header with all defaults."""

AFTER_KEY = bytes.fromhex("00000000 00000000")
"""The rest of the call, which asks for the newest revision."""

SUCCESS = bytes.fromhex("00000001 00000000 00000000 00000000 00000000")
"""The start of a reply that has a result."""

OUTCOME_OFFSET = 72
"""Where `FOUND` or `NOT_FOUND` begins, in bytes."""

FOUND = bytes.fromhex("00000000 00000000")
"""A reply header's empty list of extensions, and KV_OK. The item's key and value follow."""

NOT_FOUND = bytes.fromhex("00000000 00000001")
"""A reply header's empty list of extensions, and KV_NOT_FOUND."""

"""Accounts with passwords, and a clock for the expiry of their tokens."""

from kvstore.kvd.access.accounts import hash_password

ACCOUNTS = {"app": hash_password("secret"), "a.b-c_d": hash_password("sécret")}


class Clock:
    now = 1_000_000.5

    def __call__(self) -> float:
        return self.now

"""The time of a put, a get and a hot-key hit with the C library, and with hiredis and Redis."""

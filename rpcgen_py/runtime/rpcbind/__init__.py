"""rpcbind: finding servers and registering them (RFC 1833).

`locate` finds a server on a known host or on the local networks. `listing` returns all services of
a host. `registration` keeps a running server registered, or one of several. `client` is the
connection to one rpcbind, and `portmapper` is a server for hosts that have none.
"""

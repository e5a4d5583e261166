"""Sockets for clients and servers: resolving, connecting, waiting and TLS. No calls are made here."""

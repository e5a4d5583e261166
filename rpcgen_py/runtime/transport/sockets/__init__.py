"""Sockets for clients and servers: resolving, connecting, waiting and TLS."""

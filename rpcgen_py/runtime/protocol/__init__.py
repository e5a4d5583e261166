"""The client and server sides of the protocol, without sockets, threads, loops or clocks."""

"""TLS over blocking sockets."""

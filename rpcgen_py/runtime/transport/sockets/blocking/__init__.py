"""What blocking sockets need in addition."""

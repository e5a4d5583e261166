"""What a service consists of: programs, versions and procedures, handlers, and their context."""

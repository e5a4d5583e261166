"""Programs, versions and procedures, and the base classes and context of their handlers."""

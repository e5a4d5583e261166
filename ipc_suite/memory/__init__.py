"""Data in shared memory."""

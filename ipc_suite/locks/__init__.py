"""Locks and barriers that keep working when a process dies."""

"""Helpers that start, fork and interrupt processes."""

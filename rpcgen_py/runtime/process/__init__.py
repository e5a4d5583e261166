"""Process-wide support: stop signals, cleanup after cancellation, output and reloaded files."""

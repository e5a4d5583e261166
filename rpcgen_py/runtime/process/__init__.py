"""Process-wide support: stop signals, cleanup after cancellation, logs and reloaded files."""

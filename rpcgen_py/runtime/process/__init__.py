"""What the runtime needs from its process: signals, cancellation, logs and reloaded files."""

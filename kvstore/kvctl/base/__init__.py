"""Code that the commands share: options, connections, output, files and child processes."""

"""What the commands share: options, connections, output, exit codes, files and child processes."""

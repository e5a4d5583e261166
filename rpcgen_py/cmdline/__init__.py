"""The parser, options and output that all commands share."""

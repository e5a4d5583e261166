"""The share of reads with a maximum age that hit, next to each kind of node."""

"""Data in files that several processes read and write."""

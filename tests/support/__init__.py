"""Helpers for the tests of all packages. They import nothing from the other test directories."""

"""From the resolved form (`ir`) to the text of a Python module."""

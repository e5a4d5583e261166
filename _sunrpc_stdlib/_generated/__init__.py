"""Output of tools/generate_names.py; regenerated and compared by the tests."""

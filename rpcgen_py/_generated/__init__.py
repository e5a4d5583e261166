"""Output of .ci/generate_names.py; regenerated and compared by the tests."""

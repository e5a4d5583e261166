"""Output of tools/generate_get_call.py; regenerated and compared by the tests."""

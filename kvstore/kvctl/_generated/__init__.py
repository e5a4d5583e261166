"""Output of tools/generate_quick_calls.py; regenerated and compared by the tests."""

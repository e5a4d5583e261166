"""The same random calls of kv.x to both engines, whose answers must be the same."""

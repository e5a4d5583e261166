"""Output of rpcgen-py for kv.x and admin.x; regenerated and compared by the tests."""

"""A test that sends the same random requests to kvd and to etcd, and compares all answers."""

"""Everyday workloads on many keys, with real clients, beside etcd."""

"""The clients. This folder has the parts that `blocking` and `aio` share, and `connect`."""

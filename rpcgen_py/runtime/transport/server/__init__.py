"""The servers. This folder has the rules that `blocking` and `aio` share."""

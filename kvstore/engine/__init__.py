"""The two engines that keep the data: `cluster`, with our own Raft, and `etcd`.

The service knows them as `interface.Engine`. `results` and `errors` define what its methods return
and raise.
"""

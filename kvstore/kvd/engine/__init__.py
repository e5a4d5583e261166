"""The two engines that keep the data: `cluster`, with our own Raft, and `etcd`.

The service knows them by the protocols in `interface`. `results` and `errors` define what their
methods return and raise. `addresses`, `memory` and `histogram` describe a node's addresses, its
shares of memory and its latencies, also for the packages above.
"""

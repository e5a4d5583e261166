"""Clusters on one host, for experiments and tests (`kvctl cluster`).

The rules:

1. A cluster has one directory for data, logs and pids. `wipe` deletes only what the cluster made.
2. Signals are sent only to the cluster's own nodes. A node's process keeps its pid file locked, so
   no other process is mistaken for it.
3. Every call is safe to repeat. If a call fails or is interrupted, it stops the processes that it
   has started, unless they are a working majority.
"""

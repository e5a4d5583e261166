"""Connections between nodes: Raft messages, snapshots and forwarded calls.

- A connection carries only hellos until both nodes have proved that they hold the cluster key.
- Sending a Raft message never blocks. Messages are sent in order, with one write per iteration of
  the event loop. A message that cannot be sent is dropped, and the Raft core is notified.
- Snapshots and forwarded calls have their own connection, so that they never delay a heartbeat.
- When the other node restarts, the connection is closed and a new one is opened.
- A client's call is not forwarded again once any part of it may have been sent.
"""

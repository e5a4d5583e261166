"""The drivers, which run the calls on sockets, and the reads from shared memory.

A driver performs the steps that a flow yields, and owns the connections and the background threads
or tasks. The calls decide what to send, where to send it, and when to give up.
"""

"""The node's side of the hot-key cache: it creates the segment, and decides what readers see.

`kvstore.hotcache` has the segment's layout, the reader, and the guarantees that both sides keep.
Only `node_segment` uses real shared memory, so a simulator can run the rest.
"""

"""One member of the cluster, without sockets, threads, files or an event loop.

- `interfaces` connects it to everything outside, which a simulator can replace.
- A client gets the response to a change after this member has committed and applied it.
- A read sees every change that any member acknowledged before the read started.
- A key's copy in shared memory is invalidated before any client learns that the key changed.
- All calls are made in one thread, and none of them blocks.
"""

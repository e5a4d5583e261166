"""Simulated programs that use the real `AsyncStore`, and the cluster that serves them.

    program ─► AsyncStore ─► virtual_rpc ─► KvService ─► forwarder ─► simulated node
       └──── compares each result with the model, through the `ledger`

The programs are in `applications`, `watching_programs` and `lease_programs`. `cluster` chooses and
runs them, on the event loops of `virtual_loop`.
"""

"""The calls, without I/O: what each one sends and returns, and how it is queued and retried.

A call is a description or a generator of steps (`kvstore.client.base.flow`). It never touches a
socket or sleeps, so both clients share it, and tests can script each step.
"""

"""Recording and decoding of RPC messages.

    readers     reads messages and values from files
    forwarder   forwards connections, and records their messages
    decoder     decodes messages to calls and replies, with the types of `.x` files
    formatters  formats calls and replies as text and JSON

The data may be corrupt or incomplete. Each unreadable part becomes a `DecodingProblem`, and the
rest is still decoded.
"""

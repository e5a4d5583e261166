"""The wire format (RFC 5531): records on a stream, calls and replies as bytes, and addresses."""

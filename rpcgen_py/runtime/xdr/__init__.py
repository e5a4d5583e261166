"""XDR (RFC 4506): primitives for generated codecs, and a codec for types known at run time."""

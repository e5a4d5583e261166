"""XDR (RFC 4506): what generated codecs call, and a codec for types known only at run time."""

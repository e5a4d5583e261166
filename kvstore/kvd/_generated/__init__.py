"""Output of rpcgen-py and protoc that only nodes use; regenerated and compared by the tests."""

# The compiler's modules look for the files that they include in their own package.
from kvstore._generated import kv as kv

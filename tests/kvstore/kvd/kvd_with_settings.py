"""A kvd that accepts settings that have no command-line option."""

import json
import sys
from collections.abc import Sequence
from dataclasses import replace

import kvstore.kvd.server.main as kvd
from kvstore.kvd import entry_point
from kvstore.kvd.server import rpc_server
from kvstore.kvd.server.options import KvdOptions, parse


def main() -> int:
    """Run a node. The first argument is a JSON object with fields of its `NodeConfig`.

    The object may also have `max_bytes`, for the limits of the RPC server.
    """
    settings = json.loads(sys.argv.pop(1))
    rpc_server.MAX_BYTES = settings.pop("max_bytes", rpc_server.MAX_BYTES)

    def parse_with_settings(arguments: Sequence[str] | None) -> KvdOptions:
        options = parse(arguments)
        return options._replace(config=replace(options.config, **settings))

    kvd.parse = parse_with_settings
    return entry_point.kvd()


if __name__ == "__main__":
    sys.exit(main())

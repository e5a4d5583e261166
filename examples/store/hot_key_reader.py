"""An application that reads one key many times, from the shared memory of a node on this host.

    $ eval "$(kvctl cluster start)"
    $ kvctl put colour red
    $ python3 hot_key_reader.py colour
    colour: red
    9998 of 10000 reads came from shared memory, and the median read took 2.0 µs

The figures vary. The first reads are RPC calls, from which the node learns that the key is hot.
"""

import statistics
import sys
import time
from argparse import ArgumentParser

import kvstore

READS = 10_000


def main() -> None:
    """Read from the cluster that KVCTL_SERVER names."""
    parser = ArgumentParser(description="Read a key many times, from shared memory if possible.")
    parser.add_argument("key")
    key = parser.parse_args().key
    durations = []
    try:
        with kvstore.connect(local_cache=True) as store:
            for _ in range(READS):
                start = time.perf_counter()
                # The value is at most a second old, whichever node runs on this host.
                item = store.get(key, max_age=1)
                durations.append(time.perf_counter() - start)
            print(f"{key}: {item.text if item else 'no such key'}")
            print(
                f"{store.cache.hits} of {READS} reads came from shared memory,",
                f"and the median read took {statistics.median(durations) * 1e6:.1f} µs",
            )
            if store.cache.reason:  # for example, no node runs on this host
                print(store.cache.reason)
    except kvstore.KvError as error:
        sys.exit(f"hot_key_reader.py: {error}")


if __name__ == "__main__":
    main()

"""A program that reads one key many times, from the shared memory of a node on this host.

    $ eval "$(kvctl cluster start)"
    $ kvctl put colour red
    $ python3 hot_key_reader.py colour
    colour: red
    9998 of 10000 reads came from shared memory

The count varies. The first reads are calls, from which the node learns that the key is hot.
"""

import sys
from argparse import ArgumentParser

import kvstore

READS = 10_000


def main() -> None:
    """Read from the cluster that KVCTL_SERVER names."""
    parser = ArgumentParser(description="Read a key many times, from shared memory if possible.")
    parser.add_argument("key")
    key = parser.parse_args().key
    try:
        with kvstore.connect(local_cache=True) as store:
            for _ in range(READS):
                # Each read sees every acknowledged change, if the hosts' clocks run at nearly the
                # same speed. So you need no copy of your own.
                item = store.get(key, consistency="lease")
            print(f"{key}: {item.text if item else 'no such key'}")
            print(f"{store.cache.hits} of {READS} reads came from shared memory")
            if store.cache.reason:  # for example, no node runs on this host
                print(store.cache.reason)
    except kvstore.KvError as error:
        sys.exit(f"hot_key_reader.py: {error}")


if __name__ == "__main__":
    main()

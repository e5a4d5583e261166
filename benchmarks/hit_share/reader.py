"""An application that reads one key until it is killed. `reader.c` does the same in C.

    python reader.py SERVERS KEY MAX_AGE_MS READS PAUSE_US

It pauses after each batch of `READS` gets, and prints a line that `applications.Batch` describes.
"""

import sys
import time

import kvstore

TIMEOUT = 15
"""Seconds for a get. After an election, etcd 3.4 can hold up reads for longer than the default."""


def main() -> None:
    """Read the key, which must exist. Exit if a get fails."""
    servers, key, max_age_ms, reads, pause_us = sys.argv[1:]
    max_age, batch = int(max_age_ms) / 1e3, range(int(reads))
    with kvstore.connect(servers, local_cache=True, timeout=TIMEOUT) as store:
        while True:
            old_hits, start = store.cache.hits, time.monotonic()
            for _ in batch:
                item = store.get(key, max_age=max_age)
            end = time.monotonic()
            assert item is not None
            print(start, end, store.cache.hits - old_hits, item.text.strip(), flush=True)
            time.sleep(int(pause_us) / 1e6)


if __name__ == "__main__":
    main()

"""A command that sends the same random requests to kvd and to etcd, and compares all answers.

    python -m tests.kvstore.kvd.api.etcd_compat.against_etcd --requests 100000 --seed 7

It stops at the first answer that is neither etcd's nor an error in docs/store/etcd-api.md.
"""

import argparse
import sys
from collections import Counter

from tests.kvstore.kvd.api.etcd_compat.against_etcd.clients import DifferenceError
from tests.kvstore.kvd.api.etcd_compat.against_etcd.runner import compare_stores
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import (
    NO_ETCD,
    find_etcd,
    new_etcd,
    new_kvd,
)

REQUESTS_PER_SEED = 2500
"""After this many requests, the run continues with new stores and the next seed."""


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--requests", type=int, default=10_000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--mutant", help="plant a bug of mutants.py in kvd")
    options = parser.parse_args()
    executable = find_etcd()
    if executable is None:
        parser.error(NO_ETCD)
    counts: Counter[str] = Counter()
    for seed, sent in enumerate(range(0, options.requests, REQUESTS_PER_SEED), options.seed):
        count = min(REQUESTS_PER_SEED, options.requests - sent)
        with new_kvd(options.mutant) as kvd, new_etcd(executable) as etcd:
            try:
                compare_stores(kvd, etcd, seed, count, counts)
            except DifferenceError as error:
                print(f"seed {seed}: {error}", *error.__notes__, sep="\n")
                print(f"To repeat it: {parser.prog} --seed {seed} --requests {count}")
                return 1
    for name, count in sorted(counts.items()):
        print(f"{name}: {count:,}")
    return 0


if __name__ == "__main__":
    sys.exit(main())

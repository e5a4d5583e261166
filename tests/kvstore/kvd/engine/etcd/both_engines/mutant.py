"""A kvd with a planted bug, which the comparison must find: its counts ignore the filters."""

import sys

import pytest

from kvstore.kvd import entry_point

if __name__ == "__main__":
    pytest.MonkeyPatch().setattr("kvstore.kvd.engine.etcd.key_space.has_filters", lambda _: False)
    sys.exit(entry_point.kvd())

"""The cache of the `struct` methods that generated codecs use."""

from rpcgen_py.runtime.xdr.primitives import Packers, Unpackers


def test_usual_lengths_stay_cached() -> None:
    packers = Packers("", "s", "")
    for _ in range(2):  # the cache may be nearly full at first
        methods = [packers[n] for n in range(4096)]
    assert all(packers[n] is method for n, method in enumerate(methods))


def test_all_tables_share_one_limit() -> None:
    tables: list[Packers | Unpackers] = [Packers("", "s", "") for _ in range(4)]
    tables += [Unpackers("I") for _ in range(4)]
    for n in range(4096):
        for table in tables:
            table[n]
        assert sum(map(len, tables)) <= 16_384

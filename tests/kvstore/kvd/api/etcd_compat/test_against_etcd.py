"""The same random requests to kvd and to etcd 3.5. To try others, set SUNRPC_KV_SEED."""

import os
import re
import signal
import sys
from importlib.util import find_spec
from subprocess import STDOUT

import pytest

from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.cluster import ROOT, started
from tests.kvstore.kvd.api.etcd_compat.against_etcd.refusals import (
    CAUSES,
    documented_errors,
    listed_refusal,
)
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import NO_ETCD, find_etcd
from tests.support.plugins.machine import require
from tests.support.plugins.operation_counts import operation_counts

SEED = int(os.environ.get("SUNRPC_KV_SEED") or 0)

COMPLAINTS = {
    "compare lease ids without their sign": r"\n[-+]succeeded: true",
    "count only the keys that pass the filters": r"\n-count: ",
    "split a revision between responses": "an earlier header has reported as complete",
}
"""The mutants, and patterns for the difference that each one causes."""


def compare_with_etcd(*options: str) -> tuple[int, str]:
    """Run the comparison, and return its exit code and output.

    It needs a process of its own, because other tests fork, which gRPC does not allow.
    """
    require("large /dev/shm")  # the stores keep their data there
    if find_etcd() is None:
        pytest.skip(NO_ETCD)
    if find_spec("grpc") is None:
        pytest.skip("needs grpcio")
    module = "tests.kvstore.kvd.api.etcd_compat.against_etcd"
    with started(sys.executable, "-m", module, *options, cwd=ROOT, stderr=STDOUT) as process:
        try:
            output, _ = process.communicate(timeout=600)
        finally:  # after Ctrl-C, let it stop its stores and remove their files
            process.send_signal(signal.SIGINT)
            process.wait(60)
    return process.returncode, output


@pytest.mark.deep
def test_answers_are_those_of_etcd() -> None:
    exit_code, output = compare_with_etcd("--requests=2500", f"--seed={SEED}")
    if exit_code:
        pytest.fail(output, pytrace=False)
    for name, count in re.findall(r"^(.* compared with etcd): (.*)$", output, re.MULTILINE):
        operation_counts[name] += int(count.replace(",", ""))


@pytest.mark.deep
@pytest.mark.parametrize("mutant", COMPLAINTS)
def test_mutant_is_detected(mutant: str) -> None:
    exit_code, output = compare_with_etcd("--requests=2500", "--seed=3", f"--mutant={mutant}")
    assert exit_code == 1, output
    assert re.search(COMPLAINTS[mutant], output), output


def test_each_cause_has_a_documented_error() -> None:
    assert CAUSES.keys() <= set(documented_errors())


def test_no_error_excuses_an_ordinary_request() -> None:
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", range_end=b"b", limit=1))
    request = pb.TxnRequest(compare=[pb.Compare(key=b"a", range_end=b"b")], success=[put, read])
    all_errors = " ".join(documented_errors())
    assert listed_refusal(all_errors, request, lambda _: pb.RangeResponse()) == ""

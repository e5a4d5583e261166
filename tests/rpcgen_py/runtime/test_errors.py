"""The text of errors, peers and addresses, and whether a failed call may have been executed."""

import copy
import pickle
from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rpcgen_py import expect
from rpcgen_py.errors import StatusError
from rpcgen_py.runtime import errors
from rpcgen_py.runtime._generated.rpc_msg import (
    accept_stat,
    accepted_data_default,
    accepted_data_PROG_MISMATCH,
    auth_stat,
)
from rpcgen_py.runtime.wire.address import MAX_UNIX_PATH, Address, parse_address
from sunrpc_calc._generated.calc import (
    answer,
    answer_CALC_DIVISION_BY_ZERO,
    answer_CALC_OK,
    answer_default,
    operands,
)

if TYPE_CHECKING:
    from decimal import Decimal

pytestmark = pytest.mark.core

CLASSES = [
    value
    for value in vars(errors).values()
    if isinstance(value, type) and issubclass(value, errors.RpcError)
]


@pytest.mark.parametrize("error", CLASSES)
def test_docstring_agrees_with_executed(error: type[errors.RpcError]) -> None:
    """Check that each error's docstring agrees with its `executed` attribute."""
    assert error.__doc__ is not None
    text = " ".join(error.__doc__.split())
    if error is errors.RpcError:
        return
    is_unexecuted = "not executed" in text
    is_unknown = "may have been executed" in text or "executed in part" in text
    assert is_unexecuted != is_unknown, text
    assert error.executed == ("no" if is_unexecuted else "unknown")


@pytest.mark.parametrize("error", CLASSES)
def test_os_errors_mean_not_executed(error: type[errors.RpcError]) -> None:
    """Check that it is safe to retry a call after a ConnectionError or TimeoutError."""
    assert error.executed == "no" or not issubclass(error, OSError)


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        (TimeoutError, errors.SendTimeout("too late")),
        (ConnectionError, errors.ConnectionClosedError("closed")),
        (ConnectionError, errors.ConnectError("tcp://a:1: Connection refused")),
    ],
)
def test_standard_errors_keep_their_text(kind: type[OSError], error: Exception) -> None:
    error.add_note("note")
    pickled = pickle.loads(pickle.dumps(error))  # noqa: S301 (our own data)
    for duplicate in (error, copy.copy(error), pickled):
        assert isinstance(duplicate, kind)
        assert (str(duplicate), vars(duplicate)) == (str(error.args[0]), vars(error))
        assert type(duplicate) is type(error)


def test_registration_error_begins_with_its_message() -> None:
    error = errors.AlreadyRegisteredError("registered at 127.0.0.1:1", 300, 1, "127.0.0.1:1")
    assert str(error) == "registered at 127.0.0.1:1"


def test_auth_stat_matches_protocol() -> None:
    """Compare `AuthStat` with the protocol's enum, except for AUTH_OK, which is not an error."""
    assert {member.name: member.value for member in errors.AuthStat} == {
        member.name: member.value for member in auth_stat if member is not auth_stat.AUTH_OK
    }


def test_expected_arm_is_returned() -> None:
    result: answer = answer_CALC_OK(5)
    assert expect(result, answer_CALC_OK).value == 5


@pytest.mark.parametrize(
    ("result", "status", "text"),
    [
        (answer_CALC_DIVISION_BY_ZERO(), 1, "the server returned 1"),
        (answer_default(9, "odd"), 9, "the server returned 9"),
    ],
)
def test_unexpected_arm_raises_its_status(result: answer, status: int, text: str) -> None:
    with pytest.raises(StatusError, match=f"^{text}$") as excinfo:
        expect(result, answer_CALC_OK)
    assert (excinfo.value.status, excinfo.value.result) == (status, result)
    assert str(copy.copy(excinfo.value)) == text


def test_status_is_found_despite_unresolvable_hints() -> None:
    class FakeArm:
        status: int = 7
        amount: Decimal

    with pytest.raises(StatusError, match=r"^the server returned 7$"):
        expect(FakeArm(), answer_CALC_OK)


def test_enum_status_is_shown_by_name() -> None:
    with pytest.raises(StatusError, match=r"returned PROC_UNAVAIL \(3\)"):
        expect(accepted_data_default(accept_stat.PROC_UNAVAIL), accepted_data_PROG_MISMATCH)


@pytest.mark.parametrize(
    "error",
    [
        errors.ProgramMismatchError(1, 2),
        errors.RpcMismatchError(2, 3),
        errors.AuthError(5),
        errors.BadResultError("GREET", "too long", ("name",)),
        errors.ReplyTimeout("no reply"),
    ],
)
def test_errors_can_be_pickled(error: errors.RpcError) -> None:
    copied = pickle.loads(pickle.dumps(error))  # noqa: S301 (our own data)
    assert (type(copied), str(copied), vars(copied)) == (type(error), str(error), vars(error))


def test_repr_of_codec_error_names_field() -> None:
    with pytest.raises(errors.XdrError) as caught:
        operands(1, 1 << 40).to_xdr()
    assert repr(caught.value) == f"XdrError({caught.value.detail!r}, ('b',))"


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("tcp://localhost:9001", Address("tcp", "localhost", 9001)),
        ("localhost:9001", Address("tcp", "localhost", 9001)),
        ("udp://192.0.2.1:0", Address("udp", "192.0.2.1", 0)),
        ("[::1]:9001", Address("tcp", "::1", 9001)),
        ("tcp://[fe80::1%eth0]:65535", Address("tcp", "fe80::1%eth0", 65535)),
        ("udp://[fe80::1%25eth0]:1", Address("udp", "fe80::1%eth0", 1)),
        ("udp://[fe80::1%25]:1", Address("udp", "fe80::1%25", 1)),
        ("tcp://:9001", Address("tcp", "", 9001)),
        ("unix:///run/x.sock", Address("unix", path="/run/x.sock")),
        ("unix:///a:b", Address("unix", path="/a:b")),
        ("unix://@x", Address("unix", path="@x")),
    ],
)
def test_address_is_parsed(text: str, address: Address) -> None:
    assert parse_address(text) == address
    assert parse_address(str(address)) == address


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("localhost", "port"),
        ("tcp://localhost", "port"),
        ("tcp://localhost:", "port"),
        ("tcp://localhost:65536", "port"),
        ("tcp://localhost:-1", "port"),
        ("tcp://localhost:٣", "port"),
        ("tcp://localhost:http", "port"),
        ("tcp://::1:9001", "brackets"),
        ("http://localhost:80", "transport"),
        ("unix:/run/x.sock", "unix://"),
        ("tcp:/localhost:9001", "tcp://"),
        ("unix://relative", "absolute"),
        ("unix://", "absolute"),
        ("unix:///a\0b", "NUL"),
        ("unix:///" + "x" * MAX_UNIX_PATH, f"{MAX_UNIX_PATH} bytes"),
        ("", "port"),
    ],
)
def test_invalid_address_is_rejected(text: str, word: str) -> None:
    with pytest.raises(ValueError, match=word) as excinfo:
        parse_address(text)
    assert repr(text) in str(excinfo.value)


@pytest.mark.core(False)
@given(st.text(max_size=30))
def test_random_text_is_parsed_or_rejected(text: str) -> None:
    try:
        address = parse_address(text)
    except ValueError:
        return
    assert parse_address(str(address)) == address

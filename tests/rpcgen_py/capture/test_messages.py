"""The recorder of `rpcgen-py trace`, and Kerberos-protected messages."""

from collections.abc import Callable
from typing import Any

import pytest

from rpcgen_py.capture.decoder import (
    DecodedCall,
    DecodedReply,
    DecodingProblem,
    MessageDecoder,
    Programs,
    RecordedMessage,
    TrafficFlow,
)
from rpcgen_py.capture.formatters import message_to_dict
from rpcgen_py.capture.forwarder import Recorder
from rpcgen_py.compiler.frontend import load
from rpcgen_py.runtime._generated.rpc_msg import opaque_auth, pack_opaque_auth
from rpcgen_py.runtime._generated.rpcsec_gss import (
    rpc_gss_cred,
    rpc_gss_integ_data,
    rpc_gss_proc,
)
from tests.rpcgen_py.capture.calc import CALC, call, reply
from tests.rpcgen_py.runtime.wire.messages import record

LARGE_SIZE = 16_000_000

RPCSEC_GSS = 6


def make_recorder(
    on_exchange: Callable[[DecodedCall, DecodedReply | None], object],
    on_problem: Callable[[str], object],
) -> Recorder:
    return Recorder(Programs(load([CALC])), on_exchange, on_problem)


def test_recording_stops_at_invalid_data() -> None:
    exchanges: list[tuple[int, bool]] = []
    problems: list[str] = []
    recorder = make_recorder(
        lambda call, reply: exchanges.append((call.xid, reply is not None)), problems.append
    )
    flow = TrafficFlow("tcp", "client", "server")
    tls_message = bytes.fromhex("16030100") + bytes(500)
    recorder.add(flow, record(call(1)) + record(call(2)) + tls_message, time=1.0)
    recorder.add(flow, record(call(3)), time=2.0)
    recorder.add(flow.reverse(), record(reply(1)), time=3.0)
    recorder.finish(flow)
    assert exchanges == [(1, True), (2, False)]
    (problem,) = problems
    assert problem.startswith("tcp client to server: the rest is not shown: TLS instead of RPC")


def test_too_many_pending_calls_are_all_reported() -> None:
    """Exceed the recorder's 256 MiB limit on calls that are waiting for a reply."""
    calls: list[int] = []
    recorder = make_recorder(
        lambda call, _: calls.append(call.recorded.flow.connection), lambda _: None
    )
    data = call(1) + bytes(LARGE_SIZE)
    flows = [TrafficFlow("udp", "client", "server", connection=number) for number in range(20)]
    for flow in flows:
        recorder.add(flow, data, time=1.0)
    assert calls == [0, 1, 2, 3]  # only the newest 16 fit
    for flow in flows:
        recorder.finish(flow)
    assert calls == list(range(20))


def test_datagram_of_other_protocol_is_reported() -> None:
    problems: list[str] = []
    recorder = make_recorder(lambda *_: None, problems.append)
    recorder.add(TrafficFlow("udp", "client", "server"), b"x" * 40, time=1.0)
    assert problems == ["message 0x78787878 is neither a call nor a reply"]


def decode_exchange(body: bytes, arguments: bytes, result: bytes) -> list[dict[str, Any]]:
    """Decode an ADD call and its reply, and return both as JSON objects.

    `body` is the body of the call's RPCSEC_GSS credential.
    """
    credential = pack_opaque_auth(opaque_auth(RPCSEC_GSS, body))
    verifier = pack_opaque_auth(opaque_auth(RPCSEC_GSS, b"checksum"))
    decoder, flow = MessageDecoder(Programs(load([CALC]))), TrafficFlow("tcp", "client", "server")
    # A call has 6 words before its credential. A reply has 3 before its verifier, then SUCCESS.
    call_data = call(1)[:24] + credential + verifier + arguments
    reply_data = reply(1)[:12] + verifier + bytes(4) + result
    messages = [
        decoder.decode(RecordedMessage(flow, call_data)),
        decoder.decode(RecordedMessage(flow.reverse(), reply_data)),
    ]
    return [
        message_to_dict(message) for message in messages if not isinstance(message, DecodingProblem)
    ]


def kerberos_credential(service: int, procedure: int = 0) -> bytes:
    credential = rpc_gss_cred(vers=1, proc=procedure, seq_num=7, service=service, handle=b"handle")
    return credential.to_xdr()


PLAIN = call(1)[40:], reply(1)[24:]
"""The arguments and the result of an ADD call, without the headers."""


@pytest.mark.parametrize(("service", "name"), [(1, "krb5"), (2, "krb5i")])
def test_kerberos_without_encryption_is_decoded(service: int, name: str) -> None:
    sequence = (7).to_bytes(4)
    signed = [rpc_gss_integ_data(sequence + data, b"checksum").to_xdr() for data in PLAIN]
    call_json, reply_json = decode_exchange(
        kerberos_credential(service), *(signed if service == 2 else PLAIN)
    )
    assert call_json["credential"] == {"flavor": "RPCSEC_GSS", "protection": name}
    assert (call_json["arguments"], reply_json["result"]) == ({"a": 1, "b": 2}, 3)
    assert "arguments_note" not in call_json


def test_encrypted_arguments_have_note() -> None:
    for credential, note in (
        (kerberos_credential(3), "encrypted by Kerberos (krb5p)"),
        (
            kerberos_credential(0, rpc_gss_proc.RPCSEC_GSS_INIT),
            "sets up or ends a security context",
        ),
    ):
        call_json, reply_json = decode_exchange(credential, b"\0\0\0\4\xff\xff\xff\xff", bytes(4))
        assert call_json["arguments"] == {"base64": "AAAABP////8="}
        assert (call_json["arguments_note"], reply_json["result_note"]) == (note, note)

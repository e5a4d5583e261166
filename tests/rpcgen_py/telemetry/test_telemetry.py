"""The hooks for traces, logs and metrics of calls."""

import asyncio
import io
import logging
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from prometheus_client import CollectorRegistry

from rpcgen_py import AsyncServer, Hook, Server, connect, connect_async
from rpcgen_py.runtime.errors import ProcedureUnavailableError, RemoteSystemError
from rpcgen_py.telemetry import CallIds, LogCalls, PrometheusMetrics, SlowCalls, Tracing
from sunrpc_calc._generated.calc import (
    CALC_PROG,
    CALC_V1,
    CALC_V1AsyncClient,
    CALC_V1AsyncServer,
    CALC_V1Client,
    CALC_V1Server,
    operands,
)
from sunrpc_calc.service import Calculator1


@pytest.fixture
def connected_client() -> Callable[..., object]:
    """Return a context manager that yields a client. It takes server hooks and `client_hooks`."""

    @contextmanager
    def connected_client(
        *hooks: Hook, client_hooks: tuple[Hook, ...] = ()
    ) -> Iterator[CALC_V1Client]:
        with Server(hooks=hooks) as server:
            server.add(Calculator1())
            address = server.listen("tcp://127.0.0.1:0")
            server.start()
            with CALC_V1Client(connect(address, hooks=client_hooks)) as client:
                yield client

    return connected_client


@pytest.fixture
def exporter() -> InMemorySpanExporter:
    return InMemorySpanExporter()


@pytest.fixture
def provider(exporter: InMemorySpanExporter) -> TracerProvider:
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return provider


def spans_by_kind(exporter: InMemorySpanExporter) -> dict[SpanKind, ReadableSpan]:
    spans = exporter.get_finished_spans()
    by_kind = {span.kind: span for span in spans}
    assert len(by_kind) == len(spans)
    return by_kind


@pytest.mark.logs_traceback("RemoteSystemError: on purpose")
def test_broken_telemetry_fails_no_call(
    connected_client: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    fail = Mock(side_effect=RemoteSystemError("on purpose"))  # as from an exporter that uses RPC
    monkeypatch.setattr("prometheus_client.Gauge.labels", fail)
    monkeypatch.setattr("opentelemetry.trace.NoOpTracer.start_span", fail)
    tracing = Tracing(tracer_provider=trace.NoOpTracerProvider())
    hooks = tracing, PrometheusMetrics(CollectorRegistry())
    with connected_client(*hooks, client_hooks=hooks) as client:
        assert client.ADD(operands(5, 3)) == 8
    assert fail.call_count == len(caplog.messages) == 4


def test_call_has_client_and_server_spans(
    connected_client: Any, provider: TracerProvider, exporter: InMemorySpanExporter
) -> None:
    hook = Tracing(CALC_PROG, tracer_provider=provider)
    tracer = provider.get_tracer("test")
    with (
        connected_client(hook, client_hooks=(hook,)) as client,
        tracer.start_as_current_span("page"),
    ):
        client.ADD(operands(5, 3))
    spans = spans_by_kind(exporter)
    client_span, server_span = spans[SpanKind.CLIENT], spans[SpanKind.SERVER]
    page = spans[SpanKind.INTERNAL]
    assert client_span.parent is not None
    assert page.context is not None
    assert client_span.parent.span_id == page.context.span_id
    assert server_span.parent is None  # ONC RPC cannot transmit the client's span
    xids = set()
    for span in (client_span, server_span):
        assert span.name == "CALC_PROG/ADD"
        assert span.status.status_code is StatusCode.UNSET
        attributes = dict(span.attributes or {})
        xids.add(attributes.pop("onc_rpc.xid"))
        ports = [attributes.pop(f"{side}.port", None) for side in ("client", "server")]
        assert len([port for port in ports if port]) == 1
        assert attributes.pop("client.address", "127.0.0.1") == "127.0.0.1"
        assert attributes == {
            "rpc.system.name": "onc_rpc",
            "rpc.method": "CALC_PROG/ADD",
            "rpc.status_code": "SUCCESS",
            "onc_rpc.program.name": "CALC_PROG",
            "onc_rpc.version": 1,
            "onc_rpc.procedure.name": "ADD",
            "onc_rpc.procedure.number": 1,
            "network.transport": "tcp",
            "server.address": "127.0.0.1",
        }
    assert len(xids) == 1


def test_error_is_on_both_spans(
    connected_client: Any, provider: TracerProvider, exporter: InMemorySpanExporter
) -> None:
    hook = Tracing(tracer_provider=provider)
    with connected_client(hook, client_hooks=(hook,)) as client, pytest.raises(RemoteSystemError):
        client.MULTIPLY(operands(2**31 - 1, 2))
    for span in spans_by_kind(exporter).values():
        assert span.name == "0x31230000/MULTIPLY"
        assert span.status.status_code is StatusCode.ERROR
        assert span.attributes is not None
        assert span.attributes["rpc.status_code"] == "SYSTEM_ERR"
        assert span.attributes["error.type"] == "RemoteSystemError"


def test_unknown_procedures_share_span_name(
    connected_client: Any, provider: TracerProvider, exporter: InMemorySpanExporter
) -> None:
    hook = Tracing(CALC_PROG, tracer_provider=provider)
    with connected_client(hook) as client, pytest.raises(ProcedureUnavailableError):
        client._caller.call(replace(CALC_V1.ADD, number=99), args=b"")  # noqa: SLF001
    (span,) = exporter.get_finished_spans()
    assert span.name == "_OTHER"
    assert span.attributes is not None
    assert span.attributes["rpc.method_original"] == "CALC_PROG/99"
    assert span.attributes["rpc.status_code"] == "PROC_UNAVAIL"


def test_span_of_handler_is_child(provider: TracerProvider, exporter: InMemorySpanExporter) -> None:
    tracer = provider.get_tracer("test")

    class Calculator(CALC_V1AsyncServer):
        async def ADD(self, arg: Any, context: Any) -> int:
            with tracer.start_as_current_span("work"):
                await asyncio.sleep(0)
            return 0

    async def main() -> None:
        with tracer.start_as_current_span("start"):  # not the parent of any call
            server = AsyncServer(hooks=[Tracing(tracer_provider=provider)])
            server.add(Calculator())
            address = await server.listen("tcp://127.0.0.1:0")
        async with server, CALC_V1AsyncClient(await connect_async(address)) as client:
            await asyncio.gather(*(client.ADD(operands(0, 0)) for _ in range(2)))

    asyncio.run(main())
    spans = exporter.get_finished_spans()
    calls = {
        span.context.span_id for span in spans if span.kind is SpanKind.SERVER and span.context
    }
    assert len(calls) == 2
    assert all(span.parent is None for span in spans if span.kind is SpanKind.SERVER)
    parents = {span.parent.span_id for span in spans if span.name == "work" and span.parent}
    assert parents == calls
    assert trace.get_current_span() is trace.INVALID_SPAN


log = logging.getLogger("service")


def test_calls_are_logged_on_both_sides(
    connected_client: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    with connected_client(LogCalls(), client_hooks=(LogCalls(logging.WARNING),)) as client:
        client.ADD(operands(5, 3))
        with pytest.raises(RemoteSystemError):
            client.MULTIPLY(operands(2**31 - 1, 2))
    records = [record for record in caplog.records if record.name == "rpcgen_py.calls"]
    assert sorted(record.levelname for record in records) == ["INFO"] * 2 + ["WARNING"] * 2
    pattern = (
        r"(\w+) (?:of tcp 127\.0\.0\.1:\d+|to tcp://127\.0\.0\.1:\d+), xid (0x[0-9a-f]{8}): "
        r"(done|RemoteSystemError\(.*\)) after \d+\.\d{3} ms, request 48 bytes, reply (\d+) bytes"
    )
    matches = [re.fullmatch(pattern, record.getMessage()) for record in records]
    assert all(matches)
    by_xid: dict[str, set[str]] = {}
    for match in matches:
        assert match is not None
        by_xid.setdefault(match[2], set()).add(match[1])
    assert sorted(by_xid.values(), key=str) == [{"ADD"}, {"MULTIPLY"}]


class SlowHandler(CALC_V1Server):
    """A server whose ADD takes as many milliseconds as its first argument says."""

    def ADD(self, arg: Any, context: Any) -> int:
        time.sleep(arg.a / 1000)
        return 0


def test_slow_call_logging_is_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    with Server(hooks=[SlowCalls(threshold=0.2)]) as server:
        server.add(SlowHandler())
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with CALC_V1Client(connect(address)) as client:
            client.ADD(operands(0, 0))
            assert not caplog.records
            client.ADD(operands(201, 0))
            assert len(caplog.records) == 1
    with Server(hooks=[SlowCalls(threshold=0)]) as server:
        server.add(SlowHandler())
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with CALC_V1Client(connect(address)) as client:
            for _ in range(50):
                client.ADD(operands(0, 0))
    assert len(caplog.records) < 20  # most of the 50 calls are left out
    assert re.match(
        r"slow call: ADD of tcp 127\.0\.0\.1:\d+, xid 0x\w{8}: done after [2-9]\d\d",
        caplog.messages[0],
    )


@pytest.fixture
def log_stream() -> Iterator[io.StringIO]:
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.addFilter(CallIds())
    handler.setFormatter(logging.Formatter("%(message)s %(procedure)s %(xid)s %(peer)s"))
    log.addHandler(handler)
    log.setLevel(logging.INFO)
    yield stream
    log.removeHandler(handler)


class LoggingService(CALC_V1Server):
    def ADD(self, arg: Any, context: Any) -> int:
        log.info("%#010x", context.xid)
        return 0


class AsyncLoggingService(CALC_V1AsyncServer):
    async def ADD(self, arg: Any, context: Any) -> int:
        await asyncio.sleep(0)
        await asyncio.to_thread(log.info, "%#010x", context.xid)
        return 0


def check_log_lines(stream: io.StringIO) -> None:
    log.info("outside")
    *inside, outside = stream.getvalue().splitlines()
    assert len(inside) == 2
    for line in inside:
        assert re.fullmatch(r"(0x\w{8}) ADD \1 tcp 127\.0\.0\.1:\d+", line)
    assert outside == "outside - - -"


def test_log_records_of_threads_have_xid(log_stream: io.StringIO) -> None:
    with Server(hooks=[LogCalls()]) as server:
        server.add(LoggingService())
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with CALC_V1Client(connect(address)) as client:
            client.ADD(operands(0, 0))
            client.ADD(operands(0, 0))
    check_log_lines(log_stream)


def test_log_records_of_tasks_have_xid(log_stream: io.StringIO) -> None:
    async def main() -> None:
        async with AsyncServer(hooks=[LogCalls()]) as server:
            server.add(AsyncLoggingService())
            address = await server.listen("tcp://127.0.0.1:0")
            async with CALC_V1AsyncClient(await connect_async(address)) as client:
                await asyncio.gather(client.ADD(operands(0, 0)), client.ADD(operands(0, 0)))

    asyncio.run(main())
    check_log_lines(log_stream)


def test_calls_are_counted_and_timed(connected_client: Any) -> None:
    registry = CollectorRegistry()
    hook = PrometheusMetrics(registry)
    with connected_client(hook, client_hooks=(hook,)) as client:
        for _ in range(3):
            client.ADD(operands(5, 3))
        with pytest.raises(RemoteSystemError):
            client.MULTIPLY(operands(2**31 - 1, 2))

    def calls(side: str, procedure: str, outcome: str) -> float | None:
        labels = {"side": side, "program": "0x31230000", "version": "1"}
        labels |= {"procedure": procedure, "outcome": outcome}
        return registry.get_sample_value("rpc_call_duration_seconds_count", labels)

    for side in ("client", "server"):
        assert calls(side, "ADD", "ok") == 3
        assert calls(side, "MULTIPLY", "RemoteSystemError") == 1
        assert registry.get_sample_value("rpc_calls_in_progress", {"side": side}) == 0


def test_unknown_procedures_share_one_time_series(connected_client: Any) -> None:
    registry = CollectorRegistry()
    with connected_client(PrometheusMetrics(registry)) as client:
        for number in range(50, 70):
            procedure = replace(CALC_V1.ADD, number=number)
            with pytest.raises(ProcedureUnavailableError):
                client._caller.call(procedure, args=b"")  # noqa: SLF001 (no stub makes this call)
    labels = {"side": "server", "program": "", "version": ""}
    labels |= {"procedure": "(unknown)", "outcome": "ProcedureUnavailableError"}
    assert registry.get_sample_value("rpc_call_duration_seconds_count", labels) == 20

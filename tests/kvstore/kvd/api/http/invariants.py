"""The invariants in the docstring of `HttpRequest`, checked after every turn of a connection."""

# ruff: noqa: SLF001 (the invariants are about private state)

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from kvstore.kvd.api.http.connection import HttpConnection
from kvstore.kvd.api.http.quotas import MAX_LARGE_REQUESTS, MAX_WIDE_WINDOWS
from kvstore.kvd.api.http.requests import _REQUEST_SIZE, HttpRequest, OpenRequests


@contextmanager
def checked_requests() -> Iterator[None]:
    """Check all requests that start in the block, and raise the first violation at its end."""
    unfinished: defaultdict[OpenRequests, list[HttpRequest]] = defaultdict(list)
    violations: list[AssertionError] = []
    start, take_turn = HttpRequest.start, HttpConnection._take_turn

    def record_and_start(request: HttpRequest, *arguments: Any) -> None:
        unfinished[request._requests].append(request)
        start(request, *arguments)

    def take_turn_and_check(connection: HttpConnection) -> None:
        take_turn(connection)
        requests = unfinished[connection._requests]
        try:
            _check_states(connection._requests, requests)
            _check_totals(connection._requests, requests)
        except AssertionError as error:  # the event loop would only log it
            violations.append(error)
        requests[:] = [request for request in requests if request._jobs or not request.is_closed]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(HttpRequest, "start", record_and_start)
        patch.setattr(HttpConnection, "_take_turn", take_turn_and_check)
        yield
    if violations:
        raise violations[0]


def _check_states(connection: OpenRequests, requests: list[HttpRequest]) -> None:
    open_requests = {request for request in requests if not request.is_closed}
    assert set(connection.by_id.values()) == open_requests
    assert connection.backlog <= open_requests
    for request in requests:
        quota = request.quota
        if request.is_answered:
            assert not request.buffer
            assert not quota.slots
            assert quota.waiting_size == quota._call_size == quota._reserved_size == 0
            assert quota.size == (0 if request.is_closed else _REQUEST_SIZE)
        elif "_call_size" in vars(quota):  # the call has started
            assert bool(quota._call_size) != request.is_long_poll


def _check_totals(connection: OpenRequests, requests: list[HttpRequest]) -> None:
    total, quotas = connection.quota, [request.quota for request in requests]
    running = [request.quota for request in requests if not request.is_answered]
    assert total.request_size == sum(quota.size for quota in quotas)
    assert total.waiting_size == sum(quota.waiting_size for quota in quotas)
    assert total._reserved_size == sum(quota._reserved_size for quota in quotas)
    assert total._admitted_count == sum(quota.is_admitted for quota in running)
    assert connection.unsent_size == sum(request._unsent_size for request in connection.backlog)
    # A job records a call or a slot only one step after the connection has granted it.
    if not any(request._jobs for request in requests):
        assert total._call_count == total._call_size == 0
        assert total.large_bodies._value == total.large_responses._value == MAX_LARGE_REQUESTS
        assert total.wide_windows._value == MAX_WIDE_WINDOWS

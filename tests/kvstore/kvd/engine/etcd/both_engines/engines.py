"""The comparison of one node that stores its own data with two nodes in front of etcd."""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pprint import pformat
from typing import Any

from msgspec import Struct, structs

from kvstore._generated import kv
from tests.kvstore.kvd.engine.etcd.both_engines.calls import Call, RandomCalls
from tests.kvstore.kvd.engine.etcd.both_engines.excuses import (
    ADJUSTMENTS,
    EXCUSES,
    RECEIPTS,
    Answer,
    Difference,
)
from tests.kvstore.kvd.service.calls import KEY_WRITES, REPLICATED, Calls, arguments, put


class DifferenceError(AssertionError):
    """A difference that has no excuse."""


class Engines:
    """Clients of two new stores. `excused` counts how often each excuse was needed.

    `archive` gets the same changes as `own`, but is never compacted. It knows the right events
    for a watch from any revision.
    """

    def __init__(self, own: Calls, archive: Calls, on_etcd: Sequence[Calls], seed: int) -> None:
        self._own = own
        self._archive = archive
        self._on_etcd = on_etcd
        self._random = RandomCalls(seed)
        self._session: kv.kv_session_open_ok | None = None
        self._sequence = 0
        self.excused: Counter[str] = Counter()
        for node in (own, archive):  # in etcd, the store's id has taken a revision
            put(node, b"k", name_space=RECEIPTS)

    def open_session(self) -> None:
        """From now on, send half of the changes to etcd in a session, once through each node."""
        self._session = self._on_etcd[0].KV_SESSION_OPEN(arguments("KV_SESSION_OPEN")).result.ok

    def compare(self, count: int) -> None:
        """Make `count` calls. Raises `DifferenceError`."""
        for _ in range(count):
            state = _current_state(self._own)
            self._random.revision = state.revision
            self._compare(self._random.next_call(), state)

    def _compare(self, call: Call, state: kv.kv_reply_header) -> None:
        first, second = self._random.sample(self._on_etcd, 2)
        etcd_call = self._in_session(call) if self._random.random() < 0.5 else call
        actual = _ask(first, etcd_call)
        difference = partial(Difference, self._own, etcd_call, state)
        if etcd_call is not call:
            self._check(difference(actual, _ask(second, etcd_call), is_repetition=True))
        # If only etcd may reject a change, our own engine must not make it.
        if not (actual["code"] and self._is_excused(difference({}, actual))):
            self._check(difference(self._ask_own(call, state), actual))
        if etcd_call is not call:
            revisions = _current_state(self._own).revision, _current_state(first).revision
            if revisions == (state.revision, state.revision + 1):
                for node in (self._own, self._archive):  # keep the revisions equal
                    put(node, b"k", name_space=RECEIPTS)

    def _ask_own(self, call: Call, state: kv.kv_reply_header) -> Answer:
        for adjust in ADJUSTMENTS.values():
            call = adjust(call, state)
        answer = _ask(self._own, call)
        if call.name == "KV_WATCH" and answer["code"] == kv.KV_COMPACTED:
            return _ask(self._archive, call)
        if call.name in REPLICATED - {"KV_COMPACT"} and answer["code"] == kv.KV_OK:
            _ask(self._archive, call)
        return answer

    def _in_session(self, call: Call) -> Call:
        if self._session is None or call.name not in KEY_WRITES:
            return call
        self._sequence += 1
        header = structs.replace(
            call.arg.header,
            session=self._session.session,
            session_opened=self._session.session_opened,
            sequence=self._sequence,
            lowest_unanswered=self._sequence - self._sequence % 3,
        )
        return Call(call.name, structs.replace(call.arg, header=header))

    def _check(self, difference: Difference) -> None:
        if difference.fields() and not self._is_excused(difference):
            fields = sorted(difference.fields())
            details = pformat(difference._asdict(), sort_dicts=False)
            raise DifferenceError(f"{difference.call.name} differs in {fields}:\n{details}")

    def _is_excused(self, difference: Difference) -> bool:
        titles = [title for title, applies in EXCUSES.items() if applies(difference)]
        self.excused.update(titles)
        return bool(titles)


def _current_state(node: Calls) -> kv.kv_reply_header:
    reply: kv.kv_get_reply = node.KV_GET(arguments("KV_GET"))
    return reply.header


def _ask(node: Calls, call: Call) -> Answer:
    """Return what a program sees of the result. For a watch, that is all events up to now."""
    result = getattr(node, call.name)(call.arg).result
    events: list[kv.kv_event] = []
    while call.name == "KV_WATCH" and result.code == kv.KV_OK:
        if not result.ok.events:
            return {"code": kv.KV_OK, **dict(_flatten("events", tuple(events)))}
        events += result.ok.events
        result = node.KV_WATCH(structs.replace(call.arg, position=result.ok.next)).result
    if hasattr(result, "error"):
        return {"code": result.code, "executed": result.error.executed}
    return {"code": result.code, **dict(_flatten("", result))}


def _flatten(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, Struct):
        for name, field in structs.asdict(value).items():
            if name != "durable_nodes":  # it describes the cluster, and not the data
                yield from _flatten(f"{path}.{name}".lstrip("."), field)
    elif isinstance(value, tuple):
        for index, element in enumerate(value):
            yield from _flatten(f"{path}.{index}", element)
    else:
        yield path, value

"""Sampled histories: the checker must reject one if, and only if, it rejects the complete one."""

import random
from typing import NamedTuple

from hypothesis import given
from hypothesis import strategies as st

from tests.faults.sampled_gets import GetSample, GetSampler
from tests.linearizability.checker import Call, NotLinearizable, Read, Write, check

KEY = "k"
CLIENTS = 2
AGES = (0.0, 0.0, 3.0)


class Get(NamedTuple):
    """One get of a client."""

    value: bytes | None
    age: float
    start: float
    end: float

    def call(self) -> Call:
        return Call(KEY.encode(), Read(self.value), self.start - self.age, self.end)


def history(seed: int) -> tuple[list[Call], list[list[Get]]]:
    """Return the changes of a simulated register, and the gets of each client in their order.

    The register rarely changes. One get in forty returns a stale value.
    """
    rng = random.Random(seed)  # noqa: S311 (must be repeatable)
    changes: list[tuple[float, bytes | None]] = [(-1.0, None)]
    calls: list[Call] = []
    now = 0.0
    for number in range(8):
        now += rng.uniform(1, 5)
        value = b"%d" % number if rng.random() < 0.8 else None
        changes.append((now, value))
        spread = rng.uniform(0, 0.2)
        calls.append(Call(KEY.encode(), Write(value), now - spread, now + rng.uniform(0, 0.2)))
    clients = []
    for _ in range(CLIENTS):
        gets: list[Get] = []
        now = 0.0
        while now < 25:
            start = now + rng.expovariate(5)
            moment = start + rng.uniform(0, 0.2)
            now = moment + rng.uniform(0, 0.2)
            age = rng.choice(AGES)
            stale = rng.uniform(0, 3) if rng.random() < 1 / 40 else 0.0
            read_time = moment - rng.uniform(0, age) - stale
            value = [value for time, value in changes if time <= read_time or time < 0][-1]
            gets.append(Get(value, age, start, now))
        clients.append(gets)
    return calls, clients


def sampled(gets: list[Get]) -> list[Get]:
    samples: list[GetSample] = []
    sampler = GetSampler(samples.append)
    for get in gets:
        sampler.record(
            KEY, get.value, get.age, get.start, get.end, node=1, is_hit=True, is_copied=False
        )
    sampler.flush()
    assert (
        sum(sample.reads for sample in samples)
        == sum(sample.hits for sample in samples)
        == len(gets)
    )
    return [
        Get(
            None if sample.value is None else sample.value.encode(),
            sample.age,
            sample.start,
            sample.end,
        )
        for sample in samples
    ]


def is_linearizable(changes: list[Call], clients: list[list[Get]]) -> bool:
    try:
        check([*changes, *(get.call() for gets in clients for get in gets)])
    except NotLinearizable:
        return False
    return True


@given(st.integers(0, 1 << 32))
def test_sampling_preserves_linearizability(seed: int) -> None:
    changes, clients = history(seed)
    sampled_clients = [sampled(gets) for gets in clients]
    assert is_linearizable(changes, sampled_clients) == is_linearizable(changes, clients)


def test_every_get_of_absent_key_is_recorded() -> None:
    """Keep each get of an absent key, since the key may have existed between two of them.

    Here it did, so the get in the middle is wrong.
    """
    key = KEY.encode()
    changes = [Call(key, Write(b"a"), 1, 2), Call(key, Write(None), 5, 6)]
    gets = [Get(None, 0, 0, 0.5), Get(None, 0, 3, 4), Get(None, 0, 7, 8)]
    assert is_linearizable(changes, [gets[::2]])  # without the wrong get
    assert not is_linearizable(changes, [sampled(gets)])


def test_random_histories_are_varied_and_shortened() -> None:
    """Check that `history` returns valid and invalid histories, and that sampling shortens them."""
    histories = [history(seed) for seed in range(100)]
    linearizable_count = sum(is_linearizable(*history_) for history_ in histories)
    assert 20 < linearizable_count < 80
    all_gets = sum(len(gets) for _, clients in histories for gets in clients)
    recorded_gets = sum(len(sampled(gets)) for _, clients in histories for gets in clients)
    assert recorded_gets < 0.8 * all_gets

"""Litmus tests of the barriers in ARM's memory model. An emulator cannot show what they do.

Each scenario lists the accesses of a few processes, and a wrong result. The model must forbid that
result with the barriers of `OrderedWords`, and allow it without either kind. The scenarios ignore
checksums, and assume that sending and receiving a message orders nothing.

    version=7   writes a word          version?7   reads a word, and the wrong result needs a 7
    ~record=1   writes plain bytes     ~record?1   reads plain bytes
"""

import re
import shutil
import subprocess
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

import pytest

from kvstore.hotcache.layout import GATE, KNOWN_AT, STATE_BYTES
from tests.interop.c_library import build_library
from tests.interop.c_reader import GEOMETRY, build_driver, c_reader, fake_node

HERD = shutil.which(Path(__file__).parents[3] / "build/herd/herd7") or shutil.which("herd7")

pytestmark = pytest.mark.skipif(
    HERD is None, reason="needs herd7: run `.ci/install_herd build/herd`"
)

START = {"version": 6, "lease": 1, "gate": 1}
"""The initial values. All others are 0."""

PUT = "version=1 ~record=1 check=1 version=8"
SCENARIOS = {
    "write is acknowledged": ["version=7 ~reply=1", "~reply?1 lease?1 version?6"],
    "lease begins again": ["version=7 lease=2", "lease?2 version?6"],
    "gate opens, same lease": [
        "lease=0 gate=0 ~reply=1 version=7 gate=1 lease=1",
        "~reply?1 lease?1 version?6",
    ],
    "lease is handed over": ["lease=0 ~vote=1", "~vote?1 term?0 ~reply=1", "~reply?1 lease?1"],
    "age, closed gate": ["gate=0 known=1 version=7 gate=1", "known?1 gate?1 version?6"],
    "own write, by revision": ["version=7 ~state=1", "~state?1 gate?1 version?6"],
    "old version, new record": [PUT, "~version?6 lease?1 version?6 ~record?1 version?6"],
    "new version, old record": [PUT, "~version?8 lease?1 version?8 ~record?0 version?8"],
    "new version, old state": [f"~state=1 {PUT}", "~version?8 gate?1 version?8 ~state?0"],
    "copy first, new record": [PUT, "version?6 record?1 gate?1 version?6"],
    "copy first, old record": [PUT, "version?8 record?0 gate?1 version?8"],
}
C_SCENARIOS = [name for name in SCENARIOS if name.startswith(("age", "own write", "copy first"))]
"""The scenarios whose last process is c/src/segment.c."""

BARRIER = "DMB ISH"

# What a lock executes in its place, according to tests/ipc_suite/base/trace_barrier.py. The
# register {0} holds the address of a new lock, and {1} the number 1.
LOCKS = {
    "ARMv8.0": "STLR WZR,[{0}]; LDAXR W28,[{0}]",
    "ARMv8.1, semaphore": "MOV W28,#0; CASL W28,{1},[{0}]; MOV W28,#1; CASA W28,WZR,[{0}]",
    "ARMv8.1, PyMutex": "MOV W28,#0; CASAL W28,{1},[{0}]; MOV W28,#1; CASAL W28,WZR,[{0}]",
    "wrong order": "LDAXR W28,[{0}]; STLR WZR,[{0}]",
}
SHORTEST = ["version=7 ~reply=1", "~reply?1 version?6"]
"""The scenario for the locks. With more of them in one test, herd7 needs minutes."""


class Variant(NamedTuple):
    """The instructions before a read and after a write, and whether wrong results are possible."""

    before_read: str
    after_write: str
    is_wrong: bool
    read: str = "LDR"


VARIANTS = {
    "both barriers": Variant(BARRIER, BARRIER, is_wrong=False),
    "the C library": Variant("", BARRIER, is_wrong=False, read="LDAPR"),
    "none before reads": Variant("", BARRIER, is_wrong=True),
    "none after writes": Variant(BARRIER, "", is_wrong=True),
}
LOCK_VARIANTS = {
    f"{name}, {side}": Variant(*barriers, is_wrong=name == "wrong order")
    for name, code in LOCKS.items()
    for side, barriers in (("reader", (code, BARRIER)), ("node", (BARRIER, code)))
}


def litmus_source(processes: list[str], variant: Variant) -> str:
    """Return a scenario in the language of herd7."""
    start = [f"{name}={value}" for name, value in START.items()]
    programs, wrong_result = [], []
    for process, steps in enumerate(processes):
        program = [f"P{process}"]
        start.append(f"{process}:X27=1")
        for number, (is_plain, name, kind, value) in enumerate(
            re.findall(r"(~?)(\w+)([=?])(\d+)", steps)
        ):
            data, address, lock = range(3 * number, 3 * number + 3)
            start += [f"{process}:X{address}={name}", f"{process}:X{lock}=lock{process}{number}"]
            if kind == "=":
                code = f"MOV W{data},#{value}; STR W{data},[X{address}]; "
                code += "" if is_plain else variant.after_write
            else:
                code = "" if is_plain else variant.before_read
                code += f"; {variant.read} W{data},[X{address}]"
                wrong_result.append(f"{process}:X{data}={value}")
            program += filter(None, map(str.strip, code.format(f"X{lock}", "W27").split(";")))
        programs.append(program)
    rows = "".join(" | ".join(row) + " ;\n" for row in zip_longest(*programs, fillvalue=""))
    condition = " /\\ ".join(wrong_result)
    return f"AArch64 test\n{{ {'; '.join(start)}; }}\n{rows}exists ({condition})\n"


def is_allowed(processes: list[str], variant: Variant, directory: Path) -> bool:
    """Return True if ARM's model allows the wrong result of a scenario."""
    path = directory / "scenario.litmus"
    path.write_text(litmus_source(processes, variant))
    command = [str(HERD), "-speedcheck", "true", str(path)]
    output = subprocess.check_output(command, text=True, timeout=120)
    (verdict,) = re.findall(r"^Observation test (\w+)", output, re.MULTILINE)
    return bool(verdict != "Never")


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_both_barriers_are_needed_and_enough(scenario: str, variant: str, tmp_path: Path) -> None:
    is_wrong = is_allowed(SCENARIOS[scenario], VARIANTS[variant], tmp_path)
    assert is_wrong == VARIANTS[variant].is_wrong


@pytest.mark.parametrize("variant", LOCK_VARIANTS)
def test_release_and_acquire_make_a_barrier(variant: str, tmp_path: Path) -> None:
    assert is_allowed(SHORTEST, LOCK_VARIANTS[variant], tmp_path) == LOCK_VARIANTS[variant].is_wrong


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_c_reader_loads_words_as_in_scenarios(tmp_path_factory: pytest.TempPathFactory) -> None:
    driver = build_driver(build_library(tmp_path_factory))
    loads: list[int] = []
    with fake_node() as node, c_reader(driver, node.address) as reader:
        reader.run("require", 1)
        assert reader.get(b"k", on_load=loads.append).is_hit  # checks that each is an acquire
        slot = (GEOMETRY.slots_offset + node.writer.slots[b"\0k"] * GEOMETRY.slot_bytes) // 8
    assert set(loads) >= set(range(slot, slot + 8))
    words = {"state": STATE_BYTES.start // 8, "known": KNOWN_AT, "gate": GATE}
    words |= {"version": slot, "record": slot + 7}
    for scenario in C_SCENARIOS:
        later_loads = iter(loads)
        for name in re.findall(r"(\w+)\?", SCENARIOS[scenario][-1]):
            assert words[name] in later_loads, scenario

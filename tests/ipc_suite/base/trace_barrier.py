"""A check that the lock in `ipc_suite.base.memory_order` is a barrier in a given Python for ARM64.

    python -m tests.ipc_suite.base.trace_barrier ROOT PYTHON...

ROOT is a directory with the C library for ARM64, such as the one that `.ci/with_arm64` creates.
QEMU logs each instruction that the barrier executes, once on a processor with the atomic
instructions of ARMv8.1 and once on one without. A store-release must come before a load-acquire.
tests/kvstore/hotcache/test_litmus.py shows that this pair is enough.
"""

import inspect
import re
import subprocess
import sys
from pathlib import Path

from ipc_suite.base.memory_order import cycle_lock

QEMU = Path(__file__).parents[3] / "build/arm64-3.14/qemu-aarch64-static"
PROCESSORS = {"ARMv8.0": "cortex-a72", "ARMv8.1": "neoverse-n1"}

# The two system calls mark the barrier in the log.
PROGRAM = f"""from _thread import RLock
from posix import getppid
{inspect.getsource(cycle_lock)}
getppid(); cycle_lock(); getppid()
"""


def ordering_mnemonic(opcode: int) -> str:
    """Return the name of an instruction that acquires or releases, or else "".

    QEMU cannot disassemble all of them. See "Loads and Stores" in C4.1 of Arm's reference manual.
    """
    if opcode >> 24 & 0b111111 != 0b001000:
        return ""
    is_exclusive, is_load, is_ordered = not opcode >> 23 & 1, opcode >> 22 & 1, opcode >> 15 & 1
    if not is_exclusive and opcode >> 21 & 1:
        return "cas" + "a" * is_load + "l" * is_ordered if is_load or is_ordered else ""
    return ("lda" if is_load else "stl") + "x" * is_exclusive + "r" if is_ordered else ""


def trace(root: str, python: str, processor: str) -> list[str]:
    """Return the instructions that acquire or release during one barrier, in order."""
    command = [str(QEMU), "-L", root, "-cpu", processor, "-d", "in_asm,exec,nochain,strace"]
    blocks: dict[int, list[str]] = {}  # by their addresses
    block: list[str] | None = None
    executed: list[str] = []
    marks = 0
    with subprocess.Popen(
        [*command, python, "-I", "-S", "-c", PROGRAM], stderr=subprocess.PIPE
    ) as process:
        assert process.stderr is not None
        for line in process.stderr:
            if line.startswith(b"Trace"):
                if marks == 1:
                    executed += blocks[int(line.split(b"/")[1], 16)]
            elif line.startswith(b"IN:"):
                block = None
            elif match := re.match(rb"0x(\w+):  (\w{8})", line):
                if block is None:
                    block = blocks[int(match[1], 16)] = []
                block.extend(filter(None, [ordering_mnemonic(int(match[2], 16))]))
            elif b"getppid(" in line and line[:1].isdigit():
                marks += 1
    assert (process.returncode, marks) == (0, 2), f"{python} does not run with -L {root}"
    return executed


def main(root: str, *pythons: str) -> int:
    """Print the instructions of each Python and processor. Return 1 if they are no barrier."""
    code = 0
    for python in pythons:
        for name, processor in PROCESSORS.items():
            executed = " ".join(trace(root, python, processor))
            is_barrier = re.search(r"(stl|casa?l)\w* .*(lda|casa)", executed)
            print(f"{python} on {name}: {executed}{'' if is_barrier else '  NO BARRIER'}")
            code |= not is_barrier
    return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if sys.argv[2:] else __doc__)

"""Plant each bug of bugs.toml in a copy of the project, and see which set of tests catches it.

Only a bug's nearest test files run: first their tests in the core, then the others of the gate, and
then the deep ones. A failure counts only if the test passes without the bug. The exit code is 1 if
a bug survives, or no longer fits the code.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from pathlib import Path

PROJECT = Path(__file__).parents[2]
BUGS = tomllib.loads(Path(__file__).with_name("bugs.toml").read_text())

SETS = {
    "core": ("--quick", "--core"),
    "gate": ("--quick", "-m", "not deep"),
    "deep": ("--deep", "-m", "deep"),
}


def first_failure(root: Path, *arguments: str) -> str | None:
    """Run tests in a copy of the project until one fails, and return its id."""
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-n0", "-x", "-q", "--tb=no", *arguments],
        cwd=root,
        env=os.environ | {"PYTHONPATH": f"{root}:{root}/calc", "HYPOTHESIS_PROFILE": "ci"},
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode in {0, 5}:  # 5: the files have no test of this set
        return None
    for line in result.stdout.splitlines():
        if line.startswith(("FAILED ", "ERROR ")):
            return line.partition(" ")[2].partition(" - ")[0]
    sys.exit(result.stdout + result.stderr)


def hunt(root: Path, bug: dict) -> tuple[str, str]:
    """Return the set that catches a bug and the test that fails, or else what went wrong."""
    path, files = root / bug["file"], [f"tests/{file}" for file in bug["tests"]]
    text = path.read_text()
    if text.count(bug["old"]) != 1:
        return "STALE", f"{bug['file']} must contain the old text once"
    for name, options in SETS.items():
        path.write_text(text.replace(bug["old"], bug["new"]))
        test = first_failure(root, *options, *files)
        path.write_text(text)
        if test:
            return "UNCLEAR" if first_failure(root, *options, test) else name, test
    return "SURVIVED", ""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.planted_bugs", description=__doc__)
    parser.add_argument("names", nargs="*", choices=BUGS, metavar="BUG", help="default: all")
    names, verdicts = parser.parse_args().names or BUGS, Counter()
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory, "project")
        ignored = shutil.ignore_patterns(".git", ".venv*", ".*_cache", "build")
        shutil.copytree(PROJECT, root, symlinks=True, ignore=ignored)
        for name in names:
            verdict, detail = hunt(root, BUGS[name])
            verdicts[verdict] += 1
            print(f"{verdict:8} {name}  {detail}", flush=True)
    print(", ".join(f"{verdict}: {count}" for verdict, count in verdicts.items()))
    return int(not verdicts.keys() <= SETS.keys())


if __name__ == "__main__":
    sys.exit(main())

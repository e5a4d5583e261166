"""Say in one line which of the packages that need a compiler this environment lacks.

python report_left_out.py
"""

import os
import shlex
import sys
from importlib.util import find_spec

USES = {"posix_ipc": "POSIX queues", "sysv_ipc": "System V queues and the cache's semaphore"}

if missing := [package for package in USES if not find_spec(package)]:
    features = " and ".join(f"{package} ({USES[package]})" for package in missing)
    command = shlex.join([os.path.relpath(sys.executable), "-m", "pip", "install", *missing])
    print(f"Left out {features}; install a C compiler and Python's headers, then run: {command}")

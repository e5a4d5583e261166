"""The first step of `make test-containers`: it fails if this host cannot run containers."""

import sys

from tests.containers.containers import missing_requirement

if reason := missing_requirement():
    sys.exit(f"test-containers: {reason}")

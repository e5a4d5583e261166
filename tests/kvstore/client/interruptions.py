"""Settings of the tests that interrupt the client at each step."""

from __future__ import annotations

from pathlib import Path

from hypothesis import settings

import kvstore
import rpcgen_py

CODE = tuple(str(Path(package.__file__).parent) for package in (kvstore, rpcgen_py))

IS_SOAK = settings.get_current_profile_name() == "soak"

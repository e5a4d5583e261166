"""Settings of the tests that interrupt the client at each step."""

from __future__ import annotations

from hypothesis import settings

import kvstore
import rpcgen_py

CODE = tuple(package.__path__[0] for package in (kvstore, rpcgen_py))

IS_SOAK = settings.get_current_profile_name() == "soak"

"""`python -m kvstore`, which runs `kvctl` on hosts where the script is not on the PATH."""

import sys

from kvstore.kvctl.entry_point import kvctl

sys.exit(kvctl())

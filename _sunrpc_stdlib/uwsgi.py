"""A check for uWSGI, the web server that embeds Python and forks it without telling it."""

import os
import sys


def is_uwsgi_master() -> bool:
    """Return True if uWSGI may fork this process. Start no thread there that you can do without.

    uWSGI does not tell Python about a fork. A worker hangs if another thread was using the GIL, or
    waiting for it, at that moment.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    # Mules have the worker id 0, too. Without --master, the master's pid is 0.
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in {0, os.getpid()}

"""Checks for uWSGI, the web server that embeds Python and decides when its threads run."""

import os
import sys


def require_threads(subject: str) -> None:
    """Raise `RuntimeError` if background threads do not run. `subject` names what needs one.

    Before version 2.0.27, uWSGI by default keeps the GIL while it waits for a request.
    """
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        raise RuntimeError(
            f"{subject} needs a background thread, which uWSGI stops between requests; start uWSGI "
            "with --enable-threads"
        )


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

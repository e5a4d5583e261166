"""Checks for uWSGI, the web server that embeds Python and decides when its threads run."""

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
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0

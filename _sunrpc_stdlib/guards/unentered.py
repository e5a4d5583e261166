"""Objects that do nothing until you enter their `with` block."""

from warnings import warn
from weakref import finalize


class Unentered:
    """Base class of context managers that warn if they are never used, as coroutines do.

    Call `__init__` last, so that invalid arguments cause no warning, and call `_mark_used` first
    in each method that performs the action. `subject` must not name a key, so that Python shows the
    warning only once for each line.
    """

    def __init__(self, subject: str, advice: str) -> None:
        self._advice = advice
        # Unlike `__del__`, this runs no code when a used object is dropped. A signal handler could
        # run in such code, and Python would then discard its exception, even that of Ctrl-C.
        message = f"{subject} was never entered, so it had no effect; {advice}"
        finalizer = finalize(self, warn, message, RuntimeWarning, stacklevel=2)
        finalizer.atexit = False  # a lock that is kept until the end was just not needed
        self._mark_used = finalizer.detach

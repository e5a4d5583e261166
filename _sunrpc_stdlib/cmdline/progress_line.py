"""Progress messages. They appear only on a terminal."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def progress(label: str) -> Iterator[Callable[[str], None]]:
    """Yield a function that shows a status text after `label`, overwriting the previous one.

    `label` begins with the command's name: "backup: saving".
    """
    is_terminal = sys.stderr is not None and sys.stderr.isatty()
    last_text = ""

    def show(text: str) -> None:
        nonlocal last_text
        if is_terminal and text != last_text:
            sys.stderr.write(f"\r{label} {text.ljust(len(last_text))}")
            last_text = text
            sys.stderr.flush()

    try:
        yield show
    finally:
        if last_text:
            # Spaces clear the line, because some Windows consoles ignore escape sequences.
            sys.stderr.write("\r" + " " * len(f"{label} {last_text}") + "\r")
            sys.stderr.flush()

"""Public names that a module imports on first use, so that programs start fast.

A module lists each name once, in a form that type checkers and editors understand:

    if TYPE_CHECKING:
        from kvstore.item import Item as Item

    export_lazily(globals(), PUBLIC_NAMES)

`make generate` collects these imports in each package's table `PUBLIC_NAMES`.
"""

import sys

TYPE_CHECKING = False  # `kvctl get` imports neither `typing`, which takes 5 ms, nor `__future__`
if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager
    from typing import Any


def export_lazily(
    namespace: dict[str, Any],
    table: dict[str, dict[str, str]],
    hint: Callable[[str], str] = lambda _: "",
    guard: Callable[[str], AbstractContextManager[None]] | None = None,
) -> None:
    """Add `__all__`, `__getattr__` and `__dir__` for a module's public names to its globals.

    `hint(name)` ends the error for an unknown name. Each import runs inside `guard(name)`.
    A top-level package also gets `__version__`.

    `__all__` and `dir` leave out the names that need a missing package, because `help`, `import *`
    and `inspect.getmembers` fail at the first of them. So both have to import all names.
    """
    exporter = namespace["__name__"]
    modules = table[exporter]
    names = {*modules} if "." in exporter else {*modules, "__version__"}

    def load(name: str) -> object:
        if name == "__version__":
            from importlib.metadata import version

            return version("sunrpc-kv")
        if modules[name] == exporter:  # a submodule
            __import__(f"{exporter}.{name}")
            return sys.modules[f"{exporter}.{name}"]
        return getattr(__import__(modules[name], fromlist=[name]), name)

    def is_available(name: str) -> bool:
        try:
            get_attribute(name)
        except ImportError:
            return False
        return True

    def get_attribute(name: str) -> object:
        if name == "__all__":
            return sorted(filter(is_available, modules))
        if name not in names:
            raise AttributeError(f"module {exporter!r} has no attribute {name!r}{hint(name)}")
        if guard is None:
            return namespace.setdefault(name, load(name))
        with guard(name):
            return namespace.setdefault(name, load(name))

    namespace["__getattr__"] = get_attribute
    namespace["__dir__"] = lambda: sorted({*filter(is_available, names), *namespace, "__all__"})

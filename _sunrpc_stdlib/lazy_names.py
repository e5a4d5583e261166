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

_EAGER_PACKAGES = {"_sunrpc_stdlib", "ipc_suite", "kvstore", "rpcgen_py", "pcpp", "PIL"}
"""The packages whose `import` statements must run where they stand.

Ours load modules ahead of a fork, an upgrade or the shutdown, and to see whether they are
installed. pcpp imports `ply` while it has changed `sys.path`, and Pillow skips the plugins whose
imports fail.
"""


class _EagerImports:
    """A filter for lazy imports, which leaves all other packages to the program's own filter."""

    def __init__(self, next_filter: Callable[..., bool] | None) -> None:
        self._next_filter = next_filter

    def __call__(self, importer: str | None, *imported: object) -> bool:
        if str(importer).partition(".")[0] in _EAGER_PACKAGES:
            return False
        return self._next_filter is None or self._next_filter(importer, *imported)


def _keep_imports_eager() -> None:
    """Exempt `_EAGER_PACKAGES` if the program defers all imports, as with `-X lazy_imports=all`."""
    if sys.version_info >= (3, 15) and sys.get_lazy_imports() == "all":
        current = sys.get_lazy_imports_filter()
        if not isinstance(current, _EagerImports):
            sys.set_lazy_imports_filter(_EagerImports(current))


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
    _keep_imports_eager()
    exporter = namespace["__name__"]
    modules = table[exporter]
    names = {*modules} if "." in exporter else {*modules, "__version__"}

    def load(name: str) -> object:
        _keep_imports_eager()  # the program may have changed the mode or the filter since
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

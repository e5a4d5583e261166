"""The C code that gcc reads when it compiles the codecs that rpcgen writes."""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from rpcgen_py.compiler.source import PercentLines
from rpcgen_py.compiler.syntax.modules import PERCENT_INCLUDE, ModuleReader, ModuleSource
from rpcgen_py.compiler.syntax.passthrough import END_MARK, USE_MARK


class CCode:
    """The `%` lines of some modules, in the order in which gcc reads them.

    `find_module` returns the module from which rpcgen makes a header that a module includes, and
    `find_header` returns the header itself.
    """

    def __init__(
        self,
        reader: ModuleReader,
        find_module: Callable[[ModuleSource, str], ModuleSource | None],
        find_header: Callable[[ModuleSource, str], Path | None],
    ) -> None:
        self._reader = reader
        self._find_module = find_module
        self._find_header = find_header
        self._pending: dict[PercentLines, ModuleSource] = {}

    def lines(self, near: Sequence[ModuleSource], far: Sequence[ModuleSource]) -> Iterator[str]:
        """Yield the code for the module `near[0]`. `Scope` describes near and far modules.

        rpcgen copies `%` lines to its header and to the file with the codecs, which includes the
        header. So gcc reads them twice.
        """
        if not self._reader.includers_of(near[0]):
            yield f"#define _{near[0].file.path.stem.upper()}_H_RPCGEN"
        self._pending = {lines: module for module in (*near, *far) for lines in module.percent}
        for module in near:
            yield from self._expand(module, module.header_lines)
        yield USE_MARK
        unread = self._pending
        self._pending = {lines: module for module in near for lines in module.percent}
        for module in near:
            yield from self._expand(module, module.codec_lines)
        yield from (USE_MARK, END_MARK)
        self._pending = unread
        for module in far:
            yield from self._expand(module, module.header_lines)

    def _expand(self, module: ModuleSource, view: Sequence[PercentLines | None]) -> Iterator[str]:
        """Yield the code of the lines that are still pending.

        An `#include` gets the full path of its header, or is replaced with the lines of its `.x`.
        """
        for percent in view:
            if percent is None:
                yield USE_MARK
                continue
            if (owner := self._pending.pop(percent, None)) is None:
                continue
            if (match := PERCENT_INCLUDE.match(percent.lines[0])) is None:
                yield module.expand(percent)
                continue
            included = self._find_module(owner, match[2])
            if included and included is not owner:
                yield from self._expand(included, included.header_lines)
            if path := self._find_header(owner, match[2]):
                yield f'#include "{path.absolute().as_posix()}"'
            elif not included:
                yield f"#include <{match[2]}>"

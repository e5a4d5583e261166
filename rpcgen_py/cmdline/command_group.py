"""A command with subcommands. To start fast, it imports only the subcommand that the user runs.

A subcommand such as `ring-test` consists of two functions of its module:
`configure_ring_test(parser)` and `run_ring_test(options) -> int`.
"""

from __future__ import annotations

import errno
import importlib
import os
import sys
from io import TextIOWrapper
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from rpcgen_py.requirements import system_name

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping, Sequence

    from rpcgen_py.cmdline.argument_parser import OneLineErrorParser

_Parser = TypeVar("_Parser", bound="OneLineErrorParser")

EXIT_USAGE: Final = 2
EXIT_INTERRUPTED: Final = 128 + 2
"""The exit code that a shell reports for a command interrupted by Ctrl-C."""

EXIT_BROKEN_PIPE: Final = 128 + 13
"""The exit code that a shell reports for a command killed by SIGPIPE."""


class Subcommand(NamedTuple):
    """A subcommand, and the module with its functions, relative to the command's package.

    `heading` stands above it in the help. `systems` names the systems where it works, or is "" if
    it works everywhere. Its module is not imported on other systems.
    """

    summary: str
    module: str
    heading: str = ""
    aliases: tuple[str, ...] = ()
    systems: str = ""


def add_subcommands(
    parser: _Parser, package: str, commands: Mapping[str, Subcommand], words: Container[str] | None
) -> list[_Parser]:
    """Add subcommands to a parser, and return the parsers of those that were configured.

    `words` is the command line. Only the subcommands that appear in it are imported, because
    importing all of them can take longer than running one. If `words` is None, all are imported.
    """
    selected = {
        name: command
        for name, command in commands.items()
        if words is None or any(word in words for word in (name, *command.aliases))
    }
    # The parser needs the other commands only to list them, in the help or in an error.
    has_help = words is None or "-h" in words or "--help" in words
    configured = []
    for name, command in (commands if has_help or not selected else selected).items():
        if command.systems and system_name() not in command.systems:
            summary = f"{command.summary} (needs {command.systems})"
            parser.add_command(name, summary, command.aliases).systems = command.systems
            continue
        subparser = parser.add_command(name, command.summary, command.aliases)
        if name in selected:
            _import_function(f"{package}.{command.module}", f"configure_{name}")(subparser)
            configured.append(subparser)
    return configured


def _import_function(module: str, name: str) -> Any:
    return getattr(importlib.import_module(module), name.replace("-", "_"))


class CommandGroup(NamedTuple):
    """A command with the text of its help, and its subcommands, whose modules are in `package`.

    `advice` gets the words after the command if the first one is not a subcommand, and returns what
    to do instead. If it returns None, the error lists all subcommands.
    """

    name: str
    description: str
    package: str
    commands: Mapping[str, Subcommand]
    examples: Sequence[str]
    advice: Callable[[Sequence[str]], str | None] = lambda _: None

    def run(self, arguments: Sequence[str] | None = None) -> int:
        """Run one subcommand and return its exit code. `arguments` default to `sys.argv`."""
        words = sys.argv[1:] if arguments is None else list(arguments)
        name = words[0] if words else ""
        _replace_closed_streams()
        _accept_all_characters()
        try:
            try:
                code = self._run(name, words[1:])
            finally:  # --help raises SystemExit
                sys.stdout.flush()
        except OSError as error:
            if is_closed_pipe(error):
                discard_stdout()
                return EXIT_BROKEN_PIPE
            if error.errno is None:  # an `RpcError`, which the subcommand should have handled
                raise
            # Subcommands report file errors themselves, so this one is about a standard stream.
            problem = f"standard input or output: {error.strerror}"
            print(f"{self.name} {name}: {problem}", file=sys.stderr)
            discard_stdout()
            return EXIT_USAGE
        except KeyboardInterrupt:
            code = EXIT_INTERRUPTED
        return finish_command(code)

    def _run(self, name: str, words: list[str]) -> int:
        if name == "help" and words:
            return self._run(words[0], ["--help"])
        if name in {"", "-h", "--help", "help"}:
            from rpcgen_py.cmdline.argument_parser import as_module_command

            print(as_module_command(self._overview()))
            return 0
        if name in {"--version", "version"}:
            from rpcgen_py.cmdline.argument_parser import print_version

            print_version(self.name)
            return 0
        command = self.commands.get(name)
        if command is None:
            from rpcgen_py.cmdline.argument_parser import COMPLETE, did_you_mean

            if name == COMPLETE:
                self.parser(words).parse_args([COMPLETE, *words])  # prints completions, and exits
            advice = self.advice([name, *words])
            guess = "" if advice else did_you_mean(name, self.commands)
            advice = advice or f"use {', '.join(self.commands)}"
            kind = "option" if name.startswith("-") else "command"
            print(f"{self.name}: unknown {kind} '{name}'{guess}; {advice}", file=sys.stderr)
            return EXIT_USAGE
        from argparse import RawDescriptionHelpFormatter

        parser = self.parser([name]).commands[name]
        parser.formatter_class = RawDescriptionHelpFormatter
        run = _import_function(f"{self.package}.{command.module}", f"run_{name}")
        code: int = run(parser.parse_args(words))
        return code

    def parser(self, words: Container[str] | None = None) -> OneLineErrorParser:
        """Return a parser for the subcommands that appear in `words`, or for all of them."""
        from rpcgen_py.cmdline.argument_parser import OneLineErrorParser

        parser = OneLineErrorParser(prog=self.name, version=True, description=self.description)
        parser.examples = self.examples
        add_subcommands(parser, self.package, self.commands, words)
        return parser

    def _overview(self) -> str:
        width = max(map(len, self.commands))
        lines = []
        for heading, commands in groupby(self.commands.items(), lambda item: item[1].heading):
            lines += ["", f"{heading}:"] if heading else [""]
            lines += [f"  {name:{width}}  {command.summary}" for name, command in commands]
        return "\n".join(
            [
                f"usage: {self.name} COMMAND [ARGUMENT...]",
                "",
                self.description,
                *lines,
                "",
                f"Run '{self.name} COMMAND --help' for the arguments and options of a command.",
                "",
                "examples:",
                *(f"  {example}" for example in self.examples),
            ]
        )


def finish_command(code: int) -> int:
    """Return a command's exit code, or raise KeyboardInterrupt if Ctrl-C interrupted it.

    A shell aborts its loop or script only if the process dies from the signal itself. Python does
    that, after cleaning up, when KeyboardInterrupt goes unhandled.
    """
    if code == EXIT_INTERRUPTED:
        sys.excepthook = lambda *_: None
        raise KeyboardInterrupt
    return code


def is_closed_pipe(error: OSError) -> bool:
    """Return whether the reader of standard output has closed the pipe, as `head` does.

    Windows reports this as EINVAL.
    """
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return True
    return isinstance(error, BrokenPipeError)


def _replace_closed_streams() -> None:
    """Open /dev/null for standard streams that the caller has closed, for example with `>&-`."""
    for name in ("stdin", "stdout", "stderr"):
        if getattr(sys, name) is None:
            mode = "r" if name == "stdin" else "w"
            setattr(sys, name, os.fdopen(os.open(os.devnull, os.O_RDWR), mode))


def _accept_all_characters() -> None:
    """Escape characters that standard output cannot encode, as in `\\u2192`.

    Python does this for standard error by default.
    """
    if isinstance(sys.stdout, TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")


def discard_stdout() -> None:
    """Redirect standard output to /dev/null, so that Python does not flush it again at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())

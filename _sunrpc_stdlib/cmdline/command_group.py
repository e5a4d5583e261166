"""A command with subcommands. To start fast, it imports only the subcommand that the user runs.

The module of a subcommand such as `add-user` has a function `configure_add_user(parser)`,
which adds the arguments, and a function `run_add_user(options)`, which returns the exit code, or
None for 0. To run another function, the first one calls `parser.set_defaults(run=...)`.
"""

from __future__ import annotations

import errno
import importlib
import os
import sys
from contextlib import suppress
from io import TextIOWrapper
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from _sunrpc_stdlib.entry_points import replace_closed_streams
from _sunrpc_stdlib.requirements import system_name

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Container, Mapping, Sequence

    from _sunrpc_stdlib.cmdline.argument_parser import OneLineErrorParser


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

    @property
    def is_supported(self) -> bool:
        """True if it works on this system."""
        return not self.systems or system_name() in self.systems

    @property
    def summary_here(self) -> str:
        """The summary, with the systems that it needs if this is not one of them."""
        return self.summary if self.is_supported else f"{self.summary} (needs {self.systems})"


class CommandGroup(NamedTuple):
    """A command with the text of its help, and its subcommands, whose modules are in `package`.

    A subclass can override `parser` and `format_help` to add options, and `run_command` to report
    its own errors. `OneLineErrorParser` describes `main_module` and `text_metavars`.
    """

    name: str
    description: str
    package: str
    commands: Mapping[str, Subcommand]
    examples: Sequence[str]
    main_module: str = ""
    text_metavars: Container[str] = ()

    def run(self, arguments: Sequence[str] | None = None, **defaults: object) -> int:
        """Run one subcommand and return its exit code. `arguments` default to `sys.argv`.

        `defaults` are added to the subcommand's options, as by `ArgumentParser.set_defaults`.
        """
        words = sys.argv[1:] if arguments is None else list(arguments)
        replace_closed_streams()
        _accept_all_characters()
        program, error_code = self.name, EXIT_USAGE
        try:
            try:
                if words in ([], ["help"], ["-h"], ["--help"]):
                    print(self.format_help(), end="")
                    return 0
                parser = self.parser(words)
                parser.set_defaults(**defaults)
                options = parser.parse_args(words)
                program, error_code = options.parser.program_name, options.parser.wrong_usage
                code = self.run_command(options)
            finally:  # the parser raises SystemExit after it prints a help
                sys.stdout.flush()
        except OSError as error:
            if error.errno is None:  # an `RpcError`, which the subcommand should have handled
                raise
            if error.filename is None:  # subcommands report errors of sockets themselves
                return report_output_error(program, error, error_code)
            problem = f"{error.filename}: {error.strerror}"
            print(f"{program}: {problem}; check its permissions and disk", file=sys.stderr)
            return error_code
        except KeyboardInterrupt:
            code = EXIT_INTERRUPTED
        finally:
            try:
                sys.stderr.flush()
            except OSError:  # Python would try again at exit, and replace the exit code with 120
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
        if code == EXIT_INTERRUPTED:
            # A shell aborts its loop or script only if the process dies from the signal itself.
            # Python does that, after cleaning up, when KeyboardInterrupt goes unhandled.
            sys.excepthook = lambda *_: None
            raise KeyboardInterrupt
        return code

    def run_command(self, options: Namespace) -> int:
        """Call the function of the subcommand, and return its exit code."""
        return options.run(options) or 0

    def parser(self, words: Sequence[str] | None = None) -> OneLineErrorParser:
        """Return a parser for the command line `words`, or for all subcommands."""
        from argparse import RawDescriptionHelpFormatter

        from _sunrpc_stdlib.cmdline.argument_parser import OneLineErrorParser

        parser = OneLineErrorParser(
            prog=self.name,
            version=True,
            description=self.description,
            main_module=self.main_module,
            text_metavars=self.text_metavars,
        )
        parser.examples = self.examples
        parser.advice = f"use {', '.join(self.commands)}"
        for command in self.add_subcommands(parser, words):
            command.formatter_class = RawDescriptionHelpFormatter
        return parser

    def add_subcommands[Parser: OneLineErrorParser](
        self, parser: Parser, words: Sequence[str] | None
    ) -> list[Parser]:
        """Add the subcommands to a parser, and return the parsers of those that were configured.

        Only those that the command line `words` may run are imported, because importing all of
        them can take longer than running one. If `words` is None, all are imported.
        """
        from _sunrpc_stdlib.cmdline.argument_parser import COMPLETE

        if words and words[0] not in {"help", COMPLETE} and not words[0].startswith("-"):
            words = words[:1]  # the other words are its arguments
        selected = {
            name: command
            for name, command in self.commands.items()
            if words is None or any(word in words for word in (name, *command.aliases))
        }
        # The parser needs the other commands only to list them, in the help or in an error.
        has_help = words is None or "-h" in words or "--help" in words
        configured = []
        for name, command in (self.commands if has_help or not selected else selected).items():
            subparser = parser.add_command(name, command.summary_here, command.aliases)
            if not command.is_supported:
                subparser.systems = command.systems
            elif name in selected:
                module = importlib.import_module(f"{self.package}.{command.module}")
                identifier = name.replace("-", "_")
                subparser.set_defaults(run=getattr(module, f"run_{identifier}", None))
                getattr(module, f"configure_{identifier}")(subparser)
                configured.append(subparser)
        return configured

    def format_help(self) -> str:
        """Return the help, which lists the subcommands. To be fast, it does not use a parser."""
        from _sunrpc_stdlib.cmdline.argument_parser import as_module_command

        hint = f"Run '{self.name} COMMAND --help' for the arguments and options of a command."
        lines = ["", hint, "", "examples:", *(f"  {example}" for example in self.examples)]
        text = "\n".join(lines) + "\n"
        return self.format_commands() + as_module_command(text, self.name, self.main_module)

    def format_commands(self, usage: str = "COMMAND [ARGUMENT...]") -> str:
        """Return the beginning of the help: the usage, the description, and the subcommands."""
        from _sunrpc_stdlib.cmdline.argument_parser import as_module_command

        width = max(map(len, self.commands))
        lines = [f"usage: {self.name} {usage}", "", self.description]
        for heading, commands in groupby(self.commands.items(), lambda item: item[1].heading):
            lines += ["", f"{heading}:"] if heading else [""]
            lines += [f"  {name:{width}}  {command.summary_here}" for name, command in commands]
        return as_module_command("\n".join(lines) + "\n", self.name, self.main_module)


def report_output_error(program: str, error: OSError, code: int = EXIT_USAGE) -> int:
    """Print why standard output cannot be written, and return the exit code `code`.

    If the reader has closed the pipe, print nothing, and return 141, as for SIGPIPE.
    """
    discard_stdout()
    if is_closed_pipe(error):
        return EXIT_BROKEN_PIPE
    with suppress(OSError):  # standard error may be the same file
        print(f"{program}: cannot write the output: {error.strerror}", file=sys.stderr)
    return code


def is_closed_pipe(error: OSError) -> bool:
    """Return whether the reader of standard output has closed the pipe, as `head` does.

    Windows reports this as EINVAL.
    """
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return True
    return isinstance(error, BrokenPipeError)


def _accept_all_characters() -> None:
    """Escape characters that standard output cannot encode, as in `\\u2192`.

    Python does this for standard error by default.
    """
    if isinstance(sys.stdout, TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")


def discard_stdout() -> None:
    """Redirect standard output to /dev/null, so that Python does not flush it again at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())

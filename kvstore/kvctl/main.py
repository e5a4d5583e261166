"""The `kvctl` command: its subcommands, errors and exit codes."""

import argparse
import errno
import sys
import warnings
from collections.abc import Sequence
from typing import Final

from _sunrpc_stdlib.cmdline import CommandGroup, Subcommand, discard_stdout
from _sunrpc_stdlib.cmdline.variables import VariableError
from kvstore.errors import KvError
from kvstore.kvctl.base import output
from kvstore.kvctl.base.arguments import CommandParser, add_general_options, apply_defaults
from kvstore.kvctl.base.exit_codes import ExitCode, SignalInterrupt, describe_error, exit_code_for
from kvstore.kvctl.base.output import print_message
from kvstore.kvd.local_cluster.errors import ClusterError, ClusterMismatchError

_UNIX: Final = "Linux or macOS"

# The last argument names a module of `commands`. For "put", that module has `configure_put`.
_COMMANDS_BY_HEADING: Final = {
    "keys": {
        "put": Subcommand("set a key to a value (also: set)", "keys", aliases=("set",)),
        "get": Subcommand("print the value of a key, or a range of keys", "keys"),
        "del": Subcommand(
            "delete a key or a range, and print how many (also: delete, rm)",
            "keys",
            aliases=("delete", "rm"),
        ),
        "incr": Subcommand("add to the number in a key, and print the result", "keys"),
        "ls": Subcommand("list one level of keys, like files in a directory", "keys"),
        "history": Subcommand("print the retained history of a key", "keys"),
        "ttl": Subcommand("print the seconds until a key expires", "locks"),
        "txn": Subcommand("run a transaction: compare keys, then read or write them", "txn"),
        "watch": Subcommand("print changes as they happen, or run a command for each one", "watch"),
    },
    "leases and locks": {
        "lease": Subcommand("grant, renew, revoke and list leases", "locks"),
        "lock": Subcommand("hold a lock while a command runs", "locks"),
        "elect": Subcommand("campaign in an election, or print the leader", "locks"),
    },
    "monitoring": {
        "status": Subcommand("print the state of each node", "nodes"),
        "health": Subcommand("check whether each node is healthy", "nodes"),
        "endpoint": Subcommand("print status, health or hashes, as in etcdctl", "nodes"),
        "cache": Subcommand("print how often hot keys were read from shared memory", "nodes"),
        "hash": Subcommand("check that all members hold the same data", "nodes"),
    },
    "administration": {
        "member": Subcommand("list, add, promote and remove members of the cluster", "members"),
        "move-leader": Subcommand("transfer leadership to another member", "members"),
        "policy": Subcommand("show, edit or test the access policy", "policy", systems=_UNIX),
        "whoami": Subcommand("print your identity as a node sees it", "policy", systems=_UNIX),
        "compact": Subcommand("delete old revisions", "keys", aliases=("compaction",)),
    },
    "backup and repair": {
        "snapshot": Subcommand("save a snapshot, or restore a cluster from one", "backup"),
        "export": Subcommand("export keys and values to a text file", "export"),
        "import": Subcommand("import keys and values from a file", "import_"),
        "repair": Subcommand("create a new cluster from the data of stopped nodes", "backup"),
    },
    "on this host": {
        "cluster": Subcommand("start or stop a local cluster", "cluster", systems="Linux"),
        "completion": Subcommand("print the completion script for a shell", "shell_completion"),
    },
}

COMMANDS: Final = {
    name: command._replace(heading=heading)
    for heading, commands in _COMMANDS_BY_HEADING.items()
    for name, command in commands.items()
}

EXIT_CODES: Final = {
    0: "done",
    1: "a negative result; for example, the key does not exist",
    2: "wrong usage, or an invalid request",
    3: "no node reached, no quorum, or no reply in time",
    4: "permission denied",
    125: "kvctl itself failed, in a command that returns another command's code",
}

EPILOG: Final = """\
Run 'kvctl COMMAND --help' for the options of one command. Put -- before keys and values that begin
with -."""

COMMAND_EPILOG: Final = """\
'kvctl --help' lists the options that all commands take, such as --server, --timeout and -o."""


class _Kvctl(CommandGroup):
    def parser(self, words: Sequence[str] | None = None) -> CommandParser:
        """Return a parser that accepts the general options before and after the command."""
        parser = self._general_parser(description=self.description)
        parser.format_help = self.format_help  # type: ignore[method-assign]
        parser.set_defaults(is_write=False, uses_command_exit_code=False, sent_calls={})
        for command in self.add_subcommands(parser, words):
            _repeat_general_options(command)
        return parser

    def format_help(self) -> str:
        """Return the help, which lists the general options after the commands."""
        options = self._general_parser(usage=argparse.SUPPRESS).format_help()
        return f"{self.format_commands('[OPTION...] COMMAND [ARGUMENT...]')}\n{options}"

    def _general_parser(self, **settings: str) -> CommandParser:
        """Return a parser with the general options, but no commands."""
        parser = CommandParser(
            prog=self.name,
            version=True,
            epilog=EPILOG,
            main_module=self.main_module,
            text_metavars=self.text_metavars,
            **settings,
        )
        parser.examples = self.examples
        parser.exit_codes = EXIT_CODES
        add_general_options(parser, top_level=True)
        return parser

    def run_command(self, options: argparse.Namespace) -> int:
        """Run the command, and convert errors of the store and signals to exit codes."""
        if sys.__stdout__ is None:
            raise OSError(errno.EBADF, "standard output is closed")
        apply_defaults(options)
        output.is_escaping = sys.stdout.isatty() and not options.raw
        if options.user or options.password:
            from kvstore.kvctl.process_title import hide_passwords

            hide_passwords()
        try:
            return super().run_command(options)
        except KvError as error:
            _flush_after_failure()
            # The client may not have got as far as the write that `quick_call` has sent.
            sent_writes = options.sent_calls.keys() - {"KV_GET", "KV_SESSION_OPEN"}
            error.may_have_executed |= bool(sent_writes)
            # A lock's own writes expire with its lease, so their outcome does not matter.
            is_unknown = error.may_have_executed and not options.uses_command_exit_code
            code = exit_code_for(error)
            # A write command may fail before it sends the write, for example in a read.
            is_write = error.is_write or code in {ExitCode.UNAVAILABLE, ExitCode.DENIED}
            with_outcome = is_unknown or (options.is_write and is_write)
            print_message(describe_error(error, options, with_outcome=with_outcome))
            return ExitCode.FAILED if options.uses_command_exit_code else code
        except VariableError as error:
            print_message(error)
            return ExitCode.FAILED if options.uses_command_exit_code else ExitCode.USAGE
        except ClusterError as error:
            print_message(error)
            is_usage = isinstance(error, ClusterMismatchError)
            return ExitCode.USAGE if is_usage else ExitCode.NEGATIVE_RESULT
        except SignalInterrupt as interrupt:
            _flush_after_failure()
            # The signal may have leaked a socket that was just being opened.
            warnings.simplefilter("ignore", ResourceWarning)
            return 128 + interrupt.signal


PROGRAM: Final = _Kvctl(
    "kvctl",
    "Read and write keys, and operate a cluster.",
    "kvstore.kvctl.commands",
    COMMANDS,
    examples=(
        'kvctl put mykey "Hello World"',
        "kvctl get mykey",
        "kvctl --server=host1:9001,host2:9001 get --prefix config/",
        "kvctl put -- -key -value",
    ),
    main_module="kvstore",
    text_metavars={"KEY", "NAME", "PREFIX"},
)


def _flush_after_failure() -> None:
    """Write the output so far, or discard it: a closed pipe must not hide the error."""
    try:
        sys.stdout.flush()
    except OSError:
        discard_stdout()


def _repeat_general_options(parser: CommandParser) -> None:
    """Also accept the general options after the name of a command."""
    for command in parser.commands.values():
        _repeat_general_options(command)
    if not parser.commands:
        add_general_options(parser, top_level=False)
        parser.epilog = COMMAND_EPILOG

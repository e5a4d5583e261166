"""The argument parser of kvctl, and the options that several commands share."""

from __future__ import annotations

import argparse
import os
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NoReturn, Self

from _sunrpc_stdlib.cmdline import OneLineErrorParser, add_option, digits_in, output_path, seconds
from _sunrpc_stdlib.cmdline.variables import check_variable, environment_default
from kvstore.errors import InvalidRequestError
from kvstore.kvctl import DEFAULT_SERVER
from kvstore.kvctl.base.exit_codes import ExitCode, convert_os_errors
from rpcgen_py.security_arguments import add_client_tls

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator, Mapping, Sequence
    from pathlib import Path

    _Run = Callable[[argparse.Namespace], int | None]

DEFAULT_TIMEOUT: Final = 10.0
OUTPUT_FORMATS: Final = ("plain", "json", "table")
_SORT_FIELDS: Final = ("key", "version", "create", "modify", "value")
CONSISTENCIES: Final = ("linearizable", "lease", "serializable")

_ADVICE: Final = {
    "use kvctl put KEY VALUE": "publish, update",
    "use kvctl put KEY VALUE --ttl TIME": "psetex, setex",
    "use kvctl put KEY VALUE --if-revision=0": "create, mk, setnx",
    "use kvctl put KEY --ignore-value": "persist",
    "use kvctl put KEY --ignore-value --ttl TIME": "expire",
    "use kvctl get KEY --count": "exists",
    "use kvctl get PREFIX --prefix --keys-only": "keys, scan",
    "use kvctl get '' --prefix --count": "dbsize",
    "use kvctl ls, or kvctl get PREFIX --prefix": "dir, list",
    "use kvctl get KEY, once for each key": "mget",
    "use kvctl get KEY END, or kvctl get '' --prefix for all keys": "range",
    "use kvctl get PREFIX --prefix --order=descend": "--reverse",
    "use kvctl get KEY": "hget, hgetall, lrange, smembers",
    "use kvctl del KEY": "remove, unset",
    "use kvctl del --all": "flushall, flushdb",
    "use kvctl put KEY JSON": "hset, lpush, rpush, sadd, zadd",
    "use kvctl incr KEY 1, or with any other amount": "--by, incrby, increment",
    "use kvctl incr KEY -1": "decr, decrby",
    "use kvctl txn": "append, cas, mset, multi, rename",
    "kvctl export writes JSON lines": "--format",
    "kvctl txn reads JSON from standard input": "-i, --interactive",
    "use kvctl watch KEY": "subscribe",
    "use kvctl watch PREFIX --prefix": "psubscribe",
    "use kvctl watch '' --prefix": "monitor",
    "use kvctl status": "info, leader",
    "to measure the speed, run 'make bench' in the source code": "check",
    "use kvctl cluster start": "start, up",
    "use kvctl cluster stop": "down, stop",
    "use kvctl cluster logs": "logs",
    "use kvctl cluster wipe": "wipe",
    "use kvctl member list": "members, nodes",
    "restart the node with its new --advertise": "member update",
    "use kvctl health": "cluster-health, ping",
    "kvctl status shows alarms, which end with their cause (with etcd: etcdctl)": "alarm",
    "files shrink once most of their data is deleted and compacted: write any key, then pass its "
    "revision to kvctl compact (with etcd: etcdctl defrag)": "defrag",
    "kvctl export and import copy keys once": "make-mirror, migrate",
    "use kvctl snapshot save FILE": "backup, bgsave, save",
    "use kvctl snapshot restore FILE --dir DIR": "restore",
    "use kvctl policy edit": "acl, auth, role, user",
    "write only what follows kv": "kv",
    "use -o json": "--hex",
    "use --timeout=TIME": "--dial-timeout",
    "use --server=HOST:PORT": "--addr, --address, --host, --http-addr, --port, -h, -p",
    "use --tls-ca=FILE": "--ca, --ca-file, --cacert, --insecure-skip-tls-verify",
    "use --tls-cert=FILE": "--cert, --cert-file, --client-cert",
    "use --tls-key=FILE": "--client-key, --key, --key-file",
}
"""Hints for commands and options of etcdctl, redis-cli or consul.

Each hint maps to the comma-separated words that trigger it.
"""


class CommandParser(OneLineErrorParser):
    """The parser of kvctl or of one of its commands.

    If `accepts_command` is set, the words after `--` are a command to run, and become
    `command_line`. Otherwise, they are arguments, and `literal_words` lists them.
    """

    def __init__(self, **settings: Any) -> None:
        self.accepts_command = False
        super().__init__(**settings)
        self.replacements = {
            word: advice for advice, words in _ADVICE.items() for word in words.split(", ")
        }

    @property
    def program_name(self) -> str:
        """The prefix of error messages: kvctl, without the subcommand."""
        return self.prog.partition(" ")[0]

    def add_command(self, name: str, summary: str, aliases: Sequence[str] = ()) -> Self:
        """Add a subcommand whose description is `summary` as a sentence, and return its parser."""
        parser = super().add_command(name, summary, aliases)
        parser.description = summary[0].upper() + summary[1:] + "."
        return parser

    def add_commands(
        self, commands: Mapping[str, tuple[_Run, str]], *, write_commands: Container[str] = ()
    ) -> dict[str, Self]:
        """Add subcommands, and return their parsers.

        `commands` maps names to functions and summaries. Aliases follow the name, after commas.
        `write_commands` names the subcommands that may modify the store.
        """
        for names, (run, summary) in commands.items():
            name, *aliases = names.split(", ")
            parser = self.add_command(name, summary, aliases)
            parser.set_defaults(run=run, is_write=name in write_commands)
            parser.examples = (parser.prog,)
        return self.commands

    def parse_known_args(  # type: ignore[override]  # (only the overload that is used here)
        self, args: Sequence[str] | None = None, namespace: argparse.Namespace | None = None
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse arguments and options in any order, stopping at `-- COMMAND`."""
        if args is not None and self.accepts_command:
            args, command = _split_at_command(args)
            self.set_defaults(command_line=command)
            if command:
                self.use_command_exit_code()
        elif args is not None and not self.commands:
            self.set_defaults(literal_words=args[args.index("--") + 1 :] if "--" in args else ())
        return super().parse_known_args(args, namespace)

    def error(self, message: str) -> NoReturn:
        """Print a usage error, and exit."""
        if self.accepts_command and message.startswith("unrecognized"):
            message += "; put -- before a command to run"
        super().error(message)

    def use_command_exit_code(self) -> None:
        """Exit with the child command's code, or `ExitCode.FAILED` if kvctl itself fails."""
        self.wrong_usage = ExitCode.FAILED
        self.set_defaults(uses_command_exit_code=True)


def _split_at_command(words: Sequence[str]) -> tuple[Sequence[str], Sequence[str]]:
    """Split the arguments at the `--` that introduces a child command.

    `--` can also precede a key that starts with a dash. A command never starts with one.
    """
    for index, word in enumerate(words[:-1]):
        if word == "--" and not words[index + 1].startswith("-"):
            return words[:index], words[index + 1 :]
    return words, ()


class OneOf:
    """An argparse type like `choices`, which also validates defaults from the environment."""

    def __init__(self, *choices: str, **abbreviations: str) -> None:
        """Accept `choices`, and aliases for them, such as `l="linearizable"`."""
        self.choices = choices
        self._abbreviations = abbreviations

    def __call__(self, text: str) -> str:
        """Return the choice that `text` names, or raise `argparse.ArgumentTypeError`."""
        text = self._abbreviations.get(check_variable(text), text)
        if text not in self.choices:
            *others, last = self.choices
            raise argparse.ArgumentTypeError(f"{text!r} is not {', '.join(others)} or {last}")
        return text


number: Final = digits_in(range(1 << 64), "a number from 0 upwards")
"""The type of an option that takes a number from 0 to 2^64 - 1."""

positive: Final = digits_in(range(1, 1 << 64), "a number from 1 upwards")
"""The type of an option that takes a number from 1 to 2^64 - 1."""


def non_empty(text: str) -> str:
    """Return the value of an option. Reject "": an unset variable must not turn the option off."""
    if not text:
        raise argparse.ArgumentTypeError("the value is empty; give one, or omit the option")
    return text


def lease_id(text: str) -> int:
    """Return a lease id, which kvctl prints and accepts in hexadecimal."""
    digits = text.removeprefix("0x")
    if not (0 < len(digits) <= 16 and all(c in "0123456789abcdefABCDEF" for c in digits)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a lease id: up to 16 hex digits")
    return int(digits, 16)


def reject_empty_variable(variable: str, option: str) -> None:
    """Raise `InvalidRequestError` if a variable that selects what to delete is set, but empty.

    Other commands treat it as unset, but it may be the result of `VARIABLE=$UNSET`.
    """
    if os.environ.get(variable) == "":
        raise InvalidRequestError(
            f"{variable} is empty; choose what to delete with it or with {option}, or unset it to "
            "use the default"
        )


def checked_output_path(source: str, text: str) -> Path:
    """Return a path to create, from the option or variable `source`. See `output_path`."""
    try:
        return output_path(text)
    except argparse.ArgumentTypeError as error:
        raise InvalidRequestError(f"{source}: {error}") from None


@contextmanager
def open_input(path: str) -> Iterator[BinaryIO]:
    """Yield a file, or standard input if `path` is "-". Raises `InvalidRequestError`."""
    from pathlib import Path

    with convert_os_errors("read", path):
        if path != "-":
            with Path(path).open("rb") as file:
                yield file
        elif sys.__stdin__ is None:
            raise InvalidRequestError("standard input is closed; name a file")
        else:
            yield sys.stdin.buffer


def apply_defaults(options: argparse.Namespace) -> None:
    """Fill in the server and the timeout if neither an option nor a variable has set them.

    Commands can still tell from `has_default_server`, and from an `explicit_timeout` of None.
    """
    options.has_default_server, options.explicit_timeout = options.server is None, options.timeout
    options.server = DEFAULT_SERVER if options.has_default_server else options.server
    options.timeout = DEFAULT_TIMEOUT if options.timeout is None else options.timeout


class _RepeatedOptions:
    """An adapter that adds hidden copies of the global options to a subcommand's parser."""

    def __init__(self, parser: CommandParser) -> None:
        self._parser = parser

    def add_argument(self, *names: str, **settings: Any) -> object:
        """Add an option with no default or help, unless the command already defines it."""
        if names[0] in self._parser.options():
            return None
        settings |= {"default": argparse.SUPPRESS, "help": argparse.SUPPRESS}
        return self._parser.add_argument(*names, **settings)


def add_general_options(parser: CommandParser, *, top_level: bool) -> None:
    """Add the options that may appear before or after the command.

    After the command, they have no default, because it would replace a value given before the
    command. They are omitted from each command's help.
    """
    target: Any = parser if top_level else _RepeatedOptions(parser)
    add_client_tls(target, "KVCTL")
    add_option(
        target,
        "--auth=none|sys|kerberos",
        "credentials to send. sys: your user and group ids, for a policy's rules with claims; "
        "kerberos: your ticket from kinit (default: $KVCTL_AUTH, else none)",
        OneOf("none", "sys", "kerberos"),
        default=environment_default("KVCTL_AUTH", "none"),
    )
    add_option(
        target,
        "--user=NAME[:PASSWORD]",
        "log in with an account of the policy, which needs TLS except on loopback or a Unix "
        "socket; without a password, kvctl asks for it (default: $KVCTL_USER)",
        non_empty,
        default=environment_default("KVCTL_USER"),
    )
    add_option(
        target,
        "--password=PASSWORD",
        "password for --user; prefer the variable, because other users can see your command "
        "line (default: $KVCTL_PASSWORD)",
        non_empty,
        default=environment_default("KVCTL_PASSWORD"),
    )
    add_option(
        target,
        "--server, --endpoints=HOST:PORT,...",
        "nodes to try in order; a missing port is looked up in rpcbind; unix:///PATH works "
        f"too (default: $KVCTL_SERVER, else {DEFAULT_SERVER})",
        default=environment_default("KVCTL_SERVER"),
    )
    add_option(
        target,
        "--timeout, --command-timeout=TIME",
        f"time until kvctl gives up (default: $KVCTL_TIMEOUT, else {DEFAULT_TIMEOUT:g}s)",
        seconds,
        default=environment_default("KVCTL_TIMEOUT"),
    )
    add_option(
        target,
        f"-o, --output, -w, --write-out={'|'.join(OUTPUT_FORMATS)}",
        "output format (default: $KVCTL_OUTPUT, else plain)",
        OneOf(*OUTPUT_FORMATS, simple="plain"),
        default=environment_default("KVCTL_OUTPUT", "plain"),
    )
    target.add_argument(
        "--json", action="store_const", const="json", dest="output", help="the same as -o json"
    )
    add_option(target, "--raw", "do not escape control characters; get KEY also adds no newline")
    add_option(
        target,
        "--namespace=NAME",
        "use only the keys of this namespace (default: $KVCTL_NAMESPACE)",
        default=environment_default("KVCTL_NAMESPACE"),
    )
    add_option(
        target,
        "--cluster-key-file=PATH",
        "file with the cluster key, which operator commands need. If you name one, it also "
        "lets you read and write keys that the policy denies you (default: "
        "$KVCTL_CLUSTER_KEY_FILE, else the key that your own nodes on this host share)",
        default=environment_default("KVCTL_CLUSTER_KEY_FILE", ""),
    )


def add_durable_option(parser: CommandParser) -> None:
    """Add `--durable`."""
    add_option(
        parser,
        "--durable=quorum|all",
        "wait until the write is on disk on a quorum, or on all reachable nodes "
        "(default: $KVCTL_DURABLE, else all)",
        OneOf("quorum", "all"),
        default=environment_default("KVCTL_DURABLE", "all"),
    )


def add_consistency_option(parser: CommandParser) -> None:
    """Add `--consistency`."""
    parser.add_argument(
        "--consistency",
        type=OneOf(*CONSISTENCIES, l="linearizable", s="serializable"),
        default=environment_default("KVCTL_CONSISTENCY"),
        metavar="|".join(CONSISTENCIES),
        help="how fresh the result must be. linearizable: the newest data; lease: the same, if the "
        "nodes' clocks run at nearly the same rate; serializable: the state of the node that "
        "replies, which may be stale (default: $KVCTL_CONSISTENCY, else linearizable)",
    )


def add_range_arguments(parser: CommandParser) -> None:
    """Add END, `--prefix` and `--from-key`."""
    parser.add_argument(
        "range_end", metavar="END", nargs="?", help="end of the range; this key is not included"
    )
    add_option(parser, "--prefix", "all keys that begin with the given key")
    add_option(parser, "--from-key", "all keys greater than or equal to the given key")
    # The slash matters: without it, `del dir --prefix` also deletes `dirty`.
    advice = "for all keys under DIR/, use DIR/ --prefix"
    recursive_options = "-r", "-rf", "--recursive", "-recurse", "--recurse"  # rm, etcdctl, consul
    parser.replacements = {**parser.replacements, **dict.fromkeys(recursive_options, advice)}


def add_revision_option(parser: CommandParser, text: str) -> None:
    """Add `--rev` with the help `text`. Its value is 0 if it is omitted."""
    add_option(parser, "--rev=N", text, number, default=0)


def add_previous_option(parser: CommandParser, previous: str) -> None:
    """Add `--prev`. `previous` completes its help text: "also print ..."."""
    add_option(parser, "--prev, --prev-kv", f"also print {previous}")


def add_yes_option(parser: CommandParser) -> None:
    """Add `--yes`, which skips the prompt in `output.confirm`."""
    add_option(parser, "--yes", "do not ask for confirmation")


def selected_keys(key: bytes, end: bytes | None, *, prefix: bool, from_key: bool) -> dict[str, Any]:
    """Return the selected keys as arguments of `kvstore.client.base.validation.key_range`.

    Raises `InvalidRequestError` if they contradict each other.
    """
    if prefix + from_key + (end is not None) > 1:
        raise InvalidRequestError("give only one of END, --prefix and --from-key")
    if prefix:
        return {"prefix": key}
    if from_key:
        return {"start": key}
    return {"key": key} if end is None else {"start": key, "end": end}


def keys_to_delete(
    key: bytes | None, end: bytes | None, *, prefix: bool, from_key: bool, everything: bool
) -> dict[str, Any]:
    """Return the keys to delete as arguments of `kvstore.client.base.validation.range_to_delete`.

    Raises `InvalidRequestError` if the arguments contradict each other, or if KEY or END is empty:
    an unset shell variable must not widen the deletion.
    """
    if everything and key is None and end is None and not (prefix or from_key):
        return {"all": True}
    if everything:
        raise InvalidRequestError("--all deletes all keys; omit KEY, END, --prefix and --from-key")
    if not key or end == b"":
        name = "END" if key else "KEY"
        raise InvalidRequestError(f"{name} is missing or empty; to delete all keys, use --all")
    return selected_keys(key, end, prefix=prefix, from_key=from_key)


def parse_key_range(options: argparse.Namespace) -> dict[str, Any]:
    """Return the keys that KEY, END, `--prefix` and `--from-key` select.

    They are arguments of `kvstore.client.base.validation.key_range`. Raises `InvalidRequestError`.
    """
    return selected_keys(
        os.fsencode(options.key or ""),
        None if options.range_end is None else os.fsencode(options.range_end),
        prefix=options.prefix,
        from_key=options.from_key,
    )


def add_range_options(parser: CommandParser) -> None:
    """Add the options that select and sort the keys of a range."""
    add_range_arguments(parser)
    add_option(parser, "--limit=N", "print at most N keys", number)
    add_option(parser, "--keys-only", "do not print values")
    add_option(
        parser,
        "--order=ascend|descend",
        "sort order (default: ascend)",
        OneOf("ascend", "descend", ASCEND="ascend", DESCEND="descend"),
    )
    add_option(
        parser,
        "--sort-by=key|version|create|modify|value",
        "sort by this field",
        OneOf(*_SORT_FIELDS, **{field.upper(): field for field in _SORT_FIELDS}),  # as in etcdctl
        default="key",
    )
    add_option(parser, "--count, --count-only", "print only the number of keys")
    add_revision_option(parser, "read the state at this revision (default: the newest)")
    add_consistency_option(parser)

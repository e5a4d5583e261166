"""`kvctl policy` and `kvctl whoami`: the access policy, and the identity of the caller."""

from __future__ import annotations

import os
import pwd
import re
import shlex
import subprocess
import sys
import tempfile
from contextlib import suppress
from difflib import unified_diff
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Final

from _sunrpc_stdlib.cmdline import add_option, cell
from _sunrpc_stdlib.cmdline.variables import check_variable
from _sunrpc_stdlib.text_files import STRAY, STRAY_PROBLEM, decode_text, open_text
from kvstore.errors import InvalidRequestError, KvError
from kvstore.kvctl.base.arguments import OneOf
from kvstore.kvctl.base.connections import open_admin, open_admin_as_user
from kvstore.kvctl.base.data_files import ImportFileError, PolicyStatus, read_file
from kvstore.kvctl.base.exit_codes import ExitCode, SignalInterrupt, interruptible, print_failure
from kvstore.kvctl.base.output import (
    print_message,
    print_result,
    write,
    write_json,
    write_line,
    write_pairs,
)
from kvstore.kvd.access.policy import (
    ALL_KEYS,
    ON_KEYS,
    Operation,
    PolicyError,
    parse_policy,
    read_policy,
)
from kvstore.kvd.access.subjects import normalize_subject
from kvstore.kvd.config import PLAIN_TCP_WARNING
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.service.procedures import single_key_range
from rpcgen_py import Identity, Peer, ProcessCredentials

assert sys.platform != "win32"  # noqa: S101 (for mypy; `main` does not import this on Windows)

if TYPE_CHECKING:
    import argparse

    from kvstore.client.admin import Admin, StoredPolicy
    from kvstore.kvctl.base.arguments import CommandParser

_NO_POLICY: Final = "there is no policy: every caller that a node serves can do anything"

_TEMPLATE: Final = """\
# Calls that no rule allows are denied. Operators, who have the cluster key, can do anything.
# See docs/operations/auth-kv.md.

#[[allow]]
#users = ["alice"]
#operations = ["read", "write", "lease"]
#prefixes = ["app/"]
"""


def configure_policy(parser: CommandParser) -> None:
    """Add the commands of `policy`."""
    commands = parser.add_commands(
        {
            "show": (run_policy_show, "print the policy"),
            "set": (run_policy_set, "load the policy from a file, and print the differences"),
            "edit": (run_policy_edit, "open the policy in an editor, and replace it"),
            "test": (run_policy_test, "check whether the policy allows a call"),
            "password": (run_policy_password, "hash an account's password for the policy"),
        },
        write_commands=("set", "edit"),
    )
    commands["show"].examples = ("kvctl policy show", "kvctl policy show > saved.toml")
    commands["set"].add_argument(
        "file",
        metavar="FILE",
        help="TOML file with the rules, or a file from kvctl export; - reads TOML from standard "
        "input",
    )
    commands["set"].examples = ("kvctl policy set policy.toml",)
    test = commands["test"]
    test.add_argument(
        "who",
        metavar="WHO",
        help="user of this host on a Unix socket, Kerberos principal, subject of a certificate, "
        "account:NAME, or IP address of a caller without any of them. Over TCP, a user matches "
        "only rules with claims = true",
    )
    operations = tuple(operation.value for operation in Operation)
    test.add_argument(
        "operation", metavar="OPERATION", type=OneOf(*operations), help=", ".join(operations)
    )
    test.add_argument(
        "key", metavar="KEY", nargs="?", help="key to read or write (default: all keys)"
    )
    add_option(
        test,
        "--from=IP",
        "address from which a principal, an account or the owner of a certificate connects "
        "(default: 127.0.0.1)",
        dest="host",
        default="127.0.0.1",
    )
    test.examples = (
        "kvctl policy test 1000 write app/color",
        "kvctl policy test CN=web,O=Example read app/color",
    )
    commands["password"].expects_password = True
    commands["password"].examples = (
        "kvctl policy password",
        "openssl rand -hex 16 | tee secret | kvctl policy password",
    )


def run_policy_show(options: argparse.Namespace) -> ExitCode:
    """Print the policy. The exit code is 1 if there is none."""
    with open_admin(options) as node:
        policy = node.policy()
    if options.output == "json":
        write_json({"revision": policy.revision, "text": policy.text})
    elif policy.revision:
        write(policy.text.encode())
    if not policy.revision:
        return print_failure(_NO_POLICY)
    return ExitCode.SUCCESS


def run_policy_set(options: argparse.Namespace) -> None:
    """Replace the policy with the contents of a file."""
    path = Path("/dev/stdin" if options.file == "-" else options.file)
    try:
        text = (options.file != "-" and _exported_policy(path)) or read_policy(path).source
    except PolicyError as error:
        raise InvalidRequestError(str(error)) from None
    with open_admin(options) as node:
        _replace_policy(node, node.policy(), text, options)


def _exported_policy(path: Path) -> str | None:
    """Return the policy in an export, or None for any other file. Raises `PolicyError`."""
    try:
        if not path.is_file():  # a pipe can be read only once
            return None
        with open_text(path.open("rb")) as file:
            origin, _ = read_file(file)
    except OSError, ImportFileError:  # `read_policy` reports what is wrong
        return None
    if origin.policy is PolicyStatus.HIDDEN:
        raise PolicyError(f"{path}: the policy was left out; export again with --cluster-key-file")
    if origin.policy is PolicyStatus.ABSENT:
        raise PolicyError(f"{path}: this export has no policy; name a TOML file with the rules")
    return None if origin.policy is PolicyStatus.ETCD_ROLES else origin.policy


def run_policy_edit(options: argparse.Namespace) -> None:
    """Open the policy in an editor. If the new text cannot be used, keep it in a file."""
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    with open_admin(options) as node:
        policy = node.policy()
        original = policy.text if policy.revision else _TEMPLATE
        descriptor, name = tempfile.mkstemp(".toml", "policy-")
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(original)
        path = Path(name)
        try:
            _run_editor(editor, name)
            if decode_text(path.read_bytes()).splitlines() == original.splitlines():
                print_message("the policy is unchanged")
            else:
                with interruptible():
                    _replace_policy(node, policy, read_policy(path).source, options)
        except KvError as error:
            error.details += (f"your text is in {name}",)
            raise
        except SignalInterrupt:
            print_message(f"interrupted; the policy may have changed; your text is in {name}")
            raise
        except (OSError, PolicyError) as error:
            raise InvalidRequestError(f"{error}; your text is in {name}") from error
        path.unlink()


def _run_editor(editor: str, name: str) -> None:
    # The shell also runs a script without `#!`, and says why it cannot run a command.
    command = ["/bin/sh", "-c", 'exec "$@"', "kvctl", *shlex.split(editor), name]
    if code := subprocess.call(command):  # noqa: S603
        raise InvalidRequestError(f"{editor} failed with exit code {code}; check EDITOR")


def _replace_policy(
    node: Admin, old_policy: StoredPolicy, text: str, options: argparse.Namespace
) -> None:
    """Replace a policy. Print the diff, and the members that have not applied it yet."""
    if not text.strip():  # as after a failed command in a pipe
        raise InvalidRequestError(
            "the new policy is empty; to deny everything, write a policy with only a comment"
        )
    if old_policy.revision and text == old_policy.text:
        print_message("this is already the policy")
        return
    if options.output != "json":
        old, new = old_policy.text.splitlines(), text.splitlines()
        for line in list(unified_diff(old, new, n=1, lineterm=""))[2:]:  # without file names
            # Hide password hashes: the output may end up in logs that more people can read.
            write_line(cell(re.sub(r"scrypt:[\w+/=:]+", "scrypt:...", line)))
    reply = node.set_policy(text, old_policy.revision)
    behind = [{"node_id": member.id, "address": member.address} for member in reply.behind]
    summary = f"OK (in force from revision {reply.revision})"
    print_result(options, {"revision": reply.revision, "behind": behind}, summary)
    with suppress(KvError):  # the policy is set, even if the node stops now
        if node.has_plain_tcp():
            print_message(f"warning: {PLAIN_TCP_WARNING}")
    for member in reply.behind:
        print_message(f"node {member.id} at {member.address} does not enforce it yet")


def run_policy_test(options: argparse.Namespace) -> ExitCode:
    """Check the policy. The exit code is 1 if it does not allow the call."""
    operation = Operation(options.operation)
    if options.key is not None and operation not in ON_KEYS:
        raise InvalidRequestError(f"{operation.value} takes no key; leave out {options.key!r}")
    identity = _caller_identity(options.who, options.host)
    keys = ALL_KEYS if options.key is None else single_key_range(os.fsencode(options.key))
    namespace = os.fsencode(check_variable(options.namespace))
    with open_admin(options) as node:
        policy = node.policy()
    reason = "" if policy.revision else _NO_POLICY
    allowed = True
    if policy.revision:
        try:
            parse_policy(policy.text).authorize(
                identity, operation, namespace, keys if operation in ON_KEYS else None
            )
        except RequestError as error:
            allowed, reason = False, error.message
    text = f"{'allowed' if allowed else 'denied'}{reason and f': {reason}'}"
    print_result(options, {"allowed": allowed, "reason": reason}, text)
    return ExitCode.SUCCESS if allowed else ExitCode.NEGATIVE_RESULT


def _caller_identity(caller: str, host: str) -> Identity:
    """Return the identity that a node would see for `caller`, the argument WHO.

    The flavor is 0 (AUTH_NONE), because the policy ignores it. Raises `InvalidRequestError`.
    """
    try:
        address = str(ip_address(host))
    except ValueError:
        raise InvalidRequestError(f"--from={host}: not an IP address") from None
    if "=" in caller:
        try:
            return Identity(0, Peer("tcp", address, certificate=normalize_subject(caller)))
        except ValueError as error:
            raise InvalidRequestError(str(error)) from None
    if "@" in caller or caller.startswith("account:"):
        return Identity(0, Peer("tcp", address), principal=caller.removeprefix("account:"))
    with suppress(ValueError):
        return Identity(0, Peer("tcp", str(ip_address(caller))))
    try:
        user = pwd.getpwuid(int(caller)) if caller.isdecimal() else pwd.getpwnam(caller)
    except KeyError, OverflowError:
        if not caller.isdecimal():
            raise InvalidRequestError(
                f"this host has no user {caller!r}; use the number, account:{caller} for an "
                f"account, or CN={caller} for a certificate"
            ) from None
        uid = gid = int(caller)
    else:
        uid, gid = user.pw_uid, user.pw_gid
    return Identity(0, Peer("unix", process=ProcessCredentials(pid=0, uid=uid, gid=gid)))


def run_policy_password(options: argparse.Namespace) -> None:
    """Hash a password from the terminal or from standard input."""
    from kvstore.kvd.access.accounts import MAX_PASSWORD_LENGTH, hash_password

    if sys.stdin.isatty():
        from getpass import getpass

        text = _checked_password(getpass("Password: "))
        if getpass("Repeat the password: ") != text:
            raise InvalidRequestError("the passwords differ; try again")
    else:
        with open_text(sys.stdin.buffer) as file:
            line = file.readline(MAX_PASSWORD_LENGTH + 1)
        if STRAY in line:
            raise InvalidRequestError(f"standard input: line 1: {STRAY_PROBLEM}")
        text = _checked_password(line.removesuffix("\n"))
    hashed = hash_password(text)
    print_result(options, {"password": hashed}, hashed)


def _checked_password(text: str) -> str:
    """Return a new password. Raises `InvalidRequestError` if it is too short or too long."""
    from kvstore.kvd.access.accounts import MAX_PASSWORD_LENGTH, MIN_PASSWORD_LENGTH

    if not text:
        raise InvalidRequestError("the password is empty; type one, or write it to standard input")
    if not MIN_PASSWORD_LENGTH <= len(text) <= MAX_PASSWORD_LENGTH:
        raise InvalidRequestError(
            f"the password is too {'short' if len(text) < MIN_PASSWORD_LENGTH else 'long'}; use "
            f"{MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters"
        )
    return text


def configure_whoami(parser: CommandParser) -> None:
    """Add the arguments of `whoami`."""
    parser.examples = ("kvctl whoami",)


def run_whoami(options: argparse.Namespace) -> None:
    """Print how a node sees the caller."""
    with open_admin_as_user(options) as node:
        caller = node.whoami()
    fields = {
        "transport": caller.transport,
        "host": caller.host,
        "user": caller.user,
        "groups": list(caller.groups),
        "verified": caller.verified,
        "principal": caller.principal,
        "certificate": caller.certificate,
        "operator": caller.is_operator,
    }
    if options.output == "json":
        write_json(fields)
    elif options.user is not None:  # an account, which the node reports as a principal
        omitted = {"principal"} if caller.verified else {"principal", "user", "groups", "verified"}
        pairs = [(name, value) for name, value in fields.items() if name not in omitted]
        write_pairs([("account", caller.principal), *pairs])
    else:
        write_pairs(fields.items())

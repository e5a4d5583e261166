"""The `calc-client` command: find a server, call it, and explain errors."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import ipc_suite
from rpcgen_py import AuthNone, AuthSys, ChannelConnection, parse_address
from rpcgen_py.cmdline import (
    OneLineErrorParser,
    add_client_tls,
    add_credentials,
    client_tls,
    credentials,
    report_output_error,
    seconds,
)
from rpcgen_py.errors import (
    AuthError,
    CredentialsError,
    NotSentError,
    ProgramMismatchError,
    RpcError,
    TlsError,
)

from ._generated.calc import (
    CALC_V1Client,
    CALC_V2Client,
    answer_CALC_DIVISION_BY_ZERO,
    answer_CALC_OK,
    answer_CALC_OVERFLOW,
    answer_default,
    operands,
)
from .channels import CHANNELS

if TYPE_CHECKING:
    import argparse

    from rpcgen_py import ClientAuth, GeneratedClient, ProtectingAuth

    from ._generated.calc import answer

OPERATIONS = {"+": "add", "-": "subtract", "*": "multiply", "/": "divide"}


class NoResultError(Exception):
    """The server replied that there is no result."""


def build_parser() -> OneLineErrorParser:
    """Build the command-line parser."""
    parser = OneLineErrorParser(
        prog="calc-client", version=True, description="Call a calc-server and print the result."
    )
    parser.examples = (
        "calc-client localhost add 5 3",
        "calc-client localhost:4045 divide 7 2",
        "calc-client --uid=1000 localhost add 5 3",
        "calc-client --auth=krb5p localhost add 5 3",
        "calc-client --transport=fifo add 5 3",
    )
    parser.replacements = {  # hints for unsupported options
        "--channel": "omit it, as there is one channel for each transport",
        "--output": "use rpcgen-py call, which prints JSON",
        "--rpc-version": "use rpcgen-py call, as in CALC_V1.ADD",
        "-o": "use rpcgen-py call, which prints JSON",
    }
    parser.exit_codes = {
        0: "done",
        1: "overflow, or division by zero",
        2: "wrong usage",
        3: "server not reached, or no reply in time",
        4: "the server rejected the credentials, there are none, or TLS failed",
    }
    parser.add_argument(
        "--transport",
        choices=("tcp", "udp", *CHANNELS),
        default="tcp",
        help="transport to use; only tcp and udp can reach other hosts (default: tcp)",
    )
    parser.add_argument("--port", type=int, help="port of the server (default: ask rpcbind)")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=5.0,
        metavar="TIME",
        help="time to wait for a reply (default: 5s)",
    )
    add_credentials(parser)
    add_client_tls(parser, env_prefix="CALC")  # defaults come from CALC_TLS_CA and the like
    parser.add_argument(
        "host",
        metavar="HOST[:PORT]",
        nargs="?",
        default="localhost",
        help="the server's host and, instead of --port, its port (default: localhost)",
    )
    parser.add_argument(
        "operation", choices=OPERATIONS.values(), help='or write "5 + 3" for: add 5 3'
    )
    parser.add_argument("a", type=int, metavar="A", help="a 32-bit integer")
    parser.add_argument("b", type=int, metavar="B", help="a 32-bit integer")
    return parser


def main() -> int:
    """Run the command and return its exit code."""
    parser = build_parser()
    if not OPERATIONS.keys().isdisjoint(sys.argv[-2:-1]):
        parser.error('put an expression in quotes, as in "5 + 3", or write: add 5 3')
    options = parser.parse_args(_expand_expressions(sys.argv[1:]))
    try:
        _split_host(options)
        auth = credentials(options, service=f"calc@{options.host}")
        result = calculate(options, auth)
    except (NoResultError, ipc_suite.MissingPackageError) as error:
        return _fail(1, error)
    except AuthError:
        hint = "; try --auth=sys, --auth=krb5p or --tls" if isinstance(auth, AuthNone) else ""
        # C clients print the same text (`clnt_perror`), so scripts can match it in either client.
        return _fail(4, f"AUTH failed: RPC: Authentication error{hint}")
    except (CredentialsError, TlsError) as error:
        return _fail(4, error)
    except ipc_suite.IpcError as error:
        return _fail(3, f"{error}; is calc-server --transport={options.transport} running?")
    except RpcError as error:
        return _fail(3, error)
    except ValueError as error:  # conflicting options, or a number that needs more than 32 bits
        parser.error(str(error))
    return _print_result(result, auth)


def _print_result(result: int, auth: ClientAuth | ProtectingAuth) -> int:
    """Print the result, and return the exit code."""
    try:
        if not isinstance(auth, AuthNone):
            print(f"Using {auth}")
        print(f"Result: {result}", flush=True)
    except OSError as error:
        return report_output_error("calc-client", error)
    return 0


def _split_host(options: argparse.Namespace) -> None:
    """Move the port of HOST:PORT to `options.port`. Raises `ValueError`."""
    if "://" in options.host:
        raise ValueError(
            f"{options.host}: write HOST:PORT, and choose the transport with --transport"
        )
    if options.host.count(":") != 1 and "]:" not in options.host:  # IPv6 addresses have colons
        return
    address = parse_address(options.host)
    if options.port not in {None, address.port}:
        raise ValueError(f"{options.host} and --port={options.port} differ; give only one port")
    options.host, options.port = address.host or "localhost", address.port


def _expand_expressions(arguments: list[str]) -> list[str]:
    """Expand an argument such as "5 + 3" into three arguments: add 5 3."""
    expanded = []
    for argument in arguments:
        parts = argument.split()
        is_expression = len(parts) == 3 and parts[1] in OPERATIONS
        expanded += [OPERATIONS[parts[1]], parts[0], parts[2]] if is_expression else [argument]
    return expanded


def _fail(exit_code: int, problem: object) -> int:
    """Print an error, and return the exit code."""
    print(problem, file=sys.stderr)
    return exit_code


def calculate(options: argparse.Namespace, auth: ClientAuth | ProtectingAuth) -> int:
    """Call version 2 of the program, or version 1 if the server is old. Return the result.

    Raises `NoResultError` if version 2 reports an overflow or a division by zero, and `RpcError` if
    the call fails. A `ProtectingAuth`, such as Kerberos, can also sign and encrypt the call.
    """
    procedure = options.operation.upper()
    arguments = operands(options.a, options.b)
    try:
        with open_client(CALC_V2Client, options, auth) as client:
            reply: answer = getattr(client, procedure)(arguments)
    except (NotSentError, ProgramMismatchError):
        # Version 2 is not registered or not supported. The call was not executed, so try version 1.
        if options.operation == "divide":  # version 1 has no DIVIDE
            raise
        with open_client(CALC_V1Client, options, auth) as client:
            return int(getattr(client, procedure)(arguments))
    match reply:
        case answer_CALC_OK(value=value):
            return value
        case answer_CALC_OVERFLOW():
            raise NoResultError("overflow: the result does not fit in 32 bits")
        case answer_CALC_DIVISION_BY_ZERO():
            raise NoResultError(f"division by zero: {arguments.a} / 0 has no result")
        case answer_default(status=status, message=message):  # from a newer server
            raise NoResultError(f"the server returned status {status}: {message}")


def open_client(
    client_class: type[GeneratedClient],
    options: argparse.Namespace,
    auth: ClientAuth | ProtectingAuth,
) -> GeneratedClient:
    """Connect to the server given in `options`. Without a port, the client asks rpcbind."""
    if options.transport in CHANNELS:
        if options.host != "localhost" or not isinstance(auth, AuthNone | AuthSys):
            raise ValueError(
                "this --transport works only with localhost, and with --auth=sys or none"
            )
        channel = ipc_suite.connect(options.transport, "calc")
        return client_class(ChannelConnection(channel, timeout=options.timeout, auth=auth))
    return client_class(
        options.host,
        options.port,
        transport=options.transport,
        timeout=options.timeout,
        auth=auth,
        tls=client_tls(options),
    )


if __name__ == "__main__":
    sys.exit(main())

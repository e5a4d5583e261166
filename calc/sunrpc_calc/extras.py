"""Kerberos, AUTH_DH, TLS and IPC channels for `calc-server` and `calc-client`.

To do without them, delete this file, and the two lines of each command that mention it.
"""

import logging
import signal
from argparse import Namespace
from collections.abc import Callable
from functools import partial
from typing import Any

import ipc_suite
import rpcgen_py
from _sunrpc_stdlib import cmdline
from _sunrpc_stdlib.server_output import print_status
from rpcgen_py import AuthNone, AuthSys, Identity
from rpcgen_py.errors import AuthStat, RpcError
from rpcgen_py.lowlevel import KEY_FILE, PROTECTIONS
from rpcgen_py.security_arguments import add_client_tls, add_server_tls, client_tls, server_tls

from .client import calculate
from .service import Calculator1, Calculator2

CHANNELS = tuple(name for name in ipc_suite.TRANSPORTS if name not in {"tcp", "unix"})
"""The `ipc_suite` transports that need no address. They are local to this host."""


def extend_server(parser: cmdline.OneLineErrorParser, run: Callable[..., None]) -> None:
    """Add options to `calc-server`, and apply them to its function `run`."""
    parser.set_defaults(run=partial(_run_server, run))
    parser.examples = (
        *parser.examples,
        "calc-server --auth=krb5p --keytab=calc.keytab",
        "calc-server --tls-cert=server.crt --tls-key=server.key",
        "calc-server --transport=fifo",
    )
    auth = parser.options()["--auth"]
    auth.choices = ("none", "sys", *PROTECTIONS, "dh")
    auth.help = (
        "credentials required for every call. sys: a user id; krb5: a Kerberos ticket; krb5i: "
        "also integrity checks; krb5p: also encryption; dh: a netname (default: sys with "
        "--allow-uid, otherwise none)"
    )
    parser.add_argument(
        "--allow-principal",
        action="append",
        metavar="NAME",
        help="the same for a Kerberos principal or a netname",
    )
    parser.add_argument(
        "--keytab",
        metavar="FILE",
        default="",
        help=f"the server's keys (default: $KRB5_KTNAME; with --auth=dh, {KEY_FILE})",
    )
    add_server_tls(parser)
    parser.add_argument(
        "--transport",
        choices=CHANNELS,
        help="serve over this local channel instead of TCP and UDP, and log each call",
    )


def _run_server(run: Callable[..., None], options: Namespace, **settings: Any) -> None:
    if options.auth not in {"none", "sys"}:
        settings["policy"] = partial(_authorize, options.allow_principal)
    elif options.allow_principal:
        raise ValueError("--allow-principal needs --auth=krb5, krb5i, krb5p or dh")
    if options.transport:
        _serve_channel(options.transport, **settings)
        return
    if protection := PROTECTIONS.get(options.auth):
        kerberos = rpcgen_py.KerberosServer(keytab=options.keytab, protection=protection)
        settings["flavors"] = [*rpcgen_py.default_flavors(), kerberos]
        settings["auth_name"] = f"Kerberos, {options.auth}"
    elif options.auth == "dh":
        dh = rpcgen_py.DhServer(options.keytab or KEY_FILE)
        settings["flavors"] = [*rpcgen_py.default_flavors(), dh]
        settings["auth_name"] = "AUTH_DH"
    run(options, tls=server_tls(options), **settings)


def _authorize(allowed: list[str] | None, caller: Identity, _procedure: object) -> bool | AuthStat:
    """Accept the `allowed` Kerberos principals or netnames, or else any that has been verified."""
    if not caller.principal:
        return AuthStat.AUTH_TOOWEAK
    return AuthStat.AUTH_REJECTEDCRED if allowed and caller.principal not in allowed else True


def _serve_channel(transport: str, **settings: Any) -> None:
    """Serve over an IPC channel, which `serve` can't, until a signal raises KeyboardInterrupt."""
    logging.getLogger().setLevel(logging.INFO)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _interrupt_once)
    try:
        with ipc_suite.listen(transport, "calc") as channel:
            server = rpcgen_py.ChannelServer(channel, **settings)
            server.add(Calculator1())
            server.add(Calculator2())
            print_status(f"Serving {transport} channel calc")
            server.serve_forever()
    except ipc_suite.IpcError as error:
        raise RpcError(str(error)) from error


def _interrupt_once(*_: object) -> None:
    """Raise KeyboardInterrupt. Later signals do nothing, so that the channel gets removed."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def extend_client(parser: cmdline.OneLineErrorParser, run: Callable[..., int]) -> None:
    """Add options to `calc-client`, and apply them to its function `run`."""
    parser.set_defaults(run=partial(_run_client, run))
    parser.examples = (
        *parser.examples,
        "calc-client --auth=krb5p localhost add 5 3",
        "calc-client --transport=fifo add 5 3",
    )
    parser.options()["--transport"].choices = ("tcp", "udp", *CHANNELS)
    add_client_tls(parser, env_prefix="CALC")  # defaults come from CALC_TLS_CA and the like


def _run_client(run: Callable[..., int], options: Namespace, auth: object) -> int:
    if options.transport not in CHANNELS:
        return run(options, auth=auth, tls=client_tls(options))
    if options.host != "localhost" or not isinstance(auth, AuthNone | AuthSys):
        raise ValueError("this --transport works only with localhost, and with --auth=sys or none")
    try:
        channel = ipc_suite.connect(options.transport, "calc")
        # Generated clients take a connection in place of a host.
        connection: Any = rpcgen_py.ChannelConnection(channel, timeout=options.timeout, auth=auth)
        return calculate(connection, options.operation, options.a, options.b)
    except ipc_suite.MissingPackageError:
        raise
    except ipc_suite.IpcError as error:
        hint = f"is calc-server --transport={options.transport} running?"
        raise RpcError(f"{error}; {hint}") from error

"""The `calc-server` command: listen, register with rpcbind, and serve calls."""

from __future__ import annotations

import logging
import signal
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import ipc_suite
import rpcgen_py
from rpcgen_py import (
    Address,
    ChannelServer,
    KerberosServer,
    Registration,
    Server,
    default_flavors,
)
from rpcgen_py.cmdline import KEY_FILE, PROTECTIONS, OneLineErrorParser, add_server_tls, server_tls
from rpcgen_py.errors import AuthStat, ConnectError, RpcError
from rpcgen_py.telemetry import LogCalls, SlowCalls

from ._generated.calc import CALC_PROG
from .channels import CHANNELS
from .service import Calculator1, Calculator2

if TYPE_CHECKING:
    import argparse

    from rpcgen_py import Identity, Policy, Procedure, ProtectingServerAuth, ServerAuth

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def build_parser() -> OneLineErrorParser:
    """Build the command-line parser."""
    parser = OneLineErrorParser(
        prog="calc-server",
        version=True,
        description="Run the calculator service until SIGTERM or Ctrl-C.",
    )
    parser.examples = (
        "calc-server",
        "calc-server --port=4045 --no-register",
        "calc-server --allow-uid=1000",
        "calc-server --auth=krb5p --keytab=calc.keytab",
        "calc-server --tls-cert=server.crt --tls-key=server.key",
        "calc-server --transport=fifo",
    )
    parser.replacements = {  # hints for unsupported options
        "--asyncio": "see docs/rpc/services.md for a server with asyncio",
        "--channel": "omit it, as there is one channel for each transport",
        "--rpc-version": "omit it, as clients choose the version",
        "--unix": "use --listen=unix:///PATH",
    }
    parser.exit_codes = {
        0: "stopped on request",
        1: "cannot serve, for example because another server is registered or has the port",
        2: "wrong usage",
        3: "cannot reach rpcbind",
    }
    parser.add_argument(
        "--listen",
        action="append",
        metavar="HOST",
        help="name or address to listen on over TCP and UDP, unix:///PATH, or systemd: for the "
        "sockets of a .socket unit; you can repeat this option (default: localhost)",
    )
    parser.add_argument("--port", type=int, default=0, help="port (default: any free port)")
    parser.add_argument("--no-register", action="store_true", help="do not register with rpcbind")
    parser.add_argument(
        "--transport",
        choices=CHANNELS,
        help="serve over this local channel instead of TCP and UDP, and log each call",
    )
    parser.add_argument(
        "--auth",
        choices=("none", "sys", *PROTECTIONS, "dh"),
        help="credentials required for every call. sys: a user id; krb5: a Kerberos ticket; krb5i: "
        "also integrity checks; krb5p: also encryption; dh: a netname (default: sys with "
        "--allow-uid, otherwise none)",
    )
    parser.add_argument(
        "--allow-uid",
        type=int,
        action="append",
        metavar="UID",
        help="accept only this user id; you can repeat this option",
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
    parser.add_argument("--log-calls", action="store_true", help="log each call to standard error")
    parser.add_argument(
        "--slow-call",
        type=int,
        default=1000,
        metavar="MS",
        help="log calls that take this many milliseconds or more (default: 1000)",
    )
    return parser


def main() -> int:
    """Run the command and return its exit code."""
    parser = build_parser()
    options = parser.parse_args()
    options.auth = options.auth or ("sys" if options.allow_uid else "none")
    if options.allow_uid and options.auth != "sys":
        parser.error(f"--allow-uid needs --auth=sys, not --auth={options.auth}")
    if options.allow_principal and options.auth in {"none", "sys"}:
        parser.error("--allow-principal needs --auth=krb5, krb5i, krb5p or dh")
    logging.basicConfig(
        level=logging.INFO if options.log_calls or options.transport else logging.WARNING,
        format="calc-server: %(levelname)s: %(message)s",
    )
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt_once)
    try:
        with ExitStack() as stack:
            serve(options, stack)
    except KeyboardInterrupt:
        return 0
    except (ImportError, ipc_suite.IpcError, OSError, RpcError) as error:
        # An ImportError means that --auth needs a package that is not installed.
        reason = error.strerror if isinstance(error, OSError) else None
        print(f"calc-server: {reason or error}", file=sys.stderr)
        return 3 if isinstance(error, ConnectError) else 1
    except ValueError as error:
        parser.error(str(error))
    return 0


def interrupt_once(*_: object) -> None:
    """Raise KeyboardInterrupt. Later signals do nothing, so that the server can unregister."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def serve(options: argparse.Namespace, stack: ExitStack) -> None:
    """Serve until a signal arrives. Closing `stack` unregisters and stops the server."""
    server: ChannelServer | Server
    policy = access_policy(options)
    hooks = [LogCalls(), SlowCalls(options.slow_call / 1000)]
    if options.transport:
        channel = stack.enter_context(ipc_suite.listen(options.transport, "calc"))
        server = ChannelServer(channel, policy=policy, hooks=hooks)
    else:
        flavors, tls = create_auth_flavors(options), server_tls(options)
        server = stack.enter_context(Server(policy=policy, flavors=flavors, tls=tls, hooks=hooks))
    server.add(Calculator1())
    server.add(Calculator2())
    if isinstance(server, Server):
        listen(server, options, stack)
    else:
        print(f"Serving {options.transport} channel calc", flush=True)
    server.serve_forever()


def listen(server: Server, options: argparse.Namespace, stack: ExitStack) -> None:
    """Open the sockets, register them with rpcbind, and print a line once the server is ready."""
    for host in options.listen or ["localhost"]:
        if "://" in host or host.startswith("systemd:"):
            server.listen(host, mode=0o666)  # open to all local users, like the loopback ports
            continue
        server.listen(Address("tcp", host, options.port))
        if not options.tls_cert:  # UDP has no TLS
            server.listen(Address("udp", host, options.port))
    if options.no_register:
        print("\n".join(f"Serving at {address}" for address in server.addresses), flush=True)
        return
    registration = stack.enter_context(Registration(server))
    if options.auth == "none":
        # Version 2 is registered too, but scripts wait for this exact line, so do not change it.
        program = f"program {CALC_PROG.number:#x}, version 1"
        print(f"Registered with portmapper: {program}", flush=True)
    else:
        flavor = {"sys": "AUTH_SYS", "dh": "AUTH_DH"}.get(options.auth, f"Kerberos, {options.auth}")
        registry = "a private portmapper" if registration.is_private else "rpcbind"
        print(f"Registered with {registry} ({flavor})", flush=True)


def create_auth_flavors(options: argparse.Namespace) -> list[ServerAuth | ProtectingServerAuth]:
    """Return the authentication flavors that the server understands.

    A `ServerAuth` only checks credentials. A `ProtectingServerAuth`, such as Kerberos, can also
    sign and encrypt the calls.
    """
    flavors: list[ServerAuth | ProtectingServerAuth] = [*default_flavors()]
    if options.auth in PROTECTIONS:
        protection = PROTECTIONS[options.auth]
        flavors.append(KerberosServer(keytab=options.keytab, protection=protection))
    elif options.auth == "dh":
        flavors.append(rpcgen_py.DhServer(options.keytab or KEY_FILE))
    return flavors


def access_policy(options: argparse.Namespace) -> Policy | None:
    """Return a function that accepts or rejects callers, or None to accept all."""
    if options.auth == "none":
        return None
    allowed = options.allow_uid or options.allow_principal

    def authorize(caller: Identity, _procedure: Procedure[..., Any]) -> bool | AuthStat:
        user = caller.uid if options.auth == "sys" else caller.principal or None
        # On a Unix socket, the kernel reports the client's credentials, so the uid can be verified.
        # Root may call as any user.
        process = caller.peer.process
        if user is None:
            return AuthStat.AUTH_TOOWEAK
        if allowed and user not in allowed:
            return AuthStat.AUTH_REJECTEDCRED
        if options.auth == "sys" and process and process.uid not in {0, user}:
            return AuthStat.AUTH_REJECTEDCRED
        return True

    return authorize


if __name__ == "__main__":
    sys.exit(main())

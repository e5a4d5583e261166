"""Internal: the command-line options for credentials and TLS. Any release may change them.

    add_credentials(parser)
    add_client_tls(parser, "GREET")
    options = parser.parse_args()
    auth = credentials(options, service="greet@localhost")
    connection = connect("tcp://localhost:4000", auth=auth, tls=client_tls(options))

All our commands share them.
"""

from __future__ import annotations

import argparse
from functools import partial
from typing import TYPE_CHECKING, Any

from _sunrpc_stdlib.cmdline.argument_parser import add_option
from _sunrpc_stdlib.cmdline.argument_types import flag
from _sunrpc_stdlib.cmdline.variables import check_variable, environment_default
from rpcgen_py.runtime.tls import TlsOptions

if TYPE_CHECKING:
    from _sunrpc_stdlib.cmdline.argument_parser import OptionGroup
    from rpcgen_py.runtime.auth.flavor import ClientAuth, ProtectingAuth


def add_credentials(parser: argparse.ArgumentParser) -> None:
    """Add `--auth` and the options that belong to it."""
    parser.add_argument(
        "--auth",
        choices=("none", "sys", "krb5", "krb5i", "krb5p", "dh"),
        help="credentials to send. sys: your user and group ids; krb5: your Kerberos ticket; "
        "krb5i: also protect the data's integrity; krb5p: also encrypt it; dh: your netname by "
        "AUTH_DH, which is weak (default: sys with --uid, --gid or --gids, otherwise none)",
    )
    add_option(
        parser,
        "--service=NAME@HOST",
        "the server's Kerberos service, such as nfs@files.example.com (default: the name of "
        "the .x file or program, on HOST). For --auth=dh, its netname, such as "
        "unix.files@example.com",
    )
    parser.add_argument("--uid", type=int, help="user id to send with AUTH_SYS (default: yours)")
    parser.add_argument("--gid", type=int, help="group id to send with AUTH_SYS (default: yours)")
    add_option(
        parser,
        "--gids=GID,...",
        "supplementary group ids (default: yours, or none with --uid or --gid)",
        _numbers,
    )


def _numbers(text: str) -> list[int]:
    # The ids are one word, because with nargs="+" argparse would read HOST as another id.
    return [int(number) for number in text.split(",") if number]


_numbers.__name__ = "list of numbers"  # as argparse shows it in its errors


def credentials(options: argparse.Namespace, service: str) -> ClientAuth | ProtectingAuth:
    """Return the credentials to send. `service` is the default Kerberos service.

    Raises ValueError for options that contradict each other, and for a missing package.
    """
    from rpcgen_py.runtime.auth.flavor import AuthNone, AuthSys, process_credentials

    has_ids = (options.uid, options.gid, options.gids) != (None, None, None)
    flavor = options.auth or ("sys" if has_ids else "none")
    if has_ids and flavor != "sys":
        raise ValueError(f"--uid, --gid and --gids need --auth=sys, not --auth={flavor}")
    try:
        if flavor.startswith("krb5"):
            from rpcgen_py.runtime.auth.kerberos import PROTECTIONS, Kerberos

            return Kerberos(options.service or service, protection=PROTECTIONS[flavor])
        if flavor == "dh":
            from rpcgen_py.runtime.auth.dh.client import AuthDh
            from rpcgen_py.runtime.auth.dh.keys import DhKeys

            return AuthDh(DhKeys.read(), server=options.service)
    except ImportError as error:
        raise ValueError(str(error)) from None
    if flavor == "none":
        return AuthNone()
    if not has_ids:
        return AuthSys.of_process()
    _, uid, gid = process_credentials()
    return AuthSys(
        uid if options.uid is None else options.uid,
        gid if options.gid is None else options.gid,
        options.gids or (),
    )


class _StoreNonempty(argparse.Action):
    """An action that rejects an empty value, because `--tls-ca=$UNSET` must not turn TLS off."""

    def __call__(
        self, _parser: object, namespace: argparse.Namespace, value: Any, *_: object
    ) -> None:
        if not value:
            raise argparse.ArgumentError(self, "the value is empty; is a shell variable unset?")
        setattr(namespace, self.dest, value)


class _StoreTrue(argparse.Action):
    """Like "store_true", but it accepts a `type`, which parses a default from the environment."""

    def __call__(self, _parser: object, namespace: argparse.Namespace, *_: object) -> None:
        setattr(namespace, self.dest, True)


def add_client_tls(parser: argparse.ArgumentParser, env_prefix: str) -> None:
    """Add the TLS options of a client.

    Their defaults are environment variables such as CALC_TLS_CA, where `env_prefix` is CALC.
    """
    parser.add_argument(
        "--tls",
        action=_StoreTrue,
        nargs=0,
        type=partial(flag, f"{env_prefix}_TLS"),
        default=environment_default(f"{env_prefix}_TLS") or False,
        help="encrypt the connection, or fail if the server has no TLS; the other --tls options "
        f"imply it (default: ${env_prefix}_TLS)",
    )
    for option, metavar, text in (
        ("ca", "FILE", "authorities to trust for the server's certificate"),
        ("cert", "FILE", "your certificate, if the server asks for one"),
        ("key", "FILE", "the key of your certificate, if it is not in the same file"),
        ("server-name", "NAME", "name to expect in the server's certificate, if not HOST"),
    ):
        variable = f"{env_prefix}_TLS_{option.upper().replace('-', '_')}"
        parser.add_argument(
            f"--tls-{option}",
            action=_StoreNonempty,
            metavar=metavar,
            default=environment_default(variable, ""),
            help=f"{text} (default: ${variable})",
        )


def client_tls(options: argparse.Namespace) -> TlsOptions | None:
    """Return the TLS options of a client, or None if it uses no TLS. Raises `VariableError`."""
    tls = TlsOptions(
        ca=check_variable(options.tls_ca),
        cert=check_variable(options.tls_cert),
        key=check_variable(options.tls_key),
        server_name=check_variable(options.tls_server_name),
    )
    return tls if options.tls or tls != TlsOptions() else None


def add_server_tls(parser: OptionGroup, **help_texts: str) -> None:
    """Add the TLS options of a server.

    `help_texts` can replace the help of the options `cert`, `key` and `ca`.
    """
    default_texts = {
        "cert": "encrypt TCP connections with this certificate, and reject calls without TLS",
        "key": "the key of the certificate, if it is not in the same file",
        "ca": "accept only clients with a certificate signed by these authorities",
    }
    for option, text in (default_texts | help_texts).items():
        parser.add_argument(
            f"--tls-{option}", action=_StoreNonempty, metavar="FILE", default="", help=text
        )


def server_tls(options: argparse.Namespace) -> TlsOptions | None:
    """Return the TLS options of a server, or None if it uses no TLS.

    Raises ValueError if the certificate is missing.
    """
    if options.tls_cert:
        return TlsOptions(ca=options.tls_ca, cert=options.tls_cert, key=options.tls_key)
    if options.tls_key or options.tls_ca:
        raise ValueError(f"--tls-{'key' if options.tls_key else 'ca'} needs --tls-cert")
    return None

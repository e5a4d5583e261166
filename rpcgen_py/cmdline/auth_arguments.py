"""The options for credentials, shared by the commands that call a server."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rpcgen_py.cmdline.argument_parser import add_option

if TYPE_CHECKING:
    import argparse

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

"""Options and an argument parser for your own command-line clients and servers.

    parser = OneLineErrorParser(prog="greet", description="Greet someone.")
    add_credentials(parser)
    add_client_tls(parser, "GREET")
    options = parser.parse_args()
    auth = credentials(options, service="greet@localhost")
    connection = connect("tcp://localhost:4000", auth=auth, tls=client_tls(options))

The package `calc` is a complete example.
"""

from __future__ import annotations

from rpcgen_py.cmdline.argument_parser import OneLineErrorParser
from rpcgen_py.cmdline.argument_types import seconds
from rpcgen_py.cmdline.auth_arguments import add_credentials, credentials
from rpcgen_py.cmdline.tls_arguments import add_client_tls, add_server_tls, client_tls, server_tls
from rpcgen_py.runtime.auth.dh import KEY_FILE
from rpcgen_py.runtime.auth.kerberos import PROTECTIONS

__all__ = [
    "KEY_FILE",
    "PROTECTIONS",
    "OneLineErrorParser",
    "add_client_tls",
    "add_credentials",
    "add_server_tls",
    "client_tls",
    "credentials",
    "seconds",
    "server_tls",
]

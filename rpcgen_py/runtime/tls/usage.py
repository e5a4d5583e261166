"""The check that a certificate may be used by a server, or by a client.

Only the peer verifies a certificate, so its owner would not notice a wrong usage. And `ssl` cannot
read a certificate's extensions. So this module plays the peer in a handshake in memory, and OpenSSL
applies the same rules as on a real connection.
"""

import ssl
from contextlib import suppress
from typing import Final

from rpcgen_py.runtime.tls import TlsOptions

_WRONG_USAGE: Final = (26, 32, 79)
"""OpenSSL's X509_V_ERR_INVALID_PURPOSE, KEYUSAGE_NO_CERTSIGN and INVALID_CA."""

_UNKNOWN_ISSUER: Final = (2, 18, 19, 20, 21)
"""Its errors for a chain that leads to no trusted authority."""


def check_usages(options: TlsOptions) -> None:
    """Raise ValueError if the certificate's chain does not meet `usages` and `check_issuer`."""
    for usage in options.usages:
        is_server = usage == "serverAuth"
        try:
            error = _verify(options, options.ca, is_server=is_server) if options.ca else None
            if options.check_issuer and error and error.verify_code in _UNKNOWN_ISSUER:
                raise ValueError(
                    f"{options.cert}: no authority in {options.ca} has issued this certificate, so "
                    "others would reject it; add its authority there on all hosts, or add the "
                    "missing intermediate certificates to this file"
                )
            if is_server and (not options.ca or (error and error.verify_code not in _WRONG_USAGE)):
                # Clients may trust other authorities than `ca`.
                error = _verify(options, options.cert, is_server=True)
        except OSError as load_error:  # a file has just changed again
            raise ValueError(f"{options.cert}: cannot check its usage: {load_error}") from None
        if error and error.verify_code in _WRONG_USAGE:
            raise ValueError(
                f"{options.cert}: the usage of this certificate, or of its authority, does not "
                f"allow {usage}; get one with extendedKeyUsage={','.join(options.usages)} and "
                "keyUsage=digitalSignature, from an authority that may issue it"
            )


def _verify(
    options: TlsOptions, trusted_file: str, *, is_server: bool
) -> ssl.SSLCertVerificationError | None:
    """Show the certificate to a peer that trusts `trusted_file`. Return the peer's objection."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.minimum_version = ssl.TLSVersion.TLSv1_3
    client.check_hostname = False
    client.verify_mode = ssl.CERT_NONE
    for context in (server, client):
        context.load_cert_chain(options.cert, options.key or None, password=b"")
    verifier = client if is_server else server
    verifier.verify_mode = ssl.CERT_REQUIRED
    verifier.load_verify_locations(trusted_file)
    if trusted_file == options.cert:  # it need not contain its root
        verifier.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sessions = (
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    try:
        for session in sessions * 2:  # TLS 1.3 takes two turns of each side
            with suppress(ssl.SSLWantReadError):
                session.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.with_traceback(None)
    return None

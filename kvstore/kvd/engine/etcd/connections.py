"""Connections to etcd: their certificates, and what the errors of the HTTP library mean."""

import re
from functools import partial
from pathlib import Path
from typing import Final

from pyqwest import HTTPTransport, HTTPVersion, Proxy, StreamError, StreamErrorCode

from _sunrpc_stdlib.rate_limited_log import rate_limited_logger
from kvstore.kvd.engine.etcd.errors import MemberUnavailableError
from rpcgen_py import TlsOptions

log = rate_limited_logger(__name__)

_REISSUE: Final = "issue it again with: openssl req -x509 -CA ... -CAkey ... -extensions usr_cert"

_TLS_ERRORS: Final = {
    "CaUsedAsEndEntity": f"its certificate is marked as a CA (CA:TRUE); {_REISSUE}",
    "UnsupportedCertVersion": f"its certificate is not of X.509 version 3; {_REISSUE}",
    "UnknownIssuer": "its certificate is from an unknown CA; add that CA to tls-ca",
    "Signature": "its signature is wrong or weak; check tls-ca, and avoid SHA-1 and RSA below 2048",
    "KeyMismatch": "tls-key is not the key of tls-cert; replace both files",
    "parse private key": "tls-key is unsupported; use EC, Ed25519, or RSA with at least 2048 bits",
    "^Failed to parse|^tls_ca_cert": "its files must be whole, in PEM format, without a passphrase",
    "^channel closed$": "it closed the new connection; it may need TLS or a client certificate",
}
"""Patterns of the library's errors, and what we say instead. It is stricter than etcdctl."""


class Connector:
    """Makes the transports for all members, with the newest certificates that were usable."""

    def __init__(self, tls: TlsOptions | None, connect_timeout: float) -> None:
        files = tls or TlsOptions()
        self._paths = files.ca, files.cert, files.key or files.cert
        self._last_usable: partial[HTTPTransport] | None = None
        self._without_files = partial(
            HTTPTransport,
            tls_include_system_certs=tls is not None and not tls.ca,
            connect_timeout=connect_timeout,
            # Ignore HTTP_PROXY, because proxies for web pages do not support gRPC.
            proxy=Proxy("http://unused.invalid", no_proxy="*,0.0.0.0/0,::/0"),
            use_system_dns=True,
            dns_overrides={"localhost": ["127.0.0.1"]},  # another user may listen at ::1
            enable_otel=False,
        )

    def new_transport(self, http_version: HTTPVersion) -> HTTPTransport:
        """Read the certificates again, and return a transport that uses them.

        While they are unusable, as in the middle of a renewal, it uses the previous ones. Raises
        `MemberUnavailableError` if there are none.
        """
        try:
            # The library joins the certificate and the key, so each must end with a newline.
            ca, cert, key = (Path(p).read_bytes() + b"\n" if p else None for p in self._paths)
            create = partial(self._without_files, tls_ca_cert=ca, tls_cert=cert, tls_key=key)
            transport, self._last_usable = create(http_version=http_version), create
        except (OSError, ValueError, RuntimeError) as error:
            problem = f"kvd's --etcd-login: {_explain(str(error))}"
            if self._last_usable is None:
                raise MemberUnavailableError(problem, may_have_executed=False) from None
            log.warning("%s; continuing with the previous certificates", problem)
            transport = self._last_usable(http_version=http_version)
        return transport


def connection_error(error: Exception) -> MemberUnavailableError:
    """Return the error for a connection that could not be opened, or that broke."""
    is_refused = isinstance(error, StreamError) and error.code == StreamErrorCode.REFUSED_STREAM
    is_unsent = is_refused or isinstance(error, OSError | ValueError)
    # "Request failed: ... (URL): client error (Connect): tcp connect error: ..."
    reason = re.sub(r"^.*\): (tcp connect error: )?| \(os error \d+\)$", "", str(error))
    return MemberUnavailableError(_explain(reason), may_have_executed=not is_unsent)


def _explain(reason: str) -> str:
    return next((text for error, text in _TLS_ERRORS.items() if re.search(error, reason)), reason)

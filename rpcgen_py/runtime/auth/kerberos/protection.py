"""Checksums and encryption with the GSSAPI library, for clients and servers (RFC 2203 §5.3.2).

Every call packs and unpacks several small structures. The handwritten code here takes half as long
as the codecs generated from rpcsec_gss.x.
"""

from functools import partial
from typing import Final

from _sunrpc_stdlib.requirements import install_advice
from rpcgen_py.runtime._generated.rpc_msg import auth_flavor
from rpcgen_py.runtime._generated.rpcsec_gss import rpc_gss_proc, rpc_gss_service
from rpcgen_py.runtime.errors import XdrError
from rpcgen_py.runtime.xdr.primitives import Packers

__all__ = ["GSSError", "raw"]  # without this, mypy would not let `client` import them from here
# Plain ints, because looking up an enum member takes as long as ten function calls.
RPCSEC_GSS: Final = int(auth_flavor.RPCSEC_GSS)
DATA, INIT, CONTINUE_INIT, DESTROY = map(int, rpc_gss_proc)
NONE, INTEGRITY, PRIVACY = map(int, rpc_gss_service)
# Tables of packers, indexed by length `n`. Each packs the leading words, `n` bytes, and padding.
_verifier_packers: Final = Packers("2I", "s", "")  # flavor, n, bytes
_opaque_packers: Final = Packers("I", "s", "")  # n, bytes

_KRB5: Final = 0x96C73A00
"""The first error code of the Kerberos library (krb5_err.h)."""

_NO_TICKET: Final = "there is no Kerberos ticket; run: kinit"
_OLD_KEYTAB: Final = "the server's keytab is missing or old; run: kadmin -q 'ktadd -k FILE NAME'"
_ADVICE: Final = {
    _KRB5
    + 7: "Kerberos does not know this service; connect by the host's name and not its address, "
    "or run: kadmin -q 'addprinc -randkey NAME'",
    _KRB5 + 32: "the Kerberos ticket has expired; run: kinit",
    _KRB5 + 33: "the Kerberos ticket is not valid yet; synchronize the clocks of all hosts",
    _KRB5 + 37: "the clocks differ by more than 5 minutes; synchronize the clocks of all hosts",
    _KRB5 + 41: _OLD_KEYTAB,
    _KRB5 + 44: _OLD_KEYTAB,
    _KRB5 + 45: _OLD_KEYTAB,
    _KRB5 + 141: _NO_TICKET,
    _KRB5 + 156: "no Kerberos server can be reached; check the realm in /etc/krb5.conf",
    _KRB5 + 181: _OLD_KEYTAB,
    _KRB5 + 195: _NO_TICKET,
}
"""Advice by error code. The first 128 codes are those of the protocol (RFC 4120 §7.5.9)."""


try:
    from gssapi import raw
    from gssapi.exceptions import GSSError
except ImportError as error:
    raise ImportError(
        f"Kerberos needs the Python package gssapi ({error}); {install_advice('kerberos')} "
        "(on Linux, it needs a C compiler and libkrb5-dev)",
        name="gssapi",
    ) from error


class MessageProtection:
    """Checksums and encryption with the keys of one security context. Not thread-safe.

    `service` is INTEGRITY or PRIVACY, and `sequence` is the packed sequence number of a call.
    """

    def __init__(self, context: raw.SecurityContext) -> None:
        self._context = context
        self.sign = partial(raw.get_mic, context)
        """Returns the checksum of its argument. Raises `GSSError`."""
        self.check = partial(raw.verify_mic, context)
        """Raises `GSSError` unless the second argument is the checksum of the first."""

    def verifier(self, data: bytes) -> bytes:
        """Return a packed verifier with the checksum of `data`. Raises `GSSError`."""
        checksum = self.sign(data)
        size = len(checksum)
        return _verifier_packers[size](RPCSEC_GSS, size, checksum)

    def seal(self, service: int, sequence: bytes, data: bytes) -> bytes:
        """Checksum or encrypt packed arguments or a packed result. Raises `GSSError`."""
        plain = sequence + data
        if service == INTEGRITY:
            return _pack_opaque(plain) + _pack_opaque(self.sign(plain))
        return _pack_opaque(raw.wrap(self._context, plain).message)

    def open(self, service: int, sequence: bytes, body: bytes) -> bytes:
        """Verify and unwrap the output of `seal`. Raises `XdrError` if it is not authentic."""
        data, rest = _unpack_opaque(body, 0)
        try:
            if service == INTEGRITY:
                checksum, _ = _unpack_opaque(body, rest)
                self.check(data, checksum)
            else:
                data, encrypted, _ = raw.unwrap(self._context, data)
                if not encrypted:
                    raise XdrError("it is not encrypted")
        except GSSError:
            raise XdrError("the checksum is wrong") from None
        if not data.startswith(sequence):
            raise XdrError("the sequence number differs from that in the header")
        return data[len(sequence) :]


def _pack_opaque(data: bytes) -> bytes:
    """Return `data` as a packed `opaque<>`."""
    size = len(data)
    return _opaque_packers[size](size, data)


def _unpack_opaque(body: bytes, start: int) -> tuple[bytes, int]:
    """Return the `opaque<>` at `start`, and the offset after it. Raises `XdrError`."""
    begin = start + 4
    end = begin + int.from_bytes(body[start:begin])
    if end > len(body):
        raise XdrError("the data is not complete")
    return body[begin:end], end + (-end & 3)  # after the padding


def hostbased_name(service: str) -> raw.Name:
    """Return the name of a service on a host, such as "calc@host"."""
    return raw.import_name(service.encode(), raw.NameType.hostbased_service)


def explain(error: GSSError) -> str:
    """Explain an error, with advice if there is any."""
    return _ADVICE.get(error.min_code) or library_message(error)


def library_message(error: GSSError) -> str:
    """Return the library's message for an error."""
    is_major = False  # `min_code` is a minor status code
    return ". ".join(error.get_all_statuses(error.min_code, is_major))


def explain_code(major: int, minor: int) -> str:
    """Explain an error code from another host. The library can only describe its own errors."""
    return _ADVICE.get(minor, f"GSSAPI error {major:#x}, {minor:#x}; see the server's log")

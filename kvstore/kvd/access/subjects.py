"""The subjects of certificates, as operators copy them into a policy.

A node reports a subject as in RFC 4514, such as `CN=web,O=Example`. OpenSSL prints the same one in
the opposite order, as `O = Example, CN = web` or `/O=Example/CN=web`. Since version 3.2 it prints
`O=Example, CN=web`, which is ambiguous, because Java and Windows use that form in the RFC's
order. Subjects that differ in their order are different names, except within a group such as
`CN=web+UID=7`.
"""

import re
from contextlib import suppress
from typing import Final

from rpcgen_py import lowlevel

_ALIASES: Final = {"E": "emailAddress", "EMAILADDRESS": "emailAddress", "S": "ST"}
"""OpenSSL's names for the attributes that Windows and Java spell differently."""

_ATTRIBUTE: Final = r' *(\w(?: ?[\w.-])*) *= *("(?:\\.|[^"\\])*"|(?:{1}|[^\\{0}+])*) *([{0}+]|\Z)'
"""A name, its value and the next separator, given the separator of groups and the valid escapes."""

_WITH_COMMAS: Final = re.compile(_ATTRIBUTE.format(",", r"\\[0-9A-Fa-f]{2}|\\\W"), re.DOTALL)
_WITH_SLASHES: Final = re.compile(_ATTRIBUTE.format("/", r"\\x[0-9A-Fa-f]{2}|\\[/+]"), re.DOTALL)

_ESCAPE: Final = re.compile(rb"\\x?([0-9A-Fa-f]{2})|\\(.)", re.DOTALL)


def normalize_subject(text: str) -> str:
    """Return a subject as a node reports it, but with each group sorted.

    Raises `ValueError` with the right spelling.
    """
    subject = text.removeprefix("subject=").lstrip()
    has_slashes = subject.startswith("/")
    pattern, position = (_WITH_SLASHES, 1) if has_slashes else (_WITH_COMMAS, 0)
    groups: list[list[str]] = [[]]
    has_spaces = False
    while position < len(subject) or not groups[0]:
        match = pattern.match(subject, position)
        if match is None or not (attribute := _normalize_attribute(match[1], match[2])):
            example = "CN=web,O=Example" if "=" in text else f"CN={text}"
            raise ValueError(
                f"{text!r} is not a subject like {example!r}; copy it from `openssl x509 -noout "
                "-subject -nameopt RFC2253 -in FILE`"
            )
        groups[-1].append(attribute)
        position = match.end()
        if match[3] != "+" and position < len(subject):
            groups.append([])
            has_spaces |= subject[position] == " "
    parts = ["+".join(sorted(group)) for group in groups]
    as_written, reverse = ",".join(parts), ",".join(reversed(parts))
    if has_slashes or re.match(r"[\w.-]+ = ", subject):
        return reverse
    if has_spaces:
        raise ValueError(
            f"the order of {text!r} is ambiguous; write {reverse!r} if OpenSSL has printed it, "
            f"and otherwise {as_written!r}"
        )
    return as_written


def _normalize_attribute(name: str, value: str) -> str | None:
    """Return `NAME=VALUE` as a node reports it, or None if no certificate can have it."""
    quoted = re.fullmatch(r'"(.*)"', value, re.DOTALL)
    data = (quoted[1] if quoted else re.sub(r"(?<![\\ ]) +\Z", "", value)).encode()
    data = _ESCAPE.sub(lambda match: match[2] or bytes.fromhex(match[1].decode()), data)
    # Upper case comes first, since OpenSSL's `uid` is not that of RFC 4514, which ignores case.
    spellings = _ALIASES.get(name.upper(), name.upper()), name, name.lower()
    long_name = next(filter(None, map(_long_name, spellings)), None)
    with suppress(UnicodeError):
        return long_name and lowlevel.subject_of({"subject": [[(long_name, data.decode())]]})
    return None


def _long_name(name: str) -> str | None:
    """Return the name that `getpeercert` has for an attribute, or None if there is none."""
    from ssl import _ASN1Object  # the only way into OpenSSL's table; slow to import

    with suppress(ValueError):
        return _ASN1Object.fromname(name).longname
    return name if re.fullmatch(r"\d+(\.\d+)+", name) else None

"""The subjects of certificates, as operators copy them into a policy.

A node reports a subject as in RFC 4514, such as `CN=web,O=Example`. OpenSSL prints the same one in
the opposite order, as `O = Example, CN = web` or `/O=Example/CN=web`. Since version 3.2 it prints
`O=Example, CN=web`, which is ambiguous, because Java and Windows use that form in the RFC's
order. Subjects that differ only in their order are different names.
"""

from __future__ import annotations

import re
from typing import Final

from rpcgen_py import lowlevel

_USUAL_NAMES: Final = "C CN DC L O OU ST STREET UID emailAddress serialNumber title"
_ALIASES: Final = {"e": "emailAddress", "gn": "givenName", "s": "ST", "sn": "surname"}
_NAMES: Final = {name.lower(): name for name in _USUAL_NAMES.split()} | _ALIASES
"""The name that a node reports for each attribute, by its other spellings in lower case."""

_ATTRIBUTE: Final = r' *([\w.-]+) *= *("(?:\\.|[^"\\])*"|(?:\\.|[^\\{0}+])*) *([{0}+]|\Z)'
"""A name, its value and the next separator, given the character that separates the parts."""

_ESCAPE: Final = re.compile(rb"\\x?([0-9A-Fa-f]{2})|\\(.)", re.DOTALL)

_HOW_TO_PRINT: Final = "`openssl x509 -noout -subject -nameopt RFC2253 -in FILE` prints it"


def normalize_subject(text: str) -> str:
    """Return a subject as a node reports it. Raises `ValueError` with the right spelling."""
    subject = text.removeprefix("subject=").lstrip()
    separator = "/" if subject.startswith("/") else ","
    pattern, position = re.compile(_ATTRIBUTE.format(separator), re.DOTALL), int(separator == "/")
    parts, has_spaces = [""], False
    while position < len(subject) or not parts[0]:
        match = pattern.match(subject, position)
        if match is None:
            example = "CN=web,O=Example" if "=" in text else f"CN={text}"
            raise ValueError(f"{text!r} is not a subject like {example!r}; {_HOW_TO_PRINT}")
        name, value, end = match.groups()
        attribute = _NAMES.get(name.lower(), name), _unescape(value)
        position = match.end()
        parts[-1] += lowlevel.subject_of({"subject": [[attribute]]})
        if end == "+":
            parts[-1] += end
        elif position < len(subject):
            parts.append("")
            has_spaces |= subject[position] == " "
    as_written, reverse = ",".join(parts), ",".join(reversed(parts))
    if separator == "/" or re.match(r"[\w.-]+ = ", subject):
        return reverse
    if has_spaces:
        raise ValueError(
            f"the order of {text!r} is ambiguous; write {reverse!r} if OpenSSL has printed it, "
            f"and otherwise {as_written!r}"
        )
    return as_written


def _unescape(value: str) -> str:
    """Return a value without its quotes and escapes. Raises `ValueError`."""
    quoted = re.fullmatch(r'"(.*)"', value, re.DOTALL)
    data = (quoted[1] if quoted else re.sub(r"(?<![\\ ]) +\Z", "", value)).encode()
    return _ESCAPE.sub(lambda match: match[2] or bytes.fromhex(match[1].decode()), data).decode()

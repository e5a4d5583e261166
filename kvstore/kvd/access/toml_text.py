"""TOML as operators write it, for policies and for the login to etcd."""

import re
import tomllib
from itertools import accumulate
from typing import Any, Final

from _sunrpc_stdlib.text_files import check_text

MAX_DEPTH: Final = 16
"""Maximum number of parts in a dotted key, and of nested brackets. A policy needs two.

`tomllib` has no limit, and its time and memory grow with the square of a key's parts.
"""

_COMMENT_OR_STRING: Final = re.compile(
    r"#[^\n]*"
    r'|"""(?:[^"\\]|\\.|"(?!""))*"{0,5}'
    r"|'''(?:[^']|'(?!''))*'{0,5}"
    r'|"(?:[^"\\\n]|\\.)*"?'
    r"|'[^'\n]*'?",
    re.DOTALL,
)
"""The closing quotes are optional, so that no text is searched for them twice."""

_LONG_KEY: Final = re.compile(rf"(?:\.[\w \t-]*){{{MAX_DEPTH}}}")


def parse_toml(text: str) -> dict[str, Any]:
    """Return the tables in the result of `decode_text`. Raises `ValueError`."""
    check_text(_COMMENT_OR_STRING.sub(lambda part: "" if part[0][0] == "#" else part[0], text))
    structure = _COMMENT_OR_STRING.sub("", text)
    steps = (1 if bracket in "[{" else -1 for bracket in re.findall(r"[][{}]", structure))
    if _LONG_KEY.search(structure) or max(accumulate(steps, initial=0)) > MAX_DEPTH:
        raise ValueError(f"keys, tables or arrays are nested more than {MAX_DEPTH} deep")
    return tomllib.loads(text)

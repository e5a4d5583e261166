"""The macros that gcc and its preprocessor define on 64-bit Linux before they read a file."""

import pkgutil
import re
from functools import cache
from typing import Final

PLATFORM_MACROS: Final = {
    "__STDC_VERSION__": "201710L",
    **dict.fromkeys(["__STDC__", "__ELF__", "__LP64__", "_LP64", "__gnu_linux__"], "1"),
    **dict.fromkeys(["__linux__", "__linux", "linux", "__unix__", "__unix", "unix"], "1"),
    **dict.fromkeys(["__x86_64__", "__x86_64", "__amd64__", "__amd64"], "1"),
}
"""The macros whose values are known. Without them, `long` would have 32 bits."""

GCC_VERSION_MACROS: Final = frozenset({"__GNUC__", "__GNUC_MINOR__", "__GNUC_PATCHLEVEL__"})
"""Macros that are always defined, but whose values are unknown."""

COMPILER_MACRO: Final = re.compile(
    r"""
      __(?: ATOMIC | GCC | GNUC | SEG | has ) _\w+
    | __(?: BFLT16 | BITINT | DBL | DECIMAL | DEC\d* | FLT\d*X? | LDBL | MMX | ORDER | SIZEOF
          | SSE | SSP | STDC_(?:EMBED|HOSTED|IEC|ISO|UTF) ) \w*__
    | __(?: U?INT | CHAR | LONG | PTRDIFF | SCHAR | SHRT | SIG_ATOMIC | SIZE | WCHAR | WINT )
      \w*_(?: BIT__ | C | MAX__ | MIN__ | TYPE__ | WIDTH__ )
    | __(?: BIGGEST_ALIGNMENT | BYTE_ORDER | CET | COUNTER | DATE | FINITE_MATH_ONLY | FXSR
          | FLOAT_WORD_ORDER | GNUC | NO_INLINE | PI[CE] | REGISTER_PREFIX | TIME
          | USER_LABEL_PREFIX | VERSION | code_model_small | k8 | pi[ce] )__
    | __GXX_ABI_VERSION | __HAVE_SPECULATION_SAFE_VALUE | __PRAGMA_REDEFINE_EXTNAME
    | _STDC_PREDEF_H | __k8
    """,
    re.VERBOSE,
)
"""The other macros of gcc. They depend on its version and its options."""


@cache
def rpc_macros() -> frozenset[str]:
    """Return the macros of <rpc/rpc.h>, which C sees before the first `%` line."""
    text = (pkgutil.get_data("rpcgen_py.compiler", "builtin/rpc_macros.txt") or b"").decode()
    return frozenset(re.sub("#.*", "", text).split())


def is_included_by_rpc(header: str) -> bool:
    """Return whether <rpc/rpc.h> is known to include a header, so that it adds no macros later."""
    guard = "_" + re.sub("[/.]", "_", header).upper()
    return header == "rpc/rpc.h" or ("_" not in header and guard in rpc_macros())

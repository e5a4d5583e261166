"""The type `wrapstring`, for which rpcgen calls libtirpc's `xdr_wrapstring`."""

import shutil
import subprocess
from pathlib import Path

import pytest

from rpcgen_py import load
from rpcgen_py.compiler import ir
from rpcgen_py.runtime.xdr.interpreter.codec import encode
from tests.rpcgen_py.compiler.compiling import load_files

TIRPC = Path("/usr/include/tirpc")

INTERFACE = """%typedef char *wrapstring;
struct notice { wrapstring text; int urgency; };
program BOARD { version V { wrapstring POST(wrapstring) = 1; } = 1; } = 0x20000714;
"""

# The client's transport prints the argument, and passes it back as the result.
PROGRAM = r"""
#include "board.h"
static char buffer[100];

static void print(xdrproc_t encode, void *value) {
    XDR xdrs;
    xdrmem_create(&xdrs, buffer, sizeof buffer, XDR_ENCODE);
    encode(&xdrs, value);
    for (u_int i = 0; i < xdr_getpos(&xdrs); i++) printf("%02x", buffer[i]);
    puts("");
}

static enum clnt_stat echo(CLIENT *client, rpcproc_t number, xdrproc_t encode, void *argument,
                           xdrproc_t decode, void *result, struct timeval timeout) {
    XDR xdrs;
    print(encode, argument);
    xdrmem_create(&xdrs, buffer, sizeof buffer, XDR_DECODE);
    return decode(&xdrs, result) ? RPC_SUCCESS : RPC_CANTDECODERES;
}

int main(void) {
    struct clnt_ops operations = {.cl_call = echo};
    CLIENT client = {.cl_ops = &operations};
    notice value = {"hello", 7};
    print((xdrproc_t) xdr_notice, &value);
    puts(*post_1(&value.text, &client));
}
"""


@pytest.mark.skipif(
    not (shutil.which("gcc") and shutil.which("rpcgen") and TIRPC.exists()),
    reason="needs gcc, rpcgen and libtirpc-dev",
)
def test_field_argument_and_result_match_c(tmp_path: Path) -> None:
    (tmp_path / "board.x").write_text(INTERFACE)
    (tmp_path / "main.c").write_text(f"#include <stdio.h>\n{PROGRAM}")
    subprocess.run(["rpcgen", "board.x"], cwd=tmp_path, check=True)
    words = ["gcc", f"-I{TIRPC}", "main.c", "board_xdr.c", "board_clnt.c", "-ltirpc"]
    subprocess.run(words, cwd=tmp_path, check=True)
    field, argument, result = subprocess.check_output([tmp_path / "a.out"], text=True).split()
    board, data = load(tmp_path / "board.x"), bytes.fromhex(argument)
    assert board.notice("hello", 7).to_xdr().hex() == field
    assert board.V.POST.pack_args("hello") == board.V.POST.pack_result(result) == data
    assert board.V.POST.unpack_args(data, 0, len(data), 100) == (("hello",), len(data))
    assert board.V.POST.unpack_result(data, 0, len(data), 100) == (result, len(data))


@pytest.mark.parametrize("line", ["typedef hyper wrapstring;", '#include "b.x"', '%#include "b.h"'])
def test_file_can_define_its_own(line: str) -> None:
    files = {"a.x": f"{line}\ntypedef wrapstring probe;", "b.x": "typedef hyper wrapstring;"}
    unit = load_files(files, ["a.x"])
    assert (len(encode(unit, ir.Ref("a", "probe"), 1)), unit.warnings) == (8, ())

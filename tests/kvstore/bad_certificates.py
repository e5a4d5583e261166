"""The ways in which TLS can fail at one node, for a client that has `authority().client`."""

import subprocess
from functools import cache

from msgspec.structs import replace

from rpcgen_py import TlsOptions
from tests.support.environment.certificates import Authority, authority

REASONS = {
    "expired": "expired",
    "wrong name": "certificate",
    "unknown authority": "certificate",
    "no TLS": "no TLS",
    "rejects the client": "cert|trust",
}
"""Each fault, and a pattern for the error of any client."""

_CONFIGURATION = """
[ca]
default_ca = tests
[tests]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
copy_extensions = copy
policy = names
[names]
commonName = supplied
"""


@cache
def node_certificates() -> dict[str, TlsOptions | None]:
    """Return a node's TLS options for each fault, and "good" ones for localhost and 127.0.0.1."""
    own = authority()
    (directory := own.directory / "faults").mkdir()
    other = Authority(directory, "Another Authority")
    # Only `openssl ca` takes dates in every version.
    (directory / "ca.cnf").write_text(_CONFIGURATION)
    script = f"""
        touch index
        openssl req -new -key {own.server.key} -subj /CN=localhost -out request \
            -addext subjectAltName=DNS:localhost,IP:127.0.0.1
        openssl ca -batch -notext -config ca.cnf -cert ../ca.crt -keyfile ../ca.key -in request \
            -startdate 200101000000Z -enddate 200102000000Z -out expired.crt
    """
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, capture_output=True)
    return {
        "good": own.server,
        "expired": replace(own.server, cert=str(directory / "expired.crt")),
        "wrong name": own.issue("faults/elsewhere", "/CN=elsewhere", "DNS:elsewhere.example"),
        "unknown authority": replace(other.server, ca=own.file),
        "no TLS": None,
        "rejects the client": replace(own.server, ca=other.file),
    }

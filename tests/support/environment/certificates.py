"""Temporary certificate authorities and certificates, made with the openssl command."""

import atexit
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

import pytest

from rpcgen_py import TlsOptions

_NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")


class Authority:
    """A certificate authority, with one certificate for a server and one for a client.

    `server` and `client` are TLS options with these certificates. The server's certificate is valid
    for localhost, 127.0.0.1, 127.0.0.2 and ::1.
    """

    def __init__(self, directory: Path, name: str = "Test Authority") -> None:
        if shutil.which("openssl") is None:
            pytest.skip("needs the command openssl")
        self.directory = directory
        self.file = str(directory / "ca.crt")
        # `ssl.create_default_context` rejects an authority without key usage.
        subject = "-subj", f"/CN={name}", "-addext", "keyUsage=keyCertSign,cRLSign"
        _openssl("req", "-x509", *_NEW_KEY, *subject, *self._file_options("ca"))
        names = "DNS:localhost,IP:127.0.0.1,IP:127.0.0.2,IP:::1"
        self.server = self.issue("server", "/CN=localhost", names)
        self.client = self.issue("client", "/O=Example/CN=alice")

    def issue(
        self, file: str, subject: str, names: str = "", days: int = 2, extension: str = ""
    ) -> TlsOptions:
        """Issue a certificate. Return TLS options that use it and trust this authority."""
        extensions = ["-addext", f"subjectAltName={names}"] if names else []
        extensions += ["-addext", extension] if extension else []
        ca_key = str(self.directory / "ca.key")
        signing = ["-extensions", "usr_cert", "-CA", self.file, "-CAkey", ca_key]
        signing += ["-days", str(days)]
        files = self._file_options(file)
        _openssl("req", "-x509", *_NEW_KEY, "-subj", subject, *extensions, *signing, *files)
        _, key, _, cert = files
        return TlsOptions(ca=self.file, cert=cert, key=key)

    def issue_through(self, file: str, extension: str) -> TlsOptions:
        """Issue a certificate for localhost from a new intermediate authority with `extension`."""
        request = "req", "-x509", *_NEW_KEY, "-config", "/dev/null"
        _, ca_key, _, ca_cert = ca_files = self._file_options(f"{file}-ca")
        signing = "-CA", self.file, "-CAkey", str(self.directory / "ca.key")
        extensions = "-addext", "basicConstraints=critical,CA:true", "-addext", extension
        _openssl(*request, "-subj", "/CN=Intermediate", *extensions, *signing, *ca_files)
        _, key, _, cert = files = self._file_options(file)
        subject = "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"
        _openssl(*request, *subject, "-CA", ca_cert, "-CAkey", ca_key, *files)
        Path(cert).write_text(Path(cert).read_text() + Path(ca_cert).read_text())
        return TlsOptions(ca=self.file, cert=cert, key=key)

    def _file_options(self, name: str) -> list[str]:
        """Return the options for the files of a new key and its certificate."""
        key, cert = (str(self.directory / f"{name}.{suffix}") for suffix in ("key", "crt"))
        return ["-keyout", key, "-out", cert]


def _openssl(*arguments: str) -> None:
    subprocess.run(["openssl", *arguments], check=True, capture_output=True)


@cache
def authority() -> Authority:
    """Return the authority that all tests share."""
    directory = tempfile.mkdtemp(prefix="certificates-")
    atexit.register(shutil.rmtree, directory)
    return Authority(Path(directory))

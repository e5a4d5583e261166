"""Subjects of certificates in a policy, as OpenSSL prints them and as people type them."""

import shutil
import ssl
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.kvd.access.policy import Operation, PolicyError, parse_policy, read_policy
from kvstore.kvd.access.subjects import normalize_subject
from kvstore.kvd.mvcc.command_results import RequestError
from rpcgen_py import Identity, Peer
from rpcgen_py.runtime.tls.session import subject_of

pytestmark = pytest.mark.core

NAMES = st.sampled_from(["commonName", "organizationName", "emailAddress", "surname", "1.2.3"])
VALUES = st.text(' ,+"\\<>;#=/\0\nax41é', min_size=1)


@given(st.lists(st.lists(st.tuples(NAMES, VALUES), min_size=1, max_size=2), min_size=1))
def test_reported_subject_is_unchanged(parts):
    subject = subject_of({"subject": parts})
    shuffled = subject_of({"subject": [group[::-1] for group in parts]})
    assert sorted(normalize_subject(subject)) == sorted(subject)
    assert normalize_subject(shuffled) == normalize_subject(subject)
    if all(len(group) == 1 for group in parts):
        assert normalize_subject(subject) == subject


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
@pytest.mark.parametrize(
    "typed",
    [
        "/CN=web",
        "/O=Example/CN=web",
        "/C=DE/street=Ring 1/O=Müller, Inc./SN=a/GN=b/CN=web/emailAddress=web@example.com",
        "/UID=1234567+CN=web/jurisdictionC=DE/mail=a@example.com/serialNumber=7/title=x",
        r"/DC=com/DC=example/CN=a\/b\+c",
    ],
)
def test_subject_from_openssl_matches(tmp_path, typed):
    def openssl(words, *more):
        command = ["openssl", *words.split(), *more]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, check=True).stdout

    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key"
    openssl(f"req -x509 -utf8 {key} -out crt -addext basicConstraints=CA:true -subj", typed)
    (certificate,) = ssl.create_default_context(cafile=tmp_path / "crt").get_ca_certs()
    styles = ["oneline", "RFC2253", "oneline,-esc_msb"]
    printed = [openssl("x509 -in crt -noout -subject -nameopt", style) for style in styles]
    for text in (typed, *(line.decode().strip() for line in printed)):
        policy = parse_policy(f"[[allow]]\noperations = ['status']\ncertificates = ['{text}']")
        peer = Peer("tcp", "127.0.0.1", certificate=subject_of(certificate))
        assert policy.allows_anything(Identity(0, peer))


@pytest.mark.parametrize(
    "text", ["cn=web,o=Example", "CN=web ,O=Example ", "O = Example,2.5.4.3 = web"]
)
def test_typed_subject_matches(text):
    assert normalize_subject(text) == "CN=web,O=Example"


@pytest.mark.parametrize(
    ("subject", "spelling"),
    [
        ("CN=web, O=Example", "CN=web,O=Example"),
        ("O=Example, CN=web", "CN=web,O=Example"),
        ("web", "CN=web"),
        ("CM=web", "-nameopt RFC2253"),
        (r"CN=DOMAIN\\alice", "-nameopt RFC2253"),
        (r"CN=DOMAIN\\deploy", "-nameopt RFC2253"),
        (r"/CN=DOMAIN\\alice", "-nameopt RFC2253"),
        ("CN=web,O=Example, Inc.", "-nameopt RFC2253"),
    ],
)
def test_unclear_subject_is_refused_but_stored_policy_works(tmp_path, subject, spelling):
    text = f'[[allow]]\noperations = ["status"]\ncertificates = ["{subject}", "CN=db"]\n'
    (tmp_path / "policy").write_text(text)
    with pytest.raises(PolicyError, match=f"rule 1: certificates: .*{spelling}"):
        read_policy(tmp_path / "policy")
    database = Identity(0, Peer("tcp", "127.0.0.1", certificate="CN=db"))
    parse_policy(text).authorize(database, Operation.STATUS)
    with pytest.raises(RequestError):  # a rule without a valid subject must not apply to everyone
        parse_policy(text.replace(', "CN=db"', "")).authorize(database, Operation.STATUS)

"""The rejections after which an RPCSEC_GSS client sends a call again."""

from unittest.mock import Mock

import pytest

from rpcgen_py.runtime.errors import AuthStat


def test_call_is_retried_only_if_its_context_is_unknown() -> None:
    pytest.importorskip("gssapi")
    from rpcgen_py.runtime.auth.kerberos.client import GssSession, SignedCall

    session, call = GssSession("calc@localhost", service=1), SignedCall(Mock())
    assert {stat for stat in AuthStat if session.should_repeat(call, stat)} == {
        AuthStat.RPCSEC_GSS_CREDPROBLEM,
        AuthStat.RPCSEC_GSS_CTXPROBLEM,
    }

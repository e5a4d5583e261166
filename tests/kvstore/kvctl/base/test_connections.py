"""The nodes to which kvctl may send the password of a cluster in containers."""

import pytest

from kvstore.errors import InvalidRequestError
from kvstore.kvctl.base.arguments import apply_defaults
from kvstore.kvctl.base.connections import open_admin_as_user, open_store
from kvstore.kvctl.main import PROGRAM


@pytest.mark.parametrize("open_node", [open_store, open_admin_as_user])
def test_password_skips_members_that_are_not_listed(open_node) -> None:
    """`--cluster` opens each member like this. Nothing is sent before the first call."""
    words = ["--server=192.0.2.1:9001", "--user=+default:password", "status"]
    options = PROGRAM.parser(words).parse_args(words)
    apply_defaults(options)
    with pytest.raises(InvalidRequestError, match="only to the nodes in --server"):
        open_node(options, "192.0.2.2:9001")
    for address in "192.0.2.1:9001", "localhost:9002":
        with open_node(options, address):
            pass

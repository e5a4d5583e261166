"""Which tests count as changed, so that the gate runs them although they are deep."""

import pytest

from tests.architecture.commits import commit_file
from tests.support.plugins.changed_tests import changed_names

OLD = """
SIZES = [1, 2]
def start(): return 3
@pytest.fixture
def node(): return start()
def test_node(node): pass
@pytest.mark.parametrize("size", SIZES)
def test_size(size): pass
async def test_alone(): assert 4
"""


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("assert 4", "assert 5", {"test_alone"}),
        ("test_alone", "test_renamed", {"test_renamed"}),
        ("return 3", "return 5", {"test_node"}),
        ("[1, 2]", "[1, 2, 5]", {"test_size"}),
        ('"size", SIZES', '"size", SIZES[:1]', {"test_size"}),
        ("assert 4", "\n    assert (4)  # a comment", set()),
        ("def test_node", '@pytest.mark.deep("needs Docker")\ndef test_node', set()),
    ],
    ids=["body", "name", "helper of fixture", "table", "cases", "layout", "marker"],
)
def test_edit_changes_the_tests_that_use_it(tmp_path, old, new, expected):
    commit_file(file := tmp_path / "test_it.py", OLD)
    file.write_text(OLD.replace(old, new))
    assert {name for name in changed_names(file, "HEAD") if name.startswith("test_")} == expected


def test_all_tests_of_a_new_file_have_changed(tmp_path):
    commit_file(tmp_path / "test_it.py", OLD)
    (file := tmp_path / "test_new.py").write_text(OLD)
    assert changed_names(file, "HEAD") >= {"test_node", "test_size", "test_alone"}


def test_unknown_commit_is_an_error(tmp_path):
    commit_file(file := tmp_path / "test_it.py", OLD)
    with pytest.raises(pytest.UsageError, match="--since=no-such-commit"):
        changed_names(file, "no-such-commit")

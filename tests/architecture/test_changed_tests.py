"""Which tests count as changed, so that the gate runs them although they are deep."""

import pytest

from tests.architecture.commits import commit_file
from tests.support.plugins.changed_tests import changed_names

OLD = """
from nodes import launch
SIZES = [1, 2]
SIZES[0] = 6
def start(): return launch(3)
@pytest.fixture(autouse=True)
def _clean(): return 7
@pytest.fixture
def host(): return 8
@pytest.fixture
def node(): return start()
def test_node(node): pass
@pytest.mark.usefixtures("host")
@pytest.mark.parametrize("size", SIZES)
def test_size(size): pass
async def test_alone(): assert 4
"""


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("assert 4", "assert 5", {"test_alone"}),
        ("test_alone", "test_renamed", {"test_renamed"}),
        ("launch(3)", "launch(5)", {"test_node"}),
        ("from nodes", "from hosts", {"test_node"}),
        ("import launch", "import kill, launch", set()),
        ("return 7", "return 5", {"test_node", "test_size", "test_alone"}),
        ("return 8", "return 5", {"test_size"}),
        ("= 6", "= 5", {"test_size"}),
        ("[1, 2]", "[1, 2, 5]", {"test_size"}),
        ('"size", SIZES', '"size", SIZES[:1]', {"test_size"}),
        ("assert 4", "\n    assert (4)  # a comment", set()),
        ("def test_node", '@pytest.mark.deep("needs Docker")\ndef test_node', set()),
    ],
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

"""The figures in Markdown pages, which come from benchmarks/results."""

from pathlib import Path

import pytest

from benchmarks.figures import PROJECT, FigureError, fill_in, find_pages, read_figures

FIGURES = {"a.put": 0.996, "a.get": 26_480.0, "a.list": 0.0912, "a.lease": None, "a.etcd": "3.5.30"}


def test_pages_have_current_figures() -> None:
    figures, pages = read_figures(), find_pages()
    assert {PROJECT / "README.md", PROJECT / "docs/operations/sizing.md"} <= set(pages)
    for page in pages:
        text = page.read_text(encoding="utf-8")
        assert fill_in(text, figures) == text, f"{page}: run `make generate` and commit the changes"


@pytest.mark.parametrize(
    ("old_text", "name", "new_text"),
    [
        ("| 7", "a.put", "| 1.0"),
        ("from 1 to 1,200", "a.get>1", "from 1 to 26,000"),
        ("has 0", "a.get,list,put", "has 0.091 to 26,000"),
        ("has 1.5 to\n2.5", "a.put,list<1", "has 0.091 to 1.0"),
        ("fails", "a.lease", "fails"),
        ("fails", "a.list", "0.091"),
        ("etcd 3.4.23", "a.etcd", "etcd 3.5.30"),
    ],
)
def test_figure_is_replaced(old_text: str, name: str, new_text: str) -> None:
    rest = f"<!--={name}--> times, with 3 nodes."
    assert fill_in(old_text + rest, FIGURES) == new_text + rest


def test_block_is_replaced_without_comments(tmp_path: Path) -> None:
    (tmp_path / "table.md").write_text("| 0<!--=a.get--> |\n")
    page = f"Before\n<!-- begin {tmp_path}/table.md -->\n%s<!-- end -->\nAfter\n"
    assert fill_in(page % "old\ntext\n", FIGURES) == page % "| 26,000 |\n"


@pytest.mark.parametrize(
    ("page", "reason"),
    [
        ("1<!--=a.put,swap-->", "no figure 'a.swap'"),
        ("1<!--=a.lease-->", "'a.lease' failed"),
        ("fails<!--=a.put,lease-->", "'a.lease' failed"),
        ("<!-- begin table.md -->\nstale\n", "no matching <!-- end -->"),
        ("1 <!--=a.put-->", "no number before it"),
        ("1<!--=a.put,get<1-->", "is now 1.0 to 26,000"),
        ("1<!--=a.put,get>1-->", "is now 1.0 to 26,000"),
    ],
)
def test_figure_without_backing_is_rejected(page: str, reason: str) -> None:
    with pytest.raises(FigureError, match=reason):
        fill_in(page, FIGURES)

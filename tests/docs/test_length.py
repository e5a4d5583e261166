"""The length of the manual in docs/, as `wc` counts it."""

from tests.docs.pages import PROJECT

MAX_PAGE_LINES = 400
MAX_MANUAL_WORDS = 62_000

PAGES = {
    str(path.relative_to(PROJECT)): path.read_text(encoding="utf-8")
    for path in (PROJECT / "docs").rglob("*.md")
}


def test_no_page_is_too_long() -> None:
    lengths = {name: text.count("\n") for name, text in PAGES.items()}
    long_pages = {name: lines for name, lines in lengths.items() if lines > MAX_PAGE_LINES}
    assert not long_pages, f"over {MAX_PAGE_LINES} lines; shorten them, or split them by topic"


def test_manual_is_not_too_long() -> None:
    words = sum(len(text.split()) for text in PAGES.values())
    assert 0 < words <= MAX_MANUAL_WORDS, "cut what other pages, --help or docstrings already say"

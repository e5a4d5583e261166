"""Write the figures of benchmarks/results into the Markdown pages. `make generate` runs this.

A comment directly after a number names its figure, as `section.name`:

    1.8<!--=workloads.python.put-->
    1.5 to 2.6<!--=workloads.python.put,get-->    the lowest and the highest of several
    0.34<!--=workloads.go.put<1-->                the text around it is true only below 1; also >1
    fails<!--=workloads.go.lease-->               without this word, a failed row is an error
    3.5.30<!--=workloads.etcd-->                  the version of a peer

Numbers get two significant digits.

To keep these comments out of a page, put the text into a file of its own. The lines between
`<!-- begin PATH -->` and `<!-- end -->` are replaced by that file, with figures but no comments.
"""

import json
import re
import sys
from collections.abc import Mapping
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[1]
RESULTS = PROJECT / "benchmarks" / "results" / "results.json"
FAILS = "fails"

_NUMBER = r"\d+(?:[.,]\d+)*"
_LOW_END = rf"{_NUMBER}\s+to\s+(?={_NUMBER}<!--=[^>]*,)"
_FIGURE = re.compile(
    rf"(?P<text>{FAILS}|(?:{_LOW_END})?{_NUMBER})?"
    r"(?P<comment><!--=(?P<name>.*?)(?P<claim>[<>]1)?-->)"
)
_BLOCK = re.compile(r"(?P<begin><!-- begin (?P<path>\S+) -->\n).*?(?=<!-- end -->)", re.DOTALL)

Figures = Mapping[str, float | str | None]
"""Numbers and versions by name. None stands for a row that failed."""


class FigureError(Exception):
    """The error for a figure that the results do not back."""


def read_figures() -> Figures:
    """Return the figures of all sections, with the peers' versions and the number of cores."""
    return {
        f"{section}.{name}": value
        for section, result in json.loads(RESULTS.read_text(encoding="utf-8")).items()
        for name, value in {
            "cores": str(result["cores"]),
            **result["peers"],
            **result["figures"],
        }.items()
    }


def find_pages() -> list[Path]:
    """Return all Markdown files of the project."""
    pages = [
        page for glob in ("*.md", ".github/*.md", "[!.]*/**/*.md") for page in PROJECT.glob(glob)
    ]
    return sorted(page for page in pages if not page.is_relative_to(PROJECT / "build"))


def fill_in(page: str, figures: Figures) -> str:
    """Return the text of a page with current figures. Raises `FigureError`."""
    if page.count("<!-- begin ") != len(_BLOCK.findall(page)):
        raise FigureError("<!-- begin PATH -->: no matching <!-- end -->; add it")
    page = _BLOCK.sub(lambda match: match["begin"] + _format_block(match["path"], figures), page)
    return _FIGURE.sub(lambda match: _format_figure(match, figures) + match["comment"], page)


def _format_block(path: str, figures: Figures) -> str:
    text = (PROJECT / path).read_text(encoding="utf-8")
    return _FIGURE.sub(lambda match: _format_figure(match, figures), text)


def _format_figure(match: re.Match[str], figures: Figures) -> str:
    comment = match["comment"]
    if match["text"] is None:
        raise FigureError(f"{comment}: no number before it; write 0 there")
    group, _, endings = match["name"].rpartition(".")
    names = [f"{group}.{ending}" for ending in endings.split(",")]
    if unknown := [name for name in names if name not in figures]:
        raise FigureError(f"{comment}: {RESULTS.name} has no figure {unknown[0]!r}")
    values = [figures[name] for name in names]
    if values == [None] and match["text"] == FAILS:
        return FAILS
    if None in values:
        name = names[values.index(None)]
        raise FigureError(f"{comment}: {name!r} failed; leave it out, or write {FAILS!r} for it")
    if isinstance(values[0], str):
        return values[0]
    numbers = sorted(value for value in values if isinstance(value, int | float))
    low, high = numbers[0], numbers[-1]
    text = " to ".join(dict.fromkeys(map(_format_number, (low, high))))
    if (match["claim"] == "<1" and high >= 1) or (match["claim"] == ">1" and low <= 1):
        raise FigureError(f"{comment}: is now {text}; change what the page says about it")
    return text


def _format_number(number: float) -> str:
    rounded = f"{number:.1e}"
    decimals = max(0, 1 - int(rounded.partition("e")[2]))
    return f"{float(rounded):,.{decimals}f}"


def main() -> None:
    """Update all pages. Exit with an error for each page that cannot be updated."""
    figures = read_figures()
    errors = []
    for page in find_pages():
        old_text = page.read_text(encoding="utf-8")
        try:
            if (text := fill_in(old_text, figures)) != old_text:
                page.write_text(text, encoding="utf-8")
        except FigureError as error:
            errors.append(f"{page.relative_to(PROJECT)}: {error}")
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()

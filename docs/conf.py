"""The documentation site, which `make site` builds with Sphinx.

The site has the repository's own layout, so links work there as they do between the files. Its
navigation comes from the tables in docs/README.md.
"""

import re
import shutil
from pathlib import Path
from typing import Any

project = "sunrpc-kv"
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = [
    "*.md",
    "docs/**.md",
    "**/README.md",
    "benchmarks/results/*.md",
]
exclude_patterns = ["build", "tests/*/**", ".*"]
# Examples of .x files are highlighted as C, but their lines that begin with `%` are not valid C.
suppress_warnings = ["misc.highlighting_failure"]

myst_enable_extensions = ["html_image"]
myst_heading_anchors = 3

html_theme = "furo"
html_title = project
html_favicon = "favicon.svg"
html_copy_source = False

# A section of docs/README.md with a table of pages, and one row of such a table.
TABLE = re.compile(r"^## (.+)\n\n\| page \|[^\n]*\n\|[-|]+\|\n((?:\|[^\n]*\n)+)", re.MULTILINE)
PAGE = re.compile(r"^\| \[.+?\]\(([\w./-]+)\.md", re.MULTILINE)


def _add_navigation(app: Any, name: str, source: list[str]) -> None:
    """Append a table of contents to the README, with a chapter for each table in docs/README.md."""
    if name != "README":
        return
    chapters = {"Start": ["docs/README", "docs/install"]}
    listed = {"README", *chapters["Start"]}
    for caption, rows in TABLE.findall(Path(app.srcdir, "docs/README.md").read_text()):
        pages = [f"docs/{page}" for page in PAGE.findall(rows)]
        chapters[caption] = [page for page in pages if page not in listed]
        listed.update(pages)
    chapters["More"] = sorted(app.env.found_docs - listed)
    for caption, pages in chapters.items():
        entries = "\n".join(f"/{page}" for page in pages)
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}\n```\n"


def _add_index(app: Any, error: Exception | None) -> None:
    """Copy the README's page to index.html, which web servers show first."""
    if error is None:
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")


def setup(app: Any) -> None:
    """Register with Sphinx."""
    app.connect("source-read", _add_navigation)
    app.connect("build-finished", _add_index)

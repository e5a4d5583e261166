"""The links of all pages, and the documentation site with its offline search."""

from __future__ import annotations

import re
import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.docs.pages import PROJECT, python

PAGES = [*sorted(PROJECT.glob("*.md")), *sorted((PROJECT / "docs").rglob("*.md"))]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: f"{page.parent.name}/{page.name}")
def test_links_have_targets(page: Path) -> None:
    for target in re.findall(r"\]\(([^)#:]+)[)#]", page.read_text()):
        assert (page.parent / target).exists(), target


@pytest.mark.slow
@pytest.mark.skipif(find_spec("furo") is None, reason="needs Sphinx: make site")
@pytest.mark.skipif(shutil.which("chromedriver") is None, reason="needs chromium-driver")
def test_site_builds_and_is_searchable(tmp_path: Path) -> None:
    words = ["--quiet", "--fail-on-warning", "--keep-going", "-c", "docs", ".", tmp_path]
    python(PROJECT, "-m", "sphinx", *words)
    assert (tmp_path / "index.html").exists()

    from selenium.webdriver import Chrome, ChromeOptions, ChromeService
    from selenium.webdriver.support.wait import WebDriverWait

    options = ChromeOptions()
    options.add_argument("--headless=new")
    options.add_argument("--no-sandbox")
    with Chrome(options, ChromeService(shutil.which("chromedriver"))) as browser:
        browser.get(f"file://{tmp_path}/search.html?q=fencing")
        results = ("css selector", "ul.search a")
        WebDriverWait(browser, 30).until(
            lambda driver: "kvctl" in {link.text for link in driver.find_elements(*results)}
        )

"""The links of all pages, and the documentation site with its API reference and its search."""

import re
import shutil
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import iter_modules
from types import ModuleType

import pytest

import ipc_suite
import kvstore
import rpcgen_py
from tests.architecture.public_api import INTERNAL_MODULES
from tests.docs.pages import PROJECT, python

PAGES = [
    page
    for pattern in ("*.md", ".github/*.md", "docs/**/*.md", "examples/**/*.md")
    for page in sorted(PROJECT.glob(pattern))
]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: f"{page.parent.name}/{page.name}")
def test_links_have_targets(page: Path) -> None:
    for target in re.findall(r"\]\(([^)#:]+)[)#]", page.read_text()):
        assert (page.parent / target).exists(), target


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the site, which must cause no warnings. Return its directory."""
    if find_spec("furo") is None:
        pytest.skip("needs Sphinx: make site")
    directory = tmp_path_factory.mktemp("site")
    words = ["--quiet", "--fail-on-warning", "--keep-going", "-c", "docs", ".", directory]
    python(PROJECT, "-m", "sphinx", *words)
    return directory


@pytest.mark.deep
@pytest.mark.parametrize("package", [ipc_suite, kvstore, rpcgen_py], ids=lambda p: p.__name__)
def test_reference_has_every_public_name(site: Path, package: ModuleType) -> None:
    names = [name for _, name, _ in iter_modules(package.__path__) if not name.startswith("_")]
    modules = [package, *(import_module(f"{package.__name__}.{name}") for name in names)]
    navigation = (site / "index.html").read_text()
    for module in (module for module in modules if hasattr(module, "__all__")):
        path = f"docs/api/{module.__name__}.html"
        if module.__name__ in INTERNAL_MODULES:
            assert not (site / path).exists()
            continue
        assert f'href="{path}"' in navigation
        anchors = set(re.findall(r' id="(?:module-)?([\w.]+)"', (site / path).read_text()))
        anchors.update(other.__name__ for other in modules if hasattr(other, "__all__"))
        assert {f"{module.__name__}.{name}" for name in module.__all__} <= anchors


@pytest.mark.deep
def test_api_page_links_to_the_modules(site: Path) -> None:
    article = (site / "docs/api.html").read_text().partition("<article")[2].split("</article>")[0]
    pages = {path.name for path in (site / "docs/api").glob("*.html")}
    assert set(re.findall(r'href="api/([\w.]+)"', article)) == pages
    assert "build/site" not in article


@pytest.mark.deep
def test_site_works_without_hidden_directories(site: Path) -> None:
    for page in site.rglob("*.html"):
        for link in re.findall(r'href="([^":#]+\.html)', page.read_text()):
            target = (page.parent / link).resolve().relative_to(site.resolve())
            assert (site / target).exists(), (page, link)
            assert not target.parts[0].startswith("."), (page, link)


@pytest.mark.deep
def test_signatures_list_their_options(site: Path) -> None:
    assert "Unpack" not in (site / "docs/api/kvstore.html").read_text()
    assert "'int'&gt;" not in (site / "docs/api/rpcgen_py.html").read_text()  # as in <class 'int'>


@pytest.mark.deep
def test_docstrings_are_rendered_as_markdown(site: Path) -> None:
    html = (site / "docs/api/ipc_suite.html").read_text()
    assert '<span class="pre">mode=</span></code>' in html
    assert '<span class="kn">import</span> <span class="n">listen</span>' in html


@pytest.mark.deep
@pytest.mark.skipif(shutil.which("chromedriver") is None, reason="needs chromium-driver")
def test_search_finds_pages_and_names(site: Path) -> None:
    from selenium.webdriver import Chrome, ChromeOptions, ChromeService
    from selenium.webdriver.support.wait import WebDriverWait

    options = ChromeOptions()
    options.add_argument("--headless=new")
    options.add_argument("--no-sandbox")
    results = ("css selector", "ul.search a")
    with Chrome(options, ChromeService(shutil.which("chromedriver"))) as browser:
        for query, title in (("fencing", "kvctl"), ("start_node", "kvstore.testing.start_node")):
            browser.get(f"file://{site}/search.html?q={query}")
            WebDriverWait(browser, 30).until(
                lambda driver, title=title: (
                    title in {link.text for link in driver.find_elements(*results)}
                )
            )

"""A headless Chromium for tests of web pages."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from selenium.webdriver import Chrome


@contextmanager
def chromium(width: int = 1280, height: int = 900) -> Iterator[Chrome]:
    """Yield a browser that emulates a device with a screen of this size, in pixels."""
    selenium = pytest.importorskip("selenium.webdriver", reason="needs selenium")
    browser, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if browser is None or driver is None:
        pytest.skip("needs chromium and chromedriver")
    options = selenium.ChromeOptions()
    options.binary_location = browser
    # Chromium has no sandbox when run as root, and containers have little shared memory.
    for argument in ("--headless=new", "--no-sandbox", "--disable-dev-shm-usage"):
        options.add_argument(argument)
    metrics = {"width": width, "height": height, "pixelRatio": 1.0}
    options.add_experimental_option("mobileEmulation", {"deviceMetrics": metrics})
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    chrome = selenium.Chrome(options=options, service=selenium.ChromeService(driver))
    try:
        yield chrome
    finally:
        chrome.quit()


def _read_log(browser: Chrome, name: str) -> list[str]:
    return [entry["message"] for entry in browser.get_log(name)]


def console_messages(browser: Chrome) -> list[str]:
    """Return the messages on the browser's console since the last call."""
    return _read_log(browser, "browser")


def requested_urls(browser: Chrome) -> set[str]:
    """Return the URLs that the browser has requested since the last call."""
    events = (json.loads(message)["message"] for message in _read_log(browser, "performance"))
    return {
        event["params"]["request"]["url"]
        for event in events
        if event["method"] == "Network.requestWillBeSent"
    }

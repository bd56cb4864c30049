"""The browser in which the console is tested."""

import shutil

import pytest
from playwright.sync_api import sync_playwright

from tests.processes.clients.browser import DESKTOP


@pytest.fixture(scope="module")
def tab():
    """One browser tab for all tests, because opening one costs seconds."""
    program = shutil.which("chromium") or pytest.skip("needs apt-get install -y chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program).new_page(viewport=DESKTOP, timezone_id="UTC")


@pytest.fixture
def page(tab):
    """The tab, without anything that an earlier test has left in it."""
    errors = []

    def note_error(error):
        errors.append(error)

    tab.on("pageerror", note_error)
    yield tab
    tab.remove_listener("pageerror", note_error)
    tab.evaluate("if (location.host) { localStorage.clear(); sessionStorage.clear() }")
    tab.goto("about:blank")
    tab.set_viewport_size(DESKTOP)
    assert not errors

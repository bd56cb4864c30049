"""What the tests of the console in Chromium share. Their long form saves screenshots in .demo/screenshots."""

from urllib.parse import urlencode

from axe_playwright_python.base import AXE_SCRIPT, AxeResults
from playwright.sync_api import expect

from tests import effort

#: The user crate is trusted, and all others need a password.
LOGIN_SETTINGS = tuple(
    f"auth.host_based.{rule}"
    for rule in ("enabled=true", "config.0.user=crate", "config.0.method=trust", "config.1.method=password")
)
SHOP_START_MS = 1_767_225_630_000
MARKUP = """<img src=x onerror="alert('&amp;')"> <mark>"""
DESKTOP, PHONE = {"width": 1366, "height": 768}, {"width": 390, "height": 720}
#: The checks that passed are left out, because they are expensive to describe and to transfer.
FIND_VIOLATIONS = "axe.run({reporter: 'no-passes', resultTypes: ['violations']})"
expect.set_options(timeout=30_000)


def assert_accessible(page):
    # Loading the library costs more than its checks, so each page loads it once.
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE_SCRIPT)
    found = AxeResults(page.evaluate(FIND_VIOLATIONS))
    assert not found.violations_count, found.generate_report()


def sees(page, text, picture=None):
    expect(page.locator("main")).to_contain_text(text, use_inner_text=True)
    if picture:
        size = page.viewport_size
        for name, checked in {"desktop": DESKTOP, "phone": PHONE}.items():
            page.set_viewport_size(checked)
            # The short form checks the accessibility of each picture at one size, which depends on its name.
            if effort.is_long or checked is (DESKTOP, PHONE)[sum(picture.encode()) % 2]:
                assert_accessible(page)
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
            if effort.is_long:
                page.screenshot(path=f".demo/screenshots/{picture}-{name}.png", full_page=True)
        page.set_viewport_size(size)


def press(page, name, role="button"):
    page.get_by_role(role, name=name, exact=True).click()


def explore(page, node, **state):
    times = {"from": "2026-01-01T00:00:00Z", "to": "2026-01-01T00:06:00Z"}
    page.goto(f"{node.url}/#explore?{urlencode(times | state, doseq=True)}")

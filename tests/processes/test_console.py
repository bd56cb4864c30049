"""Chromium drives every view of the console. Screenshots go to .demo/screenshots."""

import csv
import hashlib
import json
import re
import shutil
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

from demo.processes import Cluster
from tests.processes.web import request

CONSOLE = Path(__file__).parents[2] / "cratepy/server/console"
ENDLESS = "SELECT pg_sleep(200)"
expect.set_options(timeout=30_000)


@pytest.fixture(scope="module")
def browser():
    program = shutil.which("chromium") or pytest.skip("needs apt-get install -y chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program)


@pytest.fixture
def page(browser):
    with browser.new_context() as context:
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error))
        yield page
        assert not errors


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    rules = ("enabled=true", "config.0.user=crate", "config.0.method=trust", "config.1.method=password")
    with Cluster(tmp_path_factory.mktemp("console"), 1, tuple(f"auth.host_based.{rule}" for rule in rules)) as cluster:
        yield cluster.nodes[0]


def sees(page, text, picture=None):
    expect(page.locator("main")).to_contain_text(text, use_inner_text=True)
    if picture:
        page.screenshot(path=f".demo/screenshots/{picture}.png")
        found = Axe().run(page)
        assert not found.violations_count, found.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def press(page, name, role="button"):
    page.get_by_role(role, name=name, exact=True).click()


def run(page, text):
    expect(page.get_by_role("button", name="Run")).to_be_enabled()
    page.get_by_role("textbox", name="Statements").press("Control+a")
    page.keyboard.insert_text(text)
    page.keyboard.press("Control+Enter")


def test_the_bundle_is_small_and_built_from_the_current_sources():
    sources = b"".join(path.read_bytes() for path in sorted(CONSOLE.glob("src/**/*.*"), key=str))
    assert hashlib.sha256(sources).hexdigest() == (CONSOLE / "static/sources.sha256").read_text(), "make console"
    assert sum(path.stat().st_size for path in CONSOLE.glob("static/*.gz")) <= 300_000


def test_only_browsers_get_the_page(node):
    assert request(node, "GET", "/", accept="text/html", user_agent="Mozilla/5.0")[1].startswith(b"<!doctype")
    for headers in (
        {},
        {"accept": "text/html, */*", "user_agent": "Java/17"},
        {"accept": "application/json", "user_agent": "Mozilla/5.0"},
    ):
        assert json.loads(request(node, "GET", "/", **headers)[1])["ok"]


def test_every_view_renders_on_an_empty_node(page, node):
    page.goto(node.url)
    sees(page, "one node only")
    for number, text in enumerate(
        (
            "(master)",
            "Ctrl+Enter",
            "No tables yet",
            "No tables yet",
            "No statement",
            "superuser",
            re.compile("checks pass|What to do"),
        ),
        1,
    ):
        page.keyboard.press(f"Alt+Shift+Digit{number}")
        sees(page, text, f"empty-{number}")
        expect(page.get_by_role("alert")).to_have_count(0)


def test_results_are_shown_as_exact_plain_text(page, node):
    page.goto(f"{node.url}/#sql")
    run(
        page,
        """CREATE TABLE notes (remark text, n bigint, a int[]); -- one; two
        INSERT INTO notes VALUES ('<img src=x>;"]', 9007199254740993, [1]), ('=1+1', -2, NULL);
        SELECT * FROM notes ORDER BY n; SELEC; SELECT 1""",
    )
    sees(page, "mismatched input", "results")
    expect(page.locator(".result")).to_have_count(4)
    expect(page.get_by_role("cell", name='<img src=x>;"]')).to_be_visible()
    with page.expect_download() as download:
        press(page, "Export CSV")
    assert list(csv.reader(download.value.path().read_text("utf-8-sig").splitlines()))[1:] == [
        ["'=1+1", "-2", ""],
        ['<img src=x>;"]', "9007199254740993", "[1]"],
    ]
    press(page, "Chart")
    expect(page.locator(".share")).to_have_count(2)
    page.get_by_role("textbox", name="Statements").press("Control+a")
    page.keyboard.type("SELECT * FROM notes WHERE rema", delay=10)
    expect(page.get_by_role("listbox")).to_contain_text("remark")
    page.get_by_label("History").select_option(index=1)
    expect(page.get_by_role("textbox", name="Statements")).to_contain_text("CREATE TABLE notes")


def test_the_console_shows_a_million_rows_a_chart_and_a_plan(page, node):
    page.goto(f"{node.url}/#sql")
    press(page, "Light or dark")
    run(page, "SELECT (n * 60000::bigint)::timestamp AS t, n % 977 AS v, [n] FROM generate_series(1, 1000000) g(n)")
    sees(page, "first 10,000 rows")
    press(page, "Next")
    sees(page, "Page 2 of 200", "million")
    press(page, "Chart")
    sees(page, "By t", "chart")
    run(page, "EXPLAIN ANALYZE SELECT n % 7, count(*) FROM generate_series(1, 200000) g(n) GROUP BY 1 ORDER BY 2")
    sees(page, "Aggregate: rows=7", "plan")


def test_a_statement_can_be_cancelled_or_killed(page, node):
    page.goto(f"{node.url}/#sql")
    run(page, ENDLESS)
    press(page, "Cancel")
    sees(page, "Cancelled")
    run(page, ENDLESS)
    press(page, "Running", "link")
    sees(page, "Kill", "running")
    page.on("dialog", lambda dialog: dialog.accept())
    press(page, "Kill")
    press(page, "SQL", "link")
    sees(page, "Job killed")


def test_a_user_sees_only_permitted_views_and_tables(page, node):
    for statement in (
        "CREATE USER ann WITH (password = 'sésame')",
        "CREATE TABLE hers (a int)",
        "CREATE TABLE theirs (a int)",
        "GRANT DQL ON TABLE hers TO ann",
    ):
        node.sql(statement)
    page.goto(f"{node.url}/#users")
    sees(page, "may read (DQL)", "users")
    press(page, "Log out crate")
    for password, text, picture in (
        ("wrong", "authentication failed", "wrong-password"),
        ("sésame", "Ctrl+Enter", None),
    ):
        page.get_by_label("User").fill("ann")
        page.get_by_label("Password").fill(password)
        press(page, "Log in")
        sees(page, text, picture)
    expect(page.locator("nav a")).to_have_text(["SQL", "Tables"])
    press(page, "Tables", "link")
    expect(page.locator("tbody a")).to_have_text(["doc.hers"])
    assert "sésame" not in page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie])")


def test_a_thousand_tables_and_a_long_name_fit_on_a_phone(page, node):
    long = "a_long_name_" * 15
    for name in (long, *(f"t{number}" for number in range(1000))):
        node.sql(f"CREATE TABLE {name} (a int, p int) PARTITIONED BY (p)")
    node.sql(f"INSERT INTO {long} VALUES (1, 7)")
    page.set_viewport_size({"width": 390, "height": 720})
    page.goto(f"{node.url}/#tables")
    sees(page, "Page 1 of 21", "phone")
    page.get_by_label("Filter Tables").fill("a_long")
    press(page, f"doc.{long}", "link")
    sees(page, '{"p":7}', "phone-table")
    press(page, "Query this table", "link")
    sees(page, "LIMIT 100")
    press(page, "Run")
    sees(page, "1 row in")


def test_the_console_reports_a_killed_node(page, tmp_path):
    with Cluster(tmp_path) as cluster:
        first, _, last = cluster.nodes
        first.sql("CREATE TABLE readings (a int) WITH (number_of_replicas = 2)")
        page.goto(first.url)
        sees(page, "The data is safe")
        last.kill()
        sees(page, "copies are missing", "lost-overview")
        for view, text in {
            "Shards": "Reason",
            "Checks": "Bring lost nodes back",
            "Tables": "doc.readings",
            "Users": "superuser",
            "Running": "No statement",
        }.items():
            press(page, view, "link")
            sees(page, text, f"lost-{view.lower()}")
        first.kill()
        sees(page, "This node does not answer")

"""Chromium follows services, traces and exemplars in the console, and stays logged in."""

import itertools
import json
import re
from collections import Counter

import pytest
from playwright.sync_api import expect

from harness.processes import Cluster
from harness.shop import observe
from harness.shop_traces import TracingAgents
from tests import effort
from tests.processes.clients.browser import LOGIN_SETTINGS, MARKUP, SHOP_START_MS, explore, press, sees
from tests.processes.web import request

#: The traces of single tests lie a day after those of the shop.
NEXT_DAY = {"from": "2026-01-02T00:00:00Z", "to": "2026-01-02T00:06:00Z"}
HOUR_MS = 3_600_000
FAILED = {"code": 2, "message": "deadlock detected"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("console"), 1, LOGIN_SETTINGS) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def shop(node):
    """The spans of the demo's shop during 40 seconds, which begin with its trouble."""
    ticks = list(itertools.islice(observe(SHOP_START_MS), 20))
    agents = TracingAgents([node])
    for one in agents.encode(ticks):
        agents.send(one)
    return [span for tick in ticks for span in tick.spans]


def make_span(number, name, *, start_ms=0, ms=1, parent=None, **more):
    start_ns = (SHOP_START_MS + 24 * HOUR_MS + start_ms) * 10**6
    ids = {"spanId": f"{number:016x}", "parentSpanId": f"{parent:016x}" if parent else ""}
    times = {"startTimeUnixNano": str(start_ns), "endTimeUnixNano": str(start_ns + ms * 10**6)}
    return {"name": name, **ids, **times, **more}


def encode_attributes(values):
    return [{"key": key, "value": {"stringValue": value}} for key, value in values.items()]


def send(node, trace, service, *spans):
    resource = {"attributes": encode_attributes({"service.name": service})}
    scopes = [{"spans": [{"traceId": trace.zfill(32), **span} for span in spans]}]
    body = json.dumps({"resourceSpans": [{"resource": resource, "scopeSpans": scopes}]}).encode()
    assert request(node, "POST", "/v1/traces", body, content_type="application/json")[0] == 200


def locate_group(page, name):
    return page.get_by_role("group", name=name, exact=True)


def locate_spans(page):
    return page.locator(".waterfall li > button")


def log_in(page, user):
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill("open sesame")
    press(page, "Log in")
    expect(page.get_by_role("button", name=f"Log out {user}")).to_be_visible()


def test_a_slow_service_leads_to_its_span_and_its_log_line(page, node, shop):
    explore(page, node, mode="services")
    charges = [span for span in shop if span.service == "payments"]
    row = locate_group(page, "Services").get_by_role("row").filter(has_text="payments")
    failed_percent = 100 * sum(span.has_failed for span in charges) / len(charges)
    expect(row.get_by_role("link")).to_have_text(["payments", f"{failed_percent:.3g}%", "800 ms"])
    services = {span.span_id: span.service for span in shop}
    calls = Counter((services.get(span.parent_id, span.service), span.service) for span in shop)
    expect(locate_group(page, "Map of calls").get_by_role("link")).to_have_count(len(set(services.values())))
    shown = [text.split()[:3] for text in locate_group(page, "Calls").locator("tbody tr").all_inner_texts()]
    assert sorted(shown) == sorted([*pair, str(count)] for pair, count in calls.items() if pair[0] != pair[1])
    sees(page, "Who calls whom", effort.is_long and "services")
    row.get_by_role("link").first.click()
    expect(locate_group(page, "Operations")).to_contain_text("charge card")
    sees(page, f"{len(charges)} requests", effort.is_long and "service")
    locate_group(page, "Traces").get_by_role("link").first.click()
    expect(locate_group(page, "Details of charge card")).to_contain_text("Timeout after 800 ms")
    sees(page, "Slowest payments: charge card", effort.is_long and "service-trace")


@pytest.mark.long
def test_a_large_trace_is_whole_and_can_be_folded_and_searched(page, node):
    count = 50_000
    inserts = [make_span(number, f"insert {number}.", start_ms=number, parent=1) for number in range(2, count)]
    inserts[1200]["attributes"] = encode_attributes({"tenant": "acme"})
    commit = make_span(count, "commit", start_ms=count, ms=900, parent=1, status=FAILED)
    send(node, "b1", "importer", make_span(1, "import", ms=count + 999, status={"code": 2}), *inserts, commit)
    explore(page, node, mode="traces", trace="b1")
    sees(page, f"{count:,} spans in")
    spans = locate_spans(page)
    assert spans.count() < 200
    press(page, "Fold import")
    expect(spans).to_have_count(1)
    page.get_by_title("Go to the first failure").click()
    expect(page.get_by_text("deadlock detected").first).to_be_in_viewport()
    expect(spans.filter(has_text="slowest")).to_contain_text("commit")
    page.get_by_label("Find in the trace").fill("tenant:acme")
    expect(page.locator(".match")).to_contain_text("insert 1202.")
    expect(spans.filter(has_text="insert 1203.")).to_be_in_viewport()
    page.locator(".waterfall").evaluate("list => list.scrollTop = 2000 * list.querySelector('li').offsetHeight")
    expect(spans.filter(has_text="insert 2003.")).to_be_in_viewport()


@pytest.mark.long
def test_a_long_trace_is_listed_whole_and_its_gaps_are_marked(page, node):
    root = make_span(1, "billing", start_ms=-72 * HOUR_MS, ms=72 * HOUR_MS + 9, status=FAILED)
    ring = [make_span(4, "hen", start_ms=2, parent=5), make_span(5, "egg", start_ms=3, parent=4)]
    send(node, "c1", "jobs", root, make_span(2, "cleanup", parent=1), make_span(3, "stray", parent=99), *ring)
    explore(page, node, mode="traces", service="jobs", **NEXT_DAY)
    expect(locate_group(page, "Traces").get_by_role("cell")).to_contain_text(["jobs: billing", "72 h", "5", "1 failed"])
    press(page, "jobs: billing", "link")
    expect(locate_spans(page)).to_contain_text(
        ["billing failed", "cleanup", "stray missing parent", "hen cycle", "egg"]
    )
    sees(page, "1 span with a missing parent", "trace-gaps")


@pytest.mark.long
def test_each_half_of_a_shared_span_has_its_own_details(page, node):
    for service, kind, start_ms in (("caller", 3, 0), ("callee", 2, 1)):
        send(node, "c2", service, make_span(1, f"{service} half", start_ms=start_ms, kind=kind))
    explore(page, node, mode="traces", trace="c2")
    expect(locate_spans(page)).to_contain_text(["caller half", "callee half"])
    for service in ("callee", "caller"):
        locate_spans(page).filter(has_text=service).click()
        expect(locate_group(page, f"Details of {service} half")).to_contain_text(f"service.name{service}")


@pytest.mark.long
def test_logs_of_any_table_and_a_trace_find_each_other_by_a_short_id(page, node, shop):
    short = "9f3c51d2e07ab648"
    send(node, short, "web", make_span(10, "render"))
    node.sql("CREATE TABLE app.lines (ts TIMESTAMPTZ, message TEXT, trace_id TEXT, span_id TEXT)")
    time = SHOP_START_MS + 24 * HOUR_MS
    rows = [[time + 1, "of the span", short.upper(), "A"], [time, "of the trace", short.zfill(32), None]]
    node.sql("INSERT INTO app.lines VALUES (?, ?, ?, ?)", bulk_args=rows)
    explore(page, node, mode="traces")
    page.get_by_label("Trace id").fill(short)
    press(page, "Open")
    expect(locate_spans(page)).to_contain_text(["render 1 log"])
    page.get_by_role("dialog").get_by_role("button", name="Logs", exact=True).click()
    lines = page.locator(".record summary > span")
    expect(lines).to_have_text(["of the trace", "of the span"])
    press(page, "Show the trace's logs")
    expect(lines).to_have_text(["of the span", "of the trace"])
    lines.first.click()
    press(page, "Show trace")
    expect(locate_group(page, "Details of render")).to_contain_text("of the span")


def test_the_names_and_text_of_spans_stay_text(page, node):
    more = {"status": {"code": 2, "message": MARKUP}, "attributes": encode_attributes({"note": MARKUP})}
    send(node, "d1", "plain", make_span(1, MARKUP), make_span(3, "callback", parent=2))
    send(node, "d1", MARKUP, make_span(2, MARKUP, start_ms=1, parent=1, **more))
    explore(page, node, mode="services", service=MARKUP, **NEXT_DAY)
    for name in ("Operations", "Traces", "Map of calls", "Calls"):
        expect(locate_group(page, name)).to_contain_text(MARKUP)
    page.locator(".mark").click()
    expect(page.locator(".span > .box")).to_have_text(MARKUP)
    expect(page.locator("img, mark")).to_have_count(0)


@pytest.mark.long
def test_traces_are_searched_and_a_dot_opens_its_trace(page, node, shop):
    explore(page, node, mode="traces")
    box = page.get_by_role("searchbox", name="Search")
    box.fill("(timeout")
    box.press("Enter")
    expect(page.get_by_role("alert").locator("mark")).to_be_visible()
    box.fill("exception.type:PoolTimeout")
    box.press("Enter")
    failed = {span.trace_id for span in shop if span.has_failed}
    expect(locate_group(page, "Traces").get_by_role("link")).to_have_count(len(failed))
    expect(page.locator(".mark")).to_have_count(len(failed))
    page.locator(".mark").last.click()
    expect(page.locator(".match > button")).to_contain_text("charge card")
    strip = page.locator(".minimap")
    strip.drag_to(strip, source_position={"x": 600, "y": 9}, target_position={"x": 900, "y": 9})
    expect(page.locator(".track > span")).to_have_count(2)
    press(page, "Operations")
    expect(locate_group(page, "Operations of the trace").get_by_role("button").first).to_have_text("charge card")


@pytest.mark.long
def test_an_exemplar_opens_its_trace(page, node, shop):
    explore(page, node, mode="promql", promql="sum(rate(http_requests_total[1m]))")
    page.locator(".mark").last.click()
    failed = "|".join(span.trace_id for span in shop if span.has_failed)
    expect(page.get_by_role("dialog").get_by_role("heading")).to_have_text(re.compile(failed))
    sees(page, "2 failed payments: charge card")


@pytest.mark.long
def test_a_warning_of_promql_is_shown_even_without_data(page, node, shop):
    explore(page, node, mode="promql", promql="histogram_quantile(0.9, http_requests_total)")
    sees(page, "No data in this range")
    expect(page.locator(".box.YELLOW")).to_contain_text('"le"')


def test_a_login_outlasts_a_reload_until_it_is_revoked(page, node):
    node.sql("CREATE USER ann WITH (password = 'open sesame')")
    page.goto(f"{node.url}/#tables")
    press(page, "Log out crate")
    log_in(page, "ann")
    page.reload()
    expect(page.get_by_role("button", name="Log out ann")).to_be_visible()
    (cookie,) = page.context.cookies()
    readable = page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie])")
    assert cookie["value"] not in readable
    assert "sesame" not in readable
    press(page, "Log out ann")
    sees(page, "Log in to cratepy")
    assert node.sql("SELECT name FROM sys.tokens")["rows"] == []
    log_in(page, "ann")
    node.sql("DROP USER ann")
    page.evaluate("location.hash = 'explore'")
    sees(page, "Log in to cratepy")
    expect(page.get_by_role("alert")).to_be_visible()


@pytest.mark.long
def test_a_view_with_few_columns_is_enough_for_its_reader(page, node, shop):
    columns = "time, end_time, trace_id, span_id, parent_span_id, name"
    node.sql(f"CREATE VIEW team.calls AS SELECT {columns} FROM otel.spans WHERE service = 'payments'")
    node.sql("CREATE USER bob WITH (password = 'open sesame')")
    node.sql("GRANT DQL ON VIEW team.calls TO bob")
    explore(page, node, mode="services")
    press(page, "Log out crate")
    log_in(page, "bob")
    press(page, "800 ms", "link")
    locate_group(page, "Traces").get_by_role("link").first.click()
    locate_spans(page).click()
    expect(locate_group(page, "Details of charge card")).to_contain_text("spent 800 ms")
    expect(page.get_by_role("alert")).to_have_count(0)
    node.sql("DROP USER bob")
    node.sql("DROP VIEW team.calls")


@pytest.mark.long
def test_spans_with_one_id_and_kind_are_told_apart(page, node):
    tries = [
        make_span(1, f"try {turn}", start_ms=turn, attributes=encode_attributes({"peer": peer}))
        for turn, peer in enumerate(("alpha", "beta"))
    ]
    send(node, "e1", "retrier", *tries)
    explore(page, node, mode="traces", trace="e1")
    for turn, peer in enumerate(("alpha", "beta")):
        page.get_by_label("Find in the trace").fill(f"peer:{peer}")
        expect(page.locator(".match > button")).to_have_text([re.compile(f"try {turn}")])
        page.locator(".match > button").click()
        expect(locate_group(page, f"Details of try {turn}")).to_contain_text(peer)


@pytest.mark.long
def test_an_error_after_many_records_is_shown(page, node):
    send(node, "e2", "talker", make_span(1, "copy"))
    node.sql("CREATE TABLE talk.logs (ts TIMESTAMPTZ, message TEXT, level TEXT, trace_id TEXT, span_id TEXT)")
    lines = [("copied", None)] * 300 + [("disk nearly full", "warn"), ("disk full", "error")]
    rows = [[SHOP_START_MS + 24 * HOUR_MS + number, *line] for number, line in enumerate(lines)]
    node.sql("INSERT INTO talk.logs VALUES (?, ?, ?, 'e2', '1')", bulk_args=rows)
    explore(page, node, mode="traces", trace="e2")
    shown = ["disk full", "disk nearly full", *["copied"] * 198]
    for button in (page.get_by_title("1 error, 1 warning"), page.get_by_role("button", name="Logged errors")):
        button.click()
        expect(page.locator(".record summary > span")).to_have_text(shown)


@pytest.mark.long
def test_a_quiet_service_among_very_many_has_its_page(page, node):
    node.sql(
        "CREATE VIEW many.spans AS SELECT '2026-01-02T00:01:00Z'::timestamptz AS time, n::text AS trace_id, "
        "'1' AS span_id, '' AS parent_span_id, 'work' AS name, 1000 AS duration_ns, 's' || n AS service "
        "FROM generate_series(100, 400) AS numbers (n)"
    )
    explore(page, node, mode="services", schema="many", table="spans", service="s400", **NEXT_DAY)
    expect(locate_group(page, "Traces")).to_contain_text("s400: work")
    node.sql("DROP VIEW many.spans")


@pytest.mark.long
def test_all_tabs_follow_a_login_and_forget_their_text_at_a_logout(page, node):
    node.sql("CREATE USER cy WITH (password = 'open sesame')")
    with page.context.browser.new_context() as context:
        first, second = (context.new_page() for _ in range(2))
        for tab in (first, second):
            tab.goto(f"{node.url}/#sql")
        press(first, "Log out crate")
        log_in(first, "cy")
        expect(second.get_by_role("button", name="Log out cy")).to_be_visible()
        second.locator(".cm-content").fill("SELECT 'private'")
        press(first, "Log out cy")
        sees(first, "Log in to cratepy")
        log_in(second, "cy")
        expect(second.locator(".cm-content")).not_to_contain_text("private")
    node.sql("DROP USER cy")

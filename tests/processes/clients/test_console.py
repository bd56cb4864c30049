"""Chromium drives every view of the console. The long form saves screenshots in .demo/screenshots."""

import csv
import hashlib
import io
import itertools
import json
import re
from datetime import datetime
from pathlib import Path
from urllib.parse import parse_qs, urlencode

import psycopg
import pytest
from playwright.sync_api import expect

import cratepy
from cratepy.functions.promql.instant import INSTANT_FUNCTIONS
from cratepy.functions.promql.ranges import RANGE_FUNCTIONS
from harness.processes import Cluster, SqlError, polls
from harness.shop import HOSTS, TROUBLED_HOST, encode_requests, observe
from tests import effort
from tests.processes.clients.browser import (
    DESKTOP,
    LOGIN_SETTINGS,
    MARKUP,
    PHONE,
    SHOP_START_MS,
    explore,
    press,
    sees,
)
from tests.processes.guides import sql_blocks
from tests.processes.web import request

CONSOLE = Path(__file__).parents[3] / "cratepy/server/console"
ENDLESS = "SELECT pg_sleep(200)"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("console"), 1, LOGIN_SETTINGS) as cluster:
        yield cluster.nodes[0]


def run(page, text):
    expect(page.get_by_role("button", name="Run")).to_be_enabled()
    page.get_by_role("textbox", name="Statements").press("Control+a")
    page.keyboard.insert_text(text)
    page.keyboard.press("Control+Enter")


def test_the_bundle_is_small_and_built_from_the_current_sources():
    sources = b"".join(path.read_bytes() for path in sorted(CONSOLE.glob("src/**/*.*"), key=str))
    assert hashlib.sha256(sources).hexdigest() == (CONSOLE / "static/sources.sha256").read_text(), "make console"
    assert sum(path.stat().st_size for path in CONSOLE.glob("static/*.gz")) <= 300_000


def test_the_bundle_comes_with_the_licences_of_its_libraries():
    assert {"preact", "uplot", "@codemirror/view"} <= set((CONSOLE / "static/LICENSES.txt").read_text().splitlines())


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
            "Drop a CSV",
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
    expect(page.locator(".meter")).to_have_count(2)
    page.get_by_role("textbox", name="Statements").press("Control+a")
    page.keyboard.type("SELECT * FROM notes WHERE rema", delay=10)
    expect(page.get_by_role("listbox")).to_contain_text("remark")
    page.get_by_label("History").select_option(index=1)
    expect(page.get_by_role("textbox", name="Statements")).to_contain_text("CREATE TABLE notes")


def test_times_are_shown_with_their_microseconds(page, node):
    page.goto(f"{node.url}/#sql")
    times = ("1969-12-31T23:59:59.999999Z", "2024-01-01T00:00:00.123456Z", "9999-01-01T00:00:00.000001Z")
    first, *others = (f"'{time}'::timestamptz(6)" for time in times)
    run(page, f"SELECT {first} AS a, [{', '.join(others)}] AS b")
    sees(page, times[0])
    sees(page, f'["{times[1]}","{times[2]}"]')


@pytest.mark.long
def test_the_console_shows_a_million_rows_a_chart_and_a_plan(page, node):
    page.goto(f"{node.url}/#sql")
    press(page, "Switch theme")
    run(page, "SELECT (n * 60000::bigint)::timestamp AS t, n % 977 AS v, [n] FROM generate_series(1, 1000000) g(n)")
    sees(page, "first 10,000 rows")
    press(page, "Next")
    sees(page, "Page 2 of 200", "million")
    press(page, "Chart")
    sees(page, "v by t", "chart")
    run(page, "EXPLAIN ANALYZE SELECT n % 7, count(*) FROM generate_series(1, 200000) g(n) GROUP BY 1 ORDER BY 2")
    sees(page, "Aggregate: rows=7", "plan")


def test_the_sql_view_has_a_schema_tree_and_charts_each_series(page, node):
    node.sql("CREATE TABLE weather (ts timestamptz, station text, id int, celsius double precision)")
    node.sql("""INSERT INTO weather SELECT 1767225600000 + h * 3600000::bigint,
        (['Basel', 'Graz', 'Kiel', 'Oslo', 'Porto'])[s], s,
        round(3 * s + 4 * sin(h / 3.8 + s / 3.0) + sin(h / 17.0 * s), 1)
        FROM generate_series(0, 95) a(h), generate_series(1, 5) b(s)""")
    node.sql("REFRESH TABLE weather")
    page.goto(f"{node.url}/#sql")
    editor, tree = page.get_by_role("textbox", name="Statements"), page.get_by_role("region", name="Schemas")
    tree.get_by_text("weather").click()
    editor.press_sequentially("SELECT ts, station, ")
    press(page, "celsius double precision")
    page.keyboard.insert_text(" FROM ")
    press(page, "Insert table name")
    page.reload()
    expect(editor).to_have_text("SELECT ts, station, celsius FROM doc.weather")
    tree.get_by_text("weather").click()
    press(page, "Run")
    sees(page, "480 rows", "typed-columns")
    expect(page.get_by_role("columnheader")).to_have_text(
        ["ts timestamptz", "station text", "celsius double precision"]
    )
    expect(page.get_by_role("cell").nth(1)).to_have_css("text-align", "left")
    expect(page.get_by_role("cell").nth(2)).to_have_css("text-align", "right")
    stations = ("Basel", "Graz", "Kiel", "Oslo", "Porto")
    unaligned = "(ts::bigint + id)::timestamptz AS ts, station"
    for columns, names in {"ts, id": "12345", unaligned: stations, "ts, station": stations}.items():
        run(page, f"SELECT {columns}, celsius FROM weather ORDER BY 1, 2")
        sees(page, f"SELECT {columns}, celsius FROM weather ORDER BY 1, 2\n\n480 rows")
        press(page, "Chart")
        expect(page.locator(".u-label")).to_have_text(["ts", *names])
    sees(page, "celsius by ts", "series")
    run(page, "SELECT ts, celsius FROM weather")
    expect(page.get_by_role("columnheader")).to_have_count(2)
    press(page, "Chart")
    sees(page, "several rows for the same ts")
    run(page, "CREATE USER eve WITH (password = 'hidden') AND")
    sees(page, "CREATE USER eve")
    assert "hidden" not in page.evaluate("JSON.stringify(sessionStorage)")


def test_a_dropped_file_is_previewed_and_imported(page, node):
    def drop(content):
        make = "text => { const t = new DataTransfer(); t.items.add(new File([text], 'Meter Readings.csv')); return t }"
        page.dispatch_event("main", "drop", {"dataTransfer": page.evaluate_handle(make, content)})

    page.goto(f"{node.url}/#tables")
    sees(page, "Tables")
    drop("Meter,Day,Power (kWh)\n1,01/02/2026,2.5\n2,03/04/2026,3\n")
    headers = page.get_by_role("group", name="First rows").get_by_role("columnheader")
    expect(headers).to_contain_text(["meter bigint", "day", "power_kwh double precision"])
    expect(page.locator(".box.YELLOW").first).to_contain_text("day")
    page.get_by_label("Options").fill("date_order => 'dmy'")
    expect(page.get_by_role("cell", name="2026-02-01")).to_be_visible()
    page.get_by_label("Type of meter").select_option("text")
    expect(headers.first).to_have_text("meter text")
    sees(page, "Nothing has been written yet", "import")
    assert not node.sql("SELECT 1 FROM information_schema.tables WHERE table_name = 'meter_readings'")["rows"]
    press(page, "Create table")
    sees(page, "Imported 2 rows into doc.meter_readings")
    drop("Meter,Voltage\n3,230\n")
    expect(page.get_by_role("alert")).to_contain_text("voltage")
    expect(page.get_by_role("button", name="Append to table")).to_be_disabled()
    page.get_by_label("Drop a CSV").set_input_files(
        {"name": "meter_readings.csv", "mimeType": "text/csv", "buffer": b"Meter,Power (kWh)\n3,4\n"}
    )
    press(page, "Append to table")
    sees(page, "Imported 1 row")
    assert node.sql("SELECT meter, power_kwh FROM meter_readings ORDER BY 1")["rows"] == [
        ["1", 2.5],
        ["2", 3],
        ["3", 4],
    ]


def test_a_log_is_imported_with_a_pattern_and_its_stack_traces(page, node):
    page.goto(f"{node.url}/#import")
    log = b"09:00:01 ERROR failed\n\tat a.B.c(B.java:1)\n09:00:02 INFO next\n"
    page.get_by_label("Drop a CSV").set_input_files({"name": "traces.log", "mimeType": "text/plain", "buffer": log})
    sees(page, "is read as lines")
    page.get_by_label("Format").select_option("log lines, stack traces joined")
    page.get_by_label("Pattern").fill(r"^\S+ (?P<level>[A-Z]+) (?P<message>.*)")
    press(page, "Create table")
    sees(page, "Imported 2 rows into doc.traces")
    assert node.sql("SELECT level, message FROM traces ORDER BY line_number")["rows"] == [
        ["ERROR", "failed\n\tat a.B.c(B.java:1)"],
        ["INFO", "next"],
    ]


def test_partitions_are_dates_and_the_slowest_statement_is_listed_first(page, node):
    node.sql("CREATE TABLE monthly (a int, month timestamptz) CLUSTERED INTO 1 SHARDS PARTITIONED BY (month)")
    node.sql("INSERT INTO monthly VALUES (1, '2026-02-01'), (2, '1999-12-01')")
    page.goto(f"{node.url}/#tables?name=monthly")
    sees(page, 'CREATE TABLE IF NOT EXISTS "doc"."monthly"', "table")
    expect(page.get_by_role("group", name="Partitions").locator("td:first-child")).to_have_text(
        ["1999-12-01", "2026-02-01"]
    )
    node.sql("SELECT 'the latest'")
    press(page, "Statements", "link")
    rows = page.get_by_role("group", name="Finished").locator("tbody tr")
    expect(rows.first).to_contain_text("the latest")
    press(page, "Slowest")
    expect(rows.first).not_to_contain_text("the latest")
    durations = [int(re.sub(r"\D", "", text)) for text in rows.locator("td:first-child").all_inner_texts()]
    assert durations == sorted(durations, reverse=True)
    sees(page, "Finished", "finished")


def test_the_costliest_shapes_are_listed_and_analyze_asks_before_it_writes(page, node):
    node.sql("CREATE TABLE costly AS SELECT 1 AS a")
    node.sql("SELECT pg_stat_statements_reset()")
    for value in range(3):
        node.sql(f"SELECT a FROM costly WHERE a = {value}")
    page.goto(f"{node.url}/#statements")
    press(page, "Most calls")
    shapes = page.get_by_role("group", name="Costliest")
    expect(shapes).to_contain_text("SELECT a FROM costly WHERE a = $1")
    expect(shapes).not_to_contain_text("sys.")
    press(page, "SQL", "link")
    page.locator(".cm-content").fill("DELETE FROM costly")
    press(page, "Analyze")  # The browser dismisses the question.
    page.once("dialog", lambda dialog: dialog.accept())
    press(page, "Analyze")
    expect(page.locator("body")).to_contain_text("rows=1, total=")


@pytest.mark.long
def test_a_table_shows_the_tiers_of_its_partitions_and_the_caches(page, tmp_path):
    with Cluster(tmp_path, 1, (f"path.repo={tmp_path / 'repos'}",)) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        node.sql("CREATE TABLE t (a int, p int) CLUSTERED INTO 1 SHARDS PARTITIONED BY (p)")
        node.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
        node.sql("ALTER TABLE t PARTITION (p = 1) MOVE TO REPOSITORY r")
        page.goto(f"{node.url}/#tables?name=t")
        sees(page, "Caches of cold partitions", "cold-table")
        expect(page.get_by_role("group", name="Partitions", exact=True).locator("td:last-child")).to_have_text(
            ["cold", "local"]
        )
        expect(page.get_by_role("group", name="Caches of cold partitions")).to_contain_text(node.name)


def test_a_statement_can_be_cancelled_or_killed(page, node):
    page.goto(f"{node.url}/#sql")
    run(page, ENDLESS)
    press(page, "Cancel")
    sees(page, "Cancelled")
    run(page, ENDLESS)
    press(page, "Statements", "link")
    sees(page, "Kill", "running")
    page.once("dialog", lambda dialog: dialog.accept())
    press(page, "Kill")
    press(page, "SQL", "link")
    sees(page, "Job killed")


def test_an_idle_holder_of_a_lock_can_be_killed(page, node):
    with psycopg.connect(node.dsn, autocommit=True, options="-c transactions=on") as holder:
        holder.execute("SELECT pg_advisory_lock(4, 2)")
        page.goto(f"{node.url}/#statements")
        sees(page, "key 4, 2", "locks")
        page.once("dialog", lambda dialog: dialog.accept())
        press(page, "Kill")
        expect(page.get_by_role("group", name="Locks")).to_have_count(0)
        with pytest.raises(psycopg.errors.AdminShutdown):
            holder.execute("SELECT 1")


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
    expect(page.locator("nav a")).to_have_text(["SQL", "Explore", "Services", "Tables", "Import"])
    press(page, "Tables", "link")
    expect(page.locator("tbody a")).to_have_text(["doc.hers"])
    press(page, "Import", "link")
    for name in ("hers.csv", "new.csv"):
        page.get_by_label("Drop a CSV").set_input_files({"name": name, "mimeType": "text/csv", "buffer": b"a\n1\n"})
        expect(page.get_by_role("alert")).to_contain_text("DML" if name == "hers.csv" else "DDL")
    assert "sésame" not in page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie])")


@pytest.mark.long
def test_a_thousand_tables_and_a_long_name_fit_on_a_phone(page, node):
    long = "a_long_name_" * 15
    for name in (long, *(f"t{number}" for number in range(1000))):
        node.sql(f"CREATE TABLE {name} (a int, p int) PARTITIONED BY (p)")
    node.sql(f"INSERT INTO {long} VALUES (1, 7)")
    page.set_viewport_size(PHONE)
    page.goto(f"{node.url}/#tables")
    sees(page, "Page 1 of 21", "phone")
    page.get_by_label("Filter Tables").fill("a_long")
    press(page, f"doc.{long}", "link")
    sees(page, 'PARTITIONED BY ("p")', "phone-table")
    expect(page.get_by_role("group", name="Partitions").get_by_role("cell").first).to_have_text("7")
    press(page, "Query this table", "link")
    sees(page, "LIMIT 100")
    press(page, "Run")
    sees(page, "1 row in")


@pytest.mark.long
def test_the_console_reports_a_killed_node(page, tmp_path):
    with Cluster(tmp_path) as cluster:
        first, _, last = cluster.nodes
        first.sql("CREATE TABLE readings (a int) WITH (number_of_replicas = 2)")
        page.goto(first.url)
        sees(page, "The cluster can lose 1 node")
        last.kill()
        sees(page, "1 node is missing. All rows can be read. The cluster cannot lose another node")
        expect(page.get_by_role("row", name=re.compile(r"node-3 Missing since 2\d{3}-"))).to_be_visible()
        sees(page, "CPU in % of one core", "lost-overview")
        for view, text in {
            "Shards": "Reason",
            "Checks": re.compile(
                r"Missing: node-3 since.*fewer replicas than the cluster has data nodes \(2\)", re.DOTALL
            ),
            "Tables": "doc.readings",
            "Users": "superuser",
            "Statements": "CREATE TABLE readings",
            "Import": "Drop a CSV",
            "SQL": "readings",
        }.items():
            press(page, view, "link")
            sees(page, text, f"lost-{view.lower()}")
        # The replica count now fits the remaining nodes, but that must not make the banner green.
        first.sql("ALTER TABLE readings SET (number_of_replicas = '0-1')")
        press(page, "Overview", "link")
        expect(page.get_by_role("status")).to_have_text(re.compile("1 node is missing.*outage. See the checks"))
        expect(page.get_by_role("status")).to_have_class("box YELLOW")
        last.start()
        sees(page, "The cluster is healthy", "healthy-overview")
        press(page, "Tables", "link")
        first.kill()
        sees(page, "This node does not answer")


def test_the_failed_refresh_of_a_materialized_view_is_shown(page, node):
    query = "SELECT 1 / n AS share FROM generate_series(0, 1) AS numbers (n)"
    node.sql(f"CREATE MATERIALIZED VIEW shares CLUSTERED INTO 1 SHARDS AS {query} WITH NO DATA")
    with pytest.raises(SqlError):
        node.sql("REFRESH MATERIALIZED VIEW shares")
    page.goto(f"{node.url}/#tables")
    expect(page.get_by_role("group", name="Materialized views")).to_contain_text("/ by zero")
    node.sql("DROP MATERIALIZED VIEW shares")


def test_refused_and_deferred_rows_of_agents_are_shown(page, node):
    assert request(node, "POST", "/write?db=shown", b'door state=1\ndoor state="<b>open</b>"')[0] == 400
    node.sql('ALTER TABLE shown.door SET ("blocks.write" = true)')
    assert request(node, "POST", "/write?db=shown", b"door state=2")[0] == 503
    node.sql('ALTER TABLE shown.door RESET ("blocks.write")')
    node.sql("DROP TABLE shown.door")
    page.goto(f"{node.url}/#agents")
    sees(page, 'door state="<b>open</b>"', "agents")
    sees(page, "remove the block of the table")
    expect(page.get_by_role("group", name="Accepted")).to_contain_text("line_protocolshown.door11")


def test_the_reason_why_retention_waits_is_shown(page, node):
    node.sql("""CREATE TABLE aging (ts timestamptz) WITH ("retention.column" = 'ts', "retention.period" = '1 day')""")
    node.sql("SET GLOBAL cluster.retention.interval = 0")
    page.goto(f"{node.url}/#maintenance")
    expect(page.get_by_role("group", name="Retention")).to_contain_text("cluster.retention.interval is 0")
    expect(page.get_by_role("alert")).to_have_count(0)
    node.sql("RESET GLOBAL cluster.retention.interval")
    node.sql("DROP TABLE aging")


@pytest.fixture(scope="module")
def shop(node):
    """Five minutes of the demo's shop, which end with its trouble, and a table whose names and text need quoting."""
    ticks = list(itertools.islice(observe(SHOP_START_MS), 150))
    for one in encode_requests(ticks):
        snappy = {"content_encoding": "snappy"} if "protobuf" in one.content_type else {}
        assert request(node, "POST", one.path, one.body, content_type=one.content_type, **snappy)[0] < 300
    node.sql("""CREATE TABLE "it's" (ts TIMESTAMPTZ, "a""b" TEXT INDEX USING FULLTEXT, plain TEXT, o OBJECT)""")
    rows = [[SHOP_START_MS + n, MARKUP, MARKUP, {"k'": f"v'{n}", "big": 2**60 + n}] for n in range(2)]
    node.sql("""INSERT INTO "it's" VALUES (?, ?, ?, ?)""", bulk_args=rows)
    yield ticks
    for table in ("otel.logs", "otel.spans", "telegraf.cpu", "prometheus.samples", '"it\'s"'):
        node.sql(f"DROP TABLE {table}")


def drag_across_chart(page, start, end):
    """Drag between two fractions of the chart's width."""
    box = page.locator(".u-over").bounding_box()
    page.mouse.move(box["x"] + box["width"] * start, box["y"] + 20)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] * end, box["y"] + 20, steps=3)
    page.mouse.up()


def read_export(page, button):
    with page.expect_download() as download:
        press(page, button)
    return download.value.path().read_bytes().decode("utf-8-sig")


@pytest.mark.long
def test_a_spike_of_errors_leads_to_a_record_its_context_its_trace_and_the_slow_span(page, node, shop):
    logs = sorted((log for tick in shop for log in tick.logs), key=lambda log: log.span.end_us)
    explore(page, node, schema="otel", table="logs")
    sees(page, f"{sum(log.severity == 'ERROR' for log in logs)} errors")
    drag_across_chart(page, 0.8, 0.99)
    expect(page.get_by_label("From, in UTC")).to_have_value(re.compile("T00:04:4"))
    start_us = datetime.fromisoformat(parse_qs(page.url.partition("?")[2])["from"][0]).timestamp() * 1e6
    errors = [log for log in logs if log.severity == "ERROR" and log.span.end_us >= start_us]
    press(page, "severity_text")
    expect(page.get_by_role("group", name="Top values of severity_text")).to_contain_text(f"ERROR{len(errors)}−")
    press(page, "Only severity_text = ERROR")
    expect(page.locator(".record")).to_have_count(len(errors))

    chosen = errors[-3]
    page.locator(".record summary").nth(2).click()
    press(page, "Show context")
    context = page.get_by_role("dialog", name="Context")
    lines = context.locator(".record summary > span")
    expect(lines).to_have_text([log.body for log in logs if log.span.service == "payments"])
    press(page, "service = payments")
    place = logs.index(chosen)
    expect(lines).to_have_text([log.body for log in logs[place - 50 : place + 51]])
    expect(context.locator(".record").nth(50)).to_have_attribute("aria-current", "true")
    expect(context.locator("[aria-current]")).to_be_in_viewport()
    context.locator("[aria-current] summary").click()
    sees(page, chosen.span.span_id, "explore-context")

    context.get_by_role("button", name="Show trace").click()
    expect(page.get_by_role("dialog", name=f"Trace {chosen.span.trace_id}")).to_be_visible()
    page.reload()  # The address alone has to bring all of it back.
    spans = page.locator(".waterfall li > button")
    expect(spans).to_contain_text(["GET /checkout failed", "load cart", "charge card failed slowest 1 log800 ms"])
    expect(page.locator(".axis span span")).to_contain_text(["0 ms", "200 ms", "400 ms", "600 ms"])
    details = page.get_by_role("group", name="Details of charge card")
    for text in ("db.pool.size20", "exception after 800 ms", "exception.typePoolTimeout", chosen.body):
        expect(details).to_contain_text(text)
    sees(page, "3 spans in", "explore-trace")
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(1)
    press(page, "Close context")
    expect(page.locator(".record")).to_have_count(len(errors))


def test_logs_are_searched_filtered_and_zoomed(page, node, shop):
    logs = [log for tick in shop for log in tick.logs]
    explore(page, node)
    sees(page, f"{len(logs):,} records", "explore-logs")
    expect(page.locator(".record")).to_have_count(100)
    assert page.locator(".record").nth(11).bounding_box()["y"] < DESKTOP["height"]
    page.get_by_role("searchbox", name="Search").fill("CHECKOUT returned")
    page.keyboard.press("Enter")
    checkouts = [log for log in logs if log.attributes.get("http.route") == "/checkout"]
    sees(page, f"{len(checkouts)} records")
    expect(page.locator(".record").first.locator("mark")).to_have_text(["checkout", "returned"])
    page.locator(".record summary", has_text=" 504 ").first.click()
    press(page, "Only attributes.http.status = 504")
    failed = [log for log in checkouts if log.span.has_failed]
    sees(page, f"{len(failed)} records")
    drag_across_chart(page, 0.5, 0.9)
    expect(page.get_by_label("From, in UTC")).to_have_value(re.compile("T00:0(3|2:5)"))
    page.get_by_text("SQL", exact=True).last.click()
    shown = page.locator(".shown-sql pre").first.inner_text()
    expect(page.locator(".record")).to_have_count(node.sql(shown)["rowcount"])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("column", ['a"b', "plain"])
def test_explored_names_and_text_stay_text(page, node, shop, column):
    explore(page, node, schema="doc", table="it's", text=column, search="img", filter="not JSON")
    expect(page.locator(".record summary > span")).to_have_text([MARKUP] * 2)
    expect(page.locator("main mark")).to_have_text(["img"] * 2)
    for button in ("Exclude o.k' = v'0", f"Only o.big = {2**60}"):
        expect(page.locator(".record")).to_have_count(2)
        if not page.get_by_role("button", name=button).count():
            page.locator(".record summary").last.click()
        press(page, button)
        sees(page, "1 record ")
        page.locator(".chip").click()
    expect(page.locator("main img")).to_have_count(0)


def test_live_logs_show_a_new_record(page, node):
    node.sql("CREATE TABLE arriving (ts TIMESTAMPTZ, message TEXT)")
    page.goto(f"{node.url}/#explore?schema=doc&table=arriving&live=1")
    sees(page, "No records in this range")
    node.sql("INSERT INTO arriving VALUES (now(), 'just now')")
    sees(page, "just now")
    for pressed, released in itertools.permutations(("Oldest first", "Live")):
        press(page, pressed)
        expect(page.get_by_role("button", name=released)).to_have_attribute("aria-pressed", "false")
    node.sql("DROP TABLE arriving")


def test_metrics_have_all_series_and_sql_from_a_link_waits_for_the_user(page, node, shop):
    explore(page, node, mode="sql", schema="telegraf", table="cpu")
    sees(page, f"{len(HOSTS)} series", "explore-metrics")
    expect(page.get_by_role("group", name="Series").get_by_role("button").first).to_contain_text(TROUBLED_HOST)
    explore(page, node, mode="promql", promql='sum by (route) (rate(http_requests_total{route=~"/c.*"}[1m]))')
    expect(page.locator(".u-label")).to_have_text(["time", '{route="/cart"}', '{route="/checkout"}'])
    page.get_by_role("textbox", name="PromQL expression").fill("rate(")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_be_visible()
    explore(page, node, mode="sql", sql="DELETE FROM telegraf.cpu")
    sees(page, "comes from a link")
    page.get_by_role("textbox", name="SQL query").fill("SELECT count(*) AS n FROM telegraf.cpu WHERE time >= $from")
    press(page, "Draw")
    expect(page.get_by_role("cell")).to_have_text(str(len(HOSTS) * len(shop)))


@pytest.fixture
def create_events(node):
    """A function that creates the table ``events``, with a row in each second from the start of the shop."""

    def create(columns, *rows):
        options = 'CLUSTERED INTO 1 SHARDS WITH ("mapping.keep_conflicts" = true)'
        node.sql(f"CREATE TABLE events (ts TIMESTAMP, {columns}) {options}")
        for second, row in enumerate(rows):
            node.sql(f"INSERT INTO events VALUES (?{', ?' * len(row)})", [SHOP_START_MS + 1000 * second, *row])

    yield create
    node.sql("DROP TABLE IF EXISTS events")


@pytest.mark.long
def test_explore_follows_new_tables_and_renamed_columns(page, node, create_events):
    explore(page, node)
    sees(page, "Metrics in SQL")
    create_events("weight INTEGER", [7])
    explore(page, node, schema="doc", table="events")
    sees(page, "weight=7")
    node.sql('ALTER TABLE events RENAME COLUMN weight TO "weight [kg]"')
    sees(page, "weight [kg]=7")


def test_a_click_on_any_value_finds_its_record(page, node, create_events):
    create_events(
        "r REAL, o OBJECT AS (seen TIMESTAMPTZ), loose OBJECT(IGNORED), shape GEO_SHAPE",
        [0.2, {"code": 200}, {"n": 1.5, "mixed": "text"}, None],
        [0.1, {"code": "timeout", "seen": 0}, {"n": 1, "mixed": True}, "POINT (1 2)"],
    )
    explore(page, node, schema="doc", table="events")
    page.locator(".record summary").first.click()
    sees(page, "1970-01-01T00:00:00.000Z")
    expect(page.get_by_role("button", name="Only shape")).to_have_count(0)
    for field in ("r = 0.1", "o.code = timeout", "loose.n = 1", "loose.mixed = true"):
        press(page, f"Only {field}")
        expect(page.locator(".record time")).to_have_text(["2026-01-01 00:00:31.000"])
        page.locator(".chip").click()
        expect(page.locator(".record")).to_have_count(2)
    press(page, "Exclude o.code = timeout")
    expect(page.locator(".record time")).to_have_text(["2026-01-01 00:00:30.000"])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("index", ["", "INDEX USING FULLTEXT"])
def test_a_search_mixes_phrases_and_words_and_shows_a_late_match(page, node, create_events, index):
    texts = ("disk full on db", "full disk on db", "disk full -> api", "wordy " * 200 + "needle")
    create_events(f"message TEXT {index}", *([text] for text in texts))
    for search, found in {'"disk full" db': texts[0], "->": texts[2], '"on db" "full disk"': texts[1]}.items():
        explore(page, node, schema="doc", table="events", search=search)
        expect(page.locator(".record summary > span")).to_have_text([found])
    explore(page, node, schema="doc", table="events", search="needle")
    expect(page.locator("mark", has_text="needle")).to_be_in_viewport()


def locate_lines(page):
    return page.locator(".record summary > span")


def locate_suggestions(page):
    return page.get_by_role("listbox").get_by_role("option")


def turn_page(page, button):
    """Press a button that leads to another page, and return that page's lines."""
    with page.expect_response(lambda response: " LIMIT 101" in (response.request.post_data or "")):
        press(page, button)
    expect(page.locator("[aria-busy=true]")).to_have_count(0)
    return locate_lines(page).all_text_contents()


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("table", "order"), [("paged", ""), ("paged", "oldest"), ("paged_view", "oldest"), ("paged_view", "")]
)
def test_pages_list_each_record_once_while_others_arrive_with_the_same_times(page, node, table, order):
    node.sql("CREATE TABLE paged (ts TIMESTAMPTZ(6), message TEXT) CLUSTERED INTO 3 SHARDS")
    node.sql("CREATE VIEW paged_view AS SELECT * FROM paged")
    times = [f"2026-01-01T00:01:00.00000{micros}Z" for micros in range(3)]
    rows = [[times[n % 3], f"line {n % 3} {n}"] for n in range(1100 if effort.is_long else 180)]
    rows += [[times[1], "line 1 twin"]] * 120
    node.sql("INSERT INTO paged VALUES (?, ?)", bulk_args=[*rows, [times[1], "unwanted"]])
    explore(page, node, schema="doc", table=table, order=order, search="line", after='["no", "such", "place"]')
    expect(locate_lines(page)).to_have_count(100)
    onward, back = ("newer", "older") if order else ("older", "newer")
    pages = [locate_lines(page).all_text_contents()]
    turn_page(page, f"Show {onward} records")
    assert turn_page(page, f"Show {back} records") == pages[0]
    while page.get_by_role("button", name=f"Show {onward} records").count():
        late = [[time, f"line {n} late {len(pages)}"] for n, time in enumerate(times)]
        node.sql("INSERT INTO paged VALUES (?, ?)", bulk_args=late)
        pages.append(turn_page(page, f"Show {onward} records"))
    listed = list(itertools.chain(*pages))
    assert sorted(line for line in listed if "late" not in line) == sorted(line for _, line in rows)
    assert listed == sorted(listed, key=lambda line: line.split()[1], reverse=not order)
    page.reload()
    expect(locate_lines(page)).to_have_text(pages[-1])
    exported = [json.loads(line)["ts"] for line in read_export(page, "Export JSON lines").splitlines()]
    assert exported[-1 if order else 0] == times[2]
    # Another order begins on its first page.
    assert turn_page(page, "Newest first" if order else "Oldest first")[0].startswith("line 2" if order else "line 0")
    assert "after=" not in page.url
    node.sql("DROP VIEW paged_view")
    node.sql("DROP TABLE paged")


@pytest.mark.parametrize(("column", "warnings"), [("random()", 1), ("1", 0)])
def test_a_page_of_a_view_warns_if_its_values_have_changed(page, node, column, warnings):
    node.sql(
        "CREATE VIEW changing AS SELECT '2026-01-01T00:01:00Z'::timestamptz AS ts, 'line ' || n AS message, "
        f"{column} AS extra FROM generate_series(1, 150) AS numbers (n)"
    )
    explore(page, node, schema="doc", table="changing")
    expect(locate_lines(page)).to_have_count(100)
    with page.expect_response(lambda response: "bool_and" in (response.request.post_data or "")):
        turn_page(page, "Show older records")
    expect(page.get_by_text("may be skipped or repeated")).to_have_count(warnings)
    node.sql("DROP VIEW changing")


def test_a_word_is_found_in_any_field_and_its_line_says_where(page, node, create_events):
    create_events(
        "message TEXT, o OBJECT",
        ["img is missing", {"status": "ok", "again": "img"}],
        ["failed", {"status": 502, "a": "imgs", "<u>k'": "<img src=x>"}],
        ["fine", {"status": "502"}],
    )
    for search, found in {"IMG -fine": ["<u>k': <img src=x>"], "status:502": ["status: 502"] * 2}.items():
        explore(page, node, schema="doc", table="events", search=search)
        expect(page.locator(".record small")).to_have_text(found)
        expect(page.locator(".record")).to_have_count(2)
    explore(page, node, schema="doc", table="events", search="img", text="message")
    expect(locate_lines(page)).to_have_text(["img is missing"])
    explore(page, node, schema="doc", table="events", search="nowhere:img")
    expect(page.locator(".box.YELLOW")).to_contain_text("nowhere")


@pytest.mark.long
def test_a_table_of_objects_without_a_text_column_is_searched(page, node, create_events):
    create_events("o OBJECT", [{"note": "disk full", "n": 1}], [{"note": "disk full", "n": 2}], [{"n": 2}])
    explore(page, node, schema="doc", table="events", search="disk n:2")
    expect(page.locator(".record small")).to_have_text(["note: disk full", "n: 2"])


def test_fields_and_values_are_completed_and_stay_text(page, node, create_events):
    key, value = """<img> k'"?""", MARKUP + " \\ 100% OR *"
    create_events(
        "message TEXT, service TEXT, o OBJECT(IGNORED)",
        ["first", "api", {key: value}],
        ["second", "api", {key: 1000}],
        ["third", "api-gateway", {key: value}],
    )
    explore(page, node, schema="doc", table="events")
    expect(locate_lines(page)).to_have_count(3)
    box, options = page.get_by_role("searchbox", name="Search"), locate_suggestions(page)
    box.press_sequentially("SERV")
    expect(options).to_have_text(["service field"])
    box.press("Tab")
    expect(options).to_have_text(["api 2", "api-gateway 1"])
    box.press("ArrowDown")
    sees(page, "api-gateway", "explore-completion")
    box.press("Enter")
    box.press_sequentially("img")
    expect(options).to_have_text([f"o.{key} field"])
    options.click()
    expect(options).to_have_text([f"{value} 2", "1000 1"])
    box.press_sequentially("100%")
    expect(options).to_have_count(1)
    options.click()
    box.press("Enter")
    expect(locate_lines(page)).to_have_text(["first"])
    expect(page.locator("main img")).to_have_count(0)

    box.fill("(-service:gate) second")
    box.evaluate("box => box.setSelectionRange(12, 12)")
    box.press("Control+Space")
    expect(options).to_have_text(["api-gateway 1"])
    box.press("Tab")
    expect(box).to_have_value("(-service:=api-gateway) second")
    box.fill("serv")
    box.press("Enter")  # Nothing was chosen, so the word stays as it was typed.
    expect(page).to_have_url(re.compile("search=serv&"))


def test_each_user_has_a_history_and_needs_to_read_only_the_table(page, node, create_events):
    create_events("message TEXT, o OBJECT", ["one <img>", {"k": 1}], ["two", {"k": "x"}])
    node.sql("CREATE USER searcher WITH (password = 'searching')")
    node.sql("GRANT DQL ON TABLE events TO searcher")
    explore(page, node, schema="doc", table="events", split='["o","k"]')
    box, options = page.get_by_role("searchbox", name="Search"), locate_suggestions(page)
    for search in ("x", "<img>", "x"):
        box.fill(search)
        box.press("Enter")
    press(page, "Log out crate")
    page.get_by_label("User").fill("searcher")
    page.get_by_label("Password").fill("searching")
    press(page, "Log in")
    expect(locate_lines(page)).to_have_text(["two"])
    expect(page.locator(".legend > div")).to_have_text(["x (1)−"])
    press(page, "History")
    expect(options).to_have_text(["No searches yet"])
    press(page, "Log out searcher")
    sees(page, "Log in to cratepy")
    page.reload()
    box.press("ArrowUp")
    expect(options).to_have_text(["x", "<img>", "Clear the history"])
    options.nth(1).click()
    expect(locate_lines(page)).to_have_text(["one <img>"])
    page.go_back()
    expect(box).to_have_value("x")
    press(page, "History")
    options.last.click()
    press(page, "History")
    expect(options).to_have_text(["No searches yet"])
    node.sql("DROP USER searcher")


def test_the_histogram_is_split_by_values_of_any_type_and_its_legend_filters(page, node, create_events):
    values = ["ok", 502, 502, 502, "502", MARKUP, MARKUP, MARKUP, None, None, ["a", "b"], 1.0, True, "y", "z"]
    create_events("message TEXT, o OBJECT", *([str(value), {"<u>k'": value}] for value in values))
    explore(page, node, schema="doc", table="events")
    page.get_by_label("Split by").select_option(label="o.<u>k'")
    entries = page.locator(".legend button:first-child")
    counts = {"502": 4, MARKUP: 3, "(no value)": 2, "1.0": 1, "a, b": 1, "ok": 1, "true": 1, "(other)": 2}
    legend = [f"{value} ({count})" for value, count in counts.items()]
    expect(entries).to_have_text(legend)
    sees(page, "15 records", "explore-split")
    for button, lines in {legend[1]: [MARKUP] * 3, "502 (4)": ["502"] * 4, legend[-1]: ["z", "y"]}.items():
        press(page, button)
        expect(locate_lines(page)).to_have_text(lines)
        expect(entries).to_have_count(len(set(lines)))
        page.go_back()
    press(page, "Exclude 502")
    sees(page, "11 records")
    expect(locate_lines(page)).to_have_count(11)  # The lines and their count are the replies to two queries.
    page.locator(".record summary").filter(has=page.get_by_text("1.0", exact=True)).click()
    press(page, "Only o.<u>k' = 1")
    expect(locate_lines(page)).to_have_text(["1.0"])


@pytest.mark.long
def test_a_rare_key_without_a_sub_column_is_found_in_the_list_of_fields(page, node, create_events):
    create_events("message TEXT, o OBJECT(IGNORED)")
    keys = "CASE n WHEN 2500 THEN '{\"it''s rare\": 7}' WHEN 1 THEN '{\"early\": 1}' ELSE '{}' END::object"
    node.sql(f"INSERT INTO events SELECT {SHOP_START_MS} + n, 'line ' || n, {keys} FROM generate_series(0, 5000) g(n)")
    explore(page, node, schema="doc", table="events")
    expect(page.locator(".side details")).to_contain_text("o.early")
    page.get_by_label("Find a field").fill("'s RA")
    press(page, "o.it's rare")
    press(page, "Only o.it's rare = 7")
    expect(locate_lines(page)).to_have_text(["line 2500"])


@pytest.mark.long
def test_explore_does_without_the_functions_that_older_nodes_lack(page, node, create_events):
    def refuse_new_functions(route):
        if re.search("field_text|search_record", route.request.post_data):
            route.fulfill(status=400, json={"error": {"message": "Not all nodes have been upgraded", "code": 4004}})
        else:
            route.continue_()

    create_events("message TEXT, o OBJECT(IGNORED)", ["hit", {"k": 1}], ["a hit", {"k": "1"}], ["miss", {"k": "hit"}])
    with page.context.browser.new_context() as context:
        older = context.new_page()
        older.route(re.compile("/_sql"), refuse_new_functions)
        linked = json.dumps({"path": ["o", "k"], "value": "x", "isText": True, "isExcluded": True})
        explore(older, node, schema="doc", table="events", search="hit", split='["o","k"]', filter=linked)
        sees(older, "until all nodes have been upgraded")
        expect(locate_lines(older)).to_have_text(["a hit", "hit"])
        press(older, '"1" (1)')
        expect(locate_lines(older)).to_have_text(["a hit"])
        # That address has a filter of the earlier kind, which keeps its meaning.
        page.goto(older.url)
    expect(locate_lines(page)).to_have_text(["a hit"])


def test_a_record_without_a_message_shows_its_values(page, node, create_events):
    create_events("level TEXT, n INTEGER", ["CRITICAL", 7])
    explore(page, node, schema="doc", table="events")
    expect(page.locator(".record summary > span")).to_have_text(["n=7"])
    assert page.locator(".record b").evaluate("level => level.scrollWidth <= level.clientWidth")


def test_a_link_is_in_utc_and_times_are_shown_in_the_zone_of_the_browser(page, node, create_events):
    create_events("n INTEGER")
    node.sql("INSERT INTO events VALUES ('1969-07-20T20:17:40', 11)")
    with page.context.browser.new_context(timezone_id="Asia/Kolkata") as context:
        abroad = context.new_page()
        explore(abroad, node, schema="doc", table="events", **{"from": "1969-07-20T20:00", "to": "1969-07-20 21:00"})
        sees(abroad, "1 record ")
        sees(abroad, "1969-07-21 01:47:40")
        abroad.get_by_label("From, in Asia").fill("1969-07-21T01:45")
        abroad.keyboard.press("Enter")
        expect(abroad).to_have_url(re.compile("from=1969-07-20T20%3A15%3A00"))
        abroad.get_by_label("Time zone").select_option("UTC")
        sees(abroad, "1969-07-20 20:17:40")


def test_a_mistake_in_a_search_is_marked(page, node, create_events):
    create_events("message TEXT", ["failed to renew"], ["failed to start"])
    explore(page, node, schema="doc", table="events", search="failed -renew")
    expect(page.locator(".record summary > span")).to_have_text(["failed to start"])
    page.get_by_role("searchbox", name="Search").fill("😀 failed (to")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert").locator("mark")).to_have_text("(")
    expect(page.locator(".record")).to_have_count(0)


def test_control_characters_do_not_garble_a_line_and_exports_keep_the_text(page, node, create_events):
    texts = ["=1+1", "\x1b[1;31m failed\x1b[0m \x1b]8;;http://a\x07to open \u202egpj.exe\x08"]
    create_events("message TEXT, o OBJECT", *([text, {"n": -number}] for number, text in enumerate(texts, 1)))
    for search in ("failed", ""):
        explore(page, node, schema="doc", table="events", search=search)
        expect(page.locator(".record mark")).to_have_text(search.split())
        expect(page.locator(".record summary > span").first).to_have_text("failed to open ‹U+202E›gpj.exe‹U+0008›")
    page.get_by_label("Show o.n as a column").click()
    expect(page.locator(".record summary > i")).to_have_text(["-2", "-1"])
    assert list(csv.reader(io.StringIO(read_export(page, "Export CSV")))) == [
        ["ts", "o.n", "message"],
        ["2026-01-01T00:00:31.000Z", "-2", texts[1]],
        ["2026-01-01T00:00:30.000Z", "-1", "'=1+1"],
    ]
    assert [json.loads(line) for line in read_export(page, "Export JSON lines").splitlines()] == [
        {"ts": "2026-01-01T00:00:31.000Z", "message": texts[1], "o": {"n": -2}},
        {"ts": "2026-01-01T00:00:30.000Z", "message": texts[0], "o": {"n": -1}},
    ]


@pytest.mark.parametrize(
    ("column", "levels"),
    [
        ("severity_number", (9, 13, 21)),
        pytest.param("level", (30, 40, 50), marks=pytest.mark.long),
        pytest.param("severity", (6, 4, 3), marks=pytest.mark.long),
        pytest.param("status", (200, 404, 503), marks=pytest.mark.long),
    ],
)
def test_a_severity_is_colored_by_its_number(page, node, create_events, column, levels):
    create_events(f"message TEXT, {column} INTEGER", *(["text", level] for level in levels))
    explore(page, node, schema="doc", table="events")
    expect(page.locator(".record")).to_have_class(["record error", "record warning", "record other"])
    expect(page.locator("figcaption")).to_contain_text(re.compile(r"3 records\s+1 error\s+1 warning"))


@pytest.mark.long
def test_explore_opens_on_recent_rows_and_an_empty_range_says_where_the_times_lie(page, node, create_events):
    create_events("message TEXT", ["old"], ["less old"])
    node.sql("CREATE TABLE recent (ts TIMESTAMPTZ, message TEXT)")
    node.sql("INSERT INTO recent VALUES (now() - INTERVAL '1 minute', 'a minute ago')")
    page.goto(f"{node.url}/#explore")
    sees(page, "a minute ago")
    page.get_by_label("Table", exact=True).select_option(label="doc.events")
    sees(page, "times lie between 2026-01-01 00:00:30 and 2026-01-01 00:00:31", "explore-empty")
    press(page, "Go to the newest rows")
    expect(page.locator(".record summary > span")).to_have_text(["less old", "old"])
    node.sql("DROP TABLE recent")


@pytest.mark.long
def test_top_values_filter_by_missing_and_untyped_values(page, node, create_events):
    create_events("host TEXT, loose OBJECT(IGNORED)", ["a", {"k": 1}], ["a", {"k": "1"}], [None, {"k": 1}], ["b", {}])
    explore(page, node, schema="doc", table="events", field=['["host"]', '["loose","k"]'])
    expect(page.locator(".values").first.locator("div")).to_have_text(["a2−", "b1−", "(no value)1−"])
    sees(page, "Counted in 4 records", "explore-fields")
    for button, count in {
        "Only host = (no value)": 1,
        "Exclude host = (no value)": 3,
        "Exclude host = a": 2,
        "Only loose.k = 1": 3,
        "Exclude loose.k = (no value)": 3,
    }.items():
        expect(page.get_by_text("Counted in 4 records")).to_have_count(2)
        press(page, button)
        expect(page.locator(".record")).to_have_count(count)
        expect(page.get_by_text("Counted in 4 records")).to_have_count(0)
        page.locator(".chip").click()


@pytest.mark.long
def test_a_large_result_is_counted_and_exported_in_part_and_equal_times_keep_their_order(page, node, create_events):
    create_events("message TEXT, n INTEGER")
    rows = f"SELECT {SHOP_START_MS} + n / 200 * 200::bigint, 'line ' || n, n % 2 FROM generate_series(0, 299999) g(n)"
    node.sql(f"INSERT INTO events {rows}")
    explore(page, node, schema="doc", table="events", field='["n"]')
    sees(page, "Counted in the newest 250,000 records")
    assert len(read_export(page, "Export JSON lines").splitlines()) == 10_000
    sees(page, "Only the newest 10,000 records were exported")
    explore(page, node, schema="doc", table="events", search="1210")
    expect(page.locator(".record")).to_have_count(1)
    page.locator(".record summary").click()
    press(page, "Show context")
    expect(page.locator("dialog .record summary > span")).to_have_text([f"line {n}" for n in range(1160, 1261)])


@pytest.mark.long
def test_traces_are_listed_by_service_duration_and_status(page, node, shop):
    spans = [span for tick in shop for span in tick.spans if span.service == "payments"]
    explore(page, node, mode="traces", min=150)
    page.get_by_label("Service").select_option("payments")
    links = page.get_by_role("group", name="Traces").get_by_role("link")
    slow = [span for span in spans if span.end_us - span.start_us >= 150_000]
    expect(links).to_have_text(["frontend: GET /checkout"] * len(slow))
    page.get_by_label("Status").select_option("ok")
    press(page, "Slowest")
    passed = sorted((span for span in slow if not span.has_failed), key=lambda span: span.start_us - span.end_us)
    expect(links).to_have_count(len(passed))
    expect(links.first).to_have_attribute("href", re.compile(passed[0].trace_id))
    sees(page, f"{len(passed)} spans", "explore-traces")
    links.first.click()
    press(page, "Show the trace's logs")
    logs = [log.body for tick in shop for log in tick.logs if log.span.trace_id == passed[0].trace_id]
    expect(page.locator(".record summary > span")).to_have_text(logs[::-1])


@pytest.mark.long
def test_promql_lists_metrics_and_completes_names_and_labels(page, node, shop):
    explore(page, node, mode="promql")
    metrics = page.get_by_role("region", name="Metrics").get_by_role("button")
    expect(metrics).to_have_text(["cpu_usage", "http_requests_total"])
    editor = page.get_by_role("textbox", name="PromQL expression")
    for typed, offered in (
        ("sum(irat", ["iratefunction"]),
        ("(http_r", ["http_requests_total"]),
        ("{", ["job", "route", "status"]),
        ('="', ["frontend"]),
        (', route=~"/ch', ["/checkout"]),
        ("}[1m])) by (st", ["status"]),
    ):
        editor.press_sequentially(typed)
        expect(page.get_by_role("listbox").get_by_role("option").first).to_have_text(offered[0])
        expect(page.get_by_role("listbox").get_by_role("option")).to_contain_text(offered)
        page.get_by_role("listbox").get_by_role("option").first.click()
    editor.press_sequentially(")")
    editor.press("Enter")
    expect(editor).to_have_text('sum(irate(http_requests_total{job="frontend", route=~"/checkout"}[1m])) by (status)')
    expect(page.locator(".u-label")).to_have_text(["time", '{status="200"}', '{status="504"}'])
    metrics.last.click()
    sees(page, "rate(http_requests_total[5m])", "explore-promql")


def test_every_function_of_promql_is_completed():
    listed = re.search(r"FUNCTIONS =\s+`(.*?)`", (CONSOLE / "src/explore/completion.js").read_text(), re.DOTALL)[1]
    assert set(listed.split()) >= INSTANT_FUNCTIONS | RANGE_FUNCTIONS


def test_the_suggested_query_draws_integers_of_each_series_in_any_zone(page, node, create_events):
    rows = (["used", {"disk": disk}, 1, used] for disk, used in zip("abab", (5, 70, 5, 70), strict=True))
    create_events("metric TEXT, attributes OBJECT, id INTEGER, used BIGINT", *rows)
    explore(page, node, mode="sql", schema="doc", table="events")
    expect(page.locator(".u-label")).to_have_text(["time", "used, disk=a", "used, disk=b"])
    with cratepy.connect(node.url) as db:
        db.sql("SET TIME ZONE 'Asia/Kolkata'")
        assert sorted(row[-1] for row in db.sql(page.locator(".shown-sql pre").text_content())) == [5, 5, 70, 70]


def test_a_value_without_neighbours_is_drawn(page, node):
    query = """SELECT $from + n * INTERVAL '1 second', CASE WHEN n = 150 THEN 9 END FROM generate_series(0, 359) g(n)"""
    explore(page, node, mode="sql", sql=query)
    press(page, "Draw")
    has_blue = """canvas => canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height).data
        .some((red, at, all) => at % 4 == 0 && all[at + 2] > red + 150 && all[at + 3] > 200)"""
    assert any(page.locator("main canvas").evaluate(has_blue) for _ in polls(10, interval_s=0.5))


def test_explore_makes_alerts_and_their_text_stays_text(page, node):
    node.sql("CREATE TABLE watched.logs (time timestamptz, body text, attributes object, took double)")
    for body in ("it's? down", "it's? down", "fine"):
        node.sql("INSERT INTO watched.logs VALUES (now(), ?, ?, 7.5)", [body, {"host.name": MARKUP}])
    node.sql("REFRESH TABLE watched.logs")
    cases = {
        MARKUP: ({"search": '"it\'s? down"', "split": '["attributes","host.name"]'}, f"2 on {MARKUP}"),
        "Slow": ({"mode": "sql"}, "7.5 on"),
        "High": ({"mode": "promql", "promql": "vector(40) + 2 # it's high"}, "42 on"),
    }
    for name, (parameters, summary) in cases.items():
        page.goto(f"{node.url}/#explore?{urlencode({'schema': 'watched', 'table': 'logs', **parameters})}")
        press(page, "New alert")
        fields = {"Name": name, "Schema": "watched", "Summary": "{{ $value }} on {{ $labels.host_name }}"}
        for label, text in (fields | {"Evaluate every": "often"}).items():
            page.get_by_role("textbox", name=label, exact=True).fill(text)
        press(page, "Create alert")
        expect(page.get_by_role("alert")).to_contain_text("must be a duration")
        page.get_by_label("Evaluate every").fill("1s")
        sees(page, "has no receiver", "new-alert" if name == MARKUP else None)
        press(page, "Create alert")
        press(page, "Show it", "link")
        sees(page, f"summary: {summary}")
        expect(page.get_by_role("region", name="Chosen rule").locator("canvas")).to_be_visible()
    page.get_by_role("link", name=MARKUP).first.click()
    sees(page, "Firing alerts by time", "alerts")
    expect(page.locator("main img, main mark, [role=alert]")).to_have_count(0)
    for name in cases:
        node.sql('DROP ALERT watched."{}"'.format(name.replace('"', '""')))
    node.sql("DROP TABLE watched.logs")
    sees(page, "No alert fires")


@pytest.mark.long
def test_a_tenant_explores_only_its_own_rows(page, node):
    table, _, members, *_ = sql_blocks("guides/tenants.md")
    for statement in (*table, *members):
        node.sql(statement)
    page.goto(node.url)
    press(page, "Log out crate")
    page.get_by_label("User").fill("acme")
    page.get_by_label("Password").fill("the phrase of acme")
    press(page, "Log in")
    press(page, "Explore", "link")
    expect(locate_lines(page)).to_have_text(["payment accepted"])
    page.get_by_role("searchbox", name="Search").fill("payment path:")
    expect(locate_suggestions(page)).to_have_text([re.compile("/cart")])

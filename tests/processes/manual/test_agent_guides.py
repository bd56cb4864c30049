"""Follows the pages on logs, alerts and moving from Prometheus as a new user would, starting from empty tables."""

import json
import shutil
import subprocess
import sys
import time
import urllib.request
from datetime import UTC, datetime

import psycopg
import pytest

from harness.processes import Cluster, free_ports
from harness.prometheus import HEADERS, compress, encode_series
from tests.processes.examples import check_page, find_examples, run_sql
from tests.processes.guides import blocks, run_shell, sql_blocks
from tests.processes.manual.test_examples import read, table_rows
from tests.processes.promql.test_promql_comparison import prometheus  # noqa: F401 - it is a fixture
from tests.processes.waiting import polls

pytestmark = pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("agent-guides"), size=1) as cluster:
        yield cluster


@pytest.fixture
def node(cluster):
    (node,) = cluster.nodes
    yield node
    node.sql("RESET GLOBAL ingest")
    node.sql("DROP TABLE IF EXISTS otel.logs")


@pytest.mark.parametrize(
    "page",
    [
        "guides/logs",
        "guides/promql",
        "guides/console",
        "reference/agents",
        "reference/log-records",
        "reference/console",
    ],
)
def test_the_examples_print_what_the_page_shows(node, page, tmp_path):
    (tmp_path / "readings.csv").write_text("sensor,value\na,1.5\n")
    check_page(read(f"docs/{page}.md"), node, tmp_path)


def test_the_searches_find_what_the_tutorial_says(node, tmp_path):
    page = "docs/start/searching-logs.md"
    check_page(read(page), node, tmp_path)
    for search, count, _ in table_rows(page, "Search"):
        found = node.sql(f"SELECT body FROM otel.logs WHERE search_record(body, '{search}')")["rows"]
        assert len(found) == int(count), search
    check_page(read("docs/reference/search.md"), node, tmp_path)


def test_the_first_alert_fires_and_is_resolved_at_the_webhook(node, tmp_path):
    (port,) = free_ports(1)
    create, listing, program, receiver, *_ = find_examples(read("docs/guides/alerts.md").replace("8099", str(port)))
    printed = tmp_path / "printed"
    with (
        psycopg.connect(node.dsn, autocommit=True) as connection,
        printed.open("w") as output,
        subprocess.Popen([sys.executable, "-c", program.code], stdout=output) as hook,
    ):
        try:
            run_sql(create.code.replace("'5s'", "'1s'") + receiver.code, connection)
            assert any(printed.read_text() == "firing low_stock\n" for _ in polls(60))
            assert run_sql(listing.code, connection) == listing.output
            connection.execute("UPDATE stock SET amount = 100")
            assert any(printed.read_text() == "firing low_stock\nresolved low_stock\n" for _ in polls(60))
            run_sql("DROP ALERT low_stock;\nDROP RECEIVER printer", connection)
        finally:
            hook.kill()


def test_the_history_and_the_rules_of_prometheus_are_moved(node, prometheus, tmp_path):  # noqa: F811
    page = "start/moving-from-prometheus.md"
    # tests/clients runs the configuration of the guide with a Prometheus that scrapes.
    assert blocks(page, "yaml")[0] in blocks("guides/ingest-prometheus.md", "yaml")[0]
    scraped_s = int(time.time()) - 90
    series = encode_series({"__name__": "up", "job": "shop"}, [(scraped_s * 1000, 1)])
    urllib.request.urlopen(urllib.request.Request(f"{prometheus}/api/v1/write", compress(series), HEADERS)).close()
    prepare, (receiver,) = sql_blocks(page)
    copy, compare, load = (script.replace("http://127.0.0.1:9090", prometheus) for script in blocks(page, "sh"))

    for statement in prepare:
        node.sql(statement)
    run_shell(copy.replace("2026-01-01", str(datetime.fromtimestamp(scraped_s, UTC).date())), node, tmp_path)
    node.sql("REFRESH TABLE prometheus.samples")
    original, copied = (json.loads(line)["data"]["result"] for line in run_shell(compare, node, tmp_path).splitlines())
    assert original
    assert copied == original

    (tmp_path / "rules").mkdir()
    (tmp_path / "rules/targets.yml").write_text(blocks("guides/rule-files.md", "yaml")[0])
    check = find_examples(read("docs/guides/rule-files.md"))[-1]
    assert run_shell(f"{check.code.strip()} --url {node.url}", node, tmp_path) == check.output
    assert sql_blocks("guides/rule-files.md") == [[receiver]]
    # The target is up, so nothing is sent to this address.
    node.sql(receiver.replace("http://127.0.0.1:9093", prometheus))
    run_shell(load, node, tmp_path)
    assert any(node.sql("SELECT value FROM promql('job:up:sum')")["rows"] == [[1.0]] for _ in polls(60))

"""Asks every node the same dashboards and lists while a cluster of the latest release is upgraded node by node."""

import contextlib

import pytest

from benchmarks.live import queries  # noqa: TID251 - its senders and panels cover all three kinds of tables
from benchmarks.live.client import Client  # noqa: TID251
from benchmarks.live.senders import SCRAPE_S, Scraper, Services, Telegrafs, name_host  # noqa: TID251
from harness.processes import Cluster, checked_out
from tests.packages.upgrades import FOURTH_RELEASE, upgrade, wait_for
from tests.processes.agents import test_traces
from tests.processes.clients.test_console_logins import Browser
from tests.processes.promql.test_otlp_rates import CUMULATIVE, DELTA, SHOP, check_rates, send
from tests.processes.promql_api import START, Api, refresh
from tests.telemetry.traces.seeded import encode_spans, make_span

pytestmark = [pytest.mark.processes, pytest.mark.long]

_SCRAPES = 24


def _ask(node):
    api = Api(node)
    period = {"start": START, "end": START + _SCRAPES * SCRAPE_S}
    answers = {path: api.ask(path, "GET", **period) for path in ("labels", "label/__name__/values", "label/job/values")}
    answers["series"] = api.ask("series", match='{__name__=~"node_load1|shop_queue_0|mem_field1"}', **period)
    for panel in (*queries.PANELS, *queries.OTLP_PANELS[:4], *queries.TELEGRAF_PANELS[:4]):
        query = panel.replace("HOST", f'instance="{name_host(1)}"').replace("AGENT", "1")
        answers[query] = api.ask("query_range", query=query, step=SCRAPE_S, **period)["result"]
    return answers


def test_old_and_new_nodes_give_the_answers_of_the_old_cluster(tmp_path):
    cluster = Cluster(tmp_path)
    prefix = checked_out(FOURTH_RELEASE, tmp_path / "old")
    for node in cluster.nodes:
        node.prefix = prefix
    scraper = Scraper(hosts=3, pods=2)
    senders = [Services(2, is_native=True), Telegrafs(2, is_native=True)]
    with cluster:
        first = cluster.nodes[0]
        client = Client([first.url])
        for scrape in range(_SCRAPES):
            time_ms = (START + scrape * SCRAPE_S) * 1000
            flushes = [agents.flush(time_ms, is_joined=True)[0] for agents in senders]
            list(map(client.send, [*scraper.scrape(time_ms), *flushes]))
            if scrape == _SCRAPES // 2:
                first.sql("OPTIMIZE TABLE prometheus.samples, otel.metrics, telegraf.cpu")
        client.close()
        spans = [make_span(1, 1, events=[{"name": "retry"}]), make_span(2, 1)]
        test_traces.send(first, "otel", encode_spans("web", spans))
        refresh(first, "prometheus")
        assert first.sql("DELETE FROM prometheus.samples WHERE metric = 'node_load1' AND value > 1.1")["rowcount"]
        wait_for(first, "green")
        for schema in ("prometheus", "otel", "telegraf"):
            refresh(first, schema)
        wanted = _ask(first)
        assert all(wanted.values())
        first.sql("CREATE USER ann PASSWORD 'secret'")
        for upgraded in cluster.nodes:
            upgrade(cluster, [upgraded])
            for node in (first, cluster.nodes[-1]):
                assert _ask(node) == wanted
            _, reply = Api(first).send("query", query="rate(shop_queue_0[1m])", time=START + 60)
            assert ("Until all nodes" in str(reply.get("warnings"))) == (upgraded is not cluster.nodes[-1])
            search = {"schema": "otel", "service": "web", "tag": "event:retry", **test_traces.ALL_TIMES}
            assert len(test_traces.get(first, "/api/traces", **search)["data"]) == 1
            assert first.sql("SELECT warnings FROM sys.rules")["rows"] == []
            browser = Browser(first)
            with contextlib.closing(browser.connection):
                # The console lets its user in all along, but remembers that only once no old node is left.
                assert bool(browser.log_in("ann")["key"]) == (upgraded is cluster.nodes[-1])


def test_the_points_that_the_old_version_stored_get_their_rates(tmp_path):
    cluster = Cluster(tmp_path, size=1)
    node = cluster.nodes[0]
    node.prefix = checked_out(FOURTH_RELEASE, tmp_path / "old")
    with cluster:
        for host, temporality in enumerate((DELTA, CUMULATIVE, CUMULATIVE)):
            # With the same start and the same values, two hosts would look like one counter and cause a warning.
            options = {"temporality": temporality, "since": -(10**6) * (host + 1)}
            send(node, "otel", SHOP | {"host.name": host}, range(host, 600, 10), **options)
        node.sql("OPTIMIZE TABLE otel.metrics")
        upgrade(cluster, [node])
        check_rates(node, "otel", 3, 60, range(100, 600, 77))

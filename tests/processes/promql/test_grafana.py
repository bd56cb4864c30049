"""Runs the examples of ``docs/guides/promql.md`` and ``docs/guides/grafana.md``, and replays the requests of Grafana.

The requests are those that Grafana's ``pkg/promlib`` and ``packages/grafana-prometheus`` make.
"""

import json
import re
from urllib.parse import quote

import psycopg
import pytest
import yaml
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from harness.processes import Cluster
from harness.prometheus import encode_series
from tests.processes.agents.test_otlp import PROTOBUF, to_pairs
from tests.processes.guides import blocks, run_shell, sql_blocks
from tests.processes.promql_api import START, Api, metric, point, refresh, write_metrics, write_samples
from tests.processes.web import request

METRICS, SQL, _ = yaml.safe_load(blocks("guides/grafana.md", "yaml")[0])["datasources"]
DURATION = "http_server_request_duration_seconds"
PERIOD = {"start": START, "end": START + 300}
#: What the editor adds to each request for a list.
LISTING = {"limit": 40_000, **PERIOD}
#: The messages of the log records, from the oldest to the newest.
LINES = [
    "A timeout",
    "No disk",
    "disk no",
    "it's full",
    "in C:\\temp\\ now",
    'they say "hi"',
    "Größe 東京",
    "at 100%41",
    "bad $__timeFilter(time)",
]


@pytest.fixture(scope="module")
def grafana(tmp_path_factory):
    """Return Grafana's client of a node, on which each agent has written with its defaults."""
    directory = tmp_path_factory.mktemp("grafana")
    with Cluster(directory, size=1) as cluster:
        (node,) = cluster.nodes
        for statement in sql_blocks("guides/grafana.md")[0]:
            node.sql(statement)
        api = Api(node, login=f"{METRICS['basicAuthUser']}:{METRICS['secureJsonData']['basicAuthPassword']}")
        assert (api.query("up"), api.ask("labels"), api.ask("metadata")) == ({}, [], {})
        assert (
            run_shell(blocks("guides/promql.md", "sh")[0], node, directory)
            == blocks("guides/promql.md", "json")[0].strip()
        )
        write_samples(node, "prometheus", encode_series({"__name__": "up", "job": "a.b"}, [(START * 1000, 0)]))
        exemplar = {"time_unix_nano": (START + 10) * 10**9, "as_double": 0.5, "trace_id": b"\1" * 16}
        points = [
            point(60 * n, count=n * 10, explicit_bounds=[1, 2], bucket_counts=[0, n * 10, 0], exemplars=[exemplar])
            for n in range(6)
        ]
        histogram = metric("http.server.request.duration", "histogram", *points, unit="s")
        write_metrics(node, "otel", {"service.name": "a.b"}, histogram)
        yield api


def test_the_health_check_finds_a_prometheus(grafana):
    assert grafana.ask("query", query="1+1", time=4) == {"resultType": "scalar", "result": [4, "2"]}
    build = grafana.ask("status/buildinfo", "GET")
    assert re.fullmatch(r"3\.\d+\.\d+", build["version"])
    assert "features" not in build


def test_opening_the_data_source_finds_exemplars_and_no_rules(grafana):
    assert grafana.ask("rules", "GET") == {"groups": []}
    # This request gives milliseconds by mistake.
    assert grafana.ask("query_exemplars", "GET", query="test", start=START * 1000, end=(START + 1800) * 1000) == []


def test_the_query_editor_finds_the_metrics_of_all_agents(grafana):
    names = [f"{DURATION}_bucket", f"{DURATION}_count", "up", "web_requests"]
    assert grafana.ask("label/__name__/values", "GET", **LISTING) == names
    assert grafana.ask("label/__name__/values", "GET", match='{__name__=~"(?i).*WEB.*"}', **LISTING) == names[-1:]
    assert grafana.ask("labels", **LISTING) == ["__name__", "host", "job", "le"]
    assert grafana.ask("labels", match='{__name__="up"}', **LISTING) == ["__name__", "job"]
    assert grafana.ask("label/le/values", "GET", match=f'{{__name__="{names[0]}"}}', **LISTING) == ["+Inf", "1", "2"]
    assert grafana.ask("metadata", "GET", limit=40_000)[DURATION][0]["type"] == "histogram"
    # With the option "Use series endpoint", the editor asks only for series.
    assert len(grafana.ask("series", match='{__name__!=""}', **LISTING)) == 7


def test_the_metrics_panel_has_its_variable_its_series_and_its_exemplars(grafana):
    assert grafana.ask("label/job/values", "GET", match=f"{DURATION}_count", **PERIOD) == ["a.b"]
    query = (
        blocks("guides/grafana.md", "promql")[0].replace("$job", r"(a\\.b|other)").replace("$__rate_interval", "2m15s")
    )
    (series,) = grafana.ask("query_range", query=query, step=60, timeout="60s", **PERIOD)["result"]
    assert series["metric"] == {"job": "a.b"}
    assert [(time, float(value)) for time, value in series["values"]] == [
        (START + 60 * n, pytest.approx(1.99)) for n in range(1, 6)
    ]
    (found,) = grafana.ask("query_exemplars", query=query, **PERIOD)
    assert found["exemplars"] == [{"labels": {"trace_id": "01" * 16}, "value": "0.5", "timestamp": START + 10}]


def test_an_alert_rule_gets_its_instant_vector(grafana):
    assert grafana.query("up", START + 0.123456789) == {"up{job=a.b}": 0}


@pytest.fixture(scope="module")
def run_panel(grafana):
    """Return a function that runs a SQL panel of the page as Grafana's user, with a text in the search box."""
    records = [
        {"time_unix_nano": (START + 70 + n) * 10**9, "severity_number": 17, "severity_text": "ERROR"}
        | {"body": {"string_value": body}}
        for n, body in enumerate(LINES)
    ]
    group = {"resource": {"attributes": to_pairs({"service.name": "shop"})}, "scope_logs": [{"log_records": records}]}
    body = ExportLogsServiceRequest(resource_logs=[group]).SerializeToString()
    assert request(grafana.node, "POST", "/v1/logs", body, Content_Type=PROTOBUF)[0] == 200
    refresh(grafana.node, "otel")

    def run(number, box=""):
        macros = {
            "$__timeFilter(time)": "time BETWEEN '2026-01-01T00:00:00.123Z' AND '2026-01-01T00:05:00Z'",
            "$__timeGroupAlias(time, $__interval)": "time_bucket('60.000s',time) AS \"time\"",
            "${search:percentencode}": quote(box, safe=""),
        }
        (statement,) = sql_blocks("guides/grafana.md")[number]
        text = re.sub("|".join(map(re.escape, macros)), lambda macro: macros[macro[0]], statement)
        return [(time.timestamp(), *rest) for time, *rest in connection.execute(text)]

    login = {"user": SQL["user"], "password": SQL["secureJsonData"]["password"], "dbname": SQL["jsonData"]["database"]}
    with psycopg.connect(grafana.node.dsn, autocommit=True, **login) as connection:
        yield run


def test_the_log_panels_run_with_their_macros_expanded(run_panel):
    assert run_panel(1, "timeout") == [(START + 70, "A timeout", "error", "shop")]
    assert run_panel(2) == [(START + 60, "shop", len(LINES))]


@pytest.mark.parametrize("box", ["", " "])
def test_an_empty_search_box_shows_the_newest_records_first(run_panel, box):
    assert [body for _, body, _, _ in run_panel(1, box)] == LINES[::-1]


@pytest.mark.parametrize(
    ("box", "found"),
    [
        ('"no disk"', [1]),
        ("disk", [2, 1]),
        ("it's", [3]),
        ("C:\\temp\\", [4]),
        ('"say \\"hi\\""', [5]),
        ("größe 東京", [6]),
        ("100%41", [7]),
        ("\\0041", []),
        ('"$__timeFilter(time)"', [8]),
        ('"\') OR true --"', []),
    ],
)
def test_the_text_of_the_search_box_arrives_unchanged(run_panel, box, found):
    assert [body for _, body, _, _ in run_panel(1, box)] == [LINES[number] for number in found]


def test_the_statements_about_promql_run(grafana):
    results = [
        [grafana.node.sql(statement) for statement in block][-1]["rows"] for block in sql_blocks("guides/promql.md")
    ]
    assert (
        json.dumps(results)
        == '[[["search", 1.0], ["shop", 2.0]], [[60.0]], [["requests_total", {"host": "a"}, 120.0]]]'
    )

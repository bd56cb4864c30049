"""Metrics, traces, logs and the command line, against real nodes."""

import base64
import contextlib
import hashlib
import http.server
import json
import os
import re
import subprocess
import sys
import threading
from pathlib import Path

import psycopg
import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from prometheus_client.parser import text_string_to_metric_families

from cratepy.server.cli.commands.terminal import Progress
from harness.processes import Cluster, polls
from tests.named_limits import limits
from tests.processes.web import request


@pytest.fixture(scope="module")
def collector():
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            sent = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["content-length"])))
            for part in sent.resource_spans:
                (node,) = (
                    one.value.string_value for one in part.resource.attributes if one.key == "service.instance.id"
                )
                server.spans += [(node, span) for scope in part.scope_spans for span in scope.spans]
            self.send_response_only(200)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.spans = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory, collector):
    settings = (
        "log.format=json",
        "log.slow_statement_threshold=0.001ms",
        "tracing.sample_ratio=0",
        f"tracing.endpoint=http://127.0.0.1:{collector.server_port}/v1/traces",
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
        with Cluster(tmp_path_factory.mktemp("watched"), 2, settings) as cluster:
            node = cluster.nodes[0]
            node.sql("CREATE TABLE t (a int) WITH (number_of_replicas = 0)")
            node.sql("INSERT INTO t SELECT * FROM generate_series(1, 100)")
            node.sql("REFRESH TABLE t")
            node.sql("CREATE USER ann WITH (password = 'open sesame')")
            yield node


def metrics(node):
    families = text_string_to_metric_families(request(node, "GET", "/metrics")[1].decode())
    return {" ".join((one.name, *one.labels.values())): one.value for family in families for one in family.samples}


def command(*words, **options):
    return subprocess.run([sys.executable, "-m", "cratepy", *words], capture_output=True, text=True, **options)


def test_metrics_agree_with_the_system_tables(node):
    here = "WHERE node['name'] = 'node-1'"
    for name, query in {
        "shards": f"count(*) FROM sys.shards {here}",
        "rows": f"sum(num_docs) FROM sys.shards {here}",
        "translog_bytes": f"sum(translog_stats['size']) FROM sys.shards {here}",
        "segments": f"count(*) FROM sys.segments {here}",
        "segment_bytes": f"sum(size) FROM sys.segments {here}",
        "nodes": "count(*) FROM sys.nodes",
        "missing_replicas": "underreplicated_shards FROM sys.cluster_health",
        "statement_seconds_count DDL": f"total_count FROM sys.jobs_metrics {here} AND classification['type'] = 'DDL'",
        "statement_rows_total INSERT": "count(*) FROM t",
    }.items():
        for _ in polls(10):  # A translog gets a checkpoint shortly after its last write.
            value, rows = metrics(node)[f"cratepy_{name}"], node.sql(f"SELECT {query}")["rows"]
            if value == metrics(node)[f"cratepy_{name}"]:
                break
        assert [[value]] == rows, name


def count_cache(node, name):
    """Return the hits and misses of a cache."""
    query = "SELECT hits, misses FROM sys.caches WHERE name = ? AND node['name'] = ?"
    (row,) = node.sql(query, [name, "node-1"])["rows"]
    return row


def test_templates_are_hit_beside_a_view_that_is_refreshed_every_second(node):
    shards = metrics(node)["cratepy_shards"]
    node.sql("CREATE TABLE ticks (ts timestamptz, v int) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    node.sql(
        "CREATE MATERIALIZED VIEW per_hour CLUSTERED INTO 1 SHARDS "
        """WITH (number_of_replicas = 0, "refresh.every" = '1 second') """
        "AS SELECT date_trunc('hour', ts) AS hour, sum(v) AS total FROM ticks GROUP BY 1"
    )
    before = count_cache(node, "plan_templates")
    for number in range(100):
        if number % 10 == 0:  # The schedule alone might not come round within a hundred queries.
            node.sql("INSERT INTO ticks VALUES (0, 1)")
            node.sql("REFRESH MATERIALIZED VIEW per_hour")
        assert node.sql(f"SELECT count(*) FROM t WHERE a > {number}")["rows"] == [[100 - number]]
    hits, misses = count_cache(node, "plan_templates")
    found = metrics(node)
    node.sql("DROP TABLE ticks CASCADE")
    assert any(metrics(node)["cratepy_shards"] == shards for _ in polls(30))  # The other tests count the open shards.
    assert 95 <= hits - before[0] <= 98
    assert found["cratepy_cache_hits_total plan_templates entries"] == hits
    assert found["cratepy_cache_misses_total plan_templates entries"] >= misses >= before[1] + 2
    assert 0 < found["cratepy_cache_size plans entries"] <= found["cratepy_cache_size_limit plans entries"]


def test_the_dashboard_the_alert_rules_and_the_manual_name_metrics_that_exist(node):
    # These have samples only if the cluster has what they describe.
    without_samples = set(
        re.findall(
            r"# TYPE (cratepy_(?:view|clock|ingest|backup|snapshot|subscription|retention|rewrite|task_last)_\w+)",
            request(node, "GET", "/metrics")[1].decode(),
        )
    )
    pages = ("docs/operations/monitoring.md", "docs/reference/monitoring.md")
    for file in ("deploy/grafana.json", "deploy/alerts.yml", *pages):
        named = set(re.findall(r"\b(?:cratepy|process)_\w+", (Path(__file__).parents[3] / file).read_text()))
        named.discard("cratepy_missing_processes")  # Only a machine with several processes has it: test_supervisor.
        assert set() < named <= {name.split()[0] for name in metrics(node)} | without_samples


def test_metrics_need_a_privilege(node):
    login = {"authorization": "Basic " + base64.b64encode(b"ann:open sesame").decode()}
    assert request(node, "GET", "/metrics", **login)[0] == 403
    node.sql("GRANT DQL ON TABLE sys.nodes TO ann")
    assert request(node, "GET", "/metrics", **login)[0] == 200


@pytest.mark.parametrize("form", ["{sql}", "{sql} /*{comment}*/", "{sql} /*{comment}*/;"])
def test_a_trace_goes_from_the_client_to_every_node(node, collector, form):
    trace, parent = hashlib.md5(form.encode()).hexdigest(), "00f067aa0ba902b7"
    text = form.format(sql="SELECT sum(a) FROM t", comment=f"action='x',traceparent='00-{trace}-{parent}-01'")
    collector.spans.clear()
    if form == "{sql}":
        request(node, "POST", "/_sql", json.dumps({"stmt": text}), traceparent=f"00-{trace}-{parent}-01")
    else:
        with psycopg.connect(node.dsn, autocommit=True) as connection:
            connection.execute(text)
    assert any(len(collector.spans) == 4 for _ in polls(30))
    (root,) = (span for _, span in collector.spans if span.parent_span_id.hex() == parent)
    below = {(name, span.name) for name, span in collector.spans if span.parent_span_id == root.span_id}
    assert below == {("node-1", "collect"), ("node-2", "collect"), ("node-1", "merge")}
    assert {span.trace_id.hex() for _, span in collector.spans} == {trace}


def test_slow_statements_are_logged_without_secrets(node):
    text = node.log.read_text()
    assert any(json.loads(line).get("statement", "").startswith("CREATE USER ann") for line in text.splitlines())
    assert "sesame" not in text


def test_a_script_keeps_its_session_and_ends_at_an_error(node):
    script = (
        "SET search_path = sys; SELECT count(*) n, e'\\x1b;' s, 0::timestamp t FROM nodes; "
        "SELECT nothing; DROP TABLE doc.t"
    )
    done = command("shell", "--url", node.url, input=script)
    assert (done.returncode, "nothing" in done.stderr) == (1, True)
    assert "2  \\x1b;  1970-01-01 00:00:00" in done.stdout
    assert json.loads(command("shell", "--url", node.url, "--json", "-c", "SELECT count(*) FROM t").stdout)["rows"] == [
        [100]
    ]


def test_at_a_terminal_the_shell_goes_on_after_an_error(node):
    ours, theirs = os.openpty()
    os.write(ours, b"SELECT nothing;\nSELECT length('a;\nb') * 1111;\n\\dt\n\\q\n")
    done = command("shell", "--url", node.url, stdin=theirs)
    os.close(ours)
    os.close(theirs)
    assert re.search(r"4444.*doc +t", done.stdout, re.DOTALL), done


@pytest.mark.long
def test_wait_reports_its_progress_and_why_it_gave_up(node):
    node.sql("CREATE TABLE short (a int) WITH (number_of_replicas = 2)")
    done = command("wait", "--url", node.url, "--timeout", "4")
    assert done.returncode == 1
    assert re.search(r"of \d+ copies.*a table is missing replicas: see sys.health", done.stderr, re.DOTALL)
    node.sql("DROP TABLE short")
    assert command("wait", "--url", node.url).returncode == 0


def test_a_terminal_gets_a_progress_bar(monkeypatch, capsys):
    monkeypatch.setattr(limits, "PROGRESS_AFTER_S", 0)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with contextlib.closing(Progress()) as progress:
        progress.show(1, 4, "copies")
    assert "25%|" in capsys.readouterr().err


def test_help_fits_a_screen_and_config_finds_a_setting():
    assert len(command("--help").stdout.splitlines()) <= 24
    assert re.search(r"table +refresh_interval +time .* see its last refresh", command("config", "refresh").stdout)

"""Tests Prometheus' HTTP API against "HTTP API" in its documentation."""

import gzip
import json
import socket
import time
from urllib.parse import urlencode

import pytest

from harness.processes import polls
from harness.prometheus import encode_fields, encode_labels, encode_series, zigzag
from tests.named_limits import limits
from tests.processes.jobs import Running, jobs_like, wait_running
from tests.processes.promql_api import FORM, START, Api, write_lines, write_samples
from tests.processes.web import request

pytestmark = pytest.mark.one_node

ODD = "it's \"a.b\"['c'] \\ ünï"
UP_A, UP_B = {"__name__": "up", "job": "a"}, {"__name__": "up", "job": "b", "zone": "z"}
QUOTED, OLD = {"__name__": "my.metric", "http.route": ODD}, {"__name__": "old", "era": "past"}
TRUNCATED = ["results truncated due to limit"]


def at(seconds):
    return round((START + seconds) * 1000)


@pytest.fixture(scope="module")
def api(cluster):
    node = cluster.nodes[0]
    exemplar = encode_fields((3, encode_labels({"trace_id": "abc"}) + encode_fields((2, 0.5), (3, at(1.5)))))
    write_samples(
        node,
        "api",
        encode_series(UP_A, [(at(0), 1), (at(60.25), 0)], exemplar),
        encode_series(UP_B, [(at(0), 0.5)]),
        encode_series(QUOTED, [(at(0), 7)]),
        encode_series(OLD, [(at(-90 * 86_400), 1)]),
        encode_fields((3, encode_fields((1, 2), (2, "up"), (4, "Is it up?")))),
        encode_fields((3, encode_fields((1, 1), (2, "old"), (5, "bytes")))),
    )
    yield Api(cluster.nodes[-1], "api")
    node.sql("DROP TABLE api.samples, api.exemplars, api.metadata")


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_each_type_of_result_has_its_envelope(api, method):
    def ask(query):
        data = api.ask("query", method, query=query, time="2026-01-01T00:01:01.5Z")
        return data["resultType"], data["result"]

    now = START + 61.5
    assert ask("up") == ("vector", [{"metric": UP_A, "value": [now, "0"]}, {"metric": UP_B, "value": [now, "0.5"]}])
    assert ask('up{job="a"}[5m]') == ("matrix", [{"metric": UP_A, "values": [[START, "1"], [START + 60.25, "0"]]}])
    assert ask("-1 / 0") == ("scalar", [now, "-Inf"])
    assert ask("scalar(missing)") == ("scalar", [now, "NaN"])
    assert ask(json.dumps(ODD)) == ("string", [now, ODD])
    assert api.ask("query_range", method, query="time() % 100", start=START, end=START + 100, step="45s") == {
        "resultType": "matrix",
        "result": [{"metric": {}, "values": [[START, "0"], [START + 45, "45"], [START + 90, "90"]]}],
    }


def test_a_panel_has_one_plan_for_all_its_label_values_patterns_and_metrics(api, cluster):
    node, misses = cluster.nodes[-1], "SELECT sum(misses) FROM sys.caches WHERE name = 'plans'"
    form = "sum by (job) ({{'__name__'='up', job = '{}', era=''}} @ end() offset -1s) # job='c'"
    assert api.query(form.format("a"), START) == {"{job=a}": 1}
    [[before]] = node.sql(misses)["rows"]
    assert api.query(form.format("b"), START) == {"{job=b}": 0.5}
    for number in range(30):
        assert api.query(form.format(f"other-{number}"), START) == {}
        assert api.query(f'other_{number}{{job=~"{number}.*"}} or up{{job=~"b|{number}.+", zone!="{number}"}}') == {
            "up{job=b,zone=z}": 0.5
        }
    assert node.sql(misses)["rows"][0][0] - before < 10
    assert node.sql("SELECT count(*) FROM sys.jobs_log WHERE stmt LIKE ?", ["%other-29%"])["rows"] == [[1]]
    assert api.send("query", query="up{job=$1}")[0] == 400


def test_the_time_is_now_by_default(api):
    before = time.time()
    seconds, value = api.ask("query", query="time()")["result"]
    assert before - 0.001 <= seconds == float(value) <= time.time()


@pytest.mark.parametrize("seconds", [START * 1000, -1e15, 1e300])
def test_a_time_beyond_all_samples_gives_an_empty_result(api, seconds):
    assert api.query("up", seconds) == {}
    assert api.ask("query_range", query="rate(up[5m])", start=seconds, end=seconds, step=1)["result"] == []
    assert api.ask("series", match="up", start=seconds, end=seconds) == []


def test_lookback_delta_and_limit_apply(api):
    assert api.query("up", START + 400) == {}
    assert api.query("up", START + 400, lookback_delta="6m") == {"up{job=a}": 0}
    for path, times in (("query", {"time": START}), ("query_range", {"start": START, "end": START, "step": 1})):
        for limit, count, warnings in ((1, 1, TRUNCATED), (2, 2, None), (0, 2, None)):
            _, reply = api.send(path, query="up", limit=limit, **times)
            assert (len(reply["data"]["result"]), reply.get("warnings")) == (count, warnings)


def test_annotations_become_warnings(api):
    _, reply = api.send("query", query="quantile(2, up)", time=START)
    assert "quantile value should be between 0 and 1" in reply["warnings"][0]


def test_lists_have_what_the_matching_series_of_the_period_have(api):
    assert api.ask("labels") == ["__name__", "era", "http.route", "job", "zone"]
    assert api.ask("labels", "GET", match='up{job="a"}') == ["__name__", "job"]
    assert api.ask("label/__name__/values", "GET") == ["my.metric", "old", "up"]
    assert api.ask("label/__name__/values", start=START - 60, end=START + 60) == ["my.metric", "up"]
    assert api.ask("label/__name__/values", end=START - 86_400) == ["old"]
    assert api.ask("label/job/values", match=['{zone=~".+"}', "old"]) == ["b"]
    assert api.ask("label/unknown/values") == []
    for path in ("labels", "label/job/values", "series"):
        assert api.ask(path, match="up", start=START + 60, end=START - 60) == []
    assert api.ask("series", match=["up", '{job="b"}', "old"]) == [OLD, UP_A, UP_B]
    assert api.send("label/job/values", limit=1)[1] == {"status": "success", "data": ["a"], "warnings": TRUNCATED}


def test_names_may_be_any_utf_8(api):
    selector = f'{{"my.metric", "http.route"={json.dumps(ODD)}}}'
    assert api.ask("query", query=selector, time=START)["result"] == [{"metric": QUOTED, "value": [START, "7"]}]
    for name in ("http.route", "U__http_2e_route", "http%2Eroute"):
        assert api.ask(f"label/{name}/values", match=selector) == [ODD]


def test_metadata_and_exemplars_are_listed(api):
    up, old = {"type": "gauge", "help": "Is it up?", "unit": ""}, {"type": "counter", "help": "", "unit": "bytes"}
    assert api.ask("metadata", "GET") == {"old": [old], "up": [up]}
    assert api.ask("metadata", metric="up") == {"up": [up]}
    assert api.ask("metadata", limit=1) == {"old": [old]}
    exemplars = [{"labels": {"trace_id": "abc"}, "value": "0.5", "timestamp": START + 1.5}]
    assert api.ask("query_exemplars", query='sum(rate(up{job=~"a.*"}[1m])) / up') == [
        {"seriesLabels": UP_A, "exemplars": exemplars}
    ]
    assert api.ask("query_exemplars", query='up{job!="a"}') == []
    assert api.ask("query_exemplars", query="up", start=START + 2) == []


def test_a_native_histogram_is_a_result(api):
    buckets = encode_fields((11, encode_fields((1, zigzag(1)), (2, 2))), (12, zigzag(2)), (12, zigzag(1)))
    histogram = encode_fields((1, 5), (3, 12.5), (4, zigzag(0)), (15, at(0))) + buckets
    write_samples(api.node, "api_native", encode_series({"__name__": "h"}, more=encode_fields((4, histogram))))
    native = Api(api.node, "api_native")
    value = [START, {"count": "5", "sum": "12.5", "buckets": [[0, "1", "2", "2"], [0, "2", "4", "3"]]}]
    assert native.ask("query", query="h", time=START)["result"] == [{"metric": {"__name__": "h"}, "histogram": value}]
    ranged = native.ask("query_range", query="sum(h)", start=START, end=START, step=1)
    assert ranged["result"] == [{"metric": {}, "histograms": [value]}]
    assert "ignored histogram" in native.send("query", query="max(h)", time=START)[1]["infos"][0]
    assert native.ask("label/__name__/values") == ["h"]
    api.node.sql("DROP TABLE api_native.histograms")


def test_a_schema_without_tables_gives_empty_results(api):
    empty = Api(api.node, "api_empty")
    assert empty.query("sum(rate(up[5m]))") == {}
    assert empty.query('absent(up{job="a"})') == {"{job=a}": 1}
    assert empty.ask("query_range", query="up", start=0, end=60, step=15)["result"] == []
    for path in ("labels", "label/job/values", "series", "query_exemplars"):
        assert empty.ask(path, match="up", query="up") == []
    assert empty.ask("metadata") == {}


def test_the_parameter_schema_chooses_like_the_path(api):
    assert Api(api.node).query("count(up)", schema=["api_empty,api", "api"]) == {"{}": 2}


@pytest.mark.parametrize(
    ("path", "parameters", "message"),
    [
        ("query", {}, 'invalid parameter "query"'),
        ("query", {"query": "sum("}, 'invalid parameter "query"'),
        ("query", {"query": 'up{job=~"("}'}, 'invalid parameter "query"'),
        ("query", {"query": "info(up)"}, "info"),
        ("query", {"query": "up", "time": "soon"}, 'invalid parameter "time"'),
        ("query", {"query": "up", "timeout": "soon"}, 'invalid parameter "timeout"'),
        ("query", {"query": "up", "limit": -1}, 'invalid parameter "limit"'),
        ("query_range", {"query": "up", "end": 1, "step": 1}, 'invalid parameter "start"'),
        ("query_range", {"query": "up[1m]", "start": 0, "end": 1, "step": 1}, '"range vector" for range query'),
        ("query_range", {"query": "up", "start": 0, "end": 11_001, "step": 1}, "11,000 points"),
        ("series", {}, "no match[] parameter"),
        ("series", {"match": "{}"}, "at least one non-empty matcher"),
        ("labels", {"match": '{job=~".*"}'}, "at least one non-empty matcher"),
        ("labels", {"match": "sum(up)"}, 'invalid parameter "match[]"'),
        ("labels", {"match": [f"m{n}" for n in range(limits.PROMQL_API_SELECTORS_MAX + 1)]}, "100 selectors"),
        ("query_exemplars", {"query": "up", "start": 2, "end": 1}, "before start"),
    ],
)
def test_a_bad_request_is_bad_data(api, path, parameters, message):
    status, kind, text = api.refuse(path, **parameters)
    assert (status, kind) == (400, "bad_data")
    assert message in text


def test_other_failures_have_their_statuses(api):
    assert api.refuse("query", query="up + on () up", time=START)[:2] == (422, "execution")
    assert api.refuse("query", query="u" * limits.PROMQL_API_FORM_BYTES_MAX)[:2] == (413, "bad_data")
    assert request(api.node, "POST", "/api/v1/query", '{"query":"1"}', Content_Type="application/json")[0] == 400
    assert request(api.node, "DELETE", "/api/v1/series")[0] == 405


def test_a_large_result_is_complete_and_may_be_compressed(api):
    write_lines(api.node, "api_large", *(f"m,n={n:03} v={n}.5 {START}" for n in range(300)))
    form = urlencode({"query": "m_v", "start": START, "end": START + 299, "step": 1, "schema": "api_large"})
    status, body = request(api.node, "POST", "/api/v1/query_range", form, Content_Type=FORM, Accept_Encoding="gzip")
    assert status == 200
    assert json.loads(gzip.decompress(body))["data"]["result"] == [
        {"metric": {"__name__": "m_v", "n": f"{n:03}"}, "values": [[START + step, f"{n}.5"] for step in range(300)]}
        for n in range(300)
    ]
    assert Api(api.node, "api_large").ask("label/n/values") == [f"{n:03}" for n in range(300)]
    api.node.sql("DROP TABLE api_large.m")


def test_a_query_sees_every_acknowledged_sample_even_in_a_table_that_may_lag(api, cluster):
    write_lines(api.node, "api_fresh", f"m v=0 {START}")
    api.node.sql("ALTER TABLE api_fresh.m SET (refresh_interval = 0)")
    assert Api(api.node, "api_fresh").query("m_v", START + 10) == {"m_v{}": 0}
    assert request(cluster.nodes[0], "POST", "/write?db=api_fresh&precision=s", f"m v=1 {START + 1}")[0] == 204
    assert Api(api.node, "api_fresh").query("m_v", START + 10) == {"m_v{}": 1}
    api.node.sql("DROP TABLE api_fresh.m")


def test_a_user_sees_only_what_they_may_read(api):
    write_lines(api.node, "api_users", f"open,a=1 v=1 {START}", f"secret,b=2 v=2 {START}")
    api.node.sql("CREATE USER api_reader WITH (password = 'pw')")
    reader = Api(api.node, "api,api_users", login="api_reader:pw")
    api.node.sql("GRANT INSERT ON SCHEMA api, api_users TO api_reader")
    for path in ("query", "series", "labels", "label/a/values", "metadata", "query_exemplars"):
        for client in (reader, Api(api.node, login="api_reader:pw"), Api(api.node, "missing", login="api_reader:pw")):
            assert client.refuse(path, query="up", match="up")[:2] == (403, "forbidden")
    api.node.sql("GRANT DQL ON SCHEMA api_users TO api_reader")
    api.node.sql("DENY DQL ON TABLE api_users.secret TO api_reader")
    assert reader.query('{__name__=~".+"}') == {"open_v{a=1}": 1}
    assert reader.query("secret_v or up") == {}
    assert (reader.ask("labels"), reader.ask("label/__name__/values")) == (["__name__", "a"], ["open_v"])
    assert (reader.ask("metadata"), reader.ask("query_exemplars", query="up")) == ({}, [])
    api.node.sql("GRANT DQL ON TABLE api.samples TO api_reader")
    assert len(reader.query("secret_v or up")) == 2
    assert Api(api.node, login="nobody:pw").refuse("query", query="1")[:2] == (401, "unauthorized")
    api.node.sql("DROP TABLE api_users.open, api_users.secret")
    api.node.sql("DROP USER api_reader")


def test_a_query_ends_by_timeout_by_kill_and_when_its_client_leaves(api):
    slow = "SELECT now() AS time, 'm' AS metric, {} AS labels, 1 AS value WHERE pg_sleep(60) IS NULL"
    api.node.sql(f"CREATE VIEW api_slow.samples AS {slow}")
    client, killed = Api(api.node, "api_slow"), []
    assert client.refuse("query", query="m", timeout="50ms")[:2] == (503, "timeout")
    running = Running(lambda: killed.append(client.refuse("query", query='m{end!="kill"}')))
    api.node.sql(f"KILL '{wait_running(api.node, 'kill')}'")
    assert running.result() is None
    assert killed[0][:2] == (503, "canceled")
    with socket.create_connection((api.node.host, api.node.http_port)) as connection:
        connection.sendall(b"GET /schemas/api_slow/api/v1/query?query=m+or+leaving HTTP/1.1\r\nHost: x\r\n\r\n")
        wait_running(api.node, "leaving")
    assert any(not jobs_like(api.node, "leaving") for _ in polls(15))
    api.node.sql("DROP VIEW api_slow.samples")


def test_a_get_may_list_thousands_of_values(api):
    selector = 'up{job=~"' + "|".join([*(f"checkout-7d9f8b6c5d-{number:05}" for number in range(3_000)), ".+"]) + '"}'
    assert api.ask("label/__name__/values", "GET", match=selector) == ["up"]


def test_the_statistics_name_the_labels_with_the_most_values(cluster):
    node, api = cluster.nodes[0], Api(cluster.nodes[-1], "many")
    requests = [{"__name__": "requests", "path": f'/"{number}"', "job": "web"} for number in range(10, 40)]
    ups = [{"__name__": "up", "job": job} for job in ("db", "web")]
    series = [encode_series(labels, [(at(0), 1), (at(60), 1)]) for labels in (*requests, *ups)]
    write_samples(node, "many", *series, encode_series({"__name__": "gone"}, [(at(-3 * 3600), 1)]))
    found = api.ask("status/tsdb", "GET", end=START + 60, limit=2)
    head = found.pop("headStats")
    assert (head["numSeries"], head["numLabelPairs"], head["maxTime"]) == (32, 34, at(60))
    assert {name: [(one["name"], one["value"]) for one in items] for name, items in found.items()} == {
        "seriesCountByMetricName": [("requests", 30), ("up", 2)],
        "labelValueCountByLabelName": [("path", 30), ("__name__", 2)],
        "memoryInBytesByLabelName": [("__name__", 30 * 16 + 2 * 10), ("path", 30 * 9)],
        "seriesCountByLabelValuePair": [("job=web", 31), ("__name__=requests", 30)],
    }
    assert api.ask("status/tsdb", start=0)["headStats"]["numSeries"] == 33
    assert api.ask("status/tsdb")["seriesCountByMetricName"] == []
    assert api.refuse("status/tsdb", limit=10_001)[:2] == (400, "bad_data")
    node.sql("DROP TABLE many.samples")

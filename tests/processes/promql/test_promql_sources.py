"""Tests how PromQL sees the tables of OpenTelemetry and of line protocol, and a user's own tables and views.

The names follow "Prometheus and OpenMetrics Compatibility" in OpenTelemetry's specification.
"""

import pytest

from harness.prometheus import HEADERS, compress, encode_series
from tests.processes.agents.test_otlp import to_pairs
from tests.processes.promql_api import START, Api, metric, point, refresh, write_lines, write_metrics, write_samples
from tests.processes.web import request

pytestmark = pytest.mark.one_node

SHOP = {"service.name": "cart", "service.namespace": "shop", "service.instance.id": "i1", "host.name": "h", "pid": 7}
OF_SHOP = "instance=i1,job=shop/cart"
ALL = '{__name__=~".+"}'


@pytest.fixture
def node(cluster):
    yield cluster.nodes[0]
    listed = "SELECT table_type, table_schema, table_name FROM information_schema.tables WHERE table_schema ~ 'src.*'"
    for kind, schema, name in cluster.nodes[0].sql(f"{listed} ORDER BY 1 DESC")["rows"]:
        cluster.nodes[0].sql(f'DROP {kind.split()[-1]} {schema}."{name}"')


def check_selectors(api, expected):
    """Check that all series are as expected, and that selecting by a name or a label loses none of them."""
    assert api.query(ALL) == expected
    listed = api.ask("series", match=ALL)
    assert len(listed) == len(expected)
    for name, value in sorted({pair for labels in listed for pair in labels.items()}):
        found = api.ask("query", query=f'{{"{name}"="{value}"}}', time=START)["result"]
        wanted = [labels for labels in listed if labels.get(name) == value]
        assert sorted(sorted(one["metric"].items()) for one in found) == sorted(sorted(one.items()) for one in wanted)


def test_each_kind_of_otlp_has_the_series_that_prometheus_gives_it(node):
    attributes = {
        "http.route": "/a",
        "code": 200,
        "ok": True,
        "a.b": "x",
        "a_b": "y",
        "1st": 0.5,
        "job": "lost",
        "e": "",
    }
    buckets = {"count": 6, "sum": 2.5, "explicit_bounds": [0.005, 10], "bucket_counts": [1, 2, 3]}
    quantiles = {"count": 4, "sum": 8, "quantile_values": [{"quantile": 0.5, "value": 2}, {"quantile": 1, "value": 3}]}
    write_metrics(
        node,
        "src",
        SHOP,
        metric("memory.usage", "gauge", point(0, attributes, as_int=5), unit="By"),
        metric("total.requests", "sum", point(as_double=3), unit="{request}", is_monotonic=True),
        metric("http.duration", "histogram", point(**buckets), point(0, {"bare": "1"}, count=2), unit="s"),
        metric("gc.pause", "summary", point(**quantiles), unit="ms"),
    )
    write_metrics(node, "src", {"host.name": "h"}, metric("queue", "sum", point(0, {"job": "own"}, as_int=-1)))
    check_selectors(
        Api(node, "src"),
        {
            f"memory_usage_bytes{{a_b=x;y,code=200,http_route=/a,{OF_SHOP},key_1st=0.5,ok=true}}": 5,
            f"requests_total{{{OF_SHOP}}}": 3,
            f"http_duration_seconds_bucket{{{OF_SHOP},le=0.005}}": 1,
            f"http_duration_seconds_bucket{{{OF_SHOP},le=10}}": 3,
            f"http_duration_seconds_bucket{{{OF_SHOP},le=+Inf}}": 6,
            f"http_duration_seconds_sum{{{OF_SHOP}}}": 2.5,
            f"http_duration_seconds_count{{{OF_SHOP}}}": 6,
            f"http_duration_seconds_bucket{{bare=1,{OF_SHOP},le=+Inf}}": 2,
            f"http_duration_seconds_count{{bare=1,{OF_SHOP}}}": 2,
            f"gc_pause_milliseconds{{{OF_SHOP},quantile=0.5}}": 2,
            f"gc_pause_milliseconds{{{OF_SHOP},quantile=1}}": 3,
            f"gc_pause_milliseconds_sum{{{OF_SHOP}}}": 8,
            f"gc_pause_milliseconds_count{{{OF_SHOP}}}": 4,
            f"target_info{{host_name=h,{OF_SHOP},pid=7}}": 1,
            "queue{job=own}": -1,
        },
    )


def test_a_series_of_otlp_goes_on_when_its_resource_changes_and_ends_with_a_marker(node):
    for version in range(6):
        counter = metric("orders", "sum", point(version * 10, as_int=version * 20), is_monotonic=True)
        write_metrics(node, "src", {"service.name": "shop", "service.version": str(version)}, counter)
    write_metrics(node, "src", {"service.name": "shop"}, metric("orders", "sum", point(70, flags=1), is_monotonic=True))
    api = Api(node, "src")
    assert api.query("orders_total", START + 60) == {"orders_total{job=shop}": 100}
    assert api.query("count_over_time(orders_total[5m])", START + 80) == {"{job=shop}": 6}
    assert api.query("orders_total", START + 80) == {}


def test_the_buckets_of_a_series_may_change(node):
    bounds = [[1, 2], [1, 2], [1, 3], [1], []]
    points = (
        point(n, count=9, explicit_bounds=one, bucket_counts=[*[n] * len(one), 9 - n * len(one)])
        for n, one in enumerate(bounds)
    )
    write_metrics(node, "src", {}, metric("h", "histogram", *points))
    for _ in ("buffered", "merged"):
        result = Api(node, "src").ask("query", query="h_bucket[1m]", time=START + 9)["result"]
        assert {one["metric"]["le"]: [(t - START, int(v)) for t, v in one["values"]] for one in result} == {
            "1": [(0, 0), (1, 1), (2, 2), (3, 3)],
            "2": [(0, 0), (1, 2)],
            "3": [(2, 4)],
            "+Inf": [(n, 9) for n in range(5)],
        }
        node.sql("OPTIMIZE TABLE src.metrics")


def test_deltas_keep_their_values(node):
    points = (point(seconds, as_int=2) for seconds in (0, 10, 20))
    write_metrics(node, "src", {}, metric("orders", "sum", *points, is_monotonic=True, aggregation_temporality=1))
    assert Api(node, "src").query("sum_over_time(orders_total[1m])", START + 20) == {"{}": 6}
    assert Api(node, "src").ask("metadata") == {"orders_total": [{"type": "unknown", "help": "", "unit": ""}]}


def test_an_exponential_histogram_is_a_native_one(node):
    sides = {"positive": {"offset": 1, "bucket_counts": [2, 0, 3]}, "negative": {"offset": 0, "bucket_counts": [1]}}
    write_metrics(node, "src", {}, metric("size", "exponential_histogram", point(count=6, sum=9, **sides), unit="By"))
    buckets = [[1, "-2", "-1", "1"], [0, "2", "4", "2"], [0, "8", "16", "3"]]
    assert Api(node, "src").ask("query", query="size_bytes", time=START)["result"] == [
        {"metric": {"__name__": "size_bytes"}, "histogram": [START, {"count": "6", "sum": "9", "buckets": buckets}]}
    ]


def test_otlp_has_metadata_and_exemplars(node):
    exemplar = {"time_unix_nano": (START - 5) * 10**9, "as_double": 0.3, "trace_id": b"\1" * 16}
    exemplar["filtered_attributes"] = to_pairs({"user": 4})
    buckets = point(count=1, explicit_bounds=[0.1, 0.5], bucket_counts=[0, 1, 0], exemplars=[exemplar])
    write_metrics(
        node, "src", {"service.name": "shop"}, metric("wait", "histogram", buckets, unit="s", description="Hm")
    )
    api = Api(node, "src")
    assert api.ask("metadata") == {"wait_seconds": [{"type": "histogram", "help": "Hm", "unit": "seconds"}]}
    assert api.ask("query_exemplars", query='wait_seconds_bucket{job="shop"}', start=START - 9, end=START - 1) == [
        {
            "seriesLabels": {"__name__": "wait_seconds_bucket", "job": "shop", "le": "0.5"},
            "exemplars": [{"labels": {"trace_id": "01" * 16, "user": "4"}, "value": "0.3", "timestamp": START - 5}],
        }
    ]
    assert api.ask("query_exemplars", query="wait_seconds_bucket", start=START - 4) == []


def test_an_own_table_of_otlp_may_lack_columns(node):
    node.sql("CREATE TABLE src.metrics (time TIMESTAMPTZ, metric TEXT, kind TEXT, value DOUBLE PRECISION)")
    node.sql("INSERT INTO src.metrics VALUES (?, 'a.b', 'gauge', 1)", [START * 1000])
    refresh(node, "src")
    check_selectors(Api(node, "src"), {"a_b{}": 1})


def test_each_field_of_line_protocol_is_a_metric(node):
    node.sql("CREATE TABLE src.weather (ts TIMESTAMPTZ, station TEXT, celsius REAL, PRIMARY KEY (station, ts))")
    node.sql("CREATE TABLE src.orders (id INTEGER PRIMARY KEY, ts TIMESTAMPTZ, amount REAL)")
    node.sql("INSERT INTO src.orders VALUES (1, ?, 5)", [START * 1000])
    write_lines(
        node,
        "src",
        f'cpu,host=a usage_idle=1.5,n=2i,big=3u,on=true,note="text" {START}',
        f"cpu,host=b,rack=r usage_idle=4,on=false {START}",
        f"cpu_usage,host=c idle=5 {START}",
        f"disk.io,mount\\ point=/ time=6 {START}",
        f"weather,station=s celsius=7 {START}",
    )
    check_selectors(
        Api(node, "src"),
        {
            "cpu_usage_idle{host=a}": 1.5,
            "cpu_n{host=a}": 2,
            "cpu_big{host=a}": 3,
            "cpu_on{host=a}": 1,
            "cpu_usage_idle{host=b,rack=r}": 4,
            "cpu_on{host=b,rack=r}": 0,
            "cpu_usage_idle{host=c}": 5,
            "disk.io_time{mount point=/}": 6,
            "weather_celsius{station=s}": 7,
        },
    )


def test_a_query_finds_the_tables_fields_and_tags_that_arrive_later(node):
    api, query = Api(node), 'src_late_b{tag="t"}'
    for line in ("src_other a=1", "src_late a=1", "src_late b=1", "src_late,tag=t b=2"):
        assert api.query(query) == {}
        write_lines(node, "src", f"{line} {START}")
    assert api.query(query) == {"src_late_b{tag=t}": 2}


def test_equal_series_of_several_tables_are_one(node):
    for number in range(3):
        write_lines(node, f"src{number}", f"m,host=a v=1 {START + number}")
    write_samples(node, "src0", encode_series({"__name__": "m_v", "host": "a"}, [((START + 3) * 1000, 1)]))
    assert Api(node, "src0,src1,src2").query("sum_over_time(m_v[1m])", START + 9) == {"{host=a}": 4}
    assert Api(node, "src1").query("sum_over_time(m_v[1m])", START + 9) == {"{host=a}": 1}


def test_samples_may_be_an_own_table_or_a_view(node):
    node.sql("CREATE TABLE src.samples (time TIMESTAMPTZ, metric TEXT, labels OBJECT(IGNORED), value REAL)")
    node.sql(
        "CREATE VIEW src_view.samples AS SELECT time, metric, labels, value * 2 AS value"
        " FROM src.samples WHERE value > 1"
    )
    node.sql("CREATE TABLE src_other.samples (id INTEGER)")
    write_samples(node, "src", *(encode_series({"__name__": "m", "n": str(n)}, [(START * 1000, n)]) for n in (1, 2)))
    check_selectors(Api(node, "src,src_other"), {"m{n=1}": 1, "m{n=2}": 2})
    check_selectors(Api(node, "src_view"), {"m{n=2}": 4})


@pytest.mark.parametrize(
    ("close", "reopen"), [("CLOSE", "OPEN"), ('SET ("blocks.read" = true)', 'RESET ("blocks.read")')]
)
def test_a_table_that_is_closed_to_reads_does_not_fail_the_others(node, close, reopen):
    write_lines(node, "src", f"kept v=1 {START}", f"shut v=2 {START}")
    write_metrics(node, "src", {}, metric("g", "gauge", point(as_int=3)))
    api, everything = Api(node, "src"), {"kept_v{}": 1, "shut_v{}": 2, "g{}": 3}
    for action, expected in ((reopen, everything), (close, {"kept_v{}": 1}), (reopen, everything)):
        for table in ("shut", "metrics"):
            node.sql(f"ALTER TABLE src.{table} {action}")
        assert api.query(ALL) == expected
        assert len(api.ask("label/__name__/values")) == len(expected)
        assert ("g" in api.ask("metadata")) == ("g{}" in expected)


def test_an_own_measurement_need_not_fill_its_series_ids(node):
    node.sql("CREATE TABLE src.m (time TIMESTAMPTZ, tags OBJECT, series_id BIGINT, v BIGINT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO src.m VALUES ($1, {host = 'a'}, NULL, 1), ($1, {host = 'b'}, NULL, 2)", [START * 1000])
    refresh(node, "src")
    check_selectors(Api(node, "src"), {"m_v{host=a}": 1, "m_v{host=b}": 2})


def test_the_url_of_a_schema_also_takes_remote_writes(node):
    body = compress(encode_series({"__name__": "recorded"}, [(START * 1000, 1)]))
    assert request(node, "POST", "/schemas/src/api/v1/write", body, **HEADERS) == (204, b"")
    refresh(node, "src")
    assert Api(node, "src").query("recorded") == {"recorded{}": 1}
    assert request(node, "POST", "/schemas/src,src2/api/v1/write", body, **HEADERS)[0] == 405


def test_promoted_attributes_of_a_resource_tell_its_series_apart(node):
    exemplar = {"time_unix_nano": START * 10**9, "as_double": 1}
    for host, first in (("a", 0), ("b", 1_000_000)):
        points = [point(seconds + (host == "b"), {"zone": "own"}, as_int=first + 2 * seconds) for seconds in (0, 30)]
        points[0]["exemplars"] = [exemplar]
        resource = {"service.name": "shop", "host.name": host, "zone": "other", "os.type": "linux"}
        write_metrics(node, "src", resource, metric("orders", "sum", *points, is_monotonic=True))
    api, query = Api(node, "src"), "irate(orders_total[5m])"
    assert list(api.query(query, START + 40)) == ["{job=shop,zone=own}"]
    try:
        node.sql("SET GLOBAL TRANSIENT promql.promote_resource_attributes = 'host.name, zone,missing'")
        assert api.query(query, START + 40) == {f"{{host_name={host},job=shop,zone=own}}": 2 for host in "ab"}
        assert api.ask("label/host_name/values", match='orders_total{host_name="b"}') == ["b"]
        assert len(api.ask("query_exemplars", query='orders_total{host_name="b"}')) == 1
        node.sql("SET GLOBAL TRANSIENT promql.promote_resource_attributes = '*'")
        assert api.ask("labels", match="orders_total") == [
            "__name__",
            "host_name",
            "job",
            "os_type",
            "service_name",
            "zone",
        ]
    finally:
        node.sql("RESET GLOBAL promql.promote_resource_attributes")
    assert list(api.query(query, START + 40)) == ["{job=shop,zone=own}"]

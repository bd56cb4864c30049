"""Compares the rates of OTLP's metrics with what their senders have really counted."""

import random
import time
from itertools import count

import pytest
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.metrics import Counter, Histogram, MeterProvider
from opentelemetry.sdk.metrics.export import AggregationTemporality, PeriodicExportingMetricReader
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation, View
from opentelemetry.sdk.resources import Resource

from tests import effort
from tests.processes.promql_api import START, Api, metric, point, refresh, write_metrics
from tests.processes.waiting import wait_for

pytestmark = pytest.mark.one_node

DELTA, CUMULATIVE = 1, 2
SHOP = {"service.name": "shop"}
_SCHEMAS = (f"rates{number}" for number in count())


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def schema(node):
    yield (name := next(_SCHEMAS))
    node.sql(f"DROP TABLE IF EXISTS {name}.metrics")


def send(node, schema, resource, seconds, *, per_second=1, temporality=CUMULATIVE, since=-100_000, has_starts=True):
    """Send a counter and both kinds of histogram. Half of the observations are in (1, 2], and half in (2, 4]."""
    sums, classic, exponential = [], [], []
    for second in seconds:
        start = second - seconds.step if temporality == DELTA else since
        total = per_second * (second - start)
        halves = [total // 2, total - total // 2]
        base = point(second, start_time_unix_nano=(START + start) * 10**9 * has_starts)
        sums.append(base | {"as_int": total})
        base |= {"count": total, "sum": 2 * total}
        classic.append(base | {"explicit_bounds": [1, 2, 4], "bucket_counts": [0, *halves, 0]})
        exponential.append(base | {"positive": {"bucket_counts": halves}})
    write_metrics(
        node,
        schema,
        resource,
        metric("orders", "sum", *sums, is_monotonic=True, aggregation_temporality=temporality),
        metric("classic", "histogram", *classic, aggregation_temporality=temporality),
        metric("native", "exponential_histogram", *exponential, aggregation_temporality=temporality),
    )


def ask(node, schema, query, first, last=None, step=1):
    """Return the values of the only series, which has no other label than the job, and the warnings."""
    period = {"start": START + first, "end": START + (last or first), "step": step}
    status, reply = Api(node, schema).send("query_range", query=query, **period)
    assert status == 200, reply
    (series,) = reply["data"]["result"]
    assert series["metric"].keys() <= {"job", "__name__"}
    return [float(value) for _, value in series["values"]], " ".join(reply.get("warnings", ()))


def check_rates(node, schema, per_second, range_s, steps):
    for query, wanted in {
        "rate(orders_total[R])": per_second,
        "sum(increase(orders_total[R]))": per_second * range_s,
        "increase(orders_total[R] anchored)": per_second * range_s,
        "irate(orders_total[R])": per_second,
        "rate(classic_sum[R])": 2 * per_second,
        'sum(irate(classic_bucket{le="2"}[R]))': per_second / 2,
        "histogram_quantile(0.75, sum by (le) (rate(classic_bucket[R])))": 3,
        "histogram_count(rate(native[R]))": per_second,
        "histogram_sum(irate(native[R]))": 2 * per_second,
        "histogram_quantile(0.75, sum(increase(native[R])))": 8**0.5,
    }.items():
        if "anchored" not in query or range_s < 3600:  # A longer interval exceeds the look-back.
            found = ask(node, schema, query.replace("R", f"{range_s}s"), steps[0], steps[-1], steps.step)
            assert found == (pytest.approx([wanted] * len(steps)), ""), query


@pytest.mark.parametrize("interval", [10, 1800])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=8))
def test_the_rate_of_a_series_is_that_of_all_its_senders(node, schema, seed, interval):
    chance = random.Random(seed * interval + interval)
    temporalities = chance.choice([[DELTA], [CUMULATIVE]]) * 3 if seed % 2 else [DELTA, CUMULATIVE] * 3
    senders = [
        # Senders on one host have the same resource, and differ only in their start.
        (SHOP | {"host.name": chance.choice("ab")}, offset, 2 * chance.randint(1, 9), temporality)
        for offset, temporality in zip(chance.sample(range(10), 6), temporalities, strict=False)
    ]
    for first, end in ((-60, 20), (20, 59), (59, 60)):
        for resource, offset, per_second, temporality in senders:
            seconds = range(first * interval + offset, end * interval, interval)
            options = {"per_second": per_second, "temporality": temporality, "since": -(10**6) * (offset + 1)}
            send(node, schema, resource, seconds, **options)
        if first < 0:
            node.sql(f"OPTIMIZE TABLE {schema}.metrics")
    total = sum(per_second for _, _, per_second, _ in senders)
    for intervals in (3, 30):
        check_rates(node, schema, total, intervals * interval, range(-21 * interval, 60 * interval, 20 * interval + 1))


@pytest.mark.parametrize("has_starts", [True, False])
def test_deltas_have_their_rate_over_any_range_and_keep_their_sum(node, schema, has_starts):
    for host in "ab":
        send(node, schema, SHOP | {"host.name": host}, range(60, 1200, 60), temporality=DELTA, has_starts=has_starts)
    for range_s in (60, 90, 200):
        assert ask(node, schema, f"rate(orders_total[{range_s}s])", 400, 700, 25) == (pytest.approx([2] * 13), "")
    (rate,), warnings = ask(node, schema, "rate(orders_total[15s])", 605)
    assert rate == pytest.approx(2) if has_starts else "no start time" in warnings
    for function in ("increase", "sum_over_time"):
        assert ask(node, schema, f"{function}(orders_total[1d])", 1150) == ([2 * 19 * 60], "")
    for query in ("rate(sum(orders_total)[5m:1m])", "delta(orders_total[5m])", "resets(orders_total[5m])"):
        assert "has deltas" in ask(node, schema, query, 600)[1]


def test_each_delta_of_one_millisecond_counts(node, schema):
    for values in ((1, 2), (4,), (8, 16)):
        points = [point(5, as_int=value) for value in values]
        write_metrics(node, schema, SHOP, metric("n", "sum", *points, is_monotonic=True, aggregation_temporality=DELTA))
        if 1 in values:
            node.sql(f"OPTIMIZE TABLE {schema}.metrics")
    for function in ("increase", "sum_over_time"):
        assert ask(node, schema, f"{function}(n_total[1m])", 30) == ([31], "")


@pytest.mark.parametrize("has_starts", [True, False])
def test_a_restart_continues_a_series_but_another_host_brings_no_jump(node, schema, has_starts):
    send(node, schema, SHOP | {"pid": 1}, range(0, 301, 10), has_starts=has_starts)
    send(node, schema, SHOP | {"pid": 2}, range(310, 601, 10), since=300, has_starts=has_starts)
    for function in ("rate", "irate"):
        assert ask(node, schema, f"{function}(orders_total[1m])", 280, 380, 5) == (pytest.approx([1] * 21), "")
    assert ask(node, schema, "resets(orders_total[5m])", 400) == ([1], "")
    assert ask(node, schema, "orders_total", 400) == ([100], "")
    send(node, schema, SHOP | {"pid": 3}, range(610, 901, 10), has_starts=has_starts)
    for function in ("rate", "irate"):
        assert ask(node, schema, f"{function}(orders_total[5m])", 750) == (pytest.approx([1]), "")


def test_what_the_points_cannot_answer_gets_a_warning(node, schema):
    send(node, schema, SHOP, range(0, 300, 10), has_starts=False)
    send(node, schema, SHOP, range(3, 300, 10), since=0, has_starts=False)
    assert "falls too often" in ask(node, schema, "rate(orders_total[1m])", 200)[1]
    assert "falls too often" in ask(node, schema, "histogram_count(rate(native[1m]))", 200)[1]
    send(node, schema, SHOP | {"host.name": "b"}, range(5, 300, 10))
    assert "several senders" in ask(node, schema, "sum(orders_total)", 200)[1]


def send_totals(node, schema, name, rows, host="a"):
    """Send a cumulative counter. Each row has the second of a point, that of its start, and its value."""
    points = [
        point(second, start_time_unix_nano=START * 10**9 + round(start * 10**9), as_int=total)
        for second, start, total in rows
    ]
    write_metrics(node, schema, SHOP | {"host.name": host}, metric(name, "sum", *points, is_monotonic=True))


@pytest.mark.parametrize("interval", [10, 3600])
def test_a_counter_whose_start_or_resource_varies_counts_once(node, schema, interval):
    chance = random.Random(interval)
    seconds = range(0, 61 * interval, interval)
    variants = {"rounded": [-1, -2], "computed": [-millis / 1000 for millis in range(1, 99)], "far": [-1, -9, -5000]}
    for name, starts in variants.items():
        send_totals(node, schema, name, [(second, chance.choice(starts), second) for second in seconds])
        send_totals(node, schema, name, [(second, -500, second + 500) for second in seconds], "b")
    shuffled = chance.sample(seconds, len(seconds))
    for host in (0, 1):
        send_totals(node, schema, "routed", [(second, -1, 2 * second) for second in shuffled[host::2]], host)
        send_totals(node, schema, "turns", [(second, -1, second) for second in seconds[host::2]], host)
    assert "the same counter" in ask(node, schema, f"rate(turns_total[{30 * interval}s])", seconds[-1])[1]
    node.sql(f"OPTIMIZE TABLE {schema}.metrics")
    for name in (*variants, "routed"):
        for function in ("rate", "irate"):
            query = f"{function}({name}_total[{50 * interval}s])"
            assert ask(node, schema, query, seconds[-1]) == (pytest.approx([2]), ""), query


@pytest.mark.long
@pytest.mark.parametrize("starts", [[-1], [-1, -8], [-START]])
def test_a_counter_whose_resource_varies_counts_once_in_a_long_range(node, schema, starts):
    chance = random.Random(1)
    seconds = chance.sample(range(0, 900_000, 15), 60_000)
    for host in range(4):
        send_totals(node, schema, "n", [(second, chance.choice(starts), second) for second in seconds[host::4]], host)
    node.sql(f"OPTIMIZE TABLE {schema}.metrics")
    for query in ("rate(n_total[2d])", "irate(n_total[2d])"):
        assert ask(node, schema, query, 200_000, 890_000, 230_000) == (pytest.approx([1] * 4), "")


def test_the_deltas_of_one_sender_count_once_if_its_resource_varies(node, schema):
    for host, seconds in (("a", range(0, 100, 10)), ("b", range(100, 120, 10)), ("a", range(120, 200, 10))):
        send(node, schema, SHOP | {"host.name": host}, seconds, temporality=DELTA)
    for function in ("rate", "irate"):
        assert ask(node, schema, f"{function}(orders_total[1m])", 95, 195, 10) == (pytest.approx([1] * 11), "")
    early = [point(end, start_time_unix_nano=(START + end - 13) * 10**9, as_int=10) for end in range(0, 99, 10)]
    write_metrics(node, schema, SHOP, metric("early", "sum", *early, is_monotonic=True, aggregation_temporality=DELTA))
    assert "start times are wrong" in ask(node, schema, "irate(early_total[1m])", 95)[1]


def test_equal_senders_and_jittering_deltas_get_a_warning(node, schema):
    send(node, schema, SHOP, range(0, 300, 10))
    send(node, schema, SHOP, range(103, 120, 10), per_second=2)
    for query in ("rate(orders_total[5m])", "histogram_count(rate(native[5m]))"):
        assert "several processes" in ask(node, schema, query, 295)[1]
    late = [point(end, start_time_unix_nano=(START + end - 9 + end % 3) * 10**9, as_int=10) for end in range(0, 99, 10)]
    write_metrics(node, schema, SHOP, metric("late", "sum", *late, is_monotonic=True, aggregation_temporality=DELTA))
    for function in ("rate", "irate"):
        assert "do not start where" in ask(node, schema, f"{function}(late_total[1m])", 95)[1]


def test_a_restart_counts_from_zero_even_if_the_counter_does_not_fall(node, schema):
    send(node, schema, SHOP, range(0, 31, 10), since=-10)
    send(node, schema, SHOP, range(40, 101, 10), since=30, per_second=10)
    for query in ("increase(orders_total[90s] anchored)", "histogram_count(increase(native[90s] anchored))"):
        assert ask(node, schema, query, 100) == ([20 + 700], "")
    assert ask(node, schema, "resets(orders_total[90s])", 100) == ([1], "")


def test_a_total_from_before_its_start_is_continued_or_gets_a_warning(node, schema):
    before = [(second, -5, 10**6 + second) for second in range(0, 300, 10)]
    for name, start, base in (("same", 295, 10**6), ("unknown", 300, 10**7), ("up", 295, 10**7), ("down", 295, 10**5)):
        send_totals(node, schema, name, before)
        send_totals(node, schema, name, [(second, start, base + second) for second in range(300, 601, 10)], "b")
    for name in ("same", "unknown"):
        assert ask(node, schema, f"rate({name}_total[5m])", 400) == (pytest.approx([1]), "")
    for name in ("up", "down"):
        assert "new start time" in ask(node, schema, f"rate({name}_total[5m])", 400)[1]


def test_jobs_that_report_only_once_get_a_warning(node, schema):
    seconds = range(0, 300, 10)
    send_totals(node, schema, "jobs", [(second, second - 2, 10) for second in seconds])
    send_totals(node, schema, "beside", [(105, 102, 70), *((second, -5, second) for second in seconds)])
    send_totals(node, schema, "scraped", [(second, second, second) for second in seconds])
    for name in ("jobs", "beside"):
        assert "only once" in ask(node, schema, f"rate({name}_total[4m])", 290)[1]
    assert ask(node, schema, "rate(scraped_total[4m])", 290) == (pytest.approx([1]), "")


def test_the_sum_and_the_count_of_a_gauge_have_the_same_samples(node, schema):
    for host in "ab":
        gauge = metric("queue", "gauge", point(10, as_int=5), point(20, as_int=7))
        write_metrics(node, schema, SHOP | {"host.name": host}, gauge)
    assert ask(node, schema, "sum_over_time(queue[1m]) / count_over_time(queue[1m])", 30) == ([6], "")


def test_a_rate_gets_a_warning_once_a_column_that_it_needs_is_gone(node, schema):
    send(node, schema, SHOP, range(0, 300, 10), temporality=DELTA)
    node.sql(f"ALTER TABLE {schema}.metrics RENAME COLUMN scale TO resolution")
    assert "lacks scale" in ask(node, schema, "histogram_quantile(0.5, rate(native[1m]))", 200)[1]
    assert ask(node, schema, "rate(orders_total[1m])", 200) == (pytest.approx([1]), "")
    node.sql(f"ALTER TABLE {schema}.metrics DROP COLUMN temporality")
    assert "too low" in ask(node, schema, "rate(orders_total[1m])", 200)[1]


def test_a_view_tells_senders_apart_and_does_not_count_them_twice(node, schema):
    for number in (1, 2):
        send(node, schema, SHOP | {"host.name": number}, range(0, 300, 10), per_second=number)
    columns = """time, metric, kind, is_monotonic, series_id, value, {"service.name" = 'shop'} AS resource"""
    node.sql(f"CREATE VIEW rate_views.metrics AS SELECT {columns} FROM {schema}.metrics")
    for schemas in ("rate_views", f"rate_views,{schema}"):
        assert ask(node, schemas, "rate(orders_total[1m])", 200)[0] == pytest.approx([3])
    node.sql("DROP VIEW rate_views.metrics")


@pytest.mark.parametrize("temporality", [AggregationTemporality.DELTA, AggregationTemporality.CUMULATIVE])
def test_the_workers_of_a_service_with_the_real_sdk_add_up(node, schema, temporality):
    workers = []
    for host in "aab":
        preferred = dict.fromkeys((Counter, Histogram), temporality)
        exporter = OTLPMetricExporter(f"{node.url}/v1/metrics?schema={schema}", preferred_temporality=preferred)
        provider = MeterProvider(
            [PeriodicExportingMetricReader(exporter, float("inf"))],
            Resource(SHOP | {"host.name": host}),
            views=[View(instrument_name="native", aggregation=ExponentialBucketHistogramAggregation())],
        )
        meter = provider.get_meter("shop")
        histograms = [meter.create_histogram(name).record for name in ("classic", "native")]
        workers.append((provider, [meter.create_counter("orders").add, *histograms]))
    for _ in range(4):
        for number, (provider, instruments) in enumerate(workers, 1):
            for record in instruments * number:
                record(7)
            assert provider.force_flush(60_000)
    for provider, _ in workers:
        provider.shutdown()
    refresh(node, schema)
    # An anchored increase does not depend on the times. It lacks the first point of a cumulative stream.
    modifier, observations = ("", 24) if temporality is AggregationTemporality.DELTA else ("anchored", 18)
    for query, wanted in {
        f"increase(orders_total[1h] {modifier})": 7 * observations,
        f"increase(classic_count[1h] {modifier})": observations,
        f"histogram_count(increase(native[1h] {modifier}))": observations,
        "histogram_quantile(0.5, rate(classic_bucket[1h]))": 7.5,
        "histogram_quantile(0.5, rate(native[1h]))": 7,
    }.items():
        assert ask(node, schema, query, int(time.time()) + 1 - START) == (pytest.approx([wanted], rel=0.001), ""), query


@pytest.mark.long
def test_a_rule_records_the_rate_of_all_senders(node, schema):
    now = int(time.time()) - START
    for host, temporality in enumerate((DELTA, CUMULATIVE, CUMULATIVE)):
        send(node, schema, SHOP | {"host.name": host}, range(now - 900 + host, now + 200, 10), temporality=temporality)
    options = f"interval = '1s', sources = ['{schema}'], series_schema = '{schema}'"
    node.sql(f"CREATE RULE GROUP {schema}.g WITH ({options}) AS RECORD r AS PROMQL 'rate(orders_total[5m])'")
    wait_for(node, f"SELECT DISTINCT round(value * 100) FROM {schema}.samples WHERE metric = 'r'", [[300]])
    node.sql(f"DROP RULE GROUP {schema}.g")
    node.sql(f"DROP TABLE {schema}.samples")

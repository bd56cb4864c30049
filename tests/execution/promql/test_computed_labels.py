"""Checks that directories change no selector or list of OTLP and line protocol, and that they spare most rows.

The reference is the list of all series without access paths, which Python then filters and reduces.
"""

import random
import re

import pytest

from cratepy.execution.promql import samples
from cratepy.storage.series import head_runs
from tests import effort
from tests.execution.scan.test_series_filters import connect
from tests.named_limits import limits
from tests.simulation.nodes.scripts import run_local_script
from tests.storage.series import inserting_into_heads

_KEY = "PRIMARY KEY (series_id, time)) CLUSTERED BY (series_id) INTO {shards} SHARDS WITH (refresh_interval = 0,"
_ROWS = """FROM generate_series({first}, {last}) AS times (t), generate_series(0, {pods} - 1) AS pods (p),
    generate_series(0, 4) AS metrics (m) WHERE {condition} ORDER BY t"""
#: For each table: how it is created and filled, a condition for deleting rows, and matchers.
_TABLES = {
    "otel.metrics": (
        f"""(time timestamptz, metric text, kind text, unit text, is_monotonic boolean, series_id bigint,
        attributes object (ignored), resource object (ignored), value double, sum double, count bigint,
        bucket_bounds double[], bucket_counts bigint[], quantiles double[], quantile_values double[],
        {_KEY} sort_key = 'metric, series_id, time')""",
        f"""(time, metric, kind, unit, is_monotonic, series_id, attributes, resource, value, sum, count,
            bucket_bounds, bucket_counts, quantiles, quantile_values)
        SELECT t * 1000, 'm.' || m, ['gauge', 'sum', 'histogram', 'summary', 'gauge'][m + 1],
            CASE WHEN p = 4 THEN 's' END, CASE WHEN m = 1 THEN p <> 8 END, (p * 5 + m) * 636413::bigint % 1000003,
            CASE WHEN p = 3 THEN {{{{"a.b" = 'x', a_b = 'y'}}}}::text WHEN p = 6 THEN {{{{a_b = 'x', code = ''}}}}::text
                WHEN m = 4 THEN {{{{pod = 'own', code = 200 + p % 2}}}}::text ELSE '{{{{}}}}' END::object,
            CASE WHEN p % 4 = 0 THEN {{{{"service.name" = 'api'}}}}::text
                WHEN p = 5 THEN {{{{"service.name" = 'api', "service.namespace" = 'shop', rare = 'r'}}}}::text
                WHEN p = 7 THEN {{{{pod = 'nameless'}}}}::text
                ELSE {{{{"service.name" = 's' || p % 3, "service.instance.id" = 'i' || p, pod = 'pod-' || p}}}}::text
            END::object,
            t, CASE WHEN m = 3 OR m = 2 AND p = 9 AND t = 17 THEN 1 END, t,
            CASE WHEN m = 2 THEN [1, 2 + t / 25 + p / 9] END, CASE WHEN m = 2 THEN [1, 1, 1] END,
            CASE WHEN m = 3 AND p = 2 AND t = 22 THEN [0.5] END, CASE WHEN m = 3 THEN [1] END
        {_ROWS}""",
        "resource['pod'] IN ('pod-9', 'pod-3')",
        """__name__="m_1_total" __name__=~"m_2.*" __name__!="m_0" __name__="target_info" __name__=~"m_[03].*"
        pod="pod-9" pod=~"pod-1.*|own" pod="nameless" pod!="own" pod="" job="api" job="shop/api" job=~".*/api|s1"
        instance="i2" a_b="x;y" a_b="x" code="201" code=~".+" rare="r" le="3" quantile=~".+" missing="x" """,
    ),
    "telegraf.net": (
        f"""(time timestamptz, tags object AS (pod text, team text, rare text), series_id bigint,
        every double, late bigint, once double, some_pods double, {_KEY} sort_key = 'series_id, time')""",
        f"""(time, tags, series_id, every, late, once, some_pods)
        SELECT t * 1000, {{{{pod = 'pod-' || p, team = nullif('t' || m, 't2'),
            rare = CASE WHEN p = 5 AND m = 1 THEN 'r' WHEN p = 6 THEN '' END}}}},
            (p * 5 + m) * 636413::bigint % 1000003,
            CASE WHEN p <> 10 THEN t END, CASE WHEN t >= 30 AND p <> 10 THEN t END,
            CASE WHEN t = 17 AND p IN (9, 10) THEN t END, CASE WHEN p % 4 = 3 THEN t END
        {_ROWS}""",
        "tags['pod'] IN ('pod-9', 'pod-3')",
        """__name__="net_once" __name__=~"net_(late|some_pods)" __name__!="net_every" pod="pod-10" pod=~"pod-1.*"
        pod!="pod-9" team="" team="t1" rare!="" missing="" """,
    ),
}


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 256)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 16)


def _matches(labels, matcher):
    name, operator, value = re.fullmatch(r'(\w+)([=!~]+)"(.*)"', matcher).groups()
    is_found = re.fullmatch(value, labels.get(name, "")) if "~" in operator else labels.get(name, "") == value
    return bool(is_found) != operator.startswith("!")


async def _list(run, matchers, period, option=""):
    sql = f"SELECT labels FROM promql_series('{{{','.join(matchers)}}}', {period[0]}, {period[1]}{option})"
    return sorted(tuple(sorted(labels.items())) for (labels,) in await run(sql))


@pytest.mark.sampled(2)
@pytest.mark.parametrize("table", _TABLES)
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_lists_have_the_series_with_a_live_row_in_their_period(tmp_path, table, seed):
    chance, (definition, rows, deleted, texts) = random.Random(seed), _TABLES[table]

    async def script(node):
        await (run := connect(node))(f"CREATE TABLE {table} {definition.format(shards=chance.choice((1, 2)))}")
        for first, last, condition in ((0, 39, "p <> 5 OR t < 9 OR t > 30"), (40, 49, "p > 1 AND p <> 5")):
            await run(f"INSERT INTO {table} {rows.format(first=first, last=last, pods=12, condition=condition)}")
            await run(f"OPTIMIZE TABLE {table} WITH (max_num_segments = {chance.choice((1, 9))})")
        await run(f"INSERT INTO {table} {rows.format(first=50, last=51, pods=14, condition='p > 6')}")
        await run("SET GLOBAL \"promql.promote_resource_attributes\" = 'pod'")
        for _ in range(2):
            await run(f"REFRESH TABLE {table}")
            start = chance.randrange(5, 45) * 1000
            for period in ((0, 60_000), (start, start + chance.choice((0, 3_000, 15_000)))):
                await run("SET closed_access_paths = 'all'")
                everything = await _list(run, (), period)
                await run("SET closed_access_paths = ''")
                for count in (0, 0, 1, 1, 1, 1, 2) * effort.choose(short=1, long=4):
                    matchers = chance.sample(texts.split(), count)
                    matchers += ['__name__=~".+"'] * (count and all(_matches({}, one) for one in matchers))
                    series = [one for one in everything if all(_matches(dict(one), own) for own in matchers)]
                    pairs = {pair for one in series for pair in one}
                    assert await _list(run, matchers, period) == series, (matchers, period)
                    names = [tuple(sorted({(name, "1") for name, _ in pairs}))] * bool(pairs)
                    assert await _list(run, matchers, period, ", names_only => true") == names, (matchers, period)
                    for label in ("__name__", re.match(r"\w+", chance.choice(texts.split()))[0]):
                        found = await _list(run, matchers, period, f", values_of => '{label}'")
                        assert found == sorted((one,) for one in pairs if one[0] == label), (label, matchers, period)
            await run(f"DELETE FROM {table} WHERE {deleted} AND time BETWEEN 10000 AND 45000")

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("table", _TABLES)
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_selectors_read_from_a_head_what_a_plain_scan_reads(tmp_path, monkeypatch, table, seed):
    chance, (definition, rows, deleted, texts) = random.Random(seed), _TABLES[table]
    monkeypatch.setattr(limits, "HEAD_RANGE_ROWS_MAX", 400)
    heads, make_samples = [], head_runs.HeadSamples
    monkeypatch.setattr(head_runs, "HeadSamples", lambda *given: heads.append(1) or make_samples(*given))

    async def compare(run):
        await run(f"REFRESH TABLE {table}")
        for matcher in chance.sample(texts.split(), effort.choose(short=5, long=10)):
            matchers = ['__name__=~".+"', matcher, *chance.sample(texts.split(), chance.choice((0, 0, 1)))]
            query = f"{{{','.join(matchers)}}}[{chance.choice((4, 60))}s]"
            sql, answers = f"SELECT * FROM promql_arrays('{query}', {chance.randrange(15, 35) * 1000})", []
            for closed in ("all", ""):
                await run(f"SET closed_access_paths = '{closed}'")
                answers.append(await run(sql))
            assert answers[1] == answers[0], sql

    async def script(node):
        await (run := connect(node))(f"CREATE TABLE {table} {definition.format(shards=1)}")
        await run("SET GLOBAL \"promql.promote_resource_attributes\" = 'pod'")
        await run(f"INSERT INTO {table} {rows.format(first=0, last=9, pods=6, condition='m > 0')}")
        await run(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)")
        # The second insert brings new series and new keys into a head that queries have already read.
        for first, last, pods in ((10, 15, 3), (16, 32, 12)):
            await run(f"INSERT INTO {table} {rows.format(first=first, last=last, pods=pods, condition='true')}")
            await compare(run)
        await run(f"ALTER TABLE {table} ADD COLUMN added double DEFAULT 7")
        await run(f"DELETE FROM {table} WHERE {deleted} AND time > 30000")
        await compare(run)

    with inserting_into_heads("resource", "kind", "unit", "is_monotonic"):
        run_local_script(script, tmp_path)
    assert heads


@pytest.mark.parametrize(
    ("table", "condition", "selector"),
    [("otel.metrics", "m IN (0, 1)", 'm_0{instance="i2"}'), ("telegraf.net", "t < 10", 'net_every{pod="pod-2"}')],
)
def test_ten_times_the_series_give_a_list_or_a_selector_no_more_rows(tmp_path, monkeypatch, table, condition, selector):
    (definition, rows, _, _), counts, select = _TABLES[table], [], samples.SelectedSeries.__init__

    def count_rows(self, selector, inputs, *args, **kwargs):
        counts.append(sum(one.row_count for one in inputs))
        select(self, selector, inputs, *args, **kwargs)

    async def script(node):
        run, found = connect(node), []
        for pods in (12, 120):
            await run(f"CREATE TABLE {table} {definition.format(shards=1)}")
            await run(f"INSERT INTO {table} {rows.format(first=0, last=7, pods=pods, condition=condition)}")
            await run(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)")
            counts.clear()
            for option in (", names_only => true", ", values_of => '__name__'"):
                assert await _list(run, (), (0, 60_000), option)
            assert await run(f"SELECT * FROM promql('{selector}', 7000)")
            found.append(counts[:])
            await run(f"DROP TABLE {table}")
        assert all(large <= 1.25 * small for small, large in zip(*found, strict=True)), found

    monkeypatch.setattr(samples.SelectedSeries, "__init__", count_rows)
    run_local_script(script, tmp_path)

"""Compares PromQL on simulated clusters with a reference, wherever the samples of a series are and however fresh."""

from __future__ import annotations

import random
from functools import partial
from itertools import product

import pytest
import trio

from cratepy.errors import BadRequest
from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from cratepy.types.data_types import TIMESTAMPTZ
from tests import effort
from tests.execution.promql.reference import MINUTE, Data, Series, draw_boundaries, draw_query
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World
from tests.storage.series import inserting_into_heads

_HOUR = 60 * MINUTE
_COLUMNS = '"time" TIMESTAMPTZ(6), metric TEXT, labels OBJECT, series_id BIGINT, value DOUBLE, is_stale BOOLEAN'
#: A series is in one shard; in one shard of each hour; and anywhere.
_LAYOUTS = {
    "whole": ', PRIMARY KEY (series_id, "time")) CLUSTERED BY (series_id) INTO 3 SHARDS',
    "hours": ", part TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('hour', \"time\"), "
    'PRIMARY KEY (series_id, "time", part)) CLUSTERED BY (series_id) INTO 2 SHARDS PARTITIONED BY (part)',
    "scattered": ") CLUSTERED INTO 3 SHARDS",
}
_MORE_CLUSTERS = (("scattered", 2), ("hours", 1), ("whole", 3))


def _draw_data(chance: random.Random) -> Data:
    """Return series around two full hours, with gaps, markers, and samples on the very ends of windows."""
    all_series = [(metric, f"h{host}", "z" * (host % 2)) for metric in "ab" for host in range(4)]
    times = [*range(_HOUR - 30 * MINUTE, 2 * _HOUR + 20 * MINUTE, MINUTE), _HOUR - 1, 2 * _HOUR + 1]
    return {
        one: {at: None if chance.random() < 0.1 else chance.randrange(100) for at in chance.sample(times, 35)}
        for one in all_series
    }


async def _load(node: Process, data: Data, chance: random.Random) -> None:
    """Write the samples in random order, so that some are in sorted segments, some in the head and some are
    ordinary rows of the write buffer.
    """
    rows = [
        f"({at}, '{metric}', {{host = '{host}', zone = {repr(zone) if zone else 'NULL'}}}, "
        f"{number}, {value or 0}, {value is None})"
        for number, ((metric, host, zone), samples) in enumerate(data.items())
        for at, value in samples.items()
    ]
    chance.shuffle(rows)
    insert = 'INSERT INTO prometheus.samples ("time", metric, labels, series_id, value, is_stale) VALUES '
    await node.sql(insert + ", ".join(rows[120:]))
    await node.sql("OPTIMIZE TABLE prometheus.samples")
    await node.sql(insert + ", ".join(rows[30:120]))
    await node.sql(insert + ", ".join(rows[:30]))
    await node.sql("REFRESH TABLE prometheus.samples")


async def _compare_queries(world: World, *, layout: str, seed: int) -> None:
    chance, node = random.Random(seed), find_master(world)
    await node.sql(f"CREATE TABLE prometheus.samples ({_COLUMNS}{_LAYOUTS[layout]} WITH (number_of_replicas = 0)")
    await _load(node, data := _draw_data(chance), chance)
    await wait_all_started(world)
    [(plan,)] = await node.sql("EXPLAIN SELECT * FROM promql('sum(a)')")
    assert ("PromQL[partial | sum(a)" in plan) == (len(world.living) > 1)
    for number in range(60 if effort.is_long else 15):
        text, evaluate = (draw_query if number % 3 else draw_boundaries)(chance, data)
        start, step = _HOUR - chance.randrange(12) * MINUTE, chance.choice((2, 5, 13))
        end = start + chance.choice((0, 20, 75)) * MINUTE
        rows = await chance.choice(world.living).sql(
            "SELECT coalesce(metric, ''), coalesce(labels['host'], ''), coalesce(labels['zone'], ''), time, value "
            f"FROM promql('{text}', $1, $2, '{step}m')",
            (start, end),
            (TIMESTAMPTZ, TIMESTAMPTZ),
        )
        steps, times = range(start, end + 1, step * MINUTE), (start, step * MINUTE, end - start)
        assert sorted(rows) == sorted(
            (*one, at, value) for at in steps for one, value in evaluate(at, times).items()
        ), text
    await _compare_raw_samples(node, data)


async def _compare_raw_samples(node: Process, data: Data) -> None:
    """Check a range vector, a function whose argument needs other series, and a list of series."""
    start, end = _HOUR - 10 * MINUTE, _HOUR + 10 * MINUTE
    seen: dict[Series, dict[int, float | None]] = {
        one: {at: value for at, value in samples.items() if start < at <= end} for one, samples in data.items()
    }
    floats = [
        (one[1], at, value) for one in seen if one[0] == "a" for at, value in seen[one].items() if value is not None
    ]
    assert await node.sql(f"SELECT labels['host'], time, value FROM promql('a[20m]', {end})") == sorted(floats)
    edges = f"SELECT labels['host'], time, value FROM promql('a[1ms] smoothed', {_HOUR + 2})"
    points = f"SELECT labels['host'], time, value FROM promql('a smoothed', {_HOUR + 1}, {_HOUR + 2}, 0.001)"
    assert set(await node.sql(edges)) <= set(await node.sql(points))
    with pytest.raises(BadRequest, match="greater than 0"):
        await node.sql("SELECT * FROM promql('rate(a[step()])')")
    largest = "quantile_over_time(scalar(group(last_over_time(b[2h]))), a[20m])"
    assert dict(await node.sql(f"SELECT labels['host'], value FROM promql('{largest}', {end})")) == {
        host: max(value for own, _, value in floats if own == host) for host, _, _ in floats
    }
    listed = await node.sql(f"SELECT labels['__name__'], labels['host'] FROM promql_series('{{}}', {start + 1}, {end})")
    assert listed == sorted(one[:2] for one, samples in seen.items() if samples)


@pytest.mark.parametrize(
    ("layout", "nodes"),
    [("hours", 3), *(pytest.param(*one, marks=pytest.mark.long) for one in _MORE_CLUSTERS)],
)
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=6))
def test_queries_agree_with_the_reference(layout: str, nodes: int, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROMQL_CHUNK_VALUES", (20, 500_000, 70)[seed % 3])
    monkeypatch.setattr(limits, "PROMQL_STATES_MAX", 2)
    with inserting_into_heads("part"):
        run_scenario(partial(_compare_queries, layout=layout, seed=seed), seed=seed, nodes=nodes)


async def _write_and_query(world: World, *, setting: str) -> None:
    node = find_master(world)
    await node.sql(
        f"CREATE TABLE prometheus.samples ({_COLUMNS}) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 1{setting})"
    )
    await wait_all_started(world)
    for number, pause_s in enumerate((0, 0.3, limits.SEARCH_IDLE_S + 1, limits.SHARD_INACTIVE_S * 2.5)):
        await trio.sleep(pause_s)
        await node.sql(f"INSERT INTO prometheus.samples VALUES ({number}, 'a', {{}}, 1, {number}, false)")
        await trio.sleep(0.9)
        for reader in world.living:
            assert await reader.sql("SELECT value FROM promql('a', 10)") == [(number,)]


@pytest.mark.parametrize("setting", [", refresh_interval = 0", pytest.param("", marks=pytest.mark.long)])
def test_every_copy_has_a_sample_a_second_after_its_acknowledgement(setting: str) -> None:
    run_scenario(partial(_write_and_query, setting=setting), nodes=2)


async def _ask_every_node_for_warnings(world: World) -> None:
    node = find_master(world)
    layout = "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)"
    await node.sql(f"CREATE TABLE prometheus.samples ({_COLUMNS}) {layout}")
    await node.sql("INSERT INTO prometheus.samples VALUES (0, 'a', {}, 1, 5, false), (1, 'a', {}, 1, 7, false)")
    await node.sql("REFRESH TABLE prometheus.samples")
    await node.sql("CREATE VIEW top.samples AS SELECT * FROM prometheus.samples ORDER BY value DESC LIMIT 1")
    for reader, schema in product(world.living, ("prometheus", "top")):
        session = Session(reader.statements.for_sessions, user="crate", aborts_transactions=False)
        # One warning arises where the samples are, and one where the parts are combined.
        query = "quantile_over_time(2, a[1m]) * histogram_quantile(0.5, a) or a"
        compiled = await session.compile(f"SELECT value FROM promql('{query}', 10, schema => '{schema}')")
        result = await session.execute(compiled, ())
        assert await collect_rows(result) == [(7,)]
        session.finish()
        assert ["quantile value" in one for one in sorted(result.notices + result.warnings)] == [False, True]


def test_warnings_reach_the_client_if_one_other_node_has_all_samples() -> None:
    run_scenario(_ask_every_node_for_warnings, nodes=2)


async def _query_many_hours(world: World) -> None:
    node = find_master(world)
    await node.sql(f"CREATE TABLE prometheus.samples ({_COLUMNS}{_LAYOUTS['hours']} WITH (number_of_replicas = 0)")
    rows = ", ".join(f"({hour * _HOUR}, 'a', 1, 1)" for hour in range(3))
    await node.sql(f'INSERT INTO prometheus.samples ("time", metric, series_id, value) VALUES {rows}')
    await wait_all_started(world)
    checks = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trio.from_thread, "check_cancelled", lambda: checks.append(None))
        await node.sql("SELECT * FROM promql('a', 0, '1970-01-10', '1h')")
    assert len(checks) > 9 * 24


def test_the_search_for_windows_across_partitions_can_be_cancelled() -> None:
    run_scenario(_query_many_hours, nodes=3)

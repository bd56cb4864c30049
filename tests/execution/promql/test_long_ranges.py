"""A long range, which is streamed, thinned and read from summaries, gets the answers that all its samples give.

The reference is the same query on the same nodes, while no range counts as long.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

import numpy as np
import pytest

from cratepy.functions.promql import thinning
from cratepy.functions.promql.series import STALE
from cratepy.storage.chunks import packing
from cratepy.storage.chunks.unpacked_chunks import UnpackedChunks
from cratepy.storage.series import run_samples, streamed_rows
from cratepy.storage.series.overlaps import find_own_periods
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, TEXT, array_of
from tests import effort
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World

_MINUTE: Final = 60_000
_HOUR: Final = 60 * _MINUTE
_DAY: Final = 24 * _HOUR
#: The samples cover the last two days of a month and the first two of the next.
_START: Final = 29 * _DAY
_END: Final = 33 * _DAY
_CREATE: Final = """CREATE TABLE prometheus.samples (
    time timestamptz(6), metric text, labels object, series_id bigint, value double, is_stale boolean,
    part timestamptz GENERATED ALWAYS AS date_trunc('month', time), PRIMARY KEY (series_id, time, part)
) CLUSTERED BY (series_id) INTO {shards} SHARDS PARTITIONED BY (part)
WITH (sort_key = 'metric, series_id, time', number_of_replicas = 0, codec = 'best_compression')"""
#: A row has its time, its series, its value and whether it is a marker.
_Row = tuple[int, int, float | None, bool]


@pytest.fixture(autouse=True)
def counts(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Give short stretches summaries, and count those that are used, the unpacked rows and the refused merges."""
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 128)
    monkeypatch.setattr(limits, "SUMMARY_ROWS_MIN", 4)
    monkeypatch.setattr(limits, "SUMMARY_BYTES_SHARE", 100)
    monkeypatch.setattr(limits, "LONG_SERIES_SAMPLES", 50)
    monkeypatch.setattr(limits, "LONG_RANGE_CACHE_SHARE", 0)
    counted = Counter[str]()

    def watch(module: Any, name: str, key: str, measure: Any) -> None:
        function = getattr(module, name)

        def watched(*arguments: Any, **options: Any) -> Any:
            result = function(*arguments, **options)
            counted[key] += measure(result)
            return result

        monkeypatch.setattr(module, name, watched)

    watch(run_samples, "place_stand_ins", "summaries", lambda placed: len(placed[0]) // thinning.STAND_INS)
    watch(run_samples, "_read_streamed", "rows", lambda rows: len(rows.times))
    watch(run_samples, "drop_final_markers", "final markers", lambda _: 1)
    watch(run_samples.ThinningReader, "read", "kept", lambda samples: 0 if samples is None else len(samples.times))
    watch(packing, "unpack_numbers", "unpacked", len)
    watch(streamed_rows, "unpack_small_steps", "steps", lambda steps: steps is not None)
    watch(thinning, "_can_merge", "merges", bool)
    watch(thinning, "_can_merge", "refusals", lambda can_merge: not can_merge)
    watch(UnpackedChunks, "get", "cached chunks", lambda _: 1)
    return counted


def _draw_series(chance: random.Random, number: int) -> Iterator[_Row]:
    """Yield a counter with resets, a gauge around 0 or a counter of tenths. Later series also have odd values."""
    value = 0.0
    trouble = 0.01 if number > 2 else 0
    for time in range(_START + chance.choice((0, 0, _DAY)), _END - chance.choice((0, 0, _DAY)), 20 * _MINUTE):
        value += (chance.randrange(9), chance.randrange(-5, 6), chance.randrange(30) / 10)[number % 3]
        if chance.random() < 0.04:
            value = chance.randrange(3)
        odd_value = chance.choice((math.nan, math.nan, math.inf, 1e300, None))
        jitter = chance.randrange(number % 2 * 500 + 1)
        yield time + jitter, number, odd_value if chance.random() < trouble else value, chance.random() < trouble


async def _insert(node: Process, rows: list[_Row], id_offset: int = 0) -> None:
    times, numbers, values, markers = map(list, zip(*rows, strict=True))
    texts = [None if value is None else str(value).replace("inf", "Infinity").replace("nan", "NaN") for value in values]
    await node.sql(
        f"INSERT INTO prometheus.samples (time, metric, labels, series_id, value, is_stale) "
        f"SELECT at, 'a', {{pod = 'p' || number}}, number + {id_offset}, value::double, is_stale "
        "FROM unnest($1, $2, $3, $4) AS given (at, number, value, is_stale)",
        (times, numbers, texts, markers),
        tuple(map(array_of, (BIGINT, BIGINT, TEXT, BOOLEAN))),
    )
    await node.sql("REFRESH TABLE prometheus.samples")


async def _load(world: World, rows: list[_Row]) -> Process:
    node = find_master(world)
    await node.sql(_CREATE.format(shards=min(len(world.living), 2)))
    await _insert(node, sorted(rows, key=lambda row: row[0]))
    await node.sql("OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = 1)")
    await wait_all_started(world)
    return node


async def _compare(node: Process, query: str, start: int = _END, step_minutes: int = 1) -> None:
    text = f"SELECT labels['pod'], time, value FROM promql('{query}', {start}, {_END}, '{step_minutes}m')"
    found = await node.sql(text)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "LONG_RANGE_CACHE_SHARE", 1)
        assert repr(await node.sql(text)) == repr(found), f"with cached stretches: {text}"
        patch.setattr(limits, "LONG_SERIES_SAMPLES", math.inf)
        wanted = await node.sql(text)
    assert wanted, text
    assert [row[:2] for row in found] == [row[:2] for row in wanted], text
    assert [row[2] for row in found] == pytest.approx([row[2] for row in wanted], rel=1e-13, nan_ok=True), text


async def _compare_random_queries(world: World, *, seed: int) -> None:
    chance = random.Random(seed)
    rows = [row for number in range(9) for row in _draw_series(chance, number)]
    late = [rows.pop(chance.randrange(len(rows))) for _ in range(5)]
    # In some series, the later run begins a few hours before the earlier one ends.
    for number in (1, 3, 8):
        cut = _END - _DAY - chance.randrange(_DAY)
        late += [row for row in rows if row[1] == number and row[0] + chance.randrange(5 * _HOUR) > cut]
    late_keys = {row[:2] for row in late}
    node = await _load(world, [row for row in rows if row[:2] not in late_keys])
    await _insert(node, late)
    await node.sql(f"DELETE FROM prometheus.samples WHERE series_id = 4 AND time::bigint % {7 * _HOUR} < {_HOUR}")
    await node.sql("REFRESH TABLE prometheus.samples")
    for function in (*thinning.NEEDS, "changes"):
        await _compare(node, f"{function}(a[{chance.randrange(80, 100)}h])")
        window = f"a[{chance.choice((1, 9, 50))}h]{chance.choice(('', '', ' offset 70m'))}"
        await _compare(node, f"{function}({window})", _START, chance.choice((200, 433, 2000)))
    for query in ("a", "timestamp(a)", "max_over_time(rate(a[5h])[3d:7h])", f"increase(a[3d] @ {_END // 1000})"):
        await _compare(node, query, _START + _MINUTE, chance.choice((200, 2000)))


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=9))
def test_every_function_agrees_with_all_samples(
    nodes: int, seed: int, counts: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PROMQL_CHUNK_VALUES", (60, 500_000, 300)[seed % 3])
    run_scenario(partial(_compare_random_queries, seed=seed), seed=seed, nodes=nodes)
    assert counts["summaries"]
    assert counts["rows"]
    assert not counts["refusals"]


def _list_counters() -> list[_Row]:
    """Return counters that are reset every 50 hours."""
    times = range(_START, _END, 10 * _MINUTE)
    return [(time, number, float(time % (50 * _HOUR) + number), False) for number in range(3) for time in times]


def test_a_window_unpacks_only_the_stretches_at_its_edges_and_caches_none(counts: Counter[str]) -> None:
    async def scenario(world: World) -> None:
        node = await _load(world, _list_counters())
        await node.sql(f"SELECT * FROM promql('count_over_time(a[5d])', {_END})")  # This caches the labels.
        assert counts["rows"] < 10, "only stretches that are too short for a summary"
        counts.clear()
        await node.sql(f"SELECT * FROM promql('increase(a[95h])', {_END})")
        assert 0 < counts["rows"] < 3 * limits.SEGMENT_BLOCK_ROWS
        await node.sql(f"SELECT * FROM promql('stddev_over_time(a[95h])', {_END})")
        assert counts["cached chunks"] == 0
        await _compare(node, "increase(a[95h])")
        assert counts["cached chunks"] > 0

    run_scenario(scenario, nodes=1)


def test_runs_that_overlap_a_little_are_thinned_elsewhere(counts: Counter[str]) -> None:
    async def scenario(world: World) -> None:
        rows = [row for row in _list_counters() if row[1] == 0]
        node = await _load(world, rows[:380] + rows[380:390:2])
        await _insert(node, rows[381:390:2] + rows[390:])
        assert await node.sql(f"SELECT value FROM promql('count_over_time(a[5d])', {_END})") == [(len(rows),)]
        assert 8 < counts["kept"] < 40

    run_scenario(scenario, nodes=1)


@pytest.mark.parametrize("seed", range(20))
def test_an_own_period_has_no_time_of_another_run_of_its_series(seed: int) -> None:
    chance = np.random.default_rng(seed)
    series = chance.integers(-1, 4, 20)
    firsts = chance.integers(-30, 30, 20)
    lasts = firsts + chance.integers(0, 15, 20)
    own = find_own_periods(series, firsts, lasts)
    times = [set(range(first, last + 1)) for first, last in zip(firsts, lasts, strict=True)]
    for run in range(20):
        others = set().union(*(times[other] for other in range(20) if other != run and series[other] == series[run]))
        assert set(range(own.first_times[run], own.last_times[run] + 1)) <= times[run] - others
        assert own.equal(firsts, lasts)[run] == others.isdisjoint(times[run])


def test_a_small_panel_is_unpacked_once_and_a_large_one_each_time(
    counts: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_024)
    monkeypatch.setattr(limits, "COLUMN_CACHE_BYTES_MAX", limits.MIB)
    monkeypatch.setattr(limits, "LONG_RANGE_CACHE_SHARE", 16_000 / limits.COLUMN_CACHE_BYTES_MAX)  # One series fits.

    async def scenario(world: World) -> None:
        node = await _load(world, _list_counters())

        async def count_unpacked(selector: str, shift: int) -> int:
            counts.clear()
            assert await node.sql(
                f"SELECT * FROM promql('rate({selector}[1h])', {_START + shift}, {_END - shift}, '1h')"
            )
            return counts["unpacked"]

        assert await count_unpacked('a{pod="p1"}', 3 * _HOUR) > 500
        for _ in range(3):
            assert await count_unpacked("a", 0) > 1_500
        assert await count_unpacked('a{pod="p1"}', 2 * _HOUR) == 0

    run_scenario(scenario, nodes=1)


@pytest.mark.parametrize(("interval_us", "tick_us"), [(15 * 10**6, 1_000), (15 * 10**6, 1), (600 * 10**6, 20_000)])
def test_jittered_times_are_exact(
    interval_us: int, tick_us: int, counts: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_024)
    chance = random.Random(0)
    rows = [
        (_START * 1000 + 7 + scrape * interval_us + chance.randrange(200) * tick_us, number)
        for number, count in enumerate((700, 1, 900, 1_500))
        for scrape in range(count)
    ]

    async def scenario(world: World) -> None:
        node = find_master(world)
        await node.sql(_CREATE.format(shards=1))
        texts = [(datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time)).isoformat() for time, _ in rows]
        await node.sql(
            "INSERT INTO prometheus.samples (time, metric, labels, series_id, value) "
            "SELECT at::timestamptz(6), 'a', {pod = 'p' || number}, number, 1 FROM unnest($1, $2) AS t (at, number)",
            (texts, [number for _, number in rows]),
            (array_of(TEXT), array_of(BIGINT)),
        )
        await node.sql("OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = 1)")
        end = _START + 1_300 * interval_us // 1000
        for start in (_START - 1, _START + 100 * interval_us // 1000):
            found = await node.sql(f"SELECT labels['pod'], time::bigint FROM promql('a[{end - start}ms]', {end})")
            assert found == [(f"p{number}", time // 1000) for time, number in rows if start < time // 1000 <= end]
        assert counts["steps"]

    run_scenario(scenario, nodes=1)


def test_a_series_that_has_ended_is_read_from_its_summaries(counts: Counter[str]) -> None:
    async def scenario(world: World) -> None:
        node = find_master(world)
        await node.sql(_CREATE.format(shards=1))
        rows = [row for row in _list_counters() if row[1] or row[0] < _END - 10 * _HOUR]
        rows.append((_END - 10 * _HOUR - 9 * _MINUTE, 0, float(STALE), True))
        await node.sql(
            "INSERT INTO prometheus.samples (time, metric, labels, series_id, value, is_stale) "
            "SELECT at, 'a', {pod = 'p' || number}, number, value, is_stale "
            "FROM unnest($1, $2, $3, $4) AS given (at, number, value, is_stale)",
            tuple(map(list, zip(*sorted(rows), strict=True))),
            tuple(map(array_of, (BIGINT, BIGINT, DOUBLE, BOOLEAN))),
        )
        await node.sql("OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = 1)")
        await node.sql(f"SELECT * FROM promql('increase(a[5d])', {_END})")
        assert counts["final markers"] == 1
        assert counts["rows"] < 10, "only stretches that are too short for a summary"
        for function in thinning.NEEDS:
            await _compare(node, f"{function}(a[5d])")
        await _compare(node, "a", _START - 10 * _HOUR - 8 * _MINUTE, 2 * 24 * 60)

    run_scenario(scenario, nodes=1)


def test_nodes_send_thinned_samples_unless_two_have_the_same_series(counts: Counter[str]) -> None:
    async def scenario(world: World) -> None:
        node = await _load(world, _list_counters())
        for function in ("increase", "sum_over_time"):
            await _compare(node, f"{function}(a[60h])", _START, 700)
        assert counts["merges"] == 4
        await _insert(node, _list_counters()[::97], id_offset=10)
        for function in ("increase", "count_over_time"):
            await _compare(node, f"{function}(a[4d])")
        assert counts["refusals"] == 4

    run_scenario(scenario, nodes=3)


@pytest.mark.parametrize("chunk_values", [100, 500_000])
def test_the_first_sample_of_a_millisecond_counts_in_a_query_of_any_size(
    chunk_values: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PROMQL_CHUNK_VALUES", chunk_values)

    async def scenario(world: World) -> None:
        node = await _load(world, [(_END - second * 1000, 0, 1.0, False) for second in range(1, 201)])
        for microseconds in (100, 200):
            await node.sql(
                "INSERT INTO prometheus.samples (time, metric, labels, series_id, value) "
                f"SELECT time + INTERVAL '{microseconds} microseconds', metric, labels, series_id, 1000 "
                "FROM prometheus.samples WHERE value = 1"
            )
        await node.sql("OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = 1)")
        assert await node.sql("SELECT count(*) FROM prometheus.samples") == [(600,)]
        for window, total in (("1h", 200), ("3d", 200), ("159s", 158)):
            found = await node.sql(f"SELECT value FROM promql('sum_over_time(a[{window}])', {_END})")
            assert found == [(total,)], window

    run_scenario(scenario, nodes=1)


def test_points_of_otlp_that_were_stored_without_flags_use_summaries(counts: Counter[str]) -> None:
    async def scenario(world: World) -> None:
        node = find_master(world)
        await node.sql(
            "CREATE TABLE otel.metrics (time timestamptz(6), metric text, kind text, attributes object, "
            "series_id bigint, value double, PRIMARY KEY (series_id, time)) "
            "CLUSTERED INTO 1 SHARDS WITH (sort_key = 'metric, series_id, time')"
        )
        await node.sql(
            "INSERT INTO otel.metrics SELECT at, 'a', 'gauge', {pod = 'p'}, 1, 2 "
            f"FROM generate_series({_START + _HOUR}, {_END}, {_HOUR}) AS given (at)"
        )
        await node.sql("OPTIMIZE TABLE otel.metrics WITH (max_num_segments = 1)")
        query = f"SELECT value FROM promql('sum_over_time(a[5d])', {_END})"
        await node.sql("ALTER TABLE otel.metrics ADD COLUMN flags bigint")
        assert await node.sql(query) == [(192,)]
        assert counts["summaries"]
        await node.sql("ALTER TABLE otel.metrics DROP COLUMN flags")
        await node.sql("ALTER TABLE otel.metrics ADD COLUMN flags bigint DEFAULT 1")
        assert await node.sql(query) == [], "each point now is a staleness marker"

    run_scenario(scenario, nodes=1)


def test_an_inferred_column_that_is_not_read_leaves_the_summaries_in_use(counts: Counter[str]) -> None:
    async def scenario(world: World) -> None:
        node = await _load(world, _list_counters())
        await node.sql("ALTER TABLE prometheus.samples SET (column_policy = 'dynamic')")
        await node.sql(
            "INSERT INTO prometheus.samples (time, metric, labels, series_id, value, quality) "
            f"VALUES ({_START}, 'a', {{pod = 'p9'}}, 9, 1, 0.5::double)"
        )
        await node.sql("REFRESH TABLE prometheus.samples")
        await _compare(node, "sum_over_time(a[5d])")
        assert counts["summaries"]

    run_scenario(scenario, nodes=1)

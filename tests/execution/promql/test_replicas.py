"""Tests that the series of a pair of Prometheus servers count once, whichever of the servers stops."""

from __future__ import annotations

import math
import random
from collections.abc import Mapping

import numpy as np
import pytest

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.replicas import join_replicas
from cratepy.functions.promql.series import Context, samples_from_rows
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World

#: The values of a series by their times. None is a staleness marker.
Points = Mapping[int, float | None]


def join(*copies: Points, is_counter: bool = False) -> Points:
    """Join the copies of a series. Three equal series are joined at once, and none may affect its neighbours."""
    sets = [{"host": host, "replica": str(n)} for n in reversed(range(len(copies))) for host in "xyz"]
    rows = [(row, at, value) for row, labels in enumerate(sets) for at, value in copies[int(labels["replica"])].items()]
    numbers, times, values = np.array(rows, float).reshape(-1, 3).T.copy()
    given = samples_from_rows(
        label_sets.from_dicts(sets), numbers.astype(int), times.astype(int), values, values != values
    )
    joined = join_replicas(given, ["replica"], Context(), is_counter=is_counter)
    assert label_sets.to_dicts(joined.labels) == [{"host": host} for host in "xyz"]
    points = [(at, None if math.isnan(v) else v) for at, v in zip(joined.times.tolist(), joined.values, strict=True)]
    first = points[: joined.offsets[1]]
    assert points == sorted(dict(first).items()) * 3
    return dict(first)


def test_the_other_copy_only_fills_gaps() -> None:
    other = dict.fromkeys(range(4, 80, 10), 2)
    assert join({0: 1, 10: 1, 60: 1, 70: 1}, other) == {0: 1, 10: 1, 24: 2, 34: 2, 44: 2, 60: 1, 70: 1}
    assert join({}, other) == join(other) == join({}, {}, other) == other
    assert join({5: 1}, {7: 2}) == {5: 1}
    assert join({}, {}) == {}


def test_a_series_ends_when_no_server_has_it() -> None:
    assert join({0: 1, 10: None}, {4: 2, 14: 2, 24: None}) == {0: 1, 14: 2, 24: None}
    assert join({0: 1, 10: 1, 20: None}, {4: 2, 14: None}) == {0: 1, 10: 1, 20: None}
    assert join({0: 1}, {24: 2, 34: 2, 44: None}) == {0: 1, 24: 2, 34: 2, 44: None}
    assert join({0: 1, 10: None}, {0: 2, 10: None}) == {0: 1, 10: None}
    assert join({0: 1, 10: None}, {10: 2, 20: 2}) == {0: 1, 10: 2, 20: 2}


def test_only_a_real_reset_remains_where_the_copy_changes() -> None:
    assert join({0: 50, 10: 60}, {4: 30, 14: 40, 24: 55, 34: 70}, is_counter=True) == {0: 50, 10: 60, 24: 60, 34: 70}
    assert join({0: 50, 10: 60}, {4: 54, 14: 1, 24: 11}, is_counter=True) == {0: 50, 10: 60, 24: 11}
    assert join({0: 50, 10: 60}, {94: 1, 104: 11}, is_counter=True) == {0: 50, 10: 60, 94: 1, 104: 11}


def test_random_outages_and_lags_make_no_reset() -> None:
    draw = random.Random(1)
    for _ in range(60):
        copies = []
        for number in range(draw.randint(2, 5)):
            lag, stop = draw.randrange(40), draw.randrange(400)
            outage = range(stop, stop + draw.randrange(200) * bool(number))
            copies.append({at: 50 + at - lag for at in range(draw.randrange(10), 500, 10) if at not in outage})
        draw.shuffle(copies)
        joined = join(*copies, is_counter=True)
        assert list(joined.values()) == sorted(joined.values()), copies
        assert 44 <= len(joined) <= 50


async def _query_a_pair(world: World) -> None:
    node = find_master(world)
    await node.sql(
        'CREATE TABLE prometheus.samples ("time" TIMESTAMPTZ(6), metric TEXT, labels OBJECT, series_id BIGINT, '
        'value DOUBLE, is_stale BOOLEAN, PRIMARY KEY (series_id, "time")) CLUSTERED BY (series_id) INTO 3 SHARDS '
        "WITH (number_of_replicas = 0)"
    )
    # The server a is away from the 10th minute to the 20th, and b stops for good in the 25th.
    seconds = {"a": [*range(0, 600, 30), *range(1200, 2400, 30)], "b": range(11, 1500, 30)}
    rows = [
        f"({at * 1000}, 'c', {{copy = '{copy}', host = 'h{host}'}}, {host * 200 + ord(copy)}, {1000 + at}, false)"
        for copy, times in seconds.items()
        for host in range(5)
        for at in times
    ]
    await node.sql("INSERT INTO prometheus.samples VALUES " + ", ".join(rows))
    await node.sql("REFRESH TABLE prometheus.samples")
    await wait_all_started(world)

    async def ask(query: str) -> set[float]:
        found = await world.living[-1].sql(f"SELECT value FROM promql('{query}', 300000, 2340000, '1m')")
        assert len(found) == 35
        return {round(value, 6) for (value,) in found}

    assert await ask("count(c)") == {5, 10}
    await node.sql("""SET GLOBAL "promql.replica_label" = 'copy'""")
    assert await ask("count(c)") == await ask("count by (copy) (c / c)") == {5}
    assert all(4.5 < rate <= 5 for rate in await ask("sum(rate(c[5m]))"))
    assert await ask("sum(resets(c[1h]))") == {0}
    assert await ask("max(count_over_time(c[5m]))") == {9, 10}
    assert max(await ask("max(time() - timestamp(c))")) < 60
    assert await node.sql("SELECT count(*) FROM promql('c[5m]', 300000)") == [(50,)]
    assert await ask('count(c{copy!=""})') == {5, 10}
    await node.sql('RESET GLOBAL "promql.replica_label"')
    assert await ask("count(c)") == {5, 10}


@pytest.mark.parametrize("nodes", [1, 3])
def test_queries_count_each_series_once(nodes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROMQL_CHUNK_VALUES", 150)
    monkeypatch.setattr(limits, "PROMQL_CHUNK_SAMPLES", 150)
    run_scenario(_query_a_pair, nodes=nodes)

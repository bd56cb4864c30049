"""Checks that reading partitions in rounds changes no result, and that the newest rows cost the same in any period."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path
from typing import Any, Final

import pytest

from cratepy.errors import CrateError
from cratepy.storage.shard import Shard
from tests import effort
from tests.execution.scan.test_series_filters import connect
from tests.simulation.nodes.scripts import LocalNode, run_local_script

_DAY_MS: Final = 86_400_000
CREATE: Final = """CREATE TABLE {table} (
    time timestamptz, n int, service text, body text {index},
    day timestamptz GENERATED ALWAYS AS date_trunc({unit}, time)
) PARTITIONED BY ({partitions}) CLUSTERED INTO {shards} SHARDS WITH (number_of_replicas = 0)"""
#: The days count back from the 400th, and each has ``rows`` rows.
INSERT: Final = f"""INSERT INTO {{table}} (time, n, service, body)
SELECT (400 - d)::bigint * {_DAY_MS} + r * {_DAY_MS} / {{rows}}, d * {{rows}} + r, 's' || r % 2, 'cache miss ' || r % 3
FROM generate_series(0, {{days}} - 1) AS days (d), generate_series(0::bigint, {{rows}} - 1) AS rows (r)"""
NEWEST: Final = tuple(
    f"SELECT n, body FROM {{}} WHERE {condition} ORDER BY time DESC LIMIT 100"
    for condition in ("true", "match(body, 'cache') AND service = 's1'", "service = 's0'", "body LIKE '%ss 1%'")
)
_CONDITIONS: Final = ("true", "service = 's1'", "n % 17 = 0", "n < 0", f"time < {395 * _DAY_MS}", "n > 30")
_ORDERS: Final = ("time DESC, n", "time, n", "time DESC NULLS LAST, n", "time NULLS FIRST, n DESC", "day DESC, n", "n")
_QUERIES: Final = (
    "SELECT n, time FROM {}",
    "SELECT 1000 / (n + 9), service FROM {}",
    "SELECT n FROM (SELECT * FROM {}) AS first ORDER BY n LIMIT 5",
    "SELECT n FROM (SELECT * FROM {}) AS first WHERE n % 2 = 0 ORDER BY n",
    "SELECT count(*), sum(n) FROM (SELECT * FROM {}) AS first",
    "SELECT (SELECT max(n) FROM logs) - n FROM {}",
)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=24))
def test_rounds_keep_the_results_of_sql(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    unit = "'day', 'America/Havana'" if seed % 4 == 3 else "'day'"

    async def script(node: LocalNode) -> None:
        run, partitions = connect(node), ("day", "service, day")[seed % 2]
        await run(CREATE.format(table="logs", index="", unit=unit, partitions=partitions, shards=1))
        await run(INSERT.format(table="logs", days=9, rows=6))
        await run("INSERT INTO logs (n, service) VALUES (-1, 's1'), (-2, 's1')")
        await run("REFRESH TABLE logs")
        for _ in range(effort.choose(short=40, long=200)):
            limit = f"LIMIT {chance.choice((0, 1, 6, 7, 20, 99))} OFFSET {chance.choice((0, 0, 0, 2, 13))}"
            rest = f"logs WHERE {chance.choice(_CONDITIONS)} ORDER BY {chance.choice(_ORDERS)} {limit}"
            sql = chance.choice(_QUERIES[:1] * 4 + _QUERIES).format(rest)
            await run("SET closed_access_paths = 'leading_rows'")
            wanted = await run(sql)
            await run(f"SET closed_access_paths = '{chance.choice(('', 'short_fragments'))}'")
            assert [await run(sql), await run(sql)] == [wanted, wanted], sql
        await run("SET closed_access_paths = ''")
        # The row with n = 8 is in the second day, but not among the first seven.
        assert len(await run("SELECT 1 / (n - 8) FROM logs WHERE n >= 0 ORDER BY time DESC LIMIT 7")) == 7
        with pytest.raises(CrateError, match="by zero"):
            await run("SELECT 1 / (n - 8) FROM logs WHERE n >= 0 ORDER BY time DESC LIMIT 10")

    run_local_script(script, tmp_path)


def test_days_of_a_time_zone_are_read_together_where_clocks_go_back_over_midnight(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        run, unit = connect(node), "'day', 'America/St_Johns'"
        await run(CREATE.format(table="logs", index="", unit=unit, partitions="day", shards=1))
        # At 02:31 UTC, clocks went from 00:01 back to 23:01.
        times = ["10-31 02:30:30", "10-31 02:45:00", *(f"10-{day} 12:00:00" for day in range(10, 15))]
        rows = ", ".join(f"('2004-{time}Z', {n})" for n, time in enumerate(times))
        await run(f"INSERT INTO logs (time, n) VALUES {rows}")
        await run("REFRESH TABLE logs")
        assert await run("SELECT count(DISTINCT day) FROM logs") == [(7,)]
        query = "SELECT n FROM logs ORDER BY time DESC LIMIT {}"
        assert [await run(query.format(count)) for count in (1, 3)] == [[(1,)], [(1,), (0,), (6,)]]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("unit", ["'day'", "'day', 'Atlantic/Reykjavik'"])
def test_the_newest_rows_touch_as_many_shards_in_a_year_as_in_a_day(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unit: str
) -> None:
    touched: Counter[Shard] = Counter()
    prepare = Shard.prepare_for_search

    def count(shard: Shard) -> Any:
        touched[shard] += 1
        return prepare(shard)

    async def script(node: LocalNode) -> None:
        run, index = connect(node), "INDEX USING fulltext"
        for table, days in (("short", 1), ("long", effort.choose(short=8, long=365))):
            await run(CREATE.format(table=table, index=index, unit=unit, partitions="day", shards=1))
            await run(INSERT.format(table=table, days=days, rows=300))
            await run(f"REFRESH TABLE {table}")
        monkeypatch.setattr(Shard, "prepare_for_search", count)
        for sql in NEWEST * 2:
            found = []
            for table in ("short", "long"):
                touched.clear()
                found.append((await run(sql.format(table)), len(touched)))
            assert found[0] == found[1], sql
            assert (len(found[0][0]), found[0][1]) == (100, 1)

    run_local_script(script, tmp_path)

"""Checks through SQL that filters of blocks change no result, and that finding one id reads few blocks."""

from __future__ import annotations

import random
import re
from pathlib import Path
from typing import Any, Final

import pytest

from tests import effort
from tests.execution.scan.test_series_filters import Run, connect
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script

_CREATE: Final = """CREATE TABLE events (
    n int, trace text, short varchar(8), padded character(12), device uuid, address ip, user_id int,
    body text INDEX USING fulltext, o object AS (free object(ignored)), free object(ignored)
) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic', refresh_interval = 0)"""
_INSERT: Final = """INSERT INTO events (n, trace, short, padded, device, address, user_id, body, free, o)
SELECT n, md5((n / 2)::text), left(md5(n::text), 8), left(md5(n::text), 8), md5(n::text)::uuid,
    ('10.0.' || n * 37 % 251 || '.' || n % 241)::ip, nullif(n * 7919 % 100003, 0), 'word ' || n % 3,
    {{a = {{b = 'é"' || n}}, user_id = n * 7919 % 100003, odd = n % 2 = 0, half = n + 0.5, list = ['x' || n],
      objects = [{{b = 'y' || n}}], json = '{{"b":"z' || n || '"}}'}},
    {{"user.id" = 'u' || n * 7919 % 100003, order_id = n * 104729::bigint % 1000003, free = {{k = 'k' || n}}}}
FROM generate_series({}, {}) AS numbers (n)"""
#: Each is true in a few rows. ``{n}`` is a row's number, and the others are its values.
_SELECTIVE: Final = (
    "trace = '{trace}'",
    "trace IN ('{trace}', '8', NULL)",
    "(trace = '{trace}' OR trace = '8')",
    "trace LIKE '{trace}'",
    "short = '{short}'",
    "device = upper('{device}')::uuid",
    "address = '{address}'",
    "user_id = {user_id}",
    "user_id = {user_id}.0",
    "user_id = ANY([{user_id}, 5000000000])",
    "o['user.id'] = 'u{user_id}'",
    "free['a']['b'] = 'é\"{n}'",
    "free['a']['b'] IN ('é\"{n}', 'none')",
    "search(body, 'free.a.b:é\"{n}')",
    "o['free']['k'] = 'k{n}'",
    "o['order_id'] = {n} * 104729::bigint % 1000003",
)
_OTHERS: Final = (
    "trace <> '{trace}'",
    "free['user_id'] = '{user_id}'",
    "free['user_id'] = {user_id}",
    "free['odd'] = 'true'",
    "free['half'] = '{n}.5'",
    "free['list']::text = '[\"x{n}\"]'",
    "try_cast(free['list'][1] AS text) = 'x{n}'",
    "try_cast(free['objects']['b'] AS text) = 'y{n}'",
    "try_cast(free['json']['b'] AS text) = 'z{n}'",
    "o['free']['k']::varchar(2) = 'k1'",
    "o['free']['k'] <> 'k{n}'",
    "(o['free']['k'] = 'k{n}' OR free['a']['b'] = 'é\"9')",
    "(o['free']['k'] = 'k{n}' OR n = 7)",
    "NOT trace IN ('{trace}', NULL)",
    "upper(trace) = upper('{trace}')",
    "trace::varchar(8) = left('{trace}', 8)",
    "short = '{short} '",
    "padded = '{short}'",
    "user_id = {user_id}.5",
    "user_id::text = '{user_id}'",
    "(user_id = {user_id} OR user_id IS NULL)",
    "(user_id = {user_id} OR n = 7)",
    "match(body, 'word') AND o['free']['k'] = 'k{n}'",
    "match(body, 'word') AND trace = '{trace}'",
)
_CHANGES: Final = (
    "DELETE FROM events WHERE n % 7 = 3",
    "INSERT INTO events (n, o) VALUES (-1, {order_id = 0.5})",
    "ALTER TABLE events RENAME COLUMN short TO other; ALTER TABLE events ADD COLUMN short text DEFAULT 'x'",
    "UPDATE events SET trace = md5(n::text) WHERE n % 5 = 0",
    "OPTIMIZE TABLE events WITH (max_num_segments = 1)",
)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 128)


async def load(run: Run, first: int, last: int) -> None:
    await run(_INSERT.format(first, last))
    await run("OPTIMIZE TABLE events WITH (max_num_segments = 1)")


async def read_row(run: Run, number: int) -> dict[str, Any]:
    names = ("n", "trace", "short", "device", "address", "user_id")
    condition = f"n >= {number} AND user_id IS NOT NULL"
    (row,) = await run(f"SELECT {', '.join(names)} FROM events WHERE {condition} ORDER BY n LIMIT 1")
    return dict(zip(names, row, strict=True))


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_filters_keep_the_results_of_sql(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)

    async def script(node: LocalNode) -> None:
        await (run := connect(node))(_CREATE)
        await load(run, 0, 700)
        for change in ("SELECT 1", *_CHANGES):
            for statement in (*change.split("; "), "REFRESH TABLE events"):
                await run(statement)
            row = await read_row(run, chance.randrange(690))
            for condition in (*_SELECTIVE, *_OTHERS):
                sql = f"SELECT count(*), sum(n) FROM events WHERE {condition.format(**row)}"
                await run("SET closed_access_paths = 'block_statistics, row_selection'")
                wanted = await run(sql)
                await run("SET closed_access_paths = ''")
                assert await run(sql) == wanted, sql
                assert wanted[0][0] or condition in _OTHERS, sql

    run_local_script(script, tmp_path)


def test_one_id_costs_about_as_many_blocks_among_ten_times_the_rows(tmp_path: Path) -> None:
    async def count_blocks(run: Run, condition: str) -> int:
        plan = await run(f"EXPLAIN ANALYZE SELECT n FROM events WHERE {condition}")
        return int(re.findall(r"block_statistics: taken \(rows=\d+, blocks=(\d+)", str(plan))[0])

    async def script(node: LocalNode) -> None:
        await (run := connect(node))(_CREATE)
        counts = []
        for first, last in ((0, 639), (640, 6399)):
            await load(run, first, last)
            rows = [await read_row(run, number) for number in (5, 300, 600)]
            counts.append([sum([await count_blocks(run, one.format(**row)) for row in rows]) for one in _SELECTIVE])
        assert max(counts[0]) <= 4
        assert counts[1][0] == 3
        assert max(counts[1]) <= 3 * 3

    run_local_script(script, tmp_path)

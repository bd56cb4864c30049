"""Compares queries on the keys of repeated and varying objects with the same queries on ordinary columns."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any

import pytest
import trio

from tests import effort
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

KEYS = "host TEXT, n BIGINT, x DOUBLE PRECISION, ok BOOLEAN, at TIMESTAMPTZ, absent TEXT"
QUERIES = (
    "SELECT {host}, count(*), sum({n}), min({x}), max({at}) FROM {t} GROUP BY 1 ORDER BY 1",
    "SELECT {ok}, {n}, {absent}, count({host}) FROM {t} GROUP BY 1, 2, 3 ORDER BY 1, 2",
    "SELECT id FROM {t} WHERE {host} IN ('h1', 'h9') AND {n} >= 1 ORDER BY id",
    "SELECT count(*) FROM {t} WHERE {host} LIKE 'h%2' OR {x} < 0.5 OR {ok}",
    "SELECT count(*) FROM {t} WHERE {host} IS NULL AND {absent} IS NULL",
    "SELECT count(*) FROM {t} WHERE {absent} = 'h1' OR {n} > 99",
    "SELECT {x}, {host}, id FROM {t} ORDER BY 1 DESC, 3 LIMIT 3",
    "SELECT DISTINCT ON ({host}) {host}, id FROM {t} ORDER BY {host}, id DESC",
    "SELECT date_trunc('day', {at}), count(DISTINCT {host}) FROM {t} GROUP BY 1 ORDER BY 1",
)


def random_object(rng: random.Random) -> dict[str, Any]:
    values = {
        "host": f"h{rng.randrange(4)}",
        "n": rng.randrange(4),
        "x": rng.randrange(99) / 4,
        "ok": rng.random() < 0.5,
        "at": rng.randrange(3 * 86_400_000),
    }
    return {key: value for key, value in values.items() if rng.random() < 0.8}


@pytest.mark.parametrize("distinct", [8, 800])
def test_keys_give_the_results_of_ordinary_columns(distinct: int, tmp_path: Path) -> None:
    rng = random.Random(effort.seed(1))
    pool = [random_object(rng) for _ in range(distinct)]
    objects = [rng.choice(pool) for _ in range(800)]
    plain = {part.split()[0]: f'"{part.split()[0]}"' for part in KEYS.split(", ")}
    nested = {name: f"o['{name}']" for name in plain}
    columns = KEYS.replace("at ", '"at" ')

    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE plain (id INT, {columns}) CLUSTERED INTO 1 SHARDS")
        await node.sql(f"CREATE TABLE nested (id INT, o OBJECT AS ({columns})) CLUSTERED INTO 1 SHARDS")
        for table in ("plain", "nested"):
            rows = ({"id": row, **(one if table == "plain" else {"o": one})} for row, one in enumerate(objects))
            await trio.Path(tmp_path / "in.json").write_text("\n".join(map(json.dumps, rows)))
            await node.sql(f"COPY {table} FROM '{tmp_path / 'in.json'}'")
            await node.sql(f"OPTIMIZE TABLE {table}")
            await node.sql(f"DELETE FROM {table} WHERE id % 50 = 7")
            await node.sql(f"REFRESH TABLE {table}")
        for query in QUERIES:
            expected = await fetch(node, query.format(t="plain", **plain))
            assert await fetch(node, query.format(t="nested", **nested)) == expected, query
        for step in (1, 20, 200):
            found = await fetch(node, f"SELECT o FROM nested WHERE id % {step} = 0 ORDER BY id")
            assert repr(found) == repr([(objects[row],) for row in range(0, 800, step) if row % 50 != 7])

    run_local_script(script, tmp_path)

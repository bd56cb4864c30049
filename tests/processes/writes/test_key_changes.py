"""Tests sent changes and batches with real drivers, against single statements on the general path."""

from __future__ import annotations

import asyncio
from decimal import Decimal
from typing import Any

import asyncpg
import psycopg
import pytest

from harness.processes import Cluster

#: A type, a value of it, and an expression that changes the column ``v``.
_CHANGES = [
    ("REAL", "0.1", "v * 1.1"),
    ("NUMERIC(10, 2)", "1.25", "v * 1.111"),
    ("CHAR(6)", "'a'", "v || 'b'"),
    ("DATE", "'2024-02-28'", "v + 1"),
    ("TIMESTAMPTZ", "'2024-03-30 12:00Z'", "date_trunc('day', v) + INTERVAL '25 hours'"),
    ("INTERVAL", "'1 day'", "v + INTERVAL '1 month'"),
    ("INT[]", "[1]", "array_append(v, cardinality(v))"),
    ("OBJECT AS (n NUMERIC(5, 2), at TIMESTAMPTZ)", "{n = 1.5, at = '2024-01-01'}", "v || {n = v['n'] + 1}"),
    ("JSONB", "'[1]'", "v || '[2.50]'"),
    ("GEO_POINT", "[1, 2]", "[longitude(v) + 0.1, 3]"),
    ("BYTEA", "'a'", "v || 'b'::bytea"),
    ("TEXT", "''", "v || current_user || current_schema"),
]


def _create(cluster: Cluster, name: str, columns: str) -> psycopg.Cursor[Any]:
    """Create a table, and return a cursor on a node that has none of its shards."""
    node = cluster.nodes[0]
    cursor = psycopg.connect(node.dsn, autocommit=True).cursor()
    cursor.execute(f"DROP TABLE IF EXISTS {name}")
    cursor.execute(
        f"CREATE TABLE {name} (id SERIAL PRIMARY KEY, {columns}) CLUSTERED INTO 2 SHARDS "
        f"""WITH ("routing.allocation.exclude._name" = '{node.name}')"""
    )
    return cursor


@pytest.mark.parametrize(("data_type", "value", "change"), _CHANGES)
def test_a_value_changes_alike_on_every_path(cluster: Cluster, data_type: str, value: str, change: str) -> None:
    cursor = _create(cluster, "key_values", f"v {data_type}, w {data_type}")
    update = f"UPDATE key_values SET v = {change} WHERE id = %s AND v IS NOT NULL"
    upsert = f"INSERT INTO key_values (id, v) VALUES (%s, {value}) ON CONFLICT (id) DO UPDATE SET w = excluded.v"
    with cursor.connection:
        cursor.execute("SET TIME ZONE 'Europe/Vienna'")
        answers = []
        for key, closed in enumerate(("", "key_changes")):
            cursor.execute(f"SET closed_access_paths = '{closed}'")
            rows = [cursor.execute(f"{text} RETURNING v, w", [key]).fetchall() for text in (upsert, update, upsert)]
            cursor.executemany(update, [[key]] * 3)
            answers.append(
                (rows, cursor.execute("SELECT v, w, _version FROM key_values WHERE id = %s", [key]).fetchall())
            )
        assert answers[0] == answers[1]


def test_each_insert_of_a_batch_returns_its_own_rows(cluster: Cluster) -> None:
    cursor = _create(cluster, "key_returns", "n DOUBLE PRECISION")

    def run(text: str, rows: list[Any]) -> list[Any]:
        cursor.executemany(f"INSERT INTO key_returns {text}", rows, returning=True)
        results = [cursor.fetchall()]
        while cursor.nextset():
            results.append(cursor.fetchall())
        return results

    with cursor.connection:
        assert run("(n) VALUES (%s) RETURNING id, n", [[n] for n in range(300)]) == [[(n + 1, n)] for n in range(300)]
        text = "VALUES (%s, 0), (%s, 0) ON CONFLICT DO NOTHING RETURNING id"
        assert run(text, [(-1, -2), (1, -1), (2, -3)]) == [[(-1,), (-2,)], [], [(-3,)]]
        text = "VALUES (%s, 1) ON CONFLICT (id) DO UPDATE SET n = key_returns.n + %s RETURNING n"
        assert run(text, [(-4, 5), (-4, 6), (-1, 3), (-4, 1)]) == [[(1,)], [(7,)], [(3,)], [(8,)]]
        numbers = [Decimal(1), Decimal("Infinity"), Decimal(2)]
        assert run("(n) VALUES (%s) RETURNING n", [[n] for n in numbers]) == [[(n,)] for n in numbers]
        assert run("(n) VALUES (%s) RETURNING n + %s", [(1, 2), (3, 4)]) == [[(3,)], [(7,)]]
        with pytest.raises(psycopg.errors.UniqueViolation):
            run("VALUES (%s, 0) RETURNING id", [[-5], [1], [-6]])
        with pytest.raises(psycopg.errors.DivisionByZero):
            run("VALUES (%s, 0) RETURNING 1 / (id + 8)", [[-7], [-8], [-9]])
        assert cursor.execute("SELECT id FROM key_returns WHERE id IN (-5, -6, -7, -9)").fetchall() == [(-5,), (-7,)]


def test_a_batch_of_asyncpg_is_one_job(cluster: Cluster) -> None:
    cursor = _create(cluster, "key_jobs", "n INT")
    insert, update = (
        "INSERT INTO key_jobs (n) VALUES ($1) RETURNING id, n",
        "UPDATE key_jobs SET n = n + $1 WHERE id = $2",
    )

    async def run() -> None:
        info = cursor.connection.info
        connection = await asyncpg.connect(host=info.host, port=info.port, user=info.user)
        rows = await connection.fetchmany(insert, [(n,) for n in range(20)])
        assert list(map(tuple, rows)) == [(n + 1, n) for n in range(20)]
        await connection.executemany(update, [(n, 1) for n in range(20)])
        assert await connection.fetchval("SELECT n FROM key_jobs WHERE id = 1") == 190
        await connection.close()

    with cursor.connection:
        asyncio.run(run())
        assert cursor.execute(
            "SELECT count(*) FROM sys.jobs_log WHERE stmt IN (%s, %s)", [insert, update]
        ).fetchall() == [(2,)]


@pytest.mark.parametrize(
    ("columns", "text", "items", "stored"),
    [
        (
            "v INT CHECK (v < 2), o OBJECT",
            "(id, v) VALUES (%s, 0) ON CONFLICT (id) DO UPDATE SET o['n'] = 1, v = t.v + 1",
            [[1], [1], [1], [5]],
            [1],
        ),
        ("o OBJECT", "VALUES (%s, %s)", [[1, "{}"], [1, "{}"], [2, '{"skipped": 1}']], [1]),
        ("v INT", "VALUES (%s, nextval('key_few'))", [[1], [2], [3]], [1, 2]),
        ("v INT NOT NULL", "VALUES (%s, %s::int)", [[1, None], [2, None]], []),
    ],
)
def test_a_batch_with_returning_ends_at_its_failing_item(cluster: Cluster, columns, text, items, stored) -> None:
    cursor = _create(cluster, "key_stops", columns)
    with cursor.connection:
        cursor.execute("DROP SEQUENCE IF EXISTS key_few; CREATE SEQUENCE key_few MAXVALUE 2")
        with pytest.raises((psycopg.IntegrityError, psycopg.DataError)):
            cursor.executemany(f"INSERT INTO key_stops AS t {text} RETURNING id", items, returning=True)
        assert [key for (key,) in cursor.execute("SELECT id FROM key_stops ORDER BY id")] == stored
        assert "skipped" not in cursor.execute("SHOW CREATE TABLE key_stops").fetchone()[0]
        cursor.execute("DROP TABLE key_stops; DROP SEQUENCE key_few")

"""Tests timestamps with microseconds and columns of intervals, through both protocols and files.

What SQL alone can show is in the corpus, in ``records/microseconds.jsonl``.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster, Node
from tests.processes.web import request

pytestmark = pytest.mark.one_node

START = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
START_MS = 1_767_225_600_000
#: In 1970 a float would be taken for seconds, and in 2300 it has too few digits.
EDGES = [
    "1969-12-31 23:59:59.999999",
    "1970-01-01 00:00:00.0015",
    "2026-01-01 00:00:00.000001",
    "2300-01-01 00:00:00.000001",
]
CUT = "The key column ts keeps only milliseconds"


def at(micros: int) -> dt.datetime:
    return START + dt.timedelta(microseconds=micros)


def rows(node: Node, table: str, query: str, args: list[Any] | None = None) -> list[list[Any]]:
    node.sql(f"REFRESH TABLE {table}")
    return node.sql(query, args)["rows"]


def with_asyncpg(node: Node, work: Callable[[asyncpg.Connection], Awaitable[None]]) -> None:
    async def main() -> None:
        connection = await asyncpg.connect(node.dsn)
        try:
            await work(connection)
        finally:
            await connection.close()

    asyncio.run(main())


def test_binary_parameters_and_results_keep_microseconds(cluster: Cluster) -> None:
    gap = dt.timedelta(days=1, microseconds=7)

    async def work(db: asyncpg.Connection) -> None:
        await db.execute("CREATE TABLE us_binary (ts timestamptz(6) PRIMARY KEY, many timestamptz(6)[], gap interval)")
        insert = "INSERT INTO us_binary VALUES ($1, $2, $3)"
        await db.execute(insert, at(0), [at(0)], gap)
        await db.executemany(insert, [(at(n), [at(n)], gap) for n in range(1, 300)])
        await db.execute(
            "INSERT INTO us_binary VALUES ($1::timestamptz, $2::timestamptz[], $3)", at(300), [at(300)], gap
        )
        await db.execute(
            "INSERT INTO us_binary SELECT ts, [ts], $2::interval FROM unnest($1::timestamptz[]) AS given (ts)",
            [at(301), at(302)],
            gap,
        )
        await db.copy_records_to_table("us_binary", records=[(at(303), [at(303)], gap)])
        found = await db.fetch("SELECT * FROM us_binary ORDER BY ts")
        assert list(map(tuple, found)) == [(at(n), [at(n)], gap) for n in range(304)]
        assert await db.fetchval("SELECT ts + gap FROM us_binary WHERE ts = $1", at(5)) == at(12) + dt.timedelta(days=1)
        assert await db.fetchval("SELECT count(*) FROM us_binary WHERE ts = ANY($1)", [at(5), at(6), at(999)]) == 2
        assert await db.fetchval("SELECT count(*) FROM us_binary WHERE ts < $1::timestamptz", at(10)) == 10

    with_asyncpg(cluster.nodes[0], work)


def test_declared_and_text_parameters_keep_microseconds(cluster: Cluster) -> None:
    with psycopg.connect(cluster.node(1).dsn, autocommit=True) as db:
        db.execute("CREATE TABLE us_text (ts timestamp(6), four timestamptz(4))")
        db.execute("INSERT INTO us_text VALUES (%b, %b)", (at(0), at(0)))
        db.cursor().executemany("INSERT INTO us_text VALUES (%t, %t)", [(at(n), at(n)) for n in range(1, 300)])
        found = db.execute("SELECT ts, four FROM us_text WHERE ts >= %s ORDER BY ts", (at(1),)).fetchall()
        assert found == [(at(n).replace(tzinfo=None), at((n + 50) // 100 * 100)) for n in range(1, 300)]


def test_http_exchanges_milliseconds_with_a_fraction_or_iso_8601(cluster: Cluster) -> None:
    node = cluster.node(2)
    node.sql("CREATE TABLE us_http (id int, ts timestamptz(6), o object AS (ts timestamp(6)), day date DEFAULT 0)")
    insert = "INSERT INTO us_http (id, ts, o) VALUES (?, ?, ?)"
    forms = [
        (START_MS, START_MS),
        (START_MS + 0.25, START_MS + 0.25),
        ("2026-01-01T00:00:00.000123Z", 1767225600000.123),
    ]
    for given, _ in forms:
        node.sql(insert, [0, given, {"ts": given}])
        node.sql(insert, bulk_args=[[1, given, {"ts": given}]] * 20)
    node.sql(insert, bulk_args=[[2, given, {"ts": given}] for given, _ in forms])
    expected = [[sent, sent, {"ts": sent}, 22] for sent in sorted(sent for _, sent in forms)]
    assert rows(node, "us_http", "SELECT ts, o['ts'], o, count(*) FROM us_http GROUP BY 1, 2, 3 ORDER BY 1") == expected
    assert node.sql("SELECT count(*) FROM us_http WHERE ts = ?", [1767225600000.123])["rows"] == [[22]]
    body = json.dumps({"stmt": "SELECT ts, [ts::timestamp], o, day FROM us_http ORDER BY ts DESC LIMIT 1"})
    assert json.loads(request(node, "POST", "/_sql?iso_timestamps", body)[1])["rows"] == [
        ["2026-01-01T00:00:00.00025Z", ["2026-01-01T00:00:00"], {"ts": "2026-01-01T00:00:00.00025"}, "1970-01-01"]
    ]


def test_a_time_that_loses_digits_in_a_key_gets_a_warning(cluster: Cluster, tmp_path: Path) -> None:
    node, insert = cluster.nodes[0], "INSERT INTO us_cut VALUES ({}) ON CONFLICT DO NOTHING"
    node.sql("CREATE TABLE us_cut (ts timestamptz PRIMARY KEY)")
    for text, is_cut in (("2026-01-01 00:00:00.001000", False), ("2026-01-01 00:00:00.001200", True)):
        (tmp_path / "cut.csv").write_text(f"ts\n{text}\n")
        pq.write_table(pa.table({"ts": [dt.datetime.fromisoformat(text)]}), tmp_path / "cut.parquet")
        replies = [
            node.sql(insert.format(f"'{text}'")),
            node.sql(insert.format(f"'{text}'::timestamptz")),
            node.sql(insert.format("?"), [text]),
            node.sql(insert.format("?"), bulk_args=[[text]] * 5),
            node.sql(f"COPY us_cut FROM '{tmp_path}/cut.csv' WITH (overwrite_duplicates = true, shared = true)"),
            node.sql(f"COPY us_cut FROM '{tmp_path}/cut.parquet' WITH (overwrite_duplicates = true, shared = true)"),
        ]
        assert [CUT in str(reply.get("warnings")) for reply in replies] == [is_cut] * len(replies)
    with psycopg.connect(node.dsn, autocommit=True) as db:
        seen: list[str] = []
        db.add_notice_handler(lambda notice: seen.append(f"{notice.severity}: {notice.message_primary}"))
        for placeholder in ("%b", "%t"):
            for micros, count in ((1000, 0), (1200, 1)):
                db.execute(insert.format(placeholder), (at(micros),))
                db.cursor().executemany(
                    f"{insert.format(placeholder)} -- {placeholder[1]}", [(at(0),)] * 50 + [(at(micros),)]
                )
                assert [text.startswith(f"WARNING: {CUT}") for text in seen] == [True] * 2 * count
                seen.clear()


@pytest.mark.parametrize("form", ["json_object", "csv", "parquet"])
def test_an_export_is_imported_without_loss(cluster: Cluster, tmp_path: Path, form: str) -> None:
    node, columns = (
        cluster.nodes[0],
        "(ts timestamptz(6), many timestamp(6)[], o object AS (ts timestamp(6)), gap interval)",
    )
    source, target = f"us_from_{form}", f"us_to_{form}"
    for table in (source, target):
        node.sql(f"CREATE TABLE {table} {columns} CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    values = [[text, [text], {"ts": text}, "1 mon -3 us"] for text in ["2026-01-01 00:00:00", *EDGES]]
    node.sql(f"INSERT INTO {source} VALUES (?, ?, ?, ?)", bulk_args=values)
    node.sql(f"REFRESH TABLE {source}")
    node.sql(f"COPY {source} TO DIRECTORY '{tmp_path}' WITH (format = '{form}')")
    node.sql(f"COPY {target} FROM '{tmp_path}/*' WITH (format = '{form.partition('_')[0]}', shared = true)")
    query = f"SELECT ts::text, many[1]::text, o['ts']::text, gap FROM {target} ORDER BY ts"
    assert rows(node, target, query) == [
        [text] * 3 + ["1 mon -00:00:00.000003"] for text in sorted(one[0] for one in values)
    ]


def test_files_with_finer_times_get_microsecond_columns(cluster: Cluster, tmp_path: Path) -> None:
    node, times = cluster.nodes[0], [at(0), at(1), at(1001)]
    texts = [time.isoformat() for time in times]
    (tmp_path / "t.csv").write_text("\n".join(["ts", *texts]))
    (tmp_path / "t.json").write_text("\n".join(json.dumps({"ts": text}) for text in texts))
    for unit in ("us", "ns"):
        pq.write_table(pa.table({"ts": pa.array(times, pa.timestamp(unit, "UTC"))}), tmp_path / f"{unit}.parquet", 1)
    expected = [[1767225600000.001], [1767225600001.001]]
    for number, name in enumerate(("t.csv", "t.json", "us.parquet", "ns.parquet")):
        read, table = f"read_{name.partition('.')[2]}('{tmp_path}/{name}')", f"us_inferred_{number}"
        assert node.sql(f"SELECT ts FROM {read} WHERE ts > '2026-01-01' ORDER BY ts")["rows"] == expected
        assert node.sql(f"SELECT ts FROM {read} WHERE ts = '{texts[1]}'")["rows"] == expected[:1]
        node.sql(f"CREATE TABLE {table} AS SELECT * FROM {read}")
        assert '"ts" TIMESTAMP(6) WITH TIME ZONE' in node.sql(f"SHOW CREATE TABLE {table}")["rows"][0][0]
        node.sql(f"COPY {table} FROM '{tmp_path}/{name}' WITH (shared = true)")
        node.sql(f"INSERT INTO {table} VALUES (?)", bulk_args=[[1767225600000.001], [1767225600001.001], [START_MS]])
        found = rows(node, table, f"SELECT ts FROM {table} GROUP BY ts HAVING count(*) = 3 ORDER BY ts")
        assert found == [[START_MS], *expected]


def test_the_session_setting_gives_new_columns_microseconds(cluster: Cluster) -> None:
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as db:
        db.execute("SET default_timestamp_precision = 6")
        db.execute("CREATE TABLE us_default (a timestamptz, b timestamp(3), c timestamp(5), o object AS (d timestamp))")
        query = "SELECT datetime_precision FROM information_schema.columns WHERE table_name = 'us_default'"
        found = db.execute(f"{query} ORDER BY column_name").fetchall()
        assert found == [(6,), (3,), (5,), (None,), (6,)]

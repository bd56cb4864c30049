"""Checks that sorted indexes find the rows that a scan finds, and that a lookup reads no more of a larger table."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from unittest import mock

import pytest
import trio

from cratepy.execution.scan.lookups import few_rows
from cratepy.storage.chunks.unpacked_chunks import UnpackedChunks
from cratepy.storage.index.sorted_index import Section
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.shard import Shard
from tests import effort
from tests.execution.scan.test_series_filters import Run, connect
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import LocalNode, run_local_script, run_script

_CREATE: Final = """CREATE TABLE t (
    id int, place int, owner bigint, name text, at timestamptz, x double, price numeric(8, 2), token uuid, tags text[],
    sizes int[], o object AS (code text), PRIMARY KEY (id, place)
) CLUSTERED INTO {} SHARDS {} WITH (number_of_replicas = 0)"""
#: An owner has four rows and a tag has two, however many there are in all.
_INSERT: Final = """INSERT INTO t SELECT n / 2, n % 2, nullif(n / 4, 3), CASE WHEN n <> 9 THEN 'N' || md5(n::text) END,
    nullif(n / 3, 5) * 1000, CASE n WHEN 1 THEN 'NaN'::double WHEN 2 THEN NULL ELSE n / 2.0 END, n / 4.0,
    md5(n::text)::uuid, CASE WHEN n % 10 > 0 THEN ['t' || n, 't' || (n + 1), NULL] WHEN n > 0 THEN []::text[] END,
    [n, n], {{code = 'c' || n / 2}}
FROM generate_series({}, {}) AS numbers (n)"""
_INDEXES: Final = ("owner, at", "name", "lower(name)", "at", "x", "price", "token", "tags", "sizes", "(o['code'])")
#: Each of these needs at most ten rows.
_ADAPTIVE_LOOKUPS: Final = (
    "WHERE owner = 7 ORDER BY at DESC LIMIT 20",
    "WHERE owner = ANY ([7, 50])",
    "WHERE name = 'N' || md5('7') OR owner = 20",
    "WHERE name LIKE 'Nc4ca%'",
    "WHERE x BETWEEN 20 AND 22",
    "WHERE 't12' = ANY (tags)",
    "WHERE tags @> ['t12', 't13']",
    "WHERE sizes && [4, 5]",
    "WHERE o['code'] = 'c10'",
    "WHERE token = md5('7')::uuid",
    "WHERE id IN (3, 90)",
    "WHERE id > 40 ORDER BY id, place LIMIT 3",
)
_LOOKUPS: Final = (
    *_ADAPTIVE_LOOKUPS,
    "WHERE lower(name) = 'n' || md5('7')",
    "WHERE price = 2.5",
    "WHERE owner IS NULL",
    "WHERE owner IN (7, 8) AND at > 10000",
    "WHERE at < 50000 ORDER BY at DESC LIMIT 3",
    "WHERE place + 0 = 1 ORDER BY x LIMIT 2",
    "WHERE token > md5('7')::uuid ORDER BY token LIMIT 3",
    "ORDER BY lower(name) DESC LIMIT 3",
)
#: {0} is a small number, and {1} a slightly larger one.
_CONDITIONS: Final = (
    "owner = {0}", "owner IN ({0}, {1}, NULL)", "owner IS NULL", "owner < {0}.5", "owner = {0} AND at >= {0} * 1400",
    "(owner < 2 OR owner BETWEEN {0} AND {1})", "owner <> {0}", "owner = NULL", "owner = ANY ([]::bigint[])",
    "name = 'N' || md5('{0}')", "name = 'N' || left(md5('{0}'), 30)", "name LIKE 'N{0}%'", "name LIKE 'N{0}%a'",
    "name < 'N' || md5('27')", "name > 'N' || md5('{0}')", "lower(name) LIKE 'n{0}%'", "name IS NULL",
    "at <= {0}000", "date_trunc('minute', at) = 60000", "x > 25{0}", "x = 'NaN'", "x < {0}", "price = {0}.250",
    "price > {0} AND price < {1}", "price = {0}.251", "token = md5('{0}')::uuid", "token < md5('27')::uuid",
    "'t{0}' = ANY (tags)", "tags @> ['t{0}', 't{1}']", "tags @> ['t{0}', NULL]", "tags @> []::text[]",
    "tags <@ ['t{0}']", "tags && ['t{0}', 't{1}', NULL]", "NOT {0} = ANY (sizes)", "{0}::bigint = ANY (sizes)",
    "'t{0}' = ANY (tags) AND 't{1}' = ANY (tags)", "o['code'] = 'c{0}'", "id = {0}", "(id, place) > ({0}, 0)",
    "place = 1", "id % 3 = 0", "o IS NULL", "tags IS NULL", "name IS NOT NULL", "['t{0}'] <@ tags",
)  # fmt: skip
_ORDERS: Final = ("owner", "at", "name", "lower(name)", "x", "price", "token", "id")


async def load(run: Run, rows: int, *, shards: int, has_indexes: bool = True, partitioning: str = "") -> None:
    """Create a table with merged, replaced, deleted and buffered rows."""
    await run(_CREATE.format(shards, partitioning))
    await run(_INSERT.format(0, rows - 1))
    await run("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
    for number, key in enumerate(_INDEXES if has_indexes else ()):
        await run(f"CREATE INDEX i{number} ON t ({key})")
    await run("UPDATE t SET sizes = [id, -id] WHERE id % 9 = 0 AND id < 100")
    await run("DELETE FROM t WHERE id % 17 = 8")
    await run(_INSERT.format(rows, rows + 20))
    await run("REFRESH TABLE t")


def draw_queries(chance: random.Random, count: int) -> Iterator[str]:
    def fill(condition: str) -> str:
        return condition.format(low := chance.randrange(1, 30), low + chance.choice((1, 1, 5)))

    for condition in _CONDITIONS:
        yield f"SELECT *, _id, _version FROM t WHERE {fill(condition)} ORDER BY id, place LIMIT 20000"
    for _ in range(count):
        form = chance.choice(("TRUE", "{}", "{} AND {}", "{} OR {}", "({} OR {}) AND {}"))
        where, key = fill(form.format(*chance.sample(_CONDITIONS, 3))), chance.choice(_ORDERS)
        direction = chance.choice(("", "DESC", "NULLS FIRST", "DESC NULLS LAST"))
        page = f"{key} {direction}, at {chance.choice((direction, ''))}, id, place LIMIT 5 OFFSET {chance.randrange(4)}"
        yield f"SELECT id, place, name FROM t WHERE {where} ORDER BY {page}"
        yield f"SELECT {chance.choice(('min', 'max', 'count'))}({key}) FROM t WHERE {where}"


@pytest.mark.parametrize("is_fetched", [True, False])
def test_indexes_find_what_a_scan_finds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_fetched: bool) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_024)
    if not is_fetched:
        monkeypatch.setattr(few_rows, "FETCHED_BYTES_MAX", -1)

    async def script(node: LocalNode) -> None:
        run, scan = connect(node), connect(node)
        await load(run, 5_000, shards=1, partitioning="PARTITIONED BY (place)")
        await scan("SET closed_access_paths = 'row_selection, leading_rows'")
        for query in draw_queries(random.Random(1), effort.choose(short=30, long=400) * is_fetched):
            is_equal = repr(await run(query)) == repr(await scan(query))  # NaN equals only its own text.
            assert is_equal, query

    run_local_script(script, tmp_path)


def test_an_index_compares_each_type_as_a_scan_does(tmp_path: Path) -> None:
    samples = {
        "char(3)": ("a", "a  ", "a!", "b"),
        "varchar(9)": ("", "a", "abcdefgh", "abcdefghi", "é"),
        "text": ("a" * 300, "a" * 300 + "b"),  # An index cannot tell these apart.
        "ip": ("9.0.0.1", "10.0.0.1", "::1"),
        "real": ("0.1", "-0", "0", "Infinity", "NaN"),
        "numeric": ("9", "10", "10.00", "-1e30"),
        "boolean": ("true", "false"),
        "date": ("1969-12-31", "2024-05-17"),
        "timestamp(6)": ("2024-05-17 00:00:00.000001", "2024-05-17"),
        "mood": ("sad", "fine", "happy"),
        "jsonb": ("1", "1.0", '"a"', "null"),
    }

    async def script(node: LocalNode) -> None:
        run, scan = connect(node), connect(node)
        await scan("SET closed_access_paths = 'row_selection, leading_rows'")
        await run("CREATE TYPE mood AS ENUM ('sad', 'fine', 'happy')")
        for number, (kind, texts) in enumerate(samples.items()):
            await run(f"CREATE TABLE t{number} (n int, v {kind}) CLUSTERED INTO 1 SHARDS")
            await run(f"CREATE INDEX ON t{number} (v)")
            await run(f"INSERT INTO t{number} VALUES (-1, NULL), {', '.join(map(repr, enumerate(texts)))}")
            await run(f"REFRESH TABLE t{number}")
            clauses = [f"WHERE v {operator} '{text}' ORDER BY n" for text in texts for operator in ("=", "<", ">=")]
            for clause in (*clauses, "ORDER BY v, n LIMIT 1", "ORDER BY v DESC, n LIMIT 2"):
                query = f"SELECT n, v FROM t{number} {clause}"
                assert repr(await run(query)) == repr(await scan(query)), (kind, clause)

    run_local_script(script, tmp_path)


@pytest.mark.parametrize(("nodes", "rows"), [(1, 1_000), (1, 9_000), (3, 1_000), (3, 9_000)])
def test_a_lookup_reads_only_its_rows(nodes: int, rows: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Process, *_others: Process) -> None:
        await load(node.sql, rows, shards=3)
        monkeypatch.delattr(Shard, "blocks")
        for lookup in _LOOKUPS:
            report = (await node.sql(f"EXPLAIN ANALYZE SELECT id, name FROM t {lookup}"))[-1][0]
            (read,) = re.findall(r"Path stored_indexes: taken \(rows=(\d+)", report)
            assert 0 < int(read) <= 20 * nodes, lookup
        assert await node.sql("UPDATE t SET x = 0 WHERE owner = 7") == 4
        assert await node.sql("DELETE FROM t WHERE id = 90") == 2

    run_script(script, nodes=nodes)


def test_explain_names_the_indexes() -> None:
    async def script(node: Process) -> None:
        await load(node.sql, 10, shards=1)
        for statement, line in {
            "SELECT x FROM t WHERE name = 'a' OR 'b' = ANY (tags)": "searches doc.t by the index i1 and the index i7",
            "SELECT x FROM t WHERE owner = 1 ORDER BY at LIMIT 1": "may read doc.t in the order of the index i0",
            "DELETE FROM t WHERE id = 1": "searches doc.t by its primary key",
        }.items():
            assert line in (await node.sql(f"EXPLAIN {statement}"))[0][0]
        assert "index" not in (await node.sql("EXPLAIN SELECT x FROM t WHERE upper(name) = 'A' OR x = 1"))[0][0]

    run_script(script)


def test_repeated_lookups_get_indexes_that_outlast_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Process) -> None:
        async def look_up() -> list[Any]:
            return [sorted(await node.sql(f"SELECT id, place FROM t {lookup}")) for lookup in _ADAPTIVE_LOOKUPS]

        await load(node.sql, 6_000, shards=1, has_indexes=False)
        scanned = await look_up()
        for _ in range(3):
            await look_up()
            await trio.sleep(0.2)
        await node.sql("UPDATE t SET price = 1 WHERE id < 30")
        await node.sql("REFRESH TABLE t")
        monkeypatch.delattr(Shard, "blocks")
        assert await look_up() == scanned

    run_script(script)


def test_a_table_with_an_index_is_read_in_place_unless_many_rows_match(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Process) -> None:
        await load(node.sql, 6_000, shards=1)
        report = (await node.sql("EXPLAIN ANALYZE SELECT sum(x) FROM t WHERE owner > 5"))[-1][0]
        assert "Path stored_indexes: declined" in report
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        monkeypatch.delattr(UnpackedChunks, "_unpack")
        monkeypatch.delattr(StoredBlock, "execution_column")
        assert len(await node.sql("SELECT * FROM t WHERE owner = 700")) == 4

    run_script(script)


def test_a_long_list_is_not_searched_key_by_key_in_small_segments() -> None:
    async def script(node: Process) -> None:
        await load(node.sql, 100, shards=1)
        for condition, count in {
            f"o['code'] = ANY ({[f'c{-number}' for number in range(500)]})": 2,
            f"owner = ANY ({[-number for number in range(500)]}) AND at > 0": 1,
        }.items():
            with mock.patch.object(Section, "locate", autospec=True, side_effect=Section.locate) as locate:
                assert len(await node.sql(f"SELECT id FROM t WHERE {condition}")) == count
            assert locate.call_count < 20

    run_script(script)


def test_one_fruitless_page_does_not_send_the_next_to_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Process) -> None:
        await load(node.sql, 1_000, shards=1)
        page = "SELECT id FROM t WHERE id % 7 = {} ORDER BY x LIMIT 1"
        for remainder in (2, 3, 4, 5) * 2:  # From now on, all remainders share a plan.
            await node.sql(page.format(remainder))
        assert await node.sql(page.format(9)) == []
        monkeypatch.delattr(Shard, "blocks")
        assert await node.sql(page.format(6)) == [(6,)]

    monkeypatch.setattr(few_rows, "WALK_WORK_NS_MAX", 1_000_000)
    run_script(script)

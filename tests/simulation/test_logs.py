"""Tests objects as they occur in logs: keys with any characters, values of changing types, and more keys than a table
may have.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import (
    ColumnUnknown,
    ConversionError,
    InvalidColumnName,
    SQLParseError,
    UnsupportedFeature,
    ValueConversionError,
)
from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

KEEP = '"mapping.keep_conflicts" = true'
KEYS = ("http.method", "app.kubernetes.io/name", "@timestamp", "_id", "a b", "t[0]", "x']['y", ".hidden", "", "é\\")
FIRST = {"n": 1, "d": 0.5, "s": "x", "b": True, "o": {"a": 1, "l": [1]}, "l": [1], "os": [{"a": 1}]}
#: For each key of FIRST, values that its inferred type cannot hold.
CONFLICTS: dict[str, list[Any]] = {
    "n": ["5", True, {"a": 1}, [1]],
    "d": ["0.5", 2**53 + 1],
    "s": [5, False, {"a": 1}, ["x"]],
    "b": ["true", 1],
    "o": ['{"a": 1}', [{"a": 1, "l": 2}]],
    "l": [1, ["1"], [1, "a"]],
    "os": [{"a": [1]}, [{"a": 1}, 5]],
}
PATHS = "v['n'], v['d'], v['s'], v['b'], v['o'], v['o']['a'], v['o']['l'], v['l'], v['os'], v['os']['a']"


def quote(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


async def copy_objects(node: LocalNode, path: Path, objects: list[Any], table: str = "t") -> Any:
    """Load the objects into column ``v`` with their indexes as ids, and return how many rows were written."""
    lines = (json.dumps({"id": i, "v": value}) + "\n" for i, value in enumerate(objects))
    await trio.Path(path).write_text("".join(lines))
    count = await node.sql(f"COPY {table} FROM '{path}'")
    await node.sql(f"REFRESH TABLE {table}")
    return count


async def stored_objects(node: LocalNode, table: str = "t") -> list[Any]:
    await node.sql(f"REFRESH TABLE {table}")
    return [value for (value,) in await fetch(node, f"SELECT v FROM {table} ORDER BY id")]


def test_keys_may_hold_any_character(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY, v OBJECT) CLUSTERED INTO 1 SHARDS")
        value = {key: i for i, key in enumerate(KEYS)} | {"http": {"method": 99}}
        assert await copy_objects(node, tmp_path / "in.json", [value]) == 1
        paths = [f"v[{quote(key)}]" for key in KEYS]
        names = await fetch(node, "SELECT column_name FROM information_schema.columns WHERE table_name = 't'")
        assert {name for (name,) in names} == {"id", "v", "v['http']", "v['http']['method']", *paths}
        await node.sql(f"UPDATE t SET {', '.join(f'{path} = {path} + 10' for path in paths)}")
        await node.sql("OPTIMIZE TABLE t")
        await node.sql("REFRESH TABLE t")
        expected = [(*range(10, 10 + len(KEYS)), 99)]
        for where in ("id = 0", " AND ".join(f"{path} >= 10" for path in paths)):
            assert await fetch(node, f"SELECT {', '.join(paths)}, v['http']['method'] FROM t WHERE {where}") == expected
        await node.sql("ALTER TABLE t ADD COLUMN v['k8s.pod[1]'] TEXT")
        ((created,),) = await fetch(node, "SHOW CREATE TABLE t")
        await node.sql("DROP TABLE t")
        await node.sql(str(created))
        again = await fetch(node, "SELECT column_name FROM information_schema.columns WHERE table_name = 't'")
        assert set(again) == set(names) | {("v['k8s.pod[1]']",)}

    run_local_script(script, tmp_path)


def test_a_row_that_does_not_fit_fails_alone_and_adds_no_key(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql('CREATE TABLE t (id INT, v OBJECT) WITH ("mapping.total_fields.limit" = 5)')
        objects = [{"a": 1}, {"big": 2**60, "a": "x"}, {"p": 1, "q": 1, "r": 1}, {"b": 1, "c": 1}, {"d": 1}, {"a": 2}]
        assert await copy_objects(node, tmp_path / "in.json", objects) == 3
        assert await stored_objects(node) == [objects[0], objects[3], objects[5]]
        with pytest.raises(SQLParseError, match=r"Limit of total columns \[5\]"):
            await node.sql("INSERT INTO t VALUES (9, {e = 1})")
        await node.sql("CREATE TABLE u (id INT, v OBJECT)")
        await node.sql("INSERT INTO u VALUES (-1, {e = []})")
        assert await copy_objects(node, tmp_path / "in.json", [{"e": 7}, {"e": [7]}], "u") == 1
        assert await stored_objects(node, "u") == [{"e": []}, {"e": [7]}]

    run_local_script(script, tmp_path)


def test_kept_conflicts_stay_in_the_object_and_are_null_in_its_key(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE t (id INT PRIMARY KEY, v OBJECT) CLUSTERED INTO 1 SHARDS WITH ({KEEP})")
        objects = [FIRST, *({key: value} for key, values in CONFLICTS.items() for value in values)]
        assert await copy_objects(node, tmp_path / "in.json", objects) == len(objects)
        expected = [(1, 0.5, "x", True, FIRST["o"], 1, [1], [1], [{"a": 1}], [1])] + [(None,) * 10] * (len(objects) - 1)

        async def check() -> None:
            assert await stored_objects(node) == objects
            assert await fetch(node, f"SELECT {PATHS} FROM t ORDER BY id") == expected
            through_union = "(SELECT * FROM t UNION ALL SELECT * FROM t WHERE id < 0) u"
            assert await fetch(node, f"SELECT {PATHS} FROM {through_union} ORDER BY id") == expected
            for i, row in enumerate(expected):
                assert await fetch(node, f"SELECT {PATHS} FROM t WHERE id = {i}") == [row]

        await check()
        await node.sql("UPDATE t SET v['other'] = 1")
        objects = [value | {"other": 1} for value in objects]
        await node.sql("OPTIMIZE TABLE t")
        counts = await fetch(
            node, "SELECT column_name, total_count FROM sys.object_conflicts WHERE reason = 'other type'"
        )
        assert dict(counts) == {f"v['{key}']": len(values) for key, values in CONFLICTS.items()}  # type: ignore[arg-type]
        assert await fetch(node, "SELECT v::jsonb ->> 'n' FROM t WHERE id = 1") == [("5",)]
        with pytest.raises(ValueConversionError, match="Cannot cast"):
            await node.sql("SELECT v::OBJECT AS (n DOUBLE PRECISION) FROM t WHERE id = 3")
        await node.sql('ALTER TABLE t RESET ("mapping.keep_conflicts")')
        await node.sql("ALTER TABLE t SET (number_of_shards = 2)")
        await check()
        with pytest.raises(ConversionError):
            await node.sql("INSERT INTO t VALUES (99, {n = 'x'})")
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await node.sql("CREATE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        await node.sql("DROP TABLE t")
        await node.sql("RESTORE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        await check()
        (tmp_path / "out").mkdir()
        await node.sql(f"COPY t TO DIRECTORY '{tmp_path / 'out'}'")
        lines = [json.loads(line) for file in (tmp_path / "out").iterdir() for line in file.read_text().splitlines()]
        assert [line["v"] for line in sorted(lines, key=lambda line: line["id"])] == objects

    run_local_script(script, tmp_path)


def test_a_double_key_is_null_where_it_would_round_a_kept_integer(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE t (id INT, v OBJECT) CLUSTERED INTO 1 SHARDS WITH ({KEEP})")
        await copy_objects(node, tmp_path / "in.json", [{"d": 0.5}, {"d": 2**53 + 1}, {"d": 1e18}])
        assert await fetch(node, "SELECT v['d'] FROM t ORDER BY id") == [(0.5,), (None,), (1e18,)]

    run_local_script(script, tmp_path)


def test_kept_keys_without_a_sub_column_are_counted_and_visible_only_with_privileges_on_the_table(
    tmp_path: Path,
) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            f'CREATE TABLE t (id INT PRIMARY KEY, v OBJECT AS (n INT)) WITH ({KEEP}, "mapping.total_fields.limit" = 5)'
        )
        await copy_objects(node, tmp_path / "in.json", [{"mixed": [1, "a"]}])
        assert await stored_objects(node) == [{"mixed": [1, "a"]}]
        await node.sql("DELETE FROM t")
        objects: list[Any] = [{"a": 1, "o": {"b": 2}, "c": [3]}]
        await copy_objects(node, tmp_path / "in.json", objects)
        await node.sql(
            "INSERT INTO t VALUES (1, {n = 'x'}), (2, {n = '5'}), (0, {a = 'skipped'}) ON CONFLICT DO NOTHING"
        )
        await node.sql("UPDATE t SET v['a'] = 'one' WHERE id = 1")
        assert await stored_objects(node) == [*objects, {"n": "x", "a": "one"}, {"n": 5}]
        assert await fetch(node, "SELECT v['n'], v['a'] FROM t ORDER BY id") == [(None, 1), (None, None), (5, None)]
        query = "SELECT column_name, reason, total_count FROM sys.object_conflicts ORDER BY 1, 2"
        assert await fetch(node, query) == [
            ("v", "field limit", 1),
            ("v", "no type", 1),
            ("v['a']", "other type", 1),
            ("v['n']", "other type", 1),
            ("v['o']", "field limit", 1),
        ]
        await node.sql("CREATE USER reader")
        await node.sql("GRANT DQL ON SCHEMA sys TO reader")
        session = Session(node.statements.for_sessions, user="reader", aborts_transactions=False)
        assert await collect_rows(await session.execute(await session.compile(query))) == []
        await node.sql("GRANT DQL ON TABLE t TO reader")
        assert len(await collect_rows(await session.execute(await session.compile(query)))) == 5

    run_local_script(script, tmp_path)


def test_keys_beyond_the_limit_on_columns_can_be_read(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, v OBJECT, other OBJECT AS (n INT)) CLUSTERED INTO 1 SHARDS"
            f' WITH ({KEEP}, "mapping.total_fields.limit" = 6)'
        )
        with pytest.raises(ColumnUnknown):
            await node.sql("SELECT v['k5'] FROM t")
        objects: list[Any] = [{"job": "j", f"k{row % 10}": f"v{row % 4}"} for row in range(400)]
        await copy_objects(node, tmp_path / "in.json", objects)
        await node.sql("INSERT INTO t VALUES (400, {k5 = 7}, {m = 1})")
        for statement in ("REFRESH TABLE t", "OPTIMIZE TABLE t"):
            await node.sql(statement)
            grouped = "SELECT v['k5'], count(*) FROM t GROUP BY 1 ORDER BY 1"
            assert await fetch(node, grouped) == [("v1", 20), ("v3", 20), (None, 361)]
            assert await fetch(node, "SELECT id FROM t WHERE v['k6'] = 'v0' ORDER BY id LIMIT 2") == [(16,), (36,)]
            assert await fetch(node, "SELECT v['k7'] FROM t ORDER BY 1 DESC NULLS LAST LIMIT 1") == [("v3",)]
            assert await fetch(node, "SELECT count(v['never']), count(other['m']) FROM t") == [(0, 1)]
        assert await fetch(node, "SELECT v['k5'] FROM t WHERE id IN (5, 400) ORDER BY id") == [("v1",), (None,)]
        scan = str(await fetch(node, f"EXPLAIN {grouped}")).split("Scan")[-1]
        assert "v['k5']" in scan
        assert await fetch(node, "SELECT max(other['m']::text) FROM t") == [("1",)]
        assert await node.sql("UPDATE t SET other = {n = 1} WHERE v['k5'] = 'v1'") == 20
        assert await node.sql("DELETE FROM t WHERE v['k9'] IS NOT NULL") == 40

        await node.sql('ALTER TABLE t SET ("mapping.total_fields.limit" = 7)')
        await node.sql("INSERT INTO t (id, v) VALUES (401, {k5 = 'v1'})")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT count(*) FROM t WHERE v['k5'] = 'v1'") == [(21,)]

    run_local_script(script, tmp_path)


def test_the_new_forms_are_refused_while_a_node_is_older(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (id INT, v OBJECT) WITH (column_policy = 'dynamic')")
        transport = node.cluster.transport
        with (
            mock.patch.object(transport, "message_version", return_value=3),
            mock.patch.object(transport, "is_reachable", bool),
        ):
            for column in ("v", "added"):
                with pytest.raises(InvalidColumnName, match="older version"):
                    await node.sql(f'INSERT INTO t ({column}) VALUES ({{"a.b" = 1}})')
            for statement in (f"ALTER TABLE t SET ({KEEP})", f"CREATE TABLE u (v OBJECT) WITH ({KEEP})"):
                with pytest.raises(UnsupportedFeature, match="older version"):
                    await node.sql(statement)

    run_local_script(script, tmp_path)


def test_a_time_compared_with_a_number_prunes_partitions(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            "CREATE TABLE t (ts TIMESTAMPTZ, day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts)) "
            "CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)"
        )
        await node.sql("INSERT INTO t (ts) VALUES ('2025-01-01'), ('2026-01-01 01:00:00.5')")
        await node.sql("REFRESH TABLE t")
        # A statement that reads this partition fails.
        await node.sql("ALTER TABLE t PARTITION (day = '2025-01-01') SET (\"blocks.read\" = true)")
        for test in (
            ">= 1767229200000",
            ">= 1767229200.5",
            "IN (1767229200500, 1767229200.75)",
            "= ANY([1767229200500])",
        ):
            assert await fetch(node, f"SELECT count(*) FROM t WHERE ts {test}") == [(1,)]

    run_local_script(script, tmp_path)

"""Generates tables whose routing values can change or have equal forms, and compares them with a list of rows.

The model is a list of addresses of which no two are equal in lower case. Every statement has to succeed, fail and count
its rows as the model says, whatever decides the shard of a row, and also across resizes.
"""

from __future__ import annotations

from contextlib import nullcontext, suppress
from itertools import count
from random import Random
from typing import Final, NamedTuple
from unittest import mock

import pytest
import trio

from cratepy.errors import ColumnValidation, DuplicateKey
from cratepy.model.catalog import row_placement, unique_placement
from cratepy.sql.analyze.ddl import unique_constraints
from tests import effort
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_table
from tests.simulation.nodes.scripts import fetch, run_script

_STEPS: Final = 14
_WORDS: Final = ("ann", "ANN", "bob", "Bob", "cy", "di", "DI", "eve", "fay", "gus")
_NUMBERS: Final = ("0.0", "-0.0", "0", "-0", "1.0", "1.00", "NaN", "2.5")
_FAILED_CHECKS: Final = "SELECT id FROM sys.checks WHERE id IN (140, 141) AND description LIKE '%doc.t (%'"


class Key(NamedTuple):
    """A way to get a key from the column ``e``: the columns that hold it, and its path."""

    columns: str
    path: str
    values: tuple[str, ...]
    is_assigned: bool = False


_KEYS: Final = (
    Key("e text, k text AS lower(e)", "k", _WORDS),
    Key("e text, k char(4) AS lower(e)", "k", _WORDS),
    Key("e text, o object AS (k text) AS {k = lower(e)}", "o['k']", _WORDS),
    Key("e text, k double precision AS e::double precision", "k", _NUMBERS),
    Key("e text, k numeric AS e::numeric", "k", tuple(text for text in _NUMBERS if text != "NaN")),
    Key("e real", "e", _NUMBERS, is_assigned=True),
    Key("e double precision", "e", _NUMBERS, is_assigned=True),
)


def fold(text: str) -> str:
    """Return a text that is the same for equal keys."""
    with suppress(ValueError):
        return repr(float(text) + 0.0)
    return text.lower()


def as_in_0_6_0():
    """Make CREATE TABLE leave a table its shards, as release 0.6.0 did."""
    return mock.patch.object(unique_constraints, "_place_table", lambda _context, table: table)


class History:
    """One generated table, and the statements that change it."""

    def __init__(self, nodes: tuple[Process, ...], seed: int) -> None:
        self._nodes, self._chance = nodes, Random(seed)
        self._key = _KEYS[seed % len(_KEYS)]
        self._kind = self._chance.choice(("plain", "created", "added", "old", "old"))
        self._is_partitioned = self._chance.random() < 0.3
        self._has_primary_key = self._key.is_assigned and self._chance.random() < 0.7
        self._target = f"{self._key.path}, p"
        #: The folded key of each row, by its number.
        self._rows: dict[int, str] = {}
        self._log: list[str] = []

    async def _sql(self, statement: str):
        self._log.append(statement)
        return await self._chance.choice(self._nodes).sql(statement)

    async def run(self) -> None:
        await self._create()
        for step in range(_STEPS):
            await self._change(step * 2)
            await self._compare()
        if self._kind == "old":
            await self._repair()
        await self._sql("DROP TABLE t")

    async def _create(self) -> None:
        key, unique = self._key, f"UNIQUE ({self._target})"
        items = [f"n int, p int, {key.columns}", *([unique] if self._kind in ("created", "old") else [])]
        items += [f"PRIMARY KEY ({self._target})"] if self._has_primary_key else []
        layout = f"CLUSTERED BY ({key.path}) INTO 4 SHARDS {'PARTITIONED BY (p)' if self._is_partitioned else ''}"
        with as_in_0_6_0() if self._kind == "old" else nullcontext():
            await self._sql(f"CREATE TABLE t ({', '.join(items)}) {layout} WITH (number_of_replicas = 0)")
        if self._kind == "added" or (self._kind == "plain" and self._has_primary_key):
            self._kind = "added"
            await self._sql(f"ALTER TABLE t ADD {unique}")

    async def _change(self, number: int) -> None:
        """Run a random statement, and make the same change to the model."""
        chance, rows, is_unique = self._chance, self._rows, self._kind != "plain"
        value, other = chance.choice(self._key.values), chance.choice(self._key.values)
        row, after = chance.choice([*rows, -1]), dict(rows)
        owner = next((known for known, key in rows.items() if key == fold(value) and is_unique), None)
        insert = f"INSERT INTO t (n, p, e) VALUES ({number}, 1, '{value}')"
        actions = ["insert", "insert", "two", "delete", "skip" if is_unique else "resize"]
        if not self._key.is_assigned:
            actions += ["update", "update", "all", "merge", "upsert" if is_unique else "resize"]
        match chance.choice(actions if rows else ["two"]):
            case "insert":
                statement, after[number] = insert, fold(value)
            case "two":
                statement = f"{insert}, ({number + 1}, 1, '{other}')"
                after |= {number: fold(value), number + 1: fold(other)}
            case "skip":
                statement = f"{insert} ON CONFLICT {chance.choice(('', f'({self._target})'))} DO NOTHING"
                after |= {number: fold(value)} if owner is None else {}
            case "upsert":
                statement = f"{insert} ON CONFLICT ({self._target}) DO UPDATE SET e = '{other}'"
                after |= {number: fold(value)} if owner is None else {owner: fold(other)}
            case "update":
                statement = f"UPDATE t SET e = '{value}' WHERE n = {row} RETURNING {self._key.path}"
                after |= {row: fold(value)} if row in rows else {}
            case "all":
                statement = f"UPDATE t SET e = coalesce('{value}', {self._key.path}::text) WHERE n >= {row}"
                after |= {known: fold(value) for known in rows if known >= row}
            case "merge":
                source = f"(SELECT {row} AS n) s ON t.n = s.n"
                statement = f"MERGE INTO t USING {source} WHEN MATCHED THEN UPDATE SET e = '{value}'"
                after |= {row: fold(value)} if row in rows else {}
            case "delete":
                statement = f"DELETE FROM t WHERE n = {row}"
                after.pop(row, None)
            case _:
                statement = f"{self._name_shards()} SET (number_of_shards = {chance.choice((2, 3, 8))})"
        is_valid = not is_unique or len(set(after.values())) == len(after)
        try:
            await self._sql(statement)
        except DuplicateKey as error:
            if is_valid:
                raise Violation(f"a free key is refused: {self._log}") from error
        else:
            if not is_valid:
                raise Violation(f"a key is stored twice: {self._log}")
            self._rows = after

    def _name_shards(self) -> str:
        return "ALTER TABLE t PARTITION (p = 1)" if self._is_partitioned else "ALTER TABLE t"

    async def _compare(self) -> None:
        await self._sql("REFRESH TABLE t")
        path, value = self._key.path, self._chance.choice(self._key.values).lower()
        stored = sorted((row, fold(key.strip())) for row, key in await self._sql(f"SELECT n, {path}::text FROM t"))
        found = sorted(row for (row,) in await self._sql(f"SELECT n FROM t WHERE {path} = '{value}'"))
        groups = await self._sql(f"SELECT {path} FROM t GROUP BY {path}")
        wanted = sorted(row for row, key in self._rows.items() if key == fold(value))
        if (stored, found, len(groups)) != (sorted(self._rows.items()), wanted, len(set(self._rows.values()))):
            raise Violation(f"the table has {stored} instead of {self._rows}, or hides a row: {self._log}")
        del self._log[-4:]

    async def _repair(self) -> None:
        """Follow the advice of the checks."""
        node = self._nodes[0]
        assert await fetch(node, _FAILED_CHECKS) == [(140,)]
        await node.sql("ALTER TABLE t ADD COLUMN other int")
        await node.sql("ALTER TABLE t SET (number_of_shards = 1)")
        await node.sql(f"{self._name_shards()} SET (number_of_shards = 1)")
        assert await fetch(node, _FAILED_CHECKS) == [(141,)]
        await node.sql("REINDEX TABLE t")
        assert await fetch(node, _FAILED_CHECKS) == []
        await self._compare()


def run_histories(seeds: range, *, nodes: int = 1) -> None:
    async def script(*processes: Process) -> None:
        for seed in seeds:
            await History(processes, seed).run()

    run_script(script, nodes=nodes)


@pytest.mark.parametrize("batch", range(effort.choose(short=2, long=30)))
def test_no_key_is_stored_twice_and_no_row_is_missed_whatever_routes_the_rows(batch: int) -> None:
    run_histories(range(batch * len(_KEYS), (batch + 1) * len(_KEYS)), nodes=3 if batch % 4 == 3 else 1)


def test_trusting_a_generated_routing_value_is_noticed() -> None:
    with (
        mock.patch.object(row_placement, "can_routing_value_change", return_value=False),
        pytest.raises((Violation, ExceptionGroup)) as raised,
    ):
        run_histories(range(len(_KEYS)))
    assert "a key is stored twice" in repr(raised.value)


@pytest.mark.parametrize("shards", [8, 6])
def test_a_resize_keeps_each_row_once_while_its_routing_value_changes(shards: int) -> None:
    async def script(node: Process) -> None:
        await node.sql("CREATE TABLE t (n int, v int, k int AS v + 1) CLUSTERED BY (k) INTO 4 SHARDS")
        await node.sql("INSERT INTO t (n, v) SELECT n, n FROM generate_series(1, 40) n")
        await node.sql("REFRESH TABLE t")
        rounds = 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.sql, f"ALTER TABLE t SET (number_of_shards = {shards})")
            while find_table(node, "t").definition.shards != shards:
                assert await node.sql("UPDATE t SET v = v + 100") == 40
                rounds += 1
        await node.sql("REFRESH TABLE t")
        assert rounds > 1
        assert await fetch(node, "SELECT n, v FROM t ORDER BY n") == [(n, n + 100 * rounds) for n in range(1, 41)]

    run_script(script)


@pytest.mark.parametrize("change", ["SET (number_of_shards = 1)", "ADD COLUMN other int UNIQUE"])
def test_writers_take_turns_in_a_table_of_0_6_0_and_old_duplicates_are_reported(change: str) -> None:
    async def script(node: Process) -> None:
        async def rename(number: int) -> None:
            with suppress(DuplicateKey):
                await node.sql(f"UPDATE t SET e = 'ANN' WHERE e = 'a{number}'")

        with as_in_0_6_0():
            await node.sql("CREATE TABLE t (e text, k text AS lower(e) UNIQUE) CLUSTERED BY (k) INTO 4 SHARDS")
        await node.sql("INSERT INTO t (e) SELECT 'a' || n FROM generate_series(0, 9) n")
        await node.sql("REFRESH TABLE t")
        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(rename, number)
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT count(*) FROM t WHERE k = 'ann'") == [(1,)]
        with mock.patch("cratepy.execution.writes.routing.router.has_scattered_keys", return_value=False):
            for number in range(10):
                await rename(number)
        await node.sql(f"ALTER TABLE t {change}")
        with pytest.raises(DuplicateKey, match="has duplicates"):
            await node.sql("REINDEX TABLE t")
        assert await fetch(node, _FAILED_CHECKS) == [(141,)]

    run_script(script)


async def rename_all(nodes: tuple[Process, ...], numbers: range, address: str) -> None:
    """Try to give several rows one address at the same time, through all nodes."""

    async def rename(number: int) -> None:
        with suppress(DuplicateKey):
            await nodes[number % len(nodes)].sql(f"UPDATE t SET e = '{address}' WHERE n = {number}")

    async with trio.open_nursery() as nursery:
        for number in numbers:
            nursery.start_soon(rename, number)


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_no_key_is_taken_twice_by_several_nodes_while_a_table_gets_more_shards(is_partitioned: bool) -> None:
    async def script(*nodes: Process) -> None:
        node, layout = nodes[0], "PARTITIONED BY (p)" if is_partitioned else ""
        await node.sql(
            f"CREATE TABLE t (n int, p int, e text, k text AS lower(e), UNIQUE (k, p)) CLUSTERED BY (k) {layout}"
        )
        await node.sql("INSERT INTO t (n, p, e) SELECT n, 1, 'a' || n FROM generate_series(0, 29) n")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, _FAILED_CHECKS) == []

        async def resize(shards: int, done: trio.Event) -> None:
            await node.sql(f"ALTER TABLE t {'PARTITION (p = 1)' * is_partitioned} SET (number_of_shards = {shards})")
            done.set()

        for shards in (4, 6):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(resize, shards, done := trio.Event())
                for turn in count():
                    is_last, first = done.is_set(), turn * 6 % 30
                    await rename_all(nodes, range(first, first + 6), f"b{shards}-{turn}")
                    await node.sql("REFRESH TABLE t")
                    assert await fetch(node, "SELECT count(*), count(DISTINCT k) FROM t") == [(30, 30)]
                    if is_last:
                        break
        await node.sql("REINDEX TABLE t")
        assert await fetch(node, _FAILED_CHECKS) == [(140,)]

    run_script(script, nodes=3)


@pytest.mark.parametrize("layout", ["", "PARTITIONED BY (p)"])
def test_a_table_that_cannot_be_shrunk_keeps_its_shards_for_a_new_constraint(layout: str) -> None:
    async def script(node: Process) -> None:
        await node.sql(
            f"CREATE TABLE t (n int, p int, e text, k text AS lower(e)) CLUSTERED BY (k) INTO 4 SHARDS {layout}"
        )
        await node.sql("INSERT INTO t (n, p, e) SELECT n, 1, 'a' || n FROM generate_series(0, 9) n")
        await node.sql("REFRESH TABLE t")
        for number in range(1, 6):  # Most of these rows are on another shard than the first one.
            await node.sql(f"UPDATE t SET e = 'A0' WHERE n = {number}")
            with pytest.raises(DuplicateKey, match="could not create"):
                await node.sql("ALTER TABLE t ADD UNIQUE (k, p)")
            await node.sql(f"DELETE FROM t WHERE n = {number}")
        await node.sql("ALTER TABLE t ADD UNIQUE (k, p)")
        await rename_all((node,), range(10), "b")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT count(*), count(DISTINCT k) FROM t") == [(5, 5)]
        assert await fetch(node, "SELECT count(DISTINCT id) FROM sys.shards WHERE table_name = 't'") == [(4,)]

    with mock.patch.object(unique_placement, "SHRINK_ROWS_MAX", 2):
        run_script(script)


def test_both_zeros_conflict_in_a_primary_key_that_is_also_unique_even_across_partitions() -> None:
    async def script(node: Process) -> None:
        for layout in ("UNIQUE (x), PRIMARY KEY (x))", "UNIQUE (x, n), PRIMARY KEY (x, n)) PARTITIONED BY (x)"):
            await node.sql(f"CREATE TABLE t (x double precision, n int, {layout}")
            await node.sql("INSERT INTO t VALUES (0, 1)")
            with pytest.raises(DuplicateKey):
                await node.sql("INSERT INTO t VALUES ('-0.0', 1)")
            await node.sql("DROP TABLE t")

    run_script(script)


def test_a_constraint_with_a_float_key_is_checked_on_all_shards_where_the_table_cannot_get_one() -> None:
    async def script(node: Process) -> None:
        for columns, change in (
            ("x real, n int, PRIMARY KEY (x, n)) PARTITIONED BY (n)", "ADD UNIQUE (x, n)"),
            ("x int, n int, PRIMARY KEY (x), UNIQUE (x, n))", "ALTER COLUMN x TYPE double precision"),
        ):
            await node.sql(f"CREATE TABLE t ({columns}")
            await node.sql("INSERT INTO t VALUES (0, 1)")
            await node.sql(f"ALTER TABLE t {change}")
            with pytest.raises(DuplicateKey):
                await node.sql("INSERT INTO t VALUES ('-0.0', 1)")
            assert await fetch(node, _FAILED_CHECKS) == [(140,)]
            await node.sql("DROP TABLE t")

    run_script(script)


def test_a_key_of_an_object_does_not_leave_its_partition_and_is_found_on_its_first_shard() -> None:
    async def script(node: Process) -> None:
        defaulted = "(e text, o object AS (x int, k text DEFAULT 'z'))"
        await node.sql(f"CREATE TABLE routed {defaulted} CLUSTERED BY (o['k'])")
        await node.sql(f"CREATE TABLE parted {defaulted} PARTITIONED BY (o['k'])")
        await node.sql("CREATE TABLE made (e text, o object AS (k text) AS {k = lower(e)}) PARTITIONED BY (o['k'])")
        await node.sql("INSERT INTO routed SELECT 'a', NULL FROM generate_series(1, 9)")
        await node.sql("INSERT INTO parted VALUES ('a', NULL)")
        await node.sql("INSERT INTO made (e) VALUES ('a')")
        await node.sql("REFRESH TABLE routed, parted, made")
        for statement in ("UPDATE parted SET o['x'] = 1", "UPDATE made SET e = 'b'"):
            with pytest.raises(ColumnValidation, match="partitioned-by column"):
                await node.sql(statement)
        assert await node.sql("UPDATE made SET e = 'A'") == 1
        assert await node.sql("UPDATE routed SET o['x'] = 1") == 9
        await node.sql("REFRESH TABLE routed")
        assert await fetch(node, "SELECT count(*) FROM routed WHERE o['k'] = 'z'") == [(9,)]

    run_script(script)

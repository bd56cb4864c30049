"""Lets clients race for a few values of a unique column, while nodes fail and while the constraint is added.

Each client has rows of its own, so it knows which values each may hold, even after a statement without an answer.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from random import Random
from typing import Final
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError, DuplicateKey
from tests import effort
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import (
    find_master,
    find_table,
    isolate,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
from tests.simulation.nodes.world import World

_CLIENTS: Final = 4
_VALUES: Final = 6
_STEPS: Final = 25
_ADDITIONS_MAX: Final = 20
#: Until the constraint is there, duplicates are rare enough for some attempts to add it to succeed.
_EARLY_VALUES: Final = 30
_ROUNDS: Final = 2


class Race:
    """One history. It has rounds of racing with one fault each, after which the cluster heals and is checked."""

    def __init__(self, world: World, seed: int) -> None:
        self._world, self._chance = world, Random(seed)
        #: The values that each row may hold, with None for no row.
        self._possible: dict[int, set[int | None]] = {}
        self._is_added = False
        self._outcomes: Counter[str] = Counter()

    async def run(self) -> None:
        await self._pick_node().sql("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (number_of_replicas = 2)")
        await wait_all_started(self._world)
        for _ in range(_ADDITIONS_MAX):
            await self._run_round()
            if self._is_added:
                break
        assert self._is_added
        for _ in range(_ROUNDS):
            await self._run_round()
        assert self._outcomes["refused"]
        assert self._outcomes["done"] > _VALUES

    def _pick_node(self) -> Process:
        return self._chance.choice(self._world.living)

    async def _run_round(self) -> None:
        world = self._world
        async with trio.open_nursery() as nursery:
            for _ in range(_CLIENTS):
                nursery.start_soon(self._write)
            if not self._is_added:
                nursery.start_soon(self._add_constraint)
            nursery.start_soon(self._fail_node)
        await wait_members(world, len(world.names))
        await trio.sleep(2)

        def is_settled(node: Process) -> bool:
            table = find_table(node, "t").definition
            return not table.unverified and table.running_resize is None

        await wait_until(lambda: all(map(is_settled, world.living)))
        await wait_all_started(world)
        await self._check_and_empty(find_master(world))

    async def _add_constraint(self) -> None:
        await trio.sleep(self._chance.uniform(0, 0.1))
        with suppress(CrateError, ConnectionLost):
            await self._pick_node().sql("ALTER TABLE t ADD UNIQUE (v)")
            self._is_added = True
            await self._read(self._pick_node())

    async def _fail_node(self) -> None:
        world, chance, master = self._world, self._chance, find_master(self._world)
        await trio.sleep(chance.uniform(0, 0.8))
        primary = master.cluster.state.nodes[find_table(master, "t").routing[0].primary.node_id]
        victim = chance.choice((primary.name, primary.name, master.name))
        if chance.random() < 0.3:
            isolate(world, victim)
            await trio.sleep(chance.choice((2, 15)))
            world.cut({})
        else:
            world.crash(victim, is_power_cut=chance.random() < 0.5)
            await trio.sleep(chance.choice((0.1, 5)))
            world.start(victim)

    async def _write(self) -> None:
        """Insert, change and delete one row after the other. A row whose value is in doubt is left alone."""
        chance, row, held = self._chance, -1, None
        for _ in range(_STEPS):
            await trio.sleep(chance.uniform(0, 0.05))
            node = chance.choice([node for node in self._world.living if node.is_ready])
            wanted: int | None = chance.randrange(_VALUES if self._is_added else _EARLY_VALUES)
            if held is None:
                row = len(self._possible)
                statement = f"INSERT INTO t VALUES ({row}, {wanted}){chance.choice(('', ' ON CONFLICT DO NOTHING'))}"
            elif chance.random() < 0.5:
                statement = f"UPDATE t SET v = {wanted} WHERE id = {row}"
            else:
                statement, wanted = f"DELETE FROM t WHERE id = {row}", None
            self._possible[row] = {held, wanted}
            try:
                is_done = await node.sql(statement) == 1
                if not is_done and "DO NOTHING" not in statement:
                    raise Violation(f"a row is lost: {statement}")
            except DuplicateKey:
                is_done = False
            except CrateError, ConnectionLost:
                held = None
                continue
            self._outcomes["done" if is_done else "refused"] += 1
            held = wanted if is_done else held
            self._possible[row] = {held}
            if self._is_added and chance.random() < 0.2:
                with suppress(CrateError, ConnectionLost):
                    await self._read(node)

    async def _read(self, node: Process) -> dict[int, int]:
        """Return the value of each row. Raise Violation if one is stored twice although the constraint was added."""
        is_unique, warnings = self._is_added, []
        await node.sql("REFRESH TABLE t")
        rows = dict(await node.sql("SELECT id, v FROM t", warnings=warnings))
        # A node that is cut off may show the rows from before the constraint, with a warning.
        if is_unique and not warnings and len(set(rows.values())) < len(rows):
            raise Violation(f"a value is stored twice: {rows}")
        return rows

    async def _check_and_empty(self, node: Process) -> None:
        table = find_table(node, "t").definition
        if (table.shards == 1) != bool(table.unique_indexes) or (self._is_added and not table.unique_indexes):
            raise Violation(f"the table has {table.shards} shards and the indexes {table.unique_indexes}")
        self._is_added = bool(table.unique_indexes)
        rows = await self._read(node)
        for row, possible in self._possible.items():
            if rows.get(row) not in possible:
                raise Violation(f"row {row} has {rows.get(row)} instead of one of {possible}")
        for value in range(_VALUES) if self._is_added else ():
            inserted = await node.sql(f"INSERT INTO t VALUES ({-1 - value}, {value}) ON CONFLICT DO NOTHING")
            if bool(inserted) == (value in rows.values()):
                raise Violation(
                    f"a value is stored twice: {value}" if inserted else f"the free value {value} is refused"
                )
        await node.sql("DELETE FROM t WHERE v >= 0")
        self._possible = {row: {None} for row in self._possible}


def run_race(seed: int) -> None:
    run_scenario(lambda world: Race(world, seed).run(), seed=seed)


@pytest.mark.parametrize("seed", range(effort.choose(short=1, long=12)))
def test_no_value_is_stored_twice_and_a_freed_one_can_be_used_again(seed: int) -> None:
    run_race(seed)


def test_a_primary_that_does_not_check_is_noticed() -> None:
    with (
        mock.patch("cratepy.storage.write.writer.list_unique_keys", return_value=()),
        pytest.raises((Violation, ExceptionGroup)) as raised,
    ):
        run_race(0)
    assert "a value is stored twice" in repr(raised.value)

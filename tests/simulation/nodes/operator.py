"""Simulates an operator who resizes, snapshots and restores the table while clients and faults continue."""

from __future__ import annotations

from random import Random
from typing import Any

import trio

from cratepy.errors import CrateError
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.world import World

_FAILED = object()


class Operator:
    """The simulated operator. Of every four seeds, one resizes, one makes backups, one does both and one neither.

    Half of the seeds that resize the table also rewrite it.
    """

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world = world
        self._ledger = ledger
        self._chance: Random = world.chance.stream("operator")
        #: For each restored table's name, the words of each row that were acknowledged before its snapshot began.
        self._promised: dict[str, dict[int, set[str]]] = {}

    def start(self, end: float, nursery: trio.Nursery) -> None:
        if self._world.seed & 1:
            nursery.start_soon(self._resize, end)
        if self._world.seed & 2:
            nursery.start_soon(self._back_up, end)

    async def _resize(self, end: float) -> None:
        while self._world.now() < end:
            shards, patience = self._chance.choice((1, 2, 3, 4)), self._chance.choice((0.3, 10, 10))
            await self._sql(f"ALTER TABLE t SET (number_of_shards = {shards}) WITH (timeout = '{patience}s')", end)
            if self._world.seed & 4:
                # The values stay the same, but the second form makes the new shards compute the ids again.
                change = self._chance.choice(("words TYPE TEXT USING words", "id TYPE INTEGER USING id + 0"))
                await self._sql(f"ALTER TABLE t ALTER {change}", end)

    async def _back_up(self, end: float) -> None:
        for number in range(3):
            name = f"backup{number}"
            await self._sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')", end)
            promised = {row: set(self._ledger.begin_read(row).acknowledged) for row in self._ledger.rows}
            if (
                await self._sql(f"CREATE SNAPSHOT r.{name} TABLE t WITH (wait_for_completion = true)", end)
                is not _FAILED
            ):
                self._promised[name] = promised
                await self._sql(f"RESTORE SNAPSHOT r.{name} TABLE t WITH (table_rename_replacement = '{name}')", end)

    async def _sql(self, text: str, end: float) -> Any:
        await trio.sleep(self._chance.expovariate(1.0))
        ready = [process for process in self._world.living if process.is_ready]
        if not ready or self._world.now() >= end:
            return _FAILED
        self._world.record_event("operator", text)
        with trio.move_on_after(end - self._world.now()):
            try:
                return await self._chance.choice(ready).sql(text)
            except (CrateError, ConnectionLost) as error:
                self._world.record_event("operator", f"hears {type(error).__name__}")
        return _FAILED

    def check_restored(self, name: str, restored: dict[int, str], final: dict[int, str]) -> None:
        """Check that each restored row is an earlier version of the table's row, with all writes acknowledged before
        the snapshot.
        """
        for row, words in restored.items():
            if not final.get(row, "").startswith(words):
                raise Violation(f"row {row} of {name} is {words!r}, which the table never had")
        for row, promised in self._promised[name].items():
            if missing := promised.difference(restored.get(row, "").split()):
                raise Violation(f"row {row} of {name} lacks {sorted(missing)}")

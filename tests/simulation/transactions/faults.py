"""Aims faults at the few milliseconds in which a commit or a pin is between two of its steps."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import trio

from cratepy.errors import Condition, CrateError, PeerUnavailable
from cratepy.shards.transactions import messages
from tests.simulation.nodes.faults import deafen_deposed, heal, inject_until
from tests.simulation.nodes.node import IS_ALIVE, PROCESS, ConnectionLost
from tests.simulation.nodes.scenarios import isolate
from tests.simulation.transactions.bank import Bank, Call
from tests.transfers.workload import TABLES

#: The requests at which a fault strikes, with their weights.
_MOMENTS: Final = {
    messages.PREPARE: 3,
    messages.DECIDE: 6,
    messages.APPLY: 4,
    messages.FORGET: 1,
    messages.PIN: 1,
}
_OPERATOR_PATIENCE_S: Final = 20.0


class Saboteur:
    """Delays and loses requests, and starts a larger fault when the request comes that it waits for."""

    def __init__(
        self, bank: Bank, nursery: trio.Nursery, tables: Sequence[str] = TABLES, *, skip_share: float = 0.4
    ) -> None:
        self._tables = tables
        #: How often it lets an awaited request pass, and waits for the next such one.
        self._skip_share = skip_share
        self.counts = Counter[str]()
        #: The moment in the ledger at which each snapshot was asked for.
        self.snapshots: dict[str, int] = {}
        self._bank, self._world, self._nursery = bank, bank.world, nursery
        self._chance = bank.world.chance.stream("saboteur")
        self._mishap_share = self._chance.choice((0, 0.03, 0.12))
        self._awaited: list[str] = []
        self._faults = {self._crash: 5, self._fill_disk: 2, self._resize: 2, self._take_snapshot: 2}
        if len(bank.world.names) > 1:
            self._faults |= {self._crash_all: 1, self._lose_unreplicated: 3, self._freeze: 2, self._cut: 3}
            self._faults |= {self._reset: 2, self._relocate: 3, self._strike_at_random: 1}
        self._is_random = self._is_stopped = False

    def aim(self) -> None:
        """Choose the moment of the next fault. Sometimes a second one follows, or hits the recovery from the first."""
        chance = self._chance
        first, second = chance.choices([*_MOMENTS], [*_MOMENTS.values()], k=2)
        self._awaited = [first, *chance.choice(([], [], [], [second], [messages.PARTS]))]

    def aim_at(self, actions: list[str]) -> None:
        """Start a fault at each of these requests in turn."""
        self._awaited = actions

    def stop(self) -> None:
        """Start no more faults, not even for the requests that are under way."""
        self._is_stopped = True

    async def deliver(self, call: Call) -> Any:
        chance = self._chance
        if self._awaited[:1] != [call.action] or chance.random() < self._skip_share:
            return await self._send(call, self._mishap_share)
        del self._awaited[0]
        if chance.random() < 0.3:
            reply = await call.send()
            if not self._is_stopped:
                self._nursery.start_soon(self._strike, call, 0)
            return reply
        round_trip_s = 2 * self._world.network.delay_s[1] + self._world.sync_s
        self._nursery.start_soon(self._strike, call, chance.choice((0, chance.uniform(0, round_trip_s))))
        return await self._send(call, 0.3)

    async def _send(self, call: Call, mishap_share: float) -> Any:
        chance = self._chance
        if chance.random() >= mishap_share * (4 if call.action == messages.RUNNING else 1):
            return await call.send()
        losses = () if call.sender == call.receiver else ("is lost", "loses its reply", "outlives its connection")
        mishap, delay_s = chance.choice(("is late", "gets a late reply", *losses)), chance.choice((0.05, 0.2, 0.5, 2.5))
        self._world.record_event(call.sender, f"{call.action} to {call.receiver} {mishap} ({delay_s} s)")
        match mishap:
            case "is late":
                await trio.sleep(delay_s)
                return await call.send()
            case "gets a late reply":
                reply = await call.send()
                await trio.sleep(delay_s)
                return reply
            case "loses its reply":
                await send_unheard(call)
            case "outlives its connection":
                self._nursery.start_soon(send_unheard, call, min(delay_s, 0.5))
        raise PeerUnavailable(call.receiver, sent=True)

    async def _strike(self, call: Call, delay_s: float) -> None:
        # This task was started by a node, and must neither freeze nor die with that.
        PROCESS.set("")
        IS_ALIVE.set(lambda: True)
        await trio.sleep(delay_s)
        if self._is_random:
            return
        chance = self._chance
        victim = chance.choice((call.sender, call.receiver, chance.choice(self._world.names)))
        (fault,) = chance.choices([*self._faults], [*self._faults.values()])
        self.counts[name := fault.__name__[1:].replace("_", " ")] += 1
        self._world.record_event("saboteur", f"{name}: {victim}, at {call.action}")
        await fault(victim)

    async def _crash(self, victim: str) -> None:
        self._world.crash(victim, is_power_cut=self._chance.random() < 0.5)
        await trio.sleep(self._chance.choice((0.05, 1, 5)))
        self._world.start(victim)

    async def _crash_all(self, _victim: str) -> None:
        for name in self._world.names:
            self._world.crash(name, is_power_cut=True)
        heal(self._world)

    async def _lose_unreplicated(self, victim: str) -> None:
        """Kill a node after its last messages to one or both of the others have gone nowhere."""
        world = self._world
        others = self._chance.sample(self._list_others(victim), self._chance.choice((1, 1, 2)))
        world.cut({(victim, other): None for other in others})
        await trio.sleep(self._chance.uniform(0.05, 0.8))
        world.crash(victim, is_power_cut=False)
        for other in others:
            world.network.reset(victim, other)
        await trio.sleep(0.5)
        heal(world)

    async def _freeze(self, victim: str) -> None:
        self._world.freezer.freeze(victim)
        try:
            await trio.sleep(self._chance.choice((0.5, 2.5, 4.5, 8)))
        finally:
            self._world.freezer.resume(victim)

    async def _cut(self, victim: str) -> None:
        isolate(self._world, victim)
        links = list(self._world.network.cuts)
        self._world.cut(dict.fromkeys(self._chance.sample(links, self._chance.choice((1, 2, 4)))))
        await trio.sleep(self._chance.choice((0.5, 3, 7)))
        self._world.cut({})

    async def _reset(self, victim: str) -> None:
        self._world.network.reset(victim, self._chance.choice(self._list_others(victim)))

    async def _strike_at_random(self, _victim: str) -> None:
        """Leave the next seconds to the faults of the other histories, which expect all nodes to run."""
        self._is_random, end = True, self._world.now() + 3
        heal(self._world)
        deafen_deposed(self._world, end, self._nursery)
        await inject_until(self._world, end)
        heal(self._world)
        self._is_random, self._world.on_deposed = False, None

    async def _fill_disk(self, victim: str) -> None:
        """Refuse new space, or even writes to reserved space, as a file system that copies on write does."""
        self._bank.full_disks[victim] = ("create", "append", "reserve", *self._chance.choice(((), ("write",))))
        await trio.sleep(self._chance.choice((0.3, 2)))
        self._bank.full_disks[victim] = ()

    async def _relocate(self, victim: str) -> None:
        """Move a primary, preferably one of the victim."""
        state = self._world._newest
        moves = [
            (state.nodes[routing.primary.node_id].name, node.name, table.definition.name.name, routing.shard)
            for table in state.tables.values()
            for routing in table.routing
            for node in state.nodes.values()
            if table.definition.name.name in self._tables and routing.primary and routing.primary.node_id in state.nodes
            if all(copy.node_id != node.id for copy in routing.copies)
        ]
        if moves:
            source, target, table, shard = self._chance.choice([move for move in moves if move[0] == victim] or moves)
            await self._operate(f"ALTER TABLE {table} REROUTE MOVE SHARD {shard} FROM '{source}' TO '{target}'")

    async def _resize(self, _victim: str) -> None:
        table, shards = self._chance.choice(self._tables), self._chance.choice((1, 2, 3))
        await self._operate(f"ALTER TABLE {table} SET (number_of_shards = {shards}) WITH (timeout = '10s')")

    async def _take_snapshot(self, _victim: str) -> None:
        begun = self._bank.ledger.tick()
        if await self._operate(f"CREATE SNAPSHOT r.s{begun} TABLE t, u WITH (wait_for_completion = true)"):
            self.snapshots[f"s{begun}"] = begun

    async def _operate(self, statement: str) -> bool:
        self._world.record_event("operator", statement)
        if ready := [process for process in self._world.living if process.is_ready]:
            try:
                with trio.move_on_after(_OPERATOR_PATIENCE_S):
                    await self._chance.choice(ready).sql(statement)
                    self._world.record_event("operator", "is done")
                    return True
            except (CrateError, ConnectionLost) as error:
                self._world.record_event("operator", f"hears {error!r}")
        return False

    def _list_others(self, victim: str) -> list[str]:
        return [name for name in self._world.names if name != victim]


async def send_unheard(call: Call, delay_s: float = 0) -> None:
    """Send a request whose sender will not learn what has become of it."""
    await trio.sleep(delay_s)
    with suppress(CrateError, Condition):
        await call.send()

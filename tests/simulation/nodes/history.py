"""Runs one history of whole nodes from its seed: clients work under faults, then everything is healed and the copies
are compared.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import trio

from cratepy.model.cluster.state import ClusterState
from cratepy.storage.store import ShardStore
from tests.crash.disk import SimulatedDisk
from tests.fake_clock import FakeClock
from tests.simulation.nodes.clients import Client, create_table
from tests.simulation.nodes.faults import deafen_deposed, heal, inject_until
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.node import HOME
from tests.simulation.nodes.operator import Operator
from tests.simulation.nodes.world import World

_CLIENTS: Final = 4
#: The time allowed after the last fault for all copies to be in sync, and then for a read or write through any node.
_HEALED_S: Final = 60.0
_ANSWERED_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class History:
    """The statistics of one simulated history."""

    seed: int
    digest: str
    simulated_s: float
    crashes: int
    messages: int
    steps: int
    acknowledged: int
    reads: int
    #: The time from the last fault until all copies were in sync.
    recovered_s: float
    resizes: int
    restores: int


def explore(world: World, *, seconds: float) -> History:
    """Run the world's history and return its statistics. Raise Violation, or any error from the product."""
    ledger = Ledger()
    operator = Operator(world, ledger)
    states: list[ClusterState] = []
    recovered_s: list[float] = []

    async def script(world: World) -> None:
        for name in world.names:
            world.start(name)
        await _wait(world, lambda: all(process.is_ready for process in world.living), "the nodes form no cluster")
        await create_table(world, world.chance.stream("table"), ledger)
        end = world.now() + seconds
        async with trio.open_nursery() as nursery:
            for number in range(_CLIENTS):
                nursery.start_soon(Client(world, ledger, number + 1).run, end)
            nursery.start_soon(inject_until, world, end)
            deafen_deposed(world, end, nursery)
            operator.start(end, nursery)
            nursery.start_soon(_watch_copies, world, end)
        heal(world)
        world.record_event("world", "is healed")
        healed = world.now()
        await wait_until_complete(world)
        recovered_s.append(world.now() - healed)
        await _require_progress(world, ledger)
        # The balancer may have begun to move a copy meanwhile.
        await wait_until_complete(world)
        states.append(world.living[0].cluster.state)

    world.run(script)
    compare_copies(world, states[0], ledger, operator)
    return History(
        seed=world.seed,
        digest=world.digest,
        simulated_s=world.now(),
        crashes=world.crashes,
        messages=world.network.messages,
        steps=world.threads.steps,
        acknowledged=ledger.acknowledged,
        reads=ledger.reads,
        recovered_s=recovered_s[0],
        resizes=sum(len(table.definition.formerly) for table in states[0].tables.values()),
        restores=len(states[0].tables) - 1,
    )


async def _watch_copies(world: World, end: float) -> None:
    """Check periodically that every in-sync copy has logged all operations up to its primary's global checkpoint."""
    while world.now() < end:
        await trio.sleep(0.1)
        newest = max((process.cluster.state for process in world.living), key=lambda state: state.version, default=None)
        copies = {copy.allocation_id: copy for process in world.living for copy in process.statements.store.shards()}
        for process in world.living:
            for (uuid, number), led in process.statements.shards.replicator._primaries.items():
                assert newest is not None
                complete = newest.tables[uuid].routing[number].in_sync if uuid in newest.tables else ()
                for name in led.group.in_sync.intersection(complete, copies):
                    if copies[name].is_replica and copies[name].replication.logged_seq_no < led.group.global_checkpoint:
                        raise Violation(
                            f"{process.name} calls operation {led.group.global_checkpoint} of shard {number} "
                            "confirmed, and complete "
                            f"copy {name} ends at {copies[name].replication.logged_seq_no}"
                        )


async def wait_until_complete(world: World) -> None:
    """Wait until the nodes form one cluster with all shard copies in sync. Raises Violation."""
    await _wait(world, lambda: _is_complete(world), "copies are not complete again")


async def _wait(world: World, is_so: Any, otherwise: str) -> None:
    with trio.move_on_after(_HEALED_S):
        while not is_so():  # noqa: ASYNC110 - as an operator would look
            await trio.sleep(0.05)
        return
    raise Violation(f"{otherwise} after {_HEALED_S:g} s")


def _is_complete(world: World) -> bool:
    """Return True if all nodes see each other and the same state, every copy is started and in sync, and no resize is
    running.
    """
    states = [process.cluster.state for process in world.living if process.is_ready]
    if len({state.version for state in states}) != 1 or len(states) < len(world.names):
        return False
    return len(states[0].nodes) == len(world.names) and all(
        copy.state == "started" and copy.allocation_id in routing.in_sync and not table.definition.is_hidden
        for table in states[0].tables.values()
        for routing in table.routing
        for copy in routing.copies
    )


async def _require_progress(world: World, ledger: Ledger) -> None:
    client = Client(world, ledger, _CLIENTS + 1)
    for process in world.living:
        for row in (row for row in ledger.rows if row >= 0):
            with trio.move_on_after(_ANSWERED_S) as scope:
                await client.read(process, row)
            if scope.cancelled_caught:
                raise Violation(f"{process.name} does not read row {row} of the healed cluster")
        with trio.move_on_after(_ANSWERED_S) as scope:
            await client.append(process, 0)
        if scope.cancelled_caught:
            raise Violation(f"{process.name} does not write to the healed cluster")


def compare_copies(world: World, state: ClusterState, ledger: Ledger, operator: Operator) -> None:
    """Check that all copies have the same rows, seq_nos, terms and versions, and that they match what clients saw."""
    stores = {
        process.cluster.node_id: ShardStore(
            HOME / "nodes" / "0", clock=FakeClock(), files=SimulatedDisk(world.images[process.name])
        )
        for process in world.ended
    }
    if kept := [path.name for store in stores.values() for path in store.list_kept()]:
        raise Violation(f"nodes report lost writes, and keep {kept}")
    tables: dict[str, dict[int, str]] = {}
    for table in state.tables.values():
        found = tables[table.definition.name.name] = {}
        for routing in table.routing:
            rows = [
                _rows(stores[copy.node_id], table.definition, routing, copy.allocation_id)
                for copy in routing.copies
                if copy.node_id is not None
            ]
            for other in rows[1:]:
                if other != rows[0]:
                    differences = sorted(set(rows[0].items()) ^ set(other.items()))
                    raise Violation(f"copies of shard {routing.shard} differ: {differences}")
            if twice := found.keys() & map(int, rows[0]):
                raise Violation(f"rows {sorted(twice)} are in two shards")
            found.update({int(row): values[0] for row, values in rows[0].items()})
    final = tables.pop("t")
    for row in ledger.rows:
        ledger.check_read(ledger.begin_read(row), final.get(row))
    for name, restored in tables.items():
        operator.check_restored(name, restored, final)


def _rows(store: ShardStore, definition: Any, routing: Any, allocation_id: str) -> dict[str, tuple[Any, ...]]:
    shard = store.open_shard(definition, routing.shard, allocation_id, primary_term=routing.primary_term, create=False)
    columns = ("_id", "c2", "_seq_no", "_primary_term", "_version")
    rows: dict[str, tuple[Any, ...]] = {}
    shard.refresh()
    for batch in shard.scan(columns):
        for row_id, *values in zip(*(batch.column(name).to_pylist() for name in columns), strict=True):
            if row_id in rows:
                raise Violation(f"copy {allocation_id} has row {row_id} twice")
            rows[row_id] = tuple(values)
    store.close()
    return rows

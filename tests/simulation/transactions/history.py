"""Runs one short history of transfers and audits from its seed."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Final

import trio

from tests.simulation.nodes.world import World
from tests.simulation.transactions.bank import Bank
from tests.simulation.transactions.faults import Saboteur
from tests.transfers.workload import Teller, list_setup, make_audit_query

_ROUNDS: Final = 2
_WRITERS: Final = 3
#: What each writer and the auditor do in a round.
_WRITES: Final = 4
_READS: Final = 6


def make_world(seed: int, *, story_length: int = 400) -> World:
    """Return three nodes, or a single one for every fifth seed."""
    return World(seed, nodes=1 if seed % 5 == 4 else 3, story_length=story_length)


def explore(world: World) -> Counter[str]:
    """Run the world's history, and count its outcomes and faults. Raises Violation, or any error of the product."""
    bank, chance, counts = Bank(world), world.chance.stream("bank"), Counter[str]()
    world.network.delay_s = chance.choice(((0.0002, 0.003), (0.0005, 0.02)))
    replicas = chance.choice((0, 1, 1, 1, 2)) if len(world.names) > 1 else 0
    settings = f"number_of_replicas = {replicas}, refresh_interval = {chance.choice((1000, 600_000))}"
    step_s = world.network.delay_s[1] + world.sync_s

    async def write(teller: Teller) -> None:
        for _ in range(_WRITES):
            await teller.write_something()
            if chance.random() < 0.25:
                await teller.read_something()

    async def read(teller: Teller) -> None:
        for _ in range(_READS):
            await trio.sleep(chance.uniform(0, 6 * step_s))
            await teller.read_something()

    async def script() -> None:
        if chance.random() < 0.7:  # Otherwise the faults meet the creation of the commit table.
            await bank.insist(bank.touch_accounts)
            await bank.settle()
        auditor, *writers = (bank.make_teller() for _ in range(_WRITERS + 1))
        async with trio.open_nursery() as faults:
            saboteur = Saboteur(bank, faults)
            calm, bank.deliver = bank.deliver, saboteur.deliver
            for _ in range(_ROUNDS):
                saboteur.aim()
                async with trio.open_nursery() as clients:
                    clients.start_soon(read, auditor)
                    for teller in writers:
                        clients.start_soon(write, teller)
            bank.deliver = calm
            saboteur.stop()
        counts.update(saboteur.counts)
        for name, begun in saboteur.snapshots.items():
            await bank.settle()
            counts["restored snapshots"] += await bank.insist(partial(_audit_snapshot, bank, name, begun))

    setup = list_setup(shards=(2, 1), settings=settings)
    bank.run([*setup, "CREATE REPOSITORY r TYPE fs WITH (location = 'r')"], script)
    counts.update(change.outcome.name.lower().replace("_", " ") for change in bank.ledger.changes)
    return counts + Counter(audits=bank.ledger.audits, failovers=world.failovers)


async def _audit_snapshot(bank: Bank, name: str, begun: int) -> bool:
    node, schema = bank.world.living[0], f"restored{bank.ledger.tick()}"
    if [row[0] for row in await node.sql(f"SELECT state FROM sys.snapshots WHERE name = '{name}'")] != ["SUCCESS"]:
        return False
    await node.sql(
        f"RESTORE SNAPSHOT r.{name} TABLES WITH (wait_for_completion = true, schema_rename_replacement = '{schema}')"
    )
    bank.world.record_event("operator", f"audits the snapshot {name}")
    bank.ledger.audit(await node.sql(make_audit_query(schema)), begun=begun)
    return True

"""Lets clients insert children and delete parents under faults. No query may ever see a child without its parent."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from cratepy.shards.transactions.messages import DECIDE, PREPARE
from tests.chaos.answers import NotConnected, Refused, Unknown
from tests.simulation.nodes.history import wait_until_complete
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.world import World
from tests.simulation.transactions.bank import Bank, Connection
from tests.simulation.transactions.faults import Saboteur
from tests.simulation.transactions.stage import EVEN, ODD, Stage
from tests.transfers.workload import list_setup

_ROUNDS: Final = 2
_CLIENTS: Final = 3
_WRITES: Final = 6
#: So few parents that the clients keep meeting.
_PARENTS: Final = 2
_ORPHANS: Final = "SELECT id, parent FROM children WHERE parent IS NOT NULL AND parent NOT IN (SELECT id FROM parents)"
#: A client may be told of a violation, a conflict, a limit or an outage, but of nothing else.
_EXPECTED_STATES: Final = ("23503", "40", "5")


class Client:
    """Runs statements on one node or on any, and counts their outcomes."""

    def __init__(self, world: World, name: str, counts: Counter[str], node: str = "") -> None:
        self.chance = world.chance.stream(name)
        self._connection = Connection(world, name, self.chance, node)
        self._counts = counts

    async def run(self, statements: Sequence[str], *, has_transactions: bool = True, pause_s: float = 0) -> None:
        """Run statements until one fails. A lost connection ends an open block."""
        try:
            for statement in statements:
                await self._connection.ask(statement, (), has_transactions=has_transactions)
                await trio.sleep(self.chance.uniform(0, pause_s))
            self._counts["commits"] += 1
        except (Refused, Unknown, NotConnected) as error:
            if type(error) is Refused and not str(error).startswith(_EXPECTED_STATES):
                raise Violation(f"{statement} was answered with {error}") from None
            self._counts[str(error)[:5] if type(error) is Refused else "unknown"] += 1
            self._connection.close()

    async def audit(self) -> None:
        if orphans := (await self._connection.ask(_ORPHANS, (), has_transactions=True)).rows:
            raise Violation(f"orphans: {orphans}")
        self._counts["audits"] += 1


def list_tables(options: str, parent_settings: str, child_settings: str, *, shards: int) -> list[str]:
    return [
        f"CREATE TABLE parents (id int PRIMARY KEY) CLUSTERED INTO {shards} SHARDS WITH ({parent_settings})",
        f"CREATE TABLE children (id int PRIMARY KEY, parent int REFERENCES parents {options} ENFORCED) "
        f"CLUSTERED INTO {shards} SHARDS WITH ({child_settings})",
        f"INSERT INTO parents SELECT generate_series(0, {_PARENTS - 1})",
    ]


def explore(world: World) -> Counter[str]:
    """Run the world's history, and count its outcomes and faults. Raises Violation, or any error of the product."""
    bank, chance, counts = Bank(world), world.chance.stream("references"), Counter[str]()
    world.network.delay_s = chance.choice(((0.0002, 0.003), (0.0005, 0.02)))
    settings = f"number_of_replicas = {chance.choice((0, 1, 1, 2)) if len(world.names) > 1 else 0}"
    options = chance.choice(("", "ON DELETE CASCADE ON UPDATE CASCADE", "ON DELETE SET NULL", "INITIALLY DEFERRED"))
    step_s = world.network.delay_s[1] + world.sync_s

    async def write(client: Client) -> None:
        for _ in range(_WRITES):
            parent, other = client.chance.sample(range(_PARENTS), 2)
            insert = f"INSERT INTO children VALUES ({bank.ledger.tick()}, {parent})"
            delete = f"DELETE FROM parents WHERE id = {parent}"
            renew = f"INSERT INTO parents VALUES ({parent}) ON CONFLICT DO NOTHING"
            empty = f"DELETE FROM children WHERE parent = {parent}"
            blocks = ([insert], [insert], [empty, delete], [f"UPDATE children SET parent = {other}"])
            if client.chance.random() < 0.5:
                await client.run([renew, "BEGIN", *client.chance.choice(blocks), "COMMIT"], pause_s=8 * step_s)
            else:
                alone = client.chance.choice(([renew, insert], [empty, delete], [delete]))
                await client.run(alone, has_transactions=client.chance.random() < 0.5)
            with suppress(Refused, Unknown, NotConnected):
                await client.audit()

    async def script() -> None:
        clients = [Client(world, f"client {number}", counts) for number in range(_CLIENTS)]
        async with trio.open_nursery() as faults:
            saboteur = Saboteur(bank, faults, ("parents", "children"))
            calm, bank.deliver = bank.deliver, saboteur.deliver
            for _ in range(_ROUNDS):
                saboteur.aim()
                async with trio.open_nursery() as nursery:
                    for client in clients:
                        nursery.start_soon(write, client)
            bank.deliver = calm
            saboteur.stop()
        counts.update(saboteur.counts)
        await bank.settle()
        await bank.insist(Client(world, "auditor", counts).audit)

    setup = [*list_setup(shards=(1, 1), settings=settings), *list_tables(options, settings, settings, shards=2)]
    bank.run([*setup, "CREATE REPOSITORY r TYPE fs WITH (location = 'r')"], script)
    return counts + Counter(failovers=world.failovers)


async def _insert_until(stage: Stage, action: str, *, loses_lock: bool) -> None:
    """Hold the commit of a child back at a request, try to delete its parent meanwhile, and audit."""
    place = "number_of_replicas = 0, \"routing.allocation.require._name\" = '{}'"
    for statement in list_tables("", place.format(EVEN), place.format(ODD), shards=1):
        await stage.sql(statement)
    await wait_until_complete(stage.world)
    make_client = partial(Client, stage.world, counts=Counter())
    inserter, deleter = make_client("inserter", node=stage.handler), make_client("deleter", node=stage.bystander)
    await inserter.run(["INSERT INTO children VALUES (0, 0)"])  # The first commit marks the tables.
    async with trio.open_nursery() as nursery:
        gate = stage.hold(action, stage.handler)
        nursery.start_soon(inserter.run, ["INSERT INTO children VALUES (1, 1)"])
        await gate.reached.wait()
        if loses_lock:
            await stage.cut_power(EVEN)
        nursery.start_soon(deleter.run, ["DELETE FROM parents WHERE id = 1"])
        await trio.sleep(0.5)
        gate.opened.set()
    await stage.bank.insist(deleter.audit)


async def parent_deleted_before_commit(stage: Stage) -> None:
    await _insert_until(stage, PREPARE, loses_lock=False)


async def lock_lost_before_decision(stage: Stage) -> None:
    await _insert_until(stage, DECIDE, loses_lock=True)

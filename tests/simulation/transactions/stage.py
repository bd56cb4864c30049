"""Gives each role in a commit a node of its own, so that a scene can stop one exact request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from cratepy.errors import PeerUnavailable
from tests.chaos.answers import Refused, Unknown
from tests.crash.disk import ALL_LOST
from tests.simulation.nodes.history import wait_until_complete
from tests.simulation.nodes.world import World
from tests.simulation.transactions.bank import Bank, Call
from tests.transfers.workload import list_setup

#: The nodes of the tables ``t`` and ``u``, which have no replicas, and those of the commit table's copies.
EVEN: Final = "n0"
ODD: Final = "n1"
OTHERS: Final = ("n2", "n3", "n4")


@dataclass(kw_only=True)
class Gate:
    """Holds back some requests, or their replies, until it is opened."""

    action: str
    #: The sender or the receiver, if that matters.
    node: str = ""
    holds_reply: bool = False
    #: True if what it has held is then lost. An open gate lets everything else pass.
    loses: bool = False
    reached: trio.Event = field(default_factory=trio.Event)
    opened: trio.Event = field(default_factory=trio.Event)


class Stage:
    def __init__(self, bank: Bank, nursery: trio.Nursery) -> None:
        self.bank, self.world, self.ledger = bank, bank.world, bank.ledger
        self.commit_node = bank.find_commit_node()
        #: The nodes of the transaction's session, and of all other sessions.
        self.handler, self.bystander = (name for name in OTHERS if name != self.commit_node)
        #: The actions and senders of the requests that fail at once.
        self.lost: set[tuple[str, str]] = set()
        self._gates: list[Gate] = []
        self._nursery = nursery
        bank.deliver = self._deliver

    async def _deliver(self, call: Call) -> Any:
        if (call.action, call.sender) in self.lost:
            raise PeerUnavailable(call.receiver, sent=True)
        for gate in self._gates:
            if (
                gate.action == call.action
                and gate.node in ("", call.sender, call.receiver)
                and not gate.opened.is_set()
            ):
                reply = await call.send() if gate.holds_reply else None
                gate.reached.set()
                await gate.opened.wait()
                if gate.loses:
                    raise PeerUnavailable(call.receiver, sent=True)
                if gate.holds_reply:
                    return reply
        return await call.send()

    def hold(self, action: str, node: str = "", **options: bool) -> Gate:
        self._gates.append(Gate(action=action, node=node, **options))
        return self._gates[-1]

    def open_all(self) -> None:
        self.lost.clear()
        for gate in self._gates:
            gate.opened.set()

    def start(self, work: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
        """Let a client work in the background. The ledger judges whatever it is told."""

        async def run() -> None:
            with suppress(Refused, Unknown):
                await work(*arguments)

        self._nursery.start_soon(run)

    async def transfer(self) -> None:
        """Move money from the account 0 to the account 1, and insert a blank cheque beside the first."""
        teller = self.bank.make_teller(self.handler)
        async with teller.block() as change:
            await teller.add(change, 0, -5)
            await teller.add(change, 1, 5)
            await teller.add(change, 2 * self.ledger.tick(), 0)

    async def transfer_until(self, action: str, node: str = "", **options: bool) -> Gate:
        gate = self.hold(action, node, **options)
        self.start(self.transfer)
        await gate.reached.wait()
        return gate

    async def write_plainly(self) -> None:
        teller = self.bank.make_teller(self.bystander)
        async with teller.committing(change := self.ledger.begin()):
            await teller.add(change, 0, 0, has_transactions=False)

    async def delete_cheque(self, key: str = "id") -> None:
        teller = self.bank.make_teller(self.bystander)
        async with teller.committing(change := self.ledger.begin()):
            row, _ = self.ledger.take_cheque(change, is_blank=True)
            await teller.delete(row, key=key)

    async def audit(self, *keys: int) -> None:
        await self.bank.make_teller(self.bystander).audit(keys)

    async def sql(self, statement: str) -> Any:
        return await self.world.processes[self.bystander].sql(statement)

    def stall_disks(self, *names: str) -> None:
        """Let no sync end before the next power cut."""
        self.world.slow_syncs_s.update(dict.fromkeys(names, 1000.0))

    async def cut_power(self, *names: str) -> None:
        """Restart nodes without anything that they have not synced."""
        for name in names:
            self.bank.cut_power(name, ALL_LOST)
        self.world.slow_syncs_s.clear()
        for name in names:
            self.world.start(name)
        await wait_until_complete(self.world)


def play(scene: Callable[[Stage], Awaitable[None]], world: World | None = None) -> None:
    """Run a scene, and then the checks of every history. Raises Violation."""
    bank = Bank(world or World(0, nodes=5))
    bank.world.network.delay_s, bank.world.sync_s = (0.0002, 0.001), 0.001

    async def script() -> None:
        await bank.touch_accounts()
        await bank.settle()
        async with trio.open_nursery() as nursery:
            await scene(stage := Stage(bank, nursery))
            stage.open_all()

    settings = "number_of_replicas = 0, refresh_interval = 0, \"routing.allocation.require._name\" = '{}'"
    even, odd = (list_setup(shards=(1, 1), settings=settings.format(name)) for name in (EVEN, ODD))
    bank.run(even[:2] + odd[2:], script)

"""Connects tellers to simulated nodes, lets a history tamper with the requests of commits, and checks what is left."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

import trio

from cratepy.errors import CrateError
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.resources.memory import LEDGER, Use
from tests.chaos.answers import Answer, NotConnected, Refused, Unknown
from tests.crash.disk import Image
from tests.simulation.nodes import protocol_clients
from tests.simulation.nodes.faults import heal
from tests.simulation.nodes.history import wait_until_complete
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import wait_members
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World
from tests.transfers.ledger import Ledger
from tests.transfers.workload import Teller

#: The simulated time that a whole history may take, and that a healed cluster has to end all transactions.
_HISTORY_S: Final = 400.0
_CLEANUP_S: Final = 45.0
#: Even without a fault, the balancer can move a primary, and a slow network can cost the master.
_CALM_ATTEMPTS_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Call:
    """A request of a transaction that a node is about to send, to another or to itself."""

    action: str
    sender: str
    receiver: str
    send: Callable[[], Awaitable[Any]]


class Bank:
    """The ledger and the tellers of one world."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.ledger = Ledger()
        #: Gets each request of a transaction, and returns its reply.
        self.deliver: Callable[[Call], Awaitable[Any]] = lambda call: call.send()
        #: The disk calls that find no space for shards, by node.
        self.full_disks: dict[str, Sequence[str]] = {}
        self._processes: list[Process] = []
        self._names: dict[str, str] = {}
        self._tellers = 0
        self._reserved_before = LEDGER.accounts[Use.TRANSACTIONS].reserved_bytes
        world.make_process = self._make_process

    def _make_process(self, world: World, name: str, image: Image | None) -> Process:
        process = ServingProcess(world, name, image)
        self._processes.append(process)
        self._names[process.cluster.node_id] = name
        real_request = process.cluster.transport.request

        async def request(node_id: str, action: str, body: Any, **options: Any) -> Any:
            send = partial(real_request, node_id, action, body, **options)
            if not process.is_alive or not action.startswith(("transaction/", "commits/")):
                return await send()
            world.record_event(name, f"asks {self._names[node_id]} for {action}")
            return await self.deliver(Call(action, name, self._names[node_id], send))

        def watch_disk(call: str, path: str) -> None:
            if call in self.full_disks.get(name, ()) and "/_state/" not in path:
                raise OSError(errno.ENOSPC, "No space left on device")
            process._take_time(call, path)

        process.cluster.transport.request = request
        process.disk.watcher = watch_disk
        return process

    def run(self, setup: Sequence[str], script: Callable[[], Awaitable[None]]) -> None:
        """Start the nodes, run the statements and the script, heal everything, and audit. Raises Violation."""

        async def run_all(world: World) -> None:
            with trio.move_on_after(_HISTORY_S):
                heal(world)
                await wait_until_complete(world)
                for statement in setup:
                    await self.insist(partial(world.living[0].sql, statement))
                await wait_until_complete(world)
                await script()
                await self._heal()
                await self.insist(self.make_teller().audit)
                await self.settle()
                await self.insist(self.make_teller().audit)
                await self.insist(self.touch_accounts)
                await self.settle()
                self.ledger.check_order()
                return
            raise Violation(f"somebody waits for ever, with {list(self._list_leftovers())}")

        try:
            self.world.run(run_all)
        finally:
            LEDGER.accounts[Use.TRANSACTIONS].reserved_bytes = self._reserved_before

    def make_teller(self, node: str = "") -> Teller:
        """Return a client of the named node, or of any."""
        self._tellers += 1
        name = f"teller {self._tellers}"
        chance = self.world.chance.stream(name)
        return Teller(self.ledger, Connection(self.world, name, chance, node), chance)

    async def touch_accounts(self) -> None:
        await self.make_teller().touch_accounts()

    def cut_power(self, name: str, variant: int) -> None:
        """Stop a node, whose disk keeps of its unsynced data what this variant of :mod:`tests.crash.disk` says."""
        image = self.world.processes[name].disk.image().settled(variant, Random(self.world.now()))
        self.world.crash(name, is_power_cut=True)
        self.world.images[name] = image

    async def insist(self, attempt: Callable[[], Awaitable[Any]]) -> Any:
        for _ in range(_CALM_ATTEMPTS_MAX):
            try:
                return await attempt()
            except (CrateError, Refused, Unknown) as error:
                last = repr(error)
                await trio.sleep(0.5)
        raise Violation(f"a cluster without faults keeps answering {last}")

    def find_commit_node(self) -> str | None:
        """Return the node with the primary of the commit table."""
        table = self.world._newest.table(COMMIT_TABLE)
        primary = None if table is None else table.routing[0].primary
        return None if primary is None else self._names[primary.node_id]

    async def _heal(self) -> None:
        self.deliver = lambda call: call.send()
        heal(self.world)
        if self.full_disks:
            # The simulation has no watermarks, so a full disk can use up the attempts to allocate a copy.
            self.full_disks.clear()
            await trio.sleep(1)
            await wait_members(self.world, len(self.world.names))
            await self.insist(partial(self.world.living[0].sql, "ALTER CLUSTER REROUTE RETRY FAILED"))
        await wait_until_complete(self.world)

    async def settle(self) -> None:
        """End all faults, and wait until nothing is left of any transaction."""
        await self._heal()
        deadline = self.world.now() + _CLEANUP_S
        while left := list(self._list_leftovers()) or await trio.to_thread.run_sync(self._list_parts):
            if self.world.now() > deadline:
                raise Violation(f"leftovers: {left}")
            await trio.sleep(0.25)

    def _list_leftovers(self) -> Iterator[str]:
        for process in self._processes:
            service = process.statements.execution.transactions
            if not process.is_alive:
                # All simulated nodes share one account, and a dead process gives nothing back.
                for local in service.drafts.transactions.values():
                    for held in local.list_locking():
                        held.draft.drop()
                continue
            kept = {
                "transactions": [local.phase for local in service.drafts.transactions.values() if not local.loss],
                "pins": [*service.pins.pins, *service.pins._by_job, *service._pinned],
                "waiters": service.queues._queues,
            }
            for copy in process.statements.store.shards():
                kept[f"locks on {copy}"] = [*copy.drafts.by_id, *copy.drafts.recorded]
                kept[f"a recovery of {copy}"] = copy.is_primary and copy.drafts.is_recovering
            yield from (f"{process.name} has {what}: {items}" for what, items in kept.items() if items)
        if reserved := LEDGER.accounts[Use.TRANSACTIONS].reserved_bytes - self._reserved_before:
            yield f"{reserved} reserved bytes"

    def _list_parts(self) -> list[str]:
        ids = []
        for process in self.world.living:
            for copy in process.statements.store.shards():
                if copy.definition.name == COMMIT_TABLE and copy.is_primary:
                    copy.show_rows()
                    ids += [key for batch in copy.scan(["_id"]) for key in batch.column(0).to_pylist()]
        return [f"the part {key}" for key in ids if key != "fence"]


class Connection:
    """A teller's two sessions, which speak PostgreSQL's protocol."""

    def __init__(self, world: World, name: str, chance: Random, node: str) -> None:
        self._world, self._name, self._chance, self._node = world, name, chance, node
        self._clients: dict[bool, protocol_clients.PostgresClient] = {}

    async def ask(self, statement: str, parameters: Sequence[Any], *, has_transactions: bool) -> Answer:
        client = self._clients.get(has_transactions) or await self._connect(has_transactions)
        self._world.record_event(self._name, f"sends {statement} {parameters}{'' if has_transactions else ' (off)'}")
        try:
            if parameters or self._chance.random() < 0.5:
                reply = await client.execute(statement, [[str(value) for value in parameters]])
            else:
                reply = await client.query(statement)
        except ConnectionLost:
            self.close()
            raise Unknown("connection lost") from None
        except protocol_clients.Refused as error:
            self._world.record_event(self._name, f"hears {error}")
            raise (Unknown if str(error).startswith("40003") else Refused)(str(error)) from None
        self._world.record_event(self._name, f"hears {reply.tag} {sorted(reply.rows)}")
        count = reply.tag.rpartition(" ")[2]
        return Answer(reply.rows, int(count) if count.isdigit() else 0)

    async def _connect(self, has_transactions: bool) -> protocol_clients.PostgresClient:
        while not (ready := [node for node in self._world.living if node.is_ready and self._node in ("", node.name)]):  # noqa: ASYNC110
            await trio.sleep(0.1)
        node = self._chance.choice(ready)
        self._world.record_event(self._name, f"connects to {node.name}")
        client = protocol_clients.PostgresClient(node)
        try:
            await client.log_in("crate")
            if has_transactions:
                await client.query("SET transactions = on")
        except (ConnectionLost, protocol_clients.Refused) as error:
            raise NotConnected(str(error)) from None
        self._clients[has_transactions] = client
        return client

    def close(self) -> None:
        self._world.record_event(self._name, "hangs up")
        while self._clients:
            self._clients.popitem()[1].connection.close()

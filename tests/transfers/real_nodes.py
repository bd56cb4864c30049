"""Runs the tellers against real nodes. They share one event loop, so that the ledger needs no lock."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from random import Random
from typing import Any, Final

import trio

from harness.processes import Node, polls
from tests.chaos.answers import Answer, NotConnected, PostgresClient, Refused, Unknown
from tests.transfers.ledger import Ledger, Outcome
from tests.transfers.workload import Teller, list_setup

_SCHEMA: Final = "bank"
_TELLERS: Final = 3
_BURST_WRITES: Final = 3
_PATIENCE_S: Final = 60.0


class Transfers:
    """The accounts on one cluster. Call one method at a time; each raises Violation."""

    def __init__(self, nodes: Sequence[Node], chance: Random) -> None:
        self.ledger = Ledger()
        self._nodes, self._chance = nodes, chance

    @property
    def commits(self) -> int:
        return sum(change.outcome is Outcome.COMMITTED for change in self.ledger.changes)

    def create(self, settings: str) -> None:
        """Create the accounts, and with their first transaction the commit table."""
        for statement in list_setup(shards=(2, 2), settings=settings, schema=_SCHEMA):
            self._nodes[0].sql(statement)
        self.check()

    def run_burst(self) -> None:
        """Let a few tellers write and read at the same time."""

        async def work(teller: Teller) -> None:
            for _ in range(_BURST_WRITES):
                await teller.write_something()
                await teller.read_something()

        async def run_all() -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(_TELLERS):
                    nursery.start_soon(self._employ, work)

        trio.run(run_all)

    def check(self) -> None:
        """Audit a cluster that has recovered, and require that no account is still locked."""
        last = None
        for _ in polls(_PATIENCE_S):
            try:
                trio.run(self._employ, Teller.audit)
                trio.run(self._employ, Teller.touch_accounts)
            except (Refused, Unknown) as error:
                last = error
            else:
                self.ledger.check_order()
                return
        raise AssertionError(f"the accounts stay unavailable: {last!r}")

    async def _employ(self, work: Callable[[Teller], Awaitable[None]]) -> None:
        with closing(_Connection(self._chance.choice(self._nodes))) as connection:
            await work(Teller(self.ledger, connection, self._chance, _SCHEMA))


class _Connection:
    def __init__(self, node: Node) -> None:
        self._clients = {has_transactions: PostgresClient(node) for has_transactions in (False, True)}

    async def ask(self, statement: str, parameters: Sequence[Any], *, has_transactions: bool) -> Answer:
        client = self._clients[has_transactions]
        if client._connection is None:
            settings = f"SET transactions = {'on' if has_transactions else 'off'}; SET lock_timeout = '20s'"
            try:
                await trio.to_thread.run_sync(client.ask, settings, ())
            except (Refused, Unknown) as error:
                client.close()
                raise NotConnected(str(error)) from error
        try:
            return await trio.to_thread.run_sync(client.ask, statement, parameters)
        except Refused as error:
            if client._connection is None and statement != "COMMIT":  # The block cannot go on in another session.
                raise Unknown(str(error)) from error
            raise

    def close(self) -> None:
        for client in self._clients.values():
            client.close()

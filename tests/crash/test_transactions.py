"""Cuts the power of a single simulated node during each sync of a commit, and again during those of its recovery."""

from __future__ import annotations

import itertools
from contextlib import suppress

import pytest
import trio

from tests import effort
from tests.chaos.answers import Unknown
from tests.crash.disk import ALL_LOST, FIRST_DRAWN, KILLED
from tests.simulation.nodes.world import World
from tests.simulation.transactions.bank import Bank
from tests.transfers.ledger import Outcome
from tests.transfers.workload import list_setup

_NODE = "n0"


async def _cut_at_sync(bank: Bank, number: int, variant: int) -> bool:
    """Restart the node during its sync with this number, or return False if it needs fewer."""
    disk, syncs, is_reached = bank.world.processes[_NODE].disk, itertools.count(), trio.Event()
    take_time, token = disk.watcher, trio.lowlevel.current_trio_token()

    def watch(call: str, path: str) -> None:
        if call == "sync" and "/translog-" in path and next(syncs) == number:
            token.run_sync_soon(is_reached.set)
        take_time(call, path)

    disk.watcher = watch
    with trio.move_on_after(0.8):
        await is_reached.wait()
        bank.cut_power(_NODE, variant)
        bank.world.start(_NODE)
        return True
    return False


async def _replace_cheque(bank: Bank) -> None:
    """Update both tables, and delete one row and insert another, which takes two records on one shard."""
    teller = bank.make_teller()
    with suppress(Unknown):
        async with teller.block() as change:
            if cheque := bank.ledger.take_cheque(change, is_blank=True):
                await teller.delete(cheque[0])
            for row, amount in ((0, -5), (1, 5), (2 * bank.ledger.tick(), 0)):
                await teller.add(change, row, amount)


@pytest.mark.parametrize(
    "variant", effort.choose(short=[ALL_LOST, FIRST_DRAWN], long=[KILLED, *range(FIRST_DRAWN + 4)])
)
def test_a_commit_is_whole_or_absent_after_a_power_cut(variant: int) -> None:
    bank = Bank(World(effort.seed(variant), nodes=1))
    bank.world.sync_s = 0.004

    async def script() -> None:
        await _replace_cheque(bank)
        await bank.settle()
        for in_commit in itertools.count():
            for in_recovery in itertools.count():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_replace_cheque, bank)
                    if not await _cut_at_sync(bank, in_commit, variant):
                        return
                    is_cut_again = await _cut_at_sync(bank, in_recovery, ALL_LOST)
                await bank.settle()
                await bank.make_teller().audit()
                if not is_cut_again:
                    break

    bank.run(list_setup(shards=(1, 1), settings="number_of_replicas = 0"), script)
    recovered = [change for change in bank.ledger.changes if change.outcome is Outcome.UNKNOWN]
    assert any(change.known_at < bank.ledger.tick() and change.deleted for change in recovered)

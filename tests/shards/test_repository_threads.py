"""Tests how a node shares its threads among repositories."""

import threading

import trio
import trio.testing

from cratepy.shards.snapshots.repositories import Repositories
from tests.named_limits import limits


def test_slow_transfers_to_one_repository_do_not_hold_up_another():
    repositories, may_end = Repositories(cluster=None, clock=None, places=None, outside=None), threading.Event()

    async def main():
        async with trio.open_nursery() as nursery:
            for _ in range(limits.REPOSITORY_THREADS_MAX):
                nursery.start_soon(repositories.run_transfer, "slow", may_end.wait, 60)
            await trio.testing.wait_all_tasks_blocked()
            order = []
            nursery.start_soon(repositories.run_transfer, "slow", order.append, "slow")
            await trio.testing.wait_all_tasks_blocked()
            await repositories.run_transfer("fast", order.append, "fast")
            may_end.set()
        return order

    assert trio.run(main) == ["fast", "slow"]

"""Tests that long computations let others have the compute threads."""

import threading
import time

import pytest
import trio

from cratepy.resources.scheduler import CURRENT_USER
from cratepy.shards.lifecycle.workers import Workers, offer_thread
from tests.named_limits import limits


def compute_until_cancelled(offer):
    while True:
        time.sleep(0.001)
        offer()
        trio.from_thread.check_cancelled()


@pytest.mark.parametrize(("user", "offer"), [("red", offer_thread), ("blue", offer_thread), ("blue", list)])
def test_short_work_passes_endless_work_which_still_ends_when_it_is_cancelled(user, offer, monkeypatch):
    monkeypatch.setattr(limits, "TURN_PAUSE_S_MAX", 600)
    workers = Workers(compute_threads=2)

    def count_turns():
        return sum(
            account.running + account.waiting
            for lane, _, account in workers.scheduler.list_usage()
            if lane == "compute"
        )

    async def main():
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                CURRENT_USER.set("red")
                for _ in range(5):
                    nursery.start_soon(workers.compute, compute_until_cancelled, offer)
                while count_turns() < 5:
                    await trio.lowlevel.checkpoint()
                CURRENT_USER.set(user)
                assert await workers.compute(abs, -1) == 1
                nursery.cancel_scope.cancel()
            while count_turns():
                await trio.lowlevel.checkpoint()

    trio.run(main)


def test_paused_work_goes_on_if_the_next_needs_its_lock(monkeypatch):
    monkeypatch.setattr(limits, "TURN_PAUSE_S_MAX", 0.05)
    workers, lock, is_needed = Workers(compute_threads=1), threading.Lock(), threading.Event()

    def hold():
        with lock:
            while not is_needed.wait(0.001):
                offer_thread()

    def need():
        is_needed.set()
        return lock.acquire(timeout=60)

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(workers.compute, hold)
            while not lock.locked():
                await trio.lowlevel.checkpoint()
            assert await workers.compute(need)

    trio.run(main)

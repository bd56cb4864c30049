"""Tests in which order the lanes of the scheduler serve users, on a simulated clock."""

import random
from collections import Counter
from functools import partial

import pytest
import trio
import trio.testing

from cratepy.resources.scheduler import CURRENT_USER, Lane, Scheduler, TableThreads, limit_threads
from tests.named_limits import limits


def simulate(main):
    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def enqueue(lane, started, *names, places=1):
    """Queue a turn for each name, whose first letter is its user."""
    for name in names:
        CURRENT_USER.set(name[0])
        lane.enqueue(name, partial(started.append, name), places)


def test_users_get_equal_time_however_many_and_long_their_turns_are_and_whenever_they_come():
    lane, used_s = Lane(1), Counter()

    async def work(user, seconds):
        CURRENT_USER.set(user)
        while True:
            async with lane.hold():
                await trio.sleep(seconds)
                used_s[user] += seconds

    async def main():
        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(work, "many", 0.5)
            await trio.sleep(50)
            used_s.clear()
            for _ in range(2):
                nursery.start_soon(work, "few", 0.1)
            nursery.cancel_scope.deadline = 70

    simulate(main)
    assert used_s == pytest.approx({"many": 10, "few": 10}, abs=1)
    assert (lane.held, lane.waiting) == (0, 0)


def test_a_bounded_number_of_other_users_get_one_spare_place_each():
    async def main():
        lane, started = Lane(2, spares=2), []
        enqueue(lane, started, "a1", "a2", "a3", "b1", "b2", "c1", "d1")
        assert started == ["a1", "a2", "b1", "c1"]
        lane.release_on_behalf_of("c1")
        assert started[4:] == ["d1"]

    simulate(main)


def test_small_turns_do_not_starve_a_large_one():
    async def main():
        lane, started = Lane(4), []
        enqueue(lane, started, "a1")
        enqueue(lane, started, "a2", places=4)
        assert not lane.try_acquire("a3")
        lane.release_on_behalf_of("a1")
        assert started == ["a1", "a2"]

    simulate(main)


@pytest.mark.parametrize(("has_memory", "expected"), [(True, ["a2", "a1", "a3", "a1", "a1"]), (False, ["a1"] * 5)])
def test_new_work_alternates_with_the_oldest_long_work_of_its_user(has_memory, expected):
    async def main():
        lane, started = Lane(1, may_overtake=lambda: has_memory), []
        enqueue(lane, started, "a1", "a2", "a3")
        for _ in expected:
            await trio.sleep(2 * limits.TURN_S)
            lane.pause(started[-1], partial(started.append, started[-1]))
        assert started[1:] == expected

    simulate(main)


@pytest.mark.parametrize("seed", range(5))
def test_random_steps_lose_no_place_and_leave_nobody_waiting_in_an_idle_lane(seed, monkeypatch):
    monkeypatch.setattr(limits, "SCHEDULED_USERS_MAX", 4)

    async def main():
        rng, lane, names = random.Random(seed), Lane(4, spares=seed % 2), []
        for number in range(500):
            names.append(f"{rng.choice('abcdefgh')}{number}")
            enqueue(lane, [], names[-1], places=rng.randint(1, 4))
            steps = partial(lane.pause, on_start=list), lane.resume, lambda _: lane.shrink_running()
            rng.choice(steps)(rng.choice(names))
            while len(names) > rng.randrange(12):
                lane.release_on_behalf_of(names.pop(rng.randrange(len(names))))
            assert lane.waiting + sum(account.running for account in lane.accounts.values()) == len(names)
            assert bool(lane.held) == bool(names)

    simulate(main)


def test_a_pool_of_threads_serves_in_the_order_of_arrival_and_is_shown() -> None:
    pool = limit_threads("example", 1)
    served = []

    async def ask(user: str) -> None:
        CURRENT_USER.set(user)
        await trio.to_thread.run_sync(served.append, user, limiter=pool)

    async def main() -> None:
        await pool.acquire_on_behalf_of("first")
        async with trio.open_nursery() as nursery:
            for user in ("ann", "ann", "bob"):
                nursery.start_soon(ask, user)
                await trio.testing.wait_all_tasks_blocked()
            (usage,) = [usage for usage in Scheduler().list_usage() if usage.lane == "example"]
            assert (usage.user, usage.account.running, usage.account.waiting) == ("", 1, 3)
            pool.release_on_behalf_of("first")

    trio.run(main)
    assert served == ["ann", "ann", "bob"]


def test_a_table_that_holds_all_threads_of_a_pool_keeps_no_other_table_waiting() -> None:
    pool = TableThreads("example of tables", 2)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for holder in range(5):
                nursery.start_soon(pool.for_table("slow").acquire_on_behalf_of, holder)
            await trio.testing.wait_all_tasks_blocked()
            with trio.fail_after(1):
                await pool.for_table("other").acquire_on_behalf_of("other")
            (usage,) = [usage for usage in Scheduler().list_usage() if usage.lane == "example of tables"]
            assert (usage.user, usage.account.running, usage.account.waiting) == ("", 3, 3)
            nursery.cancel_scope.cancel()

    simulate(main)


def count_running(pool: TableThreads) -> Counter[str]:
    return +Counter({table: account.running for table, account in pool.accounts.items()})


def test_the_slow_tables_of_one_schema_keep_no_other_schema_waiting() -> None:
    pool = TableThreads("example of schemas", 2)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for table in [*(f"slow.t{number}" for number in range(20)), "other.a", "other.b"]:
                nursery.start_soon(pool.for_table(table).acquire_on_behalf_of, table)
                await trio.testing.wait_all_tasks_blocked()
            slow = [f"slow.t{number}" for number in range(limits.SPARE_TURNS + 1)]
            assert list(count_running(pool)) == [*slow, "other.a"]
            pool.release_on_behalf_of("other.a")
            assert list(count_running(pool)) == [*slow, "other.b"]
            nursery.cancel_scope.cancel()

    simulate(main)


def test_a_patient_pool_has_a_spare_thread_only_beside_slow_work() -> None:
    pool = TableThreads("example of patience", 1, patience_s=10)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for holder, table in enumerate(["doc.slow", "doc.slow", "doc.a", "doc.b"]):
                nursery.start_soon(pool.for_table(table).acquire_on_behalf_of, holder)
                await trio.sleep(1)
            pool.admit_waiting()
            assert count_running(pool) == {"doc.slow": 1}
            await trio.sleep(10)
            pool.admit_waiting()
            assert count_running(pool) == {"doc.slow": 1, "doc.a": 1}
            pool.release_on_behalf_of(2)
            assert count_running(pool) == {"doc.slow": 1, "doc.b": 1}
            nursery.cancel_scope.cancel()

    simulate(main)

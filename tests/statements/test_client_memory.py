"""Tests how a share of the clients' memory grants, refuses and takes back, on a simulated clock."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.testing

from cratepy.errors import TooManyRequests
from cratepy.limits import KIB, MIB
from cratepy.resources.memory import Account
from cratepy.statements.client_memory import Holding, Pace, Share
from tests import effort
from tests.named_limits import limits

CAPACITY = 64 * MIB


def simulate(main: Callable[[], Awaitable[None]]) -> None:
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def transfer(share: Share, *sizes: int, seconds: float = 0.1) -> str:
    """Grow a holding through the sizes, each of which the client takes ``seconds`` to send. Return the outcome."""
    holding = Holding(share, Pace())
    try:
        for size in sizes:
            await holding.reserve(size, present_bytes=holding.size_bytes or 16 * KIB)
            for _ in range(10):
                with trio.CancelScope() as scope:
                    holding.pace.begin_wait(scope.cancel)
                    await trio.sleep(seconds / 10)
                holding.pace.end_wait()
                if scope.cancel_called:
                    return "evicted"
                holding.pace.advance(0.1)
    except TooManyRequests:
        return "refused"
    finally:
        holding.hold(0)
    return "served"


@pytest.mark.parametrize("seed", range(effort.choose(short=10, long=300)))
def test_any_clients_stay_within_the_bound_and_leave_nothing(seed: int) -> None:
    chance, share, largest = random.Random(seed), Share(Account(CAPACITY)), 100 * MIB

    async def client() -> None:
        await trio.sleep(chance.uniform(0, 20))
        sizes = sorted(chance.choice((KIB, MIB, 10 * MIB, largest)) for _ in range(chance.randint(1, 3)))
        seconds = chance.choice((0.01, 1, 20, 1000))
        with trio.move_on_after(chance.choice((0.5, 1e6))):
            outcome = await transfer(share, *sizes, seconds=seconds)
            assert outcome != "evicted" or seconds > limits.CLIENT_TRANSFER_S
            assert outcome != "refused" or sizes[-1] > limits.SMALL_TRANSFER_BYTES
        assert share.held_bytes <= 2 * CAPACITY + largest

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(60):
                nursery.start_soon(client)
        assert (share.held_bytes, share.waiting) == (0, 0)
        assert await transfer(share, largest) == "served"

    simulate(main)


@pytest.mark.parametrize("sizes", [(10 * MIB,), (MIB, 30 * MIB), (100 * MIB,)], ids=["known", "growing", "larger"])
def test_requests_that_do_not_fit_together_are_all_served(sizes: tuple[int, ...]) -> None:
    share, outcomes = Share(Account(CAPACITY)), Counter[str]()

    async def client() -> None:
        outcomes.update([await transfer(share, *sizes)])

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(client)

    simulate(main)
    assert outcomes == {"served": 30}


@pytest.mark.parametrize("stalled_bytes", [60 * KIB, 10 * MIB, 100 * MIB])
@pytest.mark.parametrize("size_bytes", [KIB, 10 * MIB, 100 * MIB])
def test_a_request_gets_past_hundreds_of_stalled_ones(stalled_bytes: int, size_bytes: int) -> None:
    async def main() -> None:
        share = Share(Account(CAPACITY // 8))
        async with trio.open_nursery() as nursery:
            for _ in range(200):
                nursery.start_soon(lambda: transfer(share, stalled_bytes, seconds=1e6))
            await trio.sleep(1)
            assert await transfer(share, size_bytes) == "served"
            nursery.cancel_scope.cancel()

    simulate(main)


def test_a_slow_client_keeps_memory_that_nobody_needs() -> None:
    async def main() -> None:
        share = Share(Account(CAPACITY))

        async def slow(size_bytes: int) -> None:
            assert await transfer(share, size_bytes, seconds=1000) == "served"

        async with trio.open_nursery() as nursery:
            nursery.start_soon(slow, 100 * MIB)
            nursery.start_soon(slow, 40 * MIB)
            await trio.sleep(500)
            assert await transfer(share, 10 * MIB) == "served"

    simulate(main)


def test_a_wait_for_memory_that_the_node_itself_holds_ends_with_a_refusal() -> None:
    async def main() -> None:
        share = Share(Account(CAPACITY))
        for _ in range(2):
            assert Holding(share, Pace()).try_reserve(CAPACITY)
        assert await transfer(share, MIB) == "refused"
        assert await transfer(share, KIB) == "served"
        assert (share.refusals, share.evictions) == (1, 0)

    simulate(main)


def test_while_the_node_has_memory_to_spare_nobody_is_refused_or_evicted() -> None:
    outcomes, has_spare = Counter[str](), True
    share = Share(Account(CAPACITY), has_spare=lambda _: has_spare)

    async def client() -> None:
        holding = Holding(share, Pace())
        await holding.reserve(CAPACITY, present_bytes=CAPACITY)
        holding.pace.begin_wait(lambda: outcomes.update(["evicted"]))
        outcomes.update(["granted"])

    async def main() -> None:
        nonlocal has_spare
        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(client)
            await trio.sleep(limits.CLIENT_PACE_CHECK_S / 2)
            assert outcomes["granted"] == 3, "the capacity, the overdraft and one loan"
        assert outcomes == {"granted": 30}
        has_spare = False
        await trio.sleep(limits.CLIENT_BEHIND_S)
        Holding(share, Pace()).hold(KIB)
        assert outcomes["evicted"] == 29

    simulate(main)

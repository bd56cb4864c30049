"""Tests that batched requests and their replies share system calls, and that a missing reply holds back no other."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest
import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.cluster.transport.wire import Wire
from cratepy.errors import DiskFull, PeerUnavailable
from cratepy.runtime.clock import SystemClock
from cratepy.runtime.future import Future
from tests.named_limits import limits


class Number(msgspec.Struct):
    value: int
    padding: bytes = b""


class Pair:
    """Two connected transports. Each request waits on the second until the test completes its future."""

    def __init__(self) -> None:
        self.a, self.b = (Transport(node_id=n, cluster_name="c", clock=SystemClock(), bind_ports=[0]) for n in "ab")
        self.received: list[tuple[Number, Future[Number]]] = []
        for transport in (self.a, self.b):
            transport.register("write", Number, self._on_write, is_batched=True)
            transport.register("read", Number, lambda _, number: number)

    def _on_write(self, _: str, number: Number) -> Future[Number]:
        self.received.append((number, Future()))
        return self.received[-1][1]

    async def send(self, count: int, padding: bytes = b"") -> list[Any]:
        """Send writes in one turn of the event loop, and return their replies' futures once all have arrived."""
        self.received.clear()
        replies = [self.a.request_nowait("b", "write", Number(n, padding), reply_type=Number) for n in range(count)]
        while len(self.received) < count:  # noqa: ASYNC110 - the transport announces nothing to the test
            await trio.sleep(0.001)
        return replies

    async def answer(self, replies: list[Any]) -> list[int]:
        """Complete the writes in different turns of the event loop, and return the values that arrive."""
        for number, reply in self.received:
            reply.complete(Number(number.value))
            await trio.sleep(0.001)
        return [(await reply.wait()).value for reply in replies]


def _run(check: Callable[[Pair], Awaitable[None]]) -> None:
    async def main() -> None:
        pair = Pair()
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                await nursery.start(pair.a.run)
                pair.a.add_peer("b", ("127.0.0.1", await nursery.start(pair.b.run)))
                await pair.a.wait_connected("b", timeout_s=60)
                await pair.answer(await pair.send(2))
                await check(pair)
                nursery.cancel_scope.cancel()

    trio.run(main)


def test_the_writes_of_one_turn_take_one_system_call_each_way(monkeypatch: pytest.MonkeyPatch) -> None:
    calls, write = Counter[Wire](), Wire._write

    async def check(pair: Pair) -> None:
        monkeypatch.setattr(Wire, "_write", lambda wire, buffers: calls.update([wire]) or write(wire, buffers))
        assert await pair.answer(await pair.send(9)) == list(range(9))
        assert list(calls.values()) == [1, 1]

    monkeypatch.setattr(limits, "TRANSPORT_REPLY_HOLD_S", 600)
    _run(check)


def test_a_write_that_never_ends_does_not_hold_back_the_others() -> None:
    async def check(pair: Pair) -> None:
        for _ in range(2):
            stuck, refused, done = await pair.send(3)
            pair.received[1][1].fail(DiskFull("no space"))
            with pytest.raises(DiskFull):
                await refused.wait()
            pair.received[2][1].complete(Number(7))
            assert ((await done.wait()).value, stuck.is_complete) == (7, False)

    _run(check)


def test_a_read_does_not_wait_for_the_writes_that_it_arrived_with(monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(pair: Pair) -> None:
        writes = [pair.a.request_nowait("b", "write", Number(n), reply_type=Number) for n in range(2)]
        assert await pair.a.request("b", "read", Number(5), reply_type=Number) == Number(5)
        assert not any(write.is_complete for write in writes)

    monkeypatch.setattr(limits, "TRANSPORT_REPLY_HOLD_S", 600)
    _run(check)


@pytest.mark.parametrize(("count", "size"), [(200, 10), (6, limits.MIB)])
def test_deferred_requests_stay_in_order_beyond_one_system_call(count: int, size: int) -> None:
    async def check(pair: Pair) -> None:
        await pair.send(count, bytes(size))
        assert [number.value for number, _ in pair.received] == list(range(count))

    _run(check)


def test_a_deferred_request_fails_with_its_connection() -> None:
    async def check(pair: Pair) -> None:
        reply = pair.a.request_nowait("b", "write", Number(1), reply_type=Number)
        pair.a.forget_peer("b")
        with pytest.raises(PeerUnavailable):
            await reply.wait()

    _run(check)

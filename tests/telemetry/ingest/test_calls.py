"""Tests how the requests of agents wait for their turn and for memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.testing

from cratepy.errors import BodyTooLarge, CircuitBreaking, TooManyRequests
from cratepy.protocols.http.requests import Request
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.calls import Call, IngestLoad
from tests.named_limits import limits
from tests.resources.ledgers import limit_memory
from tests.server.fakes import Fakes

POOL_BYTES = 30 * limits.MIB


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch) -> IngestLoad:
    limit_memory(monkeypatch, POOL_BYTES * limits.INGEST_DECODED_MEMORY_FRACTION)
    monkeypatch.setattr(limits, "INGEST_REQUESTS_MAX", 4)
    return IngestLoad()


async def serve(
    load: IngestLoad, size_bytes: int, then: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint
) -> None:
    """Serve a request whose decoder takes the bytes in ten steps."""
    request = Request(method="POST", path="/", query="", headers={}, body=b"1", is_kept_alive=True, is_http_1_0=False)
    session = Session(Fakes().services(), user="crate", aborts_transactions=False, protocol="http")
    call = Call(request, session, load, body_bytes_max=100)
    with load.admit(call):
        await call.decode(lambda _body: [call.allowance.take(size_bytes // 10) for _ in range(10)], predict=None)
        await then()


def test_requests_that_fit_only_one_at_a_time_are_all_served(load: IngestLoad) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for number in range(50):
                nursery.start_soon(serve, load, POOL_BYTES * (number % 10) // 10)
        with pytest.raises(BodyTooLarge):
            await serve(load, 2 * POOL_BYTES)

    trio.run(main)
    assert (load.decoded.reserved_bytes, load.turns.held) == (0, 0)


@pytest.mark.parametrize(("holders", "size_bytes"), [(4, 10), (1, POOL_BYTES * 2 // 3)], ids=["turn", "memory"])
def test_a_request_waits_for_a_limited_time(load: IngestLoad, holders: int, size_bytes: int) -> None:
    async def hold(task_status: trio.TaskStatus[None]) -> None:
        async def stay() -> None:
            task_status.started()
            await trio.sleep_forever()

        await serve(load, size_bytes, stay)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(holders):
                await nursery.start(hold)
            clock.rate = 100 * limits.INGEST_WAIT_S
            with pytest.raises(TooManyRequests):
                await serve(load, size_bytes)
            nursery.cancel_scope.cancel()
        clock.rate = 0
        await serve(load, size_bytes)

    clock = trio.testing.MockClock()
    trio.run(main, clock=clock)
    assert load.decoded.reserved_bytes == 0


async def build_reply(load: IngestLoad, build: Callable[[Call], Awaitable[object]]) -> None:
    request = Request(method="GET", path="/", query="", headers={}, body=b"", is_kept_alive=True, is_http_1_0=False)
    session = Session(Fakes().services(), user="crate", aborts_transactions=False, protocol="http")
    call = Call(request, session, load, body_bytes_max=100)
    with load.admit(call):
        await call.build_reply(lambda: build(call))


def test_replies_that_fit_only_one_at_a_time_are_all_built(load: IngestLoad) -> None:
    async def build(call: Call) -> None:
        for _ in range(9):
            call.allowance.take(POOL_BYTES // 10)
            await trio.lowlevel.checkpoint()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(build_reply, load, build)

    trio.run(main)
    assert load.decoded.reserved_bytes == 0


def test_only_a_few_replies_of_unknown_size_are_built_at_once(load: IngestLoad) -> None:
    load.unsized_replies.resize(3)
    running, counts = set(), []

    async def build(call: Call) -> None:
        running.add(call)
        await trio.testing.wait_all_tasks_blocked()
        counts.append(len(running))
        running.remove(call)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(build_reply, load, build)

    trio.run(main)
    assert (len(counts), max(counts)) == (12, 3)


@pytest.mark.parametrize(
    ("is_node_full", "others", "expected", "count"),
    [(False, 1, CircuitBreaking, 1), (True, 0, CircuitBreaking, 2), (True, 1, TooManyRequests, 2)],
)
def test_a_full_node_is_reported_as_busy_only_beside_other_requests(
    load: IngestLoad, is_node_full: bool, others: int, expected: type[Exception], count: int
) -> None:
    attempts = []

    async def build(call: Call) -> None:
        attempts.append(call)
        error = CircuitBreaking("no memory")
        error.is_node_full = is_node_full
        raise error

    load.request_count = others
    with pytest.raises(expected):
        trio.run(build_reply, load, build)
    assert len(attempts) == count

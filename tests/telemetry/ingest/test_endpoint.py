"""Tests how the frame of the agents' endpoints answers overload and errors."""

from __future__ import annotations

import msgspec
import pytest
import trio
import trio.testing

from cratepy import errors
from cratepy.execution.ingest_counts import IngestCounts
from cratepy.protocols.http.requests import Request
from cratepy.statements.client_memory import ClientMemory, Holding, Pace
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.calls import Call, IngestLoad
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply, serve
from tests.named_limits import limits
from tests.resources.ledgers import limit_memory
from tests.server.fakes import Fakes

REQUEST = Request(method="POST", path="/", query="", headers={}, body=b"12", is_kept_alive=True, is_http_1_0=False)


async def answer(endpoint: Endpoint, load: IngestLoad, request: Request = REQUEST) -> bytes:
    session = Session(Fakes().services(), user="crate", aborts_transactions=False, protocol="http")
    counts = IngestCounts(session.services.clock)
    return (await serve(endpoint, request, session, load=load, counts=counts, body_bytes_max=100)).encode(request, "")


@pytest.mark.parametrize(("waiting_max", "held_bytes"), [(0, 0), (10, 2)])
def test_an_overloaded_node_answers_429_until_a_request_has_ended(
    waiting_max: int, held_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "INGEST_REQUESTS_MAX", 1)
    monkeypatch.setattr(limits, "INGEST_WAITING_MAX", waiting_max)
    limit_memory(monkeypatch, 0)

    async def main() -> None:
        memory, may_end = ClientMemory(), trio.Event()
        memory.requests.capacity_bytes = 1
        Holding(memory.requests, Pace()).hold(held_bytes)
        load = IngestLoad(memory)

        async def handle(call: Call) -> Reply:
            call.decode_nowait(len)
            await may_end.wait()
            return Reply(204)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer, Endpoint(handle=handle), load)
            await trio.testing.wait_all_tasks_blocked()
            refused = await answer(Endpoint(handle=handle), load)
            may_end.set()
        assert refused.startswith(b"HTTP/1.1 429")
        assert b"retry-after: 1\r\n" in refused
        assert (await answer(Endpoint(handle=handle), load)).startswith(b"HTTP/1.1 204")

    trio.run(main)


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (errors.CheckViolation, 400),
        (errors.RowDivisionByZero, 400),
        (errors.BodyTooLarge, 413),
        (errors.PartitionBlocked, 503),
        (errors.PartitionCold, 400),
        (errors.OperationOnInaccessibleRelation, 503),
        (errors.SequenceExhausted, 503),
        (errors.TooManyRequests, 503),
        (errors.upgrade_needed, 503),
        (errors.SchemaUnknown, 403),
        (errors.OutcomeUnknown, 503),
        (errors.ShardUnavailable, 503),
        (errors.DiskFull, 503),
        (errors.CircuitBreaking, 503),
        (errors.VersionConflict, 503),
        (errors.InternalError, 503),
        (KeyError, 503),
    ],
)
def test_only_errors_of_the_data_tell_the_sender_to_drop_it(error: type[Exception], status: int) -> None:
    async def handle(_call: Call) -> Reply:
        raise error("reason")

    assert trio.run(answer, Endpoint(handle=handle, protocol="any"), IngestLoad()).startswith(b"HTTP/1.1 %d" % status)


@pytest.mark.parametrize(
    ("user_agent", "status"),
    [
        ("Telegraf/1.37.2 Go/1.25", 503),
        ("Prometheus/3.5.0", 503),
        ("OpenTelemetry Collector Contrib/0.130.0 (linux/amd64)", 503),
        ("curl/8.1", 403),
    ],
)
def test_a_sender_that_would_drop_its_data_for_lack_of_a_privilege_is_told_to_retry(
    user_agent: str, status: int
) -> None:
    async def handle(_call: Call) -> Reply:
        raise errors.MissingPrivilege('column "partial write"')

    request = msgspec.structs.replace(REQUEST, headers={"user-agent": user_agent})
    reply = trio.run(answer, Endpoint(handle=handle, protocol="any"), IngestLoad(), request)
    assert reply.startswith(b"HTTP/1.1 %d" % status)
    assert (b"partial write" in reply) == (status != 503)

"""Admits the requests of agents within the node's memory, and offers an endpoint the steps that serve one."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar
from urllib.parse import parse_qsl

import trio

from cratepy import limits
from cratepy.errors import TooManyRequests
from cratepy.protocols.http.requests import Request
from cratepy.protocols.ingest.batches import Outcome, TableBatch, table_name
from cratepy.protocols.ingest.compression import decompress
from cratepy.server.ingest.tables import check_may_write
from cratepy.server.ingest.writer import write_batches
from cratepy.server.session.session import Session

_T = TypeVar("_T")


class IngestLoad:
    """Counts the requests of agents that a node is serving and their bytes, and refuses more than it can hold."""

    def __init__(self) -> None:
        self.threads = trio.CapacityLimiter(limits.INGEST_DECODE_THREADS_MAX)
        self.reads = trio.CapacityLimiter(limits.REMOTE_READS_MAX)
        self.held_bytes = 0
        self._requests = 0
        self._last_arrival_us = 0

    def next_arrival_us(self, now_ms: int, *, span_us: int = 1) -> int:
        """Return the time for points that have none. It differs for each request, so that none overwrites another.

        The caller may use ``span_us`` microseconds from then on.
        """
        first_us = max(self._last_arrival_us + 1, now_ms * 1000)
        self._last_arrival_us = first_us + span_us - 1
        return first_us

    @contextmanager
    def admit(self, call: Call) -> Iterator[None]:
        """Count a request during the ``with`` block. Raises TooManyRequests."""
        if self._requests >= limits.INGEST_REQUESTS_MAX:
            raise TooManyRequests(f"The node is serving {self._requests} requests of agents. Try again later.")
        self._requests += 1
        try:
            self.check_memory()
            self.hold(call, len(call.request.body))
            yield
        finally:
            self._requests -= 1
            self.held_bytes -= call.held_bytes

    def hold(self, call: Call, size_bytes: int) -> None:
        """Count more bytes for an admitted request."""
        call.held_bytes += size_bytes
        self.held_bytes += size_bytes

    def check_memory(self, *, own_bytes: int = 0) -> None:
        """Raise TooManyRequests if the other requests hold too many bytes."""
        if self.held_bytes - own_bytes > limits.INGEST_HELD_BYTES_MAX:
            raise TooManyRequests("The node holds too much data of agents that is not written yet. Try again later.")


class Call:
    """One authenticated request of an agent, with the steps that an endpoint takes to serve it."""

    def __init__(self, request: Request, session: Session, load: IngestLoad, *, body_bytes_max: int) -> None:
        self.request = request
        self.session = session
        self.query = dict(parse_qsl(request.query, keep_blank_values=True))
        self.body_bytes_max = body_bytes_max
        self.arrival_us = load.next_arrival_us(session.services.clock.wall_ms())
        self.held_bytes = 0
        self.load = load
        #: The schema to which the user may write, once that has been checked.
        self.schema = ""
        #: The written and refused rows, once the endpoint has begun to write.
        self.outcome: Outcome | None = None

    def check_may_write(self, schema: str) -> None:
        """Raise CrateError if the user can insert into no table of the schema. Call this before decoding the body."""
        encoded = table_name(schema, "").schema
        check_may_write(self.session, encoded)
        self.schema = encoded

    async def decode(self, decoder: Callable[[bytes], _T]) -> _T:
        """Decompress the body and pass it to the decoder, both on a worker thread, and return the decoder's result."""
        request, load = self.request, self.load

        def work() -> tuple[int, _T]:
            body = decompress(request.body, request.headers.get("content-encoding", ""), bytes_max=self.body_bytes_max)
            return len(body), decoder(body)

        async with load.threads:
            load.check_memory(own_bytes=self.held_bytes)
            size_bytes, decoded = await trio.to_thread.run_sync(work)
            load.hold(self, size_bytes)
        return decoded

    async def write(self, batches: Sequence[TableBatch], outcome: Outcome | None = None) -> Outcome:
        """Write the batches durably, and count their rows in the outcome. See :func:`write_batches`."""
        self.outcome = outcome = outcome or Outcome()
        await write_batches(self.session, batches, outcome)
        return outcome

"""Admits the requests of agents within the node's memory, and offers an endpoint the steps that serve one.

A request holds memory of three kinds in the node's account (:mod:`~cratepy.statements.client_memory`):

    admitted ──► waits for its turn ──► decodes ──► writes ──► replied
    ├─ its body ───────────────────────────────────────────────┤
                                        ├─ decoded data ───────┤
                                                    ├─ work ───┤

It waits for one kind only while it holds none of that kind, so requests cannot block each other for good.
"""

from __future__ import annotations

import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from functools import cached_property, partial
from types import CodeType
from typing import Final
from urllib.parse import parse_qsl

import numpy as np
import trio

from cratepy import limits
from cratepy.errors import BodyTooLarge, CircuitBreaking, CrateError, TooManyRequests
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import Batch, Outcome, TableBatch, TupleBatch, table_name
from cratepy.protocols.http.requests import BodyRefused, Request
from cratepy.resources.memory import LEDGER
from cratepy.resources.scheduler import CURRENT_USER, Lane, Scheduler
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.statements.client_memory import ClientMemory
from cratepy.statements.session.session import Session
from cratepy.support.stored_times import is_in_future
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.series_cache import KnownSeries, SeriesCache
from cratepy.telemetry.decoders.slices import is_quick_to_plan, plan_write
from cratepy.telemetry.ingest.admission import PROMPT, Admission, Arrival
from cratepy.telemetry.ingest.forecast import Forecast
from cratepy.telemetry.ingest.future_rows import refuse_future_rows
from cratepy.telemetry.ingest.inserts import InsertPlans
from cratepy.telemetry.ingest.quotas import Quota, Quotas
from cratepy.telemetry.ingest.receipts import Receipts
from cratepy.telemetry.ingest.renamed_keys import find_renamed_keys
from cratepy.telemetry.ingest.retries import identify_records
from cratepy.telemetry.ingest.statuses import is_outage
from cratepy.telemetry.ingest.tables import check_may_write, session_catalog
from cratepy.telemetry.ingest.trials import try_batches
from cratepy.telemetry.ingest.tuples import TupleWriter
from cratepy.telemetry.ingest.writer import write_batches
from cratepy.types import lazy_compute

#: The requests that may wait for their turn.
INGEST_WAITING_MAX: Final = 10_000
#: The node's memory is divided by this for the identities of agents' series, up to a number of bytes.
INGEST_SERIES_MEMORY_FRACTION: Final = 12
INGEST_SERIES_CACHE_BYTES_MAX: Final = 512 * limits.MIB
#: The largest body of log records whose decoder is tried on the event loop.
INGEST_INLINE_LOGS_BYTES: Final = 24 * limits.KIB
#: The responses to remote reads that a node builds at the same time. Further requests wait.
REMOTE_READS_MAX: Final = 4
#: A node builds one reply of unknown size at a time for each this many bytes of its memory, but at least so many.
UNSIZED_REPLY_MEMORY_BYTES: Final = 64 * limits.MIB
UNSIZED_REPLIES_MIN: Final = 8
#: A reply that has found no memory waits for at least its pool divided by this, and is then built again.
REBUILT_REPLY_MEMORY_FRACTION: Final = 4
#: The tables of a request that share their messages, if the node has the memory to write them at the same time.
INGEST_GROUP_TABLES_MAX: Final = 64
#: Each of those tables is a job, so with more requests than this the groups have ``INGEST_CONCURRENT_TABLES_MAX``.
INGEST_GROUP_REQUESTS_MAX: Final = 32
#: The memory for decoding a byte of text, a blank or control character, and each separator, as line protocol takes it.
_TEXT_FACTOR, _BLANK_BYTES = 5, 35
_SEPARATOR_BYTES: Final = {"\n": 350, ",": 100, "=": 70, '"': 45, "\\": 25}
#: The memory for decoding a byte of a body on the event loop.
_INLINE_FACTOR: Final = 256


class IngestLoad:
    """Counts the requests of agents on a node and their memory. It makes them wait, or refuses more than can wait."""

    def __init__(self, memory: ClientMemory | None = None, scheduler: Scheduler | None = None) -> None:
        memory = memory or ClientMemory()
        add_lane, make_lane = (scheduler or Scheduler()).add_lane, partial(Lane, spares=limits.SPARE_TURNS)
        self.turns = add_lane("writes", make_lane(limits.INGEST_REQUESTS_MAX))
        self.threads = add_lane("decoding", make_lane(limits.INGEST_DECODE_THREADS_MAX))
        self.reads = add_lane("remote reads", make_lane(REMOTE_READS_MAX))
        self.admission = Admission(self.turns, self.threads)
        replies_max = LEDGER.share(UNSIZED_REPLY_MEMORY_BYTES, limits.CONNECTIONS_MAX)
        #: Limits the first attempts of :meth:`Call.build_reply`, whose statements have reserved next to nothing.
        self.unsized_replies = add_lane("replies", make_lane(max(replies_max, UNSIZED_REPLIES_MIN)))
        self.decoded, self.work = memory.decoded, memory.work
        cache_bytes = LEDGER.share(INGEST_SERIES_MEMORY_FRACTION, INGEST_SERIES_CACHE_BYTES_MAX)
        self.series = SeriesCache(cache_bytes)
        self.inserts = InsertPlans()
        self.tuples = TupleWriter(self.inserts)
        self.quotas = Quotas()
        self.forecast = Forecast()
        self.receipts = Receipts()
        #: Requests get their memory for work one after the other, so that a large one is not starved.
        self.work_queue = add_lane("write memory", Lane(1))
        #: Whether the decoders of line protocol have been imported, which takes too long for the event loop.
        self.has_line_decoders = False
        #: The decoders of logs that have run once, and so have imported their modules.
        self.loaded_decoders: set[CodeType] = set()
        self._bodies = memory.requests
        #: The number of admitted requests.
        self.request_count = 0
        self._last_arrival_us = 0
        self._released = trio.Event()

    def next_arrival_us(self, now_ms: int, *, span_us: int = 1) -> int:
        """Return the time for points that have none. It differs for each request, so that none overwrites another.

        The caller may use ``span_us`` microseconds from then on.
        """
        if is_in_future(self._last_arrival_us // 1000, now_ms):
            self._last_arrival_us = 0
        first_us = max(self._last_arrival_us + 1, now_ms * 1000)
        self._last_arrival_us = first_us + span_us - 1
        return first_us

    @contextmanager
    def admit(self, call: Call) -> Iterator[None]:
        """Count a request during the ``with`` block, and then release all that it holds. Raises TooManyRequests."""
        CURRENT_USER.set(call.session.user)
        self.request_count += 1
        try:
            self._check_room()
            yield
            if call.has_turn:
                self.admission.note_end(call)
        except TooManyRequests as error:
            call.lane.open_account().count_deferral(error.message)
            raise
        except trio.Cancelled:
            if call.lane is self.turns:
                self.turns.open_account().abandoned += 1
            if call.queued_at is not None:
                self.admission.note_departure(trio.current_time() - call.queued_at)
            raise
        finally:
            self.request_count -= 1
            self.release(call.allowance)
            self.turns.release_on_behalf_of(call)

    def check_early(self, user: str, arrival: Arrival, state: ClusterState) -> None:
        """Raise TooManyRequests if a write of the user would be deferred anyway, so that its body need not be kept."""
        CURRENT_USER.set(user)
        try:
            self.admission.check_arrival(arrival)
            if (quota := self.quotas.find(state, user)) is not None:
                quota.check_rate()
        except TooManyRequests as error:
            self.turns.open_account().count_deferral(error.message)
            raise

    def _check_room(self) -> None:
        """Raise TooManyRequests if the request that was counted last cannot even wait."""
        if self.request_count <= limits.INGEST_REQUESTS_MAX:
            return
        if self.request_count > limits.INGEST_REQUESTS_MAX + INGEST_WAITING_MAX:
            raise TooManyRequests(f"The node is serving {self.request_count - 1} requests of agents. Try again later.")
        # Small bodies were read without asking for memory, so thousands of them must not queue up.
        account = self.turns.open_account()
        if self._bodies.is_full and (account.running or account.queued):
            raise TooManyRequests("The node holds too much data of agents that is not written yet. Try again later.")

    def release(self, allowance: Allowance, *, kept_bytes: int = 0) -> None:
        """Give memory back to its pool, and wake the requests that wait for some."""
        allowance.shrink(kept_bytes)
        self._released.set()
        self._released = trio.Event()

    async def wait_reserved(self, allowance: Allowance, size_bytes: int) -> None:
        """Wait until the allowance holds the bytes, or all of its pool if that is less."""
        while not allowance.try_reserve(size_bytes):
            await self._released.wait()


def predict_text_bytes(body: bytes) -> int:
    """Return the memory for decoding a text like line protocol, in which each separator becomes several numbers."""
    data = np.frombuffer(body, np.uint8)
    present = ((ord(separator), size) for separator, size in _SEPARATOR_BYTES.items() if ord(separator) in body)
    separators = sum(size * int(np.count_nonzero(data == byte)) for byte, size in present)
    return _TEXT_FACTOR * len(body) + separators + _BLANK_BYTES * int(np.count_nonzero(data <= ord(" ")))


class Call:
    """One authenticated request of an agent, with the steps that an endpoint takes to serve it."""

    def __init__(self, request: Request, session: Session, load: IngestLoad, *, body_bytes_max: int) -> None:
        self.request = request
        self.session = session
        self.body_bytes_max = body_bytes_max
        self.arrival_us = load.next_arrival_us(session.services.clock.wall_ms())
        self.load = load
        #: The memory for the decoded data. A decoder takes from it before it builds something.
        self.allowance = Allowance(load.decoded)
        self.has_turn = False
        #: The lane in which the request counts if it is deferred, and when it began to wait for its turn.
        self.lane = load.turns
        self.queued_at: float | None = None
        self.arrival = PROMPT
        self._quota: Quota | None = None
        self._wait_left_s = limits.INGEST_WAIT_S
        #: The schema to which the user may write, once that has been checked.
        self.schema = ""
        #: The written and refused rows, once the endpoint has begun to write.
        self.outcome: Outcome | None = None

    @cached_property
    def query(self) -> dict[str, str]:
        """The parameters in the URL of a write. Those of a GET can be too long to parse on the event loop."""
        return dict(parse_qsl(self.request.query, keep_blank_values=True)) if self.request.query else {}

    @property
    def known_series(self) -> KnownSeries:
        """The series that the user has sent to this node before."""
        return self.load.series.for_user(self.session.user)

    def read_header(self, name: str) -> str:
        """Return the text of a header, whose bytes are UTF-8, or an empty one."""
        return self.request.headers.get(name, "").encode("latin-1").decode(errors="replace")

    def check_may_write(self, schema: str) -> None:
        """Raise CrateError if the user can insert into no table of the schema. Call this before decoding the body."""
        encoded = table_name(schema, "").schema
        check_may_write(self.session, encoded)
        self.schema = encoded

    def check_quota(self) -> None:
        """Raise TooManyRequests if the user has sent too many rows. Otherwise, :meth:`write` applies their limits."""
        state, quotas = self.session.services.cluster.state, self.load.quotas
        user, role = self.session.roles.current
        self._quota = quotas.find(state, user)
        if self._quota is None and role is not None:  # A role must not lift the limits of its member.
            self._quota = quotas.find(state, role)
        if self._quota is not None:
            self._quota.check_rate()

    def find_keys(self, schema: str, tables: Sequence[str]) -> dict[str, tuple[str, ...]]:
        """Return the primary key of each of the schema's tables that exists, in the names that decoders use."""
        catalog, names = session_catalog(self.session), {table: table_name(schema, table) for table in tables}
        found = {table: catalog.find((name.schema, name.name)) for table, name in names.items()}
        keys = {}
        for table, relation in found.items():
            if isinstance(relation, TableDefinition):
                sent_names = find_renamed_keys(relation)
                keys[table] = tuple(sent_names.get(name, name) for name in relation.primary_key)
        return keys

    def decode_nowait[T](self, decoder: Callable[[bytes], T | None]) -> T | None:
        """Decompress and decode a small body on the event loop. Return None if :meth:`decode` has to be used.

        That is also the case if the request would have to wait, if it has any fault, or if the decoder returns None.
        """
        body, bytes_max = self.request.body, min(self.body_bytes_max, limits.INGEST_INLINE_BODY_BYTES)
        if len(body) > bytes_max or not self._try_turn():
            return None
        try:
            body = decompress(body, self.request.headers.get("content-encoding", ""), bytes_max=bytes_max)
            self.allowance.take(_INLINE_FACTOR * len(body))
        except CrateError, BodyRefused:
            decoded = None
        else:
            decoded = decoder(body)
        if decoded is None:
            self.load.release(self.allowance)
        return decoded

    async def decode_logs[T](self, decoder: Callable[[bytes], T]) -> T:
        """Do what :meth:`decode` does, but first try a small body on the event loop, within a work budget.

        The decoder has to take all its memory from ``allowance``, and to announce any work that takes none.
        """
        load, bytes_max = self.load, min(self.body_bytes_max, INGEST_INLINE_LOGS_BYTES)
        await self.wait_if_busy()
        is_loaded = decoder.__code__ in load.loaded_decoders
        if is_loaded and len(self.request.body) <= bytes_max and self._try_turn():
            self.allowance.announces_work = True
            try:
                encoding = self.request.headers.get("content-encoding", "")
                return WorkBudget().run(decoder, decompress(self.request.body, encoding, bytes_max=bytes_max))
            except NeedsWorkerThread, CrateError:
                load.release(self.allowance)
            finally:
                self.allowance.announces_work = False
        try:
            decoded = await self.decode(decoder, predict=None)
        except BodyTooLarge:
            if not self.allowance.has_optional_parts:
                raise
            # Shippers drop a request that is too large, so its lines are rather stored without their details.
            load.release(self.allowance)
            self.allowance.omits_optional_parts = True
            decoded = await self.decode(decoder, predict=None)
        if not is_loaded:
            await trio.to_thread.run_sync(lazy_compute.load)
            load.loaded_decoders.add(decoder.__code__)
        return decoded

    def _try_turn(self) -> bool:
        """Take a turn unless the request has one or has to wait. Return True if it has one then."""
        self.has_turn = self.has_turn or self.load.turns.try_acquire(
            self, self.load.admission.count_places(self.request)
        )
        return self.has_turn

    async def wait_if_busy(self) -> None:
        """Take a turn before a small body is tried on the event loop, which is much cheaper even after a wait."""
        if len(self.request.body) <= INGEST_INLINE_LOGS_BYTES and not self._try_turn():
            await self.take_turn()

    async def take_turn(self) -> None:
        """Wait until the request may be decoded and written. Raises TooManyRequests if it is deferred."""
        if self.has_turn:
            return
        self.load.admission.check_arrival(self.arrival)
        if not self._try_turn() or self.arrival.delay_s:
            self.queued_at = trio.current_time() - self.arrival.delay_s
        if self.has_turn:
            return
        with self._limit_wait():
            await self.load.admission.wait_admitted(self, self.request, delay_s=self.arrival.delay_s)
        self.has_turn = True
        if self._quota is not None:
            self._quota.check_rate()

    async def decode[T](
        self, decoder: Callable[[bytes], T], *, predict: Callable[[bytes], int] | None = predict_text_bytes
    ) -> T:
        """Decompress the body and pass it to the decoder, both on a worker thread, and return the decoder's result.

        ``predict`` gives the memory that is reserved for the decoder, and is None if that takes all it needs from
        ``allowance`` itself. A decoder that finds the memory in use is run again later, so it must have no effects.
        Raises BodyTooLarge if the request can never fit, and TooManyRequests if it has waited too long.
        """
        load, allowance, wanted_bytes = self.load, self.allowance, 0
        await self.take_turn()
        load.admission.adjust_decoders()
        async with self._hold(load.threads):
            while True:
                try:
                    decoded = await trio.to_thread.run_sync(self._run_decoder, decoder, predict)
                    break
                except TooManyRequests:
                    # Asking for twice as much each time bounds the rounds.
                    wanted_bytes = 2 * max(allowance.used_bytes, wanted_bytes)
                load.release(allowance)
                with self._limit_wait():
                    await load.wait_reserved(allowance, wanted_bytes)
        load.admission.note_decoded(self)
        return decoded

    def _run_decoder[T](self, decoder: Callable[[bytes], T], predict: Callable[[bytes], int] | None) -> T:
        encoding = self.request.headers.get("content-encoding", "")
        try:
            body = decompress(self.request.body, encoding, bytes_max=self.body_bytes_max, allowance=self.allowance)
            if predict is not None:
                self.allowance.take(predict(body))
            return decoder(body)
        except CrateError as error:
            # The frames hold what was built so far, and would live until the next collection of cycles.
            traceback.clear_frames(error.__traceback__)
            body = b""
            raise

    async def build_reply[T](self, build: Callable[[], Awaitable[T]]) -> T:
        """Run the steps of a request that only reads, which take memory from ``allowance``, and return their result.

        If other requests have that memory, or have filled the node, the steps are run again once there is room. Nothing
        is held meanwhile. Raises TooManyRequests if the request has waited too long, or finds no room even then.
        """
        allowance, wanted_bytes = self.allowance, 0
        self.lane = self.load.unsized_replies
        while True:
            try:
                async with nullcontext() if wanted_bytes else self._hold(self.load.unsized_replies):
                    return await build()
            except TooManyRequests:
                if not allowance.is_short or wanted_bytes >= allowance.bytes_max:
                    raise
                least_bytes = allowance.bytes_max // REBUILT_REPLY_MEMORY_FRACTION
                wanted_bytes = max(2 * allowance.used_bytes, 2 * wanted_bytes, least_bytes)
            except CircuitBreaking as error:
                if not error.is_node_full:
                    raise
                if wanted_bytes > allowance.bytes_max // 2:
                    if self.load.request_count > 1:
                        raise TooManyRequests(f"The node is busy with other requests. {error.message}") from None
                    raise
                wanted_bytes = allowance.bytes_max // 2 + 1  # Two requests of this size cannot run at once.
            self.load.release(allowance)
            with self._limit_wait():
                await self.load.wait_reserved(allowance, wanted_bytes)

    async def write(self, given: Sequence[Batch], outcome: Outcome | None = None) -> Outcome:
        """Write the batches durably, and count their rows in the outcome. See :func:`write_batches`.

        A row that the node can never have the memory to write is refused. Raises like :meth:`decode`.
        """
        self.outcome = outcome = outcome or Outcome()
        if self.allowance.omits_optional_parts:
            outcome.warnings.append("The lines were stored without some of their fields, for lack of memory. Send less")
        outcome.total = outcome.refused + sum(len(batch.rows) for batch in given)
        given = await refuse_future_rows(self.session, await identify_records(self.session, given), outcome)
        if self._quota is not None:
            given = await self._quota.charge(given, outcome)
        receipt = self.load.receipts.prepare(self.session, self.request, given, self.arrival_us // 1000)
        try:
            await self._write_admitted(given, outcome)
        except CrateError as error:
            if given and is_outage(error):
                self.load.receipts.defer(self.session, outcome.failed_table or given[0].table, self.arrival_us // 1000)
            raise
        if self.load.receipts.deferrals:
            self.load.receipts.end_deferrals(outcome)
        if receipt is not None:
            self.load.receipts.add(receipt, given[0].table, outcome, self.session.services.clock.wall_ms())
        return outcome

    async def _write_admitted(self, given: Sequence[Batch], outcome: Outcome) -> None:
        if is_doubtful := bool(self.load.forecast.find_doubtful(self.session, given, outcome)):
            given = [
                batch.to_batch(range(len(batch.rows))) if isinstance(batch, TupleBatch) else batch for batch in given
            ]
        self.load.forecast.warn_of_late_rows(self.session, given, outcome)
        batches = [batch for batch in given if isinstance(batch, TableBatch)]
        if len(batches) < len(given):
            tuples = [batch for batch in given if isinstance(batch, TupleBatch)]
            batches[:0] = await self.load.tuples.write(self.session, tuples, outcome)
            if not batches:
                outcome.is_complete = True
                return
        load, work = self.load, Allowance(self.load.work)
        tables_max = INGEST_GROUP_TABLES_MAX if load.request_count <= INGEST_GROUP_REQUESTS_MAX else 0
        make_plan = partial(plan_write, batches, bytes_max=work.bytes_max, small_tables_max=tables_max)
        is_quick = is_quick_to_plan(batches, bytes_max=work.bytes_max)
        plan = make_plan() if is_quick else await trio.to_thread.run_sync(make_plan)
        load.release(self.allowance, kept_bytes=plan.held_bytes)
        for table, positions, error in plan.refused:
            outcome.refuse(positions, error, table=table)
        try:
            if load.work_queue.held or not work.try_reserve(plan.work_bytes):
                async with self._hold(load.work_queue):
                    with self._limit_wait():
                        await load.wait_reserved(work, plan.work_bytes)
            if is_doubtful:
                await try_batches(self.session, load.inserts, plan.batches, outcome, load.forecast)
            await write_batches(self.session, load.inserts, load.tuples, plan, outcome)
        finally:
            load.release(work)

    @asynccontextmanager
    async def _hold(self, lane: Lane) -> AsyncIterator[None]:
        """Hold a place during the ``with`` block. Raises TooManyRequests if the request has waited too long."""
        if not lane.try_acquire(self):
            with self._limit_wait():
                await lane.acquire_on_behalf_of(self)
        try:
            yield
        finally:
            lane.release_on_behalf_of(self)

    @contextmanager
    def _limit_wait(self) -> Iterator[None]:
        """Count the ``with`` block as waiting. Raises TooManyRequests once the request has waited too long in all."""
        started = trio.current_time()
        with trio.move_on_after(self._wait_left_s) as scope:
            yield
        if scope.cancelled_caught:
            raise TooManyRequests(
                f"The node was busy with other requests for {limits.INGEST_WAIT_S:g} s. Try again later."
            )
        # A request that has come this far is not refused for a lock that is free.
        self._wait_left_s = max(self._wait_left_s - (trio.current_time() - started), limits.INGEST_RETRY_AFTER_S)

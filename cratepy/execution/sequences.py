"""Allocates values from sequences. Each node reserves a range in the cluster state and serves it from memory.

Values are therefore unique across the cluster and monotonic on each node. They have gaps, and values from different
nodes do not reflect the order of allocation.

Programs for PostgreSQL rely on that order, for example to find the rows that are newer than one they know. Sessions
with its profile therefore get all their values from the master's range, at the cost of one request for each batch.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import NoMaster, NumericOverflow, SequenceExhausted, StaleRouting, VersionConflict
from cratepy.model.catalog.sequences import Counter, SequenceDefinition, choose_farther
from cratepy.model.cluster.commands import ReserveNumbers, SetCounter
from cratepy.model.settings.session_settings import POSTGRES, PROFILE
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.transactions.primaries import PASSING_ERRORS

DRAW_NUMBERS: Final = "sequences/draw"

#: The first and the largest range of sequence values that a node reserves. Each range doubles, and a restart skips the
#: unused values.
SEQUENCE_RANGE_MIN: Final = 32
SEQUENCE_RANGE_MAX: Final = 65_536
#: A reserved range is at most the remaining values divided by this.
SEQUENCE_RANGE_SHARE: Final = 256
#: Consecutive reservations that a node may lose to other nodes.
SEQUENCE_CONFLICTS_MAX: Final = 100
#: Returns the highest value in the column that owns a sequence (the lowest if it descends), or None if there are no
#: rows.
FarthestValue = Callable[[SequenceDefinition], Awaitable[int | None]]


class DrawNumbers(msgspec.Struct, frozen=True, kw_only=True):
    """Asks the master for the next values of a sequence."""

    sequence: SequenceDefinition
    count: int
    #: The sender's cluster state, which may have a ``setval`` that the master has not applied yet.
    state_version: int


class DrawnNumbers(msgspec.Struct, frozen=True):
    """The reply to DrawNumbers."""

    numbers: list[int]


class _Reservation:
    """The unused part of the range that this node has reserved from one sequence."""

    def __init__(self) -> None:
        self.numbers = range(0)
        self.epoch = 0
        #: The master's term in which the range was reserved.
        self.term = 0
        self.ahead = SEQUENCE_RANGE_MIN
        self.lock = trio.Lock()


class Sequences:
    """Implements ``nextval`` and ``setval`` for one node. Used on the event loop."""

    def __init__(self, cluster: ClusterService, farthest: FarthestValue) -> None:
        self._cluster = cluster
        self._farthest = farthest
        self._reserved: dict[str, _Reservation] = {}

    def register(self) -> None:
        self._cluster.transport.register(DRAW_NUMBERS, DrawNumbers, self._on_draw)

    async def allocate(
        self,
        sequence: SequenceDefinition,
        count: int,
        last_values: dict[str, int] | None,
        settings: Mapping[str, object],
    ) -> list[int]:
        """Return the next ``count`` values of a sequence, and record the last in the session's ``last_values``.

        The session's ``settings`` decide whether the values are ordered across nodes. They may have gaps.
        Nothing is recorded if ``last_values`` is None. Raises SequenceExhausted, and the errors of a cluster state
        command.
        """
        if settings.get(PROFILE) == POSTGRES and lowest_protocol_level(self._cluster) >= Capability.ORDERED_SEQUENCES:
            numbers = await self._draw_from_master(sequence, count)
        else:
            numbers = await self._draw(sequence, count, is_ordered=False)
        _record_last_value(last_values, sequence, numbers[-1])
        return numbers

    async def _draw_from_master(self, sequence: SequenceDefinition, count: int) -> list[int]:
        """Ask the master for values, and its successor if it fails. A lost reply only leaves a gap."""
        deadline = trio.current_time() + limits.WRITE_RETRY_TIMEOUT_S
        pause_s = limits.WRITE_RETRY_FIRST_S
        while True:
            await self._cluster.require_master()
            state = self._cluster.state
            request = DrawNumbers(sequence=sequence, count=count, state_version=state.version)
            try:
                reply: DrawnNumbers = await self._cluster.transport.request(
                    state.master_id or self._cluster.node_id, DRAW_NUMBERS, request, reply_type=DrawnNumbers
                )
            except (*PASSING_ERRORS, NoMaster) as error:
                if trio.current_time() >= deadline:
                    raise NoMaster(f"No master has given out values of sequence {sequence.name}: {error}") from error
            else:
                return reply.numbers
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.WRITE_RETRY_MAX_S)

    async def _on_draw(self, _source: str, request: DrawNumbers) -> DrawnNumbers:
        version = request.state_version
        await self._cluster.wait_for(lambda state: state.version >= version, timeout_s=limits.ROUTING_WAIT_S)
        if not self._cluster.is_master:
            raise StaleRouting("this node is not the master")
        return DrawnNumbers(await self._draw(request.sequence, request.count, is_ordered=True))

    async def _draw(self, sequence: SequenceDefinition, count: int, *, is_ordered: bool) -> list[int]:
        """Take values from this node's range. If they are ordered, they follow those of all earlier masters."""
        reservation = self._reservation_for(sequence.key)
        async with reservation.lock:
            counter = self._cluster.state.counters.get(sequence.key)
            is_overtaken = is_ordered and reservation.term != self._cluster.state.coordination.term
            if counter is None or counter.epoch != reservation.epoch or is_overtaken:
                reservation.numbers = range(0)
            numbers = list(reservation.numbers[:count])
            if missing := count - len(numbers):
                await self._reserve(sequence, reservation, missing)
                numbers += reservation.numbers[:missing]
            reservation.numbers = reservation.numbers[missing or count :]
        return numbers

    async def set(
        self, sequence: SequenceDefinition, value: int, last_values: dict[str, int], *, is_taken: bool
    ) -> None:
        """Set a sequence's current value in the cluster state (``setval``).

        If ``is_taken`` is False, the next allocation returns ``value`` itself. Otherwise ``value`` is recorded in the
        session's map ``last_values``. Raises NumericOverflow if it is outside the sequence's bounds.
        """
        low, high = sequence.options.minimum, sequence.options.maximum
        if not low <= value <= high:
            raise NumericOverflow(
                f"setval: value {value} is out of bounds for sequence {sequence.name} ({low}..{high})"
            )
        await self._cluster.submit(SetCounter(key=sequence.key, last=value, is_taken=is_taken))
        if is_taken:
            _record_last_value(last_values, sequence, value)

    def _reservation_for(self, key: str) -> _Reservation:
        """Return this node's reservation for a sequence.

        Creating a new one also discards those of dropped sequences.
        """
        if key not in self._reserved:
            counters = self._cluster.state.counters
            self._reserved = {
                known: reservation
                for known, reservation in self._reserved.items()
                if known in counters or reservation.lock.locked()
            }
            self._reserved[key] = _Reservation()
        return self._reserved[key]

    async def _reserve(self, sequence: SequenceDefinition, reservation: _Reservation, count: int) -> None:
        """Reserve at least ``count`` values in the cluster state, retrying on conflicts with other nodes.

        The new range replaces that of ``reservation``. The number of extra values reserved doubles each time, up to a
        limit. Raises SequenceExhausted if too few values are left, and VersionConflict after too many conflicts.
        """
        options, step = sequence.options, sequence.options.increment
        end = options.maximum if step > 0 else options.minimum
        for _ in range(SEQUENCE_CONFLICTS_MAX):
            seen = self._cluster.state.counters.get(sequence.key)
            term = self._cluster.state.coordination.term
            counter = await self._find_position(sequence, seen)
            first = counter.last + step * counter.is_taken
            left = (end - first) // step + 1
            if left < count:
                raise SequenceExhausted(f"nextval: sequence {sequence.name} has reached its limit ({end})")
            size = count + min(reservation.ahead, (left - count) // SEQUENCE_RANGE_SHARE)
            numbers = range(first, first + size * step, step)
            try:
                await self._cluster.submit(ReserveNumbers(key=sequence.key, seen=seen, last=numbers[-1]))
            except VersionConflict:
                await self._wait_for_counter_change(sequence.key, seen)
                continue
            reservation.numbers, reservation.epoch, reservation.term = numbers, counter.epoch, term
            reservation.ahead = min(2 * max(reservation.ahead, count), SEQUENCE_RANGE_MAX)
            return
        raise VersionConflict(
            f"Could not reserve values of sequence {sequence.name}: too many conflicts with other nodes"
        )

    async def _wait_for_counter_change(self, key: str, seen: Counter | None) -> None:
        """Wait for a limited time until the sequence's counter in the local cluster state differs from ``seen``."""
        with trio.move_on_after(limits.ROUTING_WAIT_S):
            await self._cluster.wait_for(lambda state: state.counters.get(key) != seen, timeout_s=float("inf"))

    async def _find_position(self, sequence: SequenceDefinition, stored: Counter | None) -> Counter:
        """Return the position from which to reserve. Restored rows may have been given values beyond their counter."""
        if stored is not None and not stored.is_restored:
            return stored
        after_rows = await self._first_counter(sequence)
        if stored is None:
            return after_rows
        options = sequence.options
        if not options.minimum <= after_rows.last + options.increment <= options.maximum:
            return stored  # A row with a special id, such as the largest integer, must not exhaust the sequence.
        return replace(choose_farther(stored, after_rows, options.increment), epoch=stored.epoch)

    async def _first_counter(self, sequence: SequenceDefinition) -> Counter:
        """Return the initial counter of a sequence that has not been used yet.

        A column's sequence starts after the column's existing values, because rows may have been restored, replicated
        or loaded with their ids.
        """
        start, step = sequence.options.start, sequence.options.increment
        farthest = None if sequence.owner is None else await self._farthest(sequence)
        if farthest is None or (farthest - start) // step < 0:
            return Counter(start, is_taken=False)
        return Counter(start + (farthest - start) // step * step)


def _record_last_value(last_values: dict[str, int] | None, sequence: SequenceDefinition, value: int) -> None:
    """Record a session's latest value of a sequence, evicting the oldest entry if the map is full."""
    if last_values is not None:
        last_values.pop(sequence.key, None)
        last_values[sequence.key] = value
        if len(last_values) > limits.SESSION_WRITTEN_TABLES_MAX:
            del last_values[next(iter(last_values))]

"""Allocates values from sequences. Each node reserves a range in the cluster state and serves it from memory.

Values are therefore unique across the cluster and monotonic on each node. They have gaps, and values from different
nodes do not reflect the order of allocation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import NumericOverflow, SequenceExhausted, VersionConflict
from cratepy.model.catalog.sequences import Counter, SequenceDefinition, choose_farther
from cratepy.model.cluster.commands import ReserveNumbers, SetCounter

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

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


class _Reservation:
    """The unused part of the range that this node has reserved from one sequence."""

    def __init__(self) -> None:
        self.numbers = range(0)
        self.epoch = 0
        self.ahead = SEQUENCE_RANGE_MIN
        self.lock = trio.Lock()


class Sequences:
    """Implements ``nextval`` and ``setval`` for one node. Used on the event loop."""

    def __init__(self, cluster: ClusterService, farthest: FarthestValue) -> None:
        self._cluster = cluster
        self._farthest = farthest
        self._reserved: dict[str, _Reservation] = {}

    async def allocate(self, sequence: SequenceDefinition, count: int, last_values: dict[str, int] | None) -> list[int]:
        """Return the next ``count`` values of a sequence, and record the last in the session's ``last_values``.

        Values come from a range that this node has reserved, so they are not ordered across nodes and may have gaps.
        Nothing is recorded if ``last_values`` is None. Raises SequenceExhausted, and the errors of a cluster state
        command.
        """
        reservation = self._reservation_for(sequence.key)
        async with reservation.lock:
            counter = self._cluster.state.counters.get(sequence.key)
            if counter is None or counter.epoch != reservation.epoch:
                reservation.numbers = range(0)
            numbers = list(reservation.numbers[:count])
            if missing := count - len(numbers):
                await self._reserve(sequence, reservation, missing)
                numbers += reservation.numbers[:missing]
            reservation.numbers = reservation.numbers[missing or count :]
        _record_last_value(last_values, sequence, numbers[-1])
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
            reservation.numbers, reservation.epoch = numbers, counter.epoch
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

"""Allocates values from sequences. Each node reserves a range in the cluster state and serves it from memory.

Values are therefore unique across the cluster and monotonic on each node. They have gaps, and values from different
nodes do not reflect the order of allocation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.errors import NumericOverflow, SequenceExhausted, VersionConflict
from cratepy.model.commands import ReserveNumbers, SetCounter
from cratepy.model.sequences import Counter, SequenceDefinition

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: Returns the highest value in the column that owns a sequence (the lowest if it descends), or None if there are no
#: rows.
FarthestValue = Callable[[SequenceDefinition], Awaitable[int | None]]


class _Reserved:
    """The unused part of the range that this node has reserved from one sequence."""

    def __init__(self) -> None:
        self.numbers = range(0)
        self.epoch = 0
        self.ahead = limits.SEQUENCE_RANGE_MIN
        self.lock = trio.Lock()


class Sequences:
    """Implements ``nextval`` and ``setval`` for one node. Used on the event loop."""

    def __init__(self, cluster: ClusterService, farthest: FarthestValue) -> None:
        self._cluster = cluster
        self._farthest = farthest
        self._reserved: dict[str, _Reserved] = {}

    async def draw(self, sequence: SequenceDefinition, count: int, drawn: dict[str, int] | None) -> list[int]:
        """Return the next ``count`` values of a sequence, and record the last one in the session's map ``last_values``.

        Raises SequenceExhausted, and the errors of a cluster state command.
        """
        own = self._of(sequence.key)
        async with own.lock:
            counter = self._cluster.state.counters.get(sequence.key)
            if counter is None or counter.epoch != own.epoch:
                own.numbers = range(0)
            numbers = list(own.numbers[:count])
            if missing := count - len(numbers):
                await self._reserve(sequence, own, missing)
                numbers += own.numbers[:missing]
            own.numbers = own.numbers[missing or count :]
        _note(drawn, sequence, numbers[-1])
        return numbers

    async def set(self, sequence: SequenceDefinition, value: int, drawn: dict[str, int], *, is_taken: bool) -> None:
        """Set a sequence's current value (``setval``).

        If ``is_taken`` is False, the next allocation returns ``value`` itself.
        """
        low, high = sequence.options.minimum, sequence.options.maximum
        if not low <= value <= high:
            raise NumericOverflow(
                f"setval: value {value} is out of bounds for sequence {sequence.name} ({low}..{high})"
            )
        await self._cluster.submit(SetCounter(key=sequence.key, last=value, is_taken=is_taken))
        if is_taken:
            _note(drawn, sequence, value)

    def _of(self, key: str) -> _Reserved:
        """Return this node's reservation for a sequence.

        Creating a new one also discards those of dropped sequences.
        """
        if key not in self._reserved:
            counters = self._cluster.state.counters
            self._reserved = {
                known: own for known, own in self._reserved.items() if known in counters or own.lock.locked()
            }
            self._reserved[key] = _Reserved()
        return self._reserved[key]

    async def _reserve(self, sequence: SequenceDefinition, own: _Reserved, count: int) -> None:
        """Reserve at least ``count`` values in the cluster state, retrying on conflicts with other nodes.

        The number of extra values reserved doubles each time, up to a limit.
        """
        options, step = sequence.options, sequence.options.increment
        end = options.maximum if step > 0 else options.minimum
        for _ in range(limits.SEQUENCE_CONFLICTS_MAX):
            seen = self._cluster.state.counters.get(sequence.key)
            counter = seen or await self._first_counter(sequence)
            first = counter.last + step * counter.is_taken
            left = (end - first) // step + 1
            if left < count:
                raise SequenceExhausted(f"nextval: sequence {sequence.name} has reached its limit ({end})")
            size = count + min(own.ahead, (left - count) // limits.SEQUENCE_RANGE_SHARE)
            numbers = range(first, first + size * step, step)
            try:
                await self._cluster.submit(ReserveNumbers(key=sequence.key, seen=seen, last=numbers[-1]))
            except VersionConflict:
                await self._wait_moved(sequence.key, seen)
                continue
            own.numbers, own.epoch = numbers, counter.epoch
            own.ahead = min(2 * max(own.ahead, count), limits.SEQUENCE_RANGE_MAX)
            return
        raise VersionConflict(
            f"Could not reserve values of sequence {sequence.name}: too many conflicts with other nodes"
        )

    async def _wait_moved(self, key: str, seen: Counter | None) -> None:
        """Wait for a limited time until the sequence's counter in the local cluster state differs from ``seen``."""
        with trio.move_on_after(limits.ROUTING_WAIT_S):
            await self._cluster.wait_for(lambda state: state.counters.get(key) != seen, timeout_s=float("inf"))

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


def _note(drawn: dict[str, int] | None, sequence: SequenceDefinition, value: int) -> None:
    """Record a session's latest value of a sequence, evicting the oldest entry if the map is full."""
    if drawn is not None:
        drawn.pop(sequence.key, None)
        drawn[sequence.key] = value
        if len(drawn) > limits.SESSION_WRITTEN_TABLES_MAX:
            del drawn[next(iter(drawn))]

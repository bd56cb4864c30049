"""Draws numbers from sequences. A node reserves a range in the cluster state and hands it out from memory.

So numbers are unique in the cluster, and rise on each node; they have gaps, and those of two nodes do not tell which came first.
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

#: The highest value in the column that owns a sequence (the lowest, if it falls); None without rows.
FarthestValue = Callable[[SequenceDefinition], Awaitable[int | None]]


class _Reserved:
    """What this node has left of one sequence."""

    def __init__(self) -> None:
        self.numbers = range(0)
        self.epoch = 0
        self.ahead = limits.SEQUENCE_RANGE_MIN
        self.lock = trio.Lock()


class Sequences:
    """See the module. On the event loop."""

    def __init__(self, cluster: ClusterService, farthest: FarthestValue) -> None:
        self._cluster = cluster
        self._farthest = farthest
        self._reserved: dict[str, _Reserved] = {}

    async def draw(self, sequence: SequenceDefinition, count: int, drawn: dict[str, int] | None) -> list[int]:
        """So many numbers; the last is noted in ``drawn``. Raises SequenceExhausted, and what a command may."""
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
        """``setval``."""
        low, high = sequence.options.minimum, sequence.options.maximum
        if not low <= value <= high:
            raise NumericOverflow(
                f"setval: value {value} is out of bounds for sequence {sequence.name} ({low}..{high})"
            )
        await self._cluster.submit(SetCounter(key=sequence.key, last=value, is_taken=is_taken))
        if is_taken:
            _note(drawn, sequence, value)

    def _of(self, key: str) -> _Reserved:
        if key not in self._reserved:
            counters = self._cluster.state.counters
            self._reserved = {
                known: own for known, own in self._reserved.items() if known in counters or own.lock.locked()
            }
            self._reserved[key] = _Reserved()
        return self._reserved[key]

    async def _reserve(self, sequence: SequenceDefinition, own: _Reserved, count: int) -> None:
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
        raise VersionConflict(f"Other nodes were first to reserve numbers of {sequence.name} again and again")

    async def _wait_moved(self, key: str, seen: Counter | None) -> None:
        with trio.move_on_after(limits.ROUTING_WAIT_S):
            await self._cluster.wait_for(lambda state: state.counters.get(key) != seen, timeout_s=float("inf"))

    async def _first_counter(self, sequence: SequenceDefinition) -> Counter:
        """A column's sequence begins behind the rows that are there: they may be restored, subscribed or loaded with their ids."""
        start, step = sequence.options.start, sequence.options.increment
        farthest = None if sequence.owner is None else await self._farthest(sequence)
        if farthest is None or (farthest - start) // step < 0:
            return Counter(start, is_taken=False)
        return Counter(start + (farthest - start) // step * step)


def _note(drawn: dict[str, int] | None, sequence: SequenceDefinition, value: int) -> None:
    if drawn is not None:
        drawn.pop(sequence.key, None)
        drawn[sequence.key] = value
        if len(drawn) > limits.SESSION_WRITTEN_TABLES_MAX:
            del drawn[next(iter(drawn))]

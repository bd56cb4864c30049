"""Decides whether overlapping calls on one row are linearizable.

A history is *linearizable* if every call can be assigned a moment between its start and its end such that a single
copy, executing the calls in that order, would have given the same replies. The search is Wing and Gong's ("Testing and
verifying concurrent objects", 1993): take any call that may come next, and backtrack when none fits. Lowe's memoization
("Testing for linearizability", 2017) avoids visiting a *configuration* twice; a configuration is the set of executed
calls and the row's value.

Three observations make it fast enough for thousands of calls:

- A call that fits and changes nothing can be executed immediately, without trying alternatives.
- A call with an unknown outcome may take effect at any time after it started, or never. It is tried only right before a
  call that does not fit without it, and of several equal ones only the first is tried. A configuration that was tried
  with fewer of them used need not be tried with more.
- Every value is written once. If a call saw the value of an unknown write, that write took effect before the call
  ended. If no call did, it only matters that the row held some other value, so all such writes are equivalent.
"""

from __future__ import annotations

import math
import operator
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, assert_never

#: The end time of a call whose outcome is unknown. It may still take effect at any time.
NEVER: Final = math.inf
#: The value of a row after an unknown write whose value no call has seen.
_UNSEEN: Final = -(2**63)
#: The number of configurations after which the search gives up, which takes about a minute.
CONFIGURATIONS_MAX: Final = 2_000_000

#: A row's value, or None if the row does not exist.
Value = int | None


class SearchTooLong(Exception):
    """The search reached ``CONFIGURATIONS_MAX`` without deciding whether the history is linearizable."""


@dataclass(frozen=True, slots=True)
class Read:
    """A read that returned this value."""

    value: Value


@dataclass(frozen=True, slots=True)
class Write:
    """An unconditional write of this value."""

    value: int


@dataclass(frozen=True, slots=True)
class CompareAndSet:
    """A write of ``value`` on condition that the row held ``expected``. ``was_done`` is the reply."""

    expected: int
    value: int
    was_done: bool = True


@dataclass(frozen=True, slots=True)
class Delete:
    """A delete of the row. ``was_there`` is the reply, or None if no reply arrived."""

    was_there: bool | None = None


@dataclass(frozen=True, slots=True)
class Add:
    """An increment by one."""


Operation = Read | Write | CompareAndSet | Delete | Add


@dataclass(frozen=True, slots=True)
class Call:
    """An operation with its reply and its start and end times, on one clock for all clients.

    ``ended`` is NEVER if the outcome is unknown.
    """

    begun: float
    ended: float
    operation: Operation


class _Impossible:
    """Marks a reply that a single copy could not have given."""


_IMPOSSIBLE: Final = _Impossible()


def _apply(value: Value, operation: Operation) -> Value | _Impossible:
    """Return the row's value after the operation, or _IMPOSSIBLE if the recorded reply contradicts ``value``."""
    match operation:
        case Read(seen):
            return value if seen == value else _IMPOSSIBLE
        case Write(new):
            return new
        case CompareAndSet(expected, new, was_done):
            if (value == expected) != was_done:
                return _IMPOSSIBLE
            return new if was_done else value
        case Delete(was_there):
            return None if was_there is None or was_there == (value is not None) else _IMPOSSIBLE
        case Add():
            return (value or 0) + 1
        case _:
            assert_never(operation)


def find_violation(calls: Sequence[Call], initial: Value = None) -> Call | None:
    """Return None if the history is linearizable, or else the call that the longest attempt could not get past.

    Raise SearchTooLong if the search exceeds its limit.
    """
    calls = _with_known_outcomes(calls)
    known = sorted((call for call in calls if call.ended != NEVER), key=lambda call: call.begun)
    if not known:
        return None
    unknown = [call for call in calls if call.ended == NEVER]
    # First let unknown calls repeat without limit. That search is fast, and what fails even then is impossible.
    return _search(known, _Unknown(unknown, is_counted=False), initial) or _search(
        known, _Unknown(unknown, is_counted=True), initial
    )


def _search(known: Sequence[Call], unknown: _Unknown, initial: Value) -> Call | None:
    start = _Configuration(first=0, done=0, value=initial, used=(0,) * len(unknown.groups))
    visited, path, furthest = _Visited(), [_next(start, known, unknown)], 0
    while path:
        found = next(path[-1], None)
        if found is None:
            path.pop()
        elif visited.is_new(found):
            furthest = max(furthest, found.first)
            if furthest == len(known):
                return None
            if visited.count > CONFIGURATIONS_MAX:
                raise SearchTooLong(f"{visited.count} configurations for {len(known)} calls")
            path.append(_next(found, known, unknown))
    return known[furthest]


class _Unknown:
    """The calls with an unknown outcome whose values were never seen."""

    def __init__(self, calls: Sequence[Call], *, is_counted: bool) -> None:
        #: True if each call may take effect only once.
        self.is_counted = is_counted
        #: Groups of equal operations, with their start times.
        self.groups: list[tuple[Operation, list[float]]] = []
        #: For each expected value, the start of the first compare-and-set that replaces it. Values never recur, so
        #: these can apply only once and need no counting.
        self.replacing: dict[Value, float] = {}
        groups: dict[Operation, list[float]] = defaultdict(list)
        for call in sorted(calls, key=lambda call: call.begun):
            if isinstance(call.operation, CompareAndSet):
                self.replacing.setdefault(call.operation.expected, call.begun)
            else:
                groups[call.operation].append(call.begun)
        self.groups.extend(groups.items())


class _Configuration(NamedTuple):
    """A state of the search."""

    #: The index of the first known call that has not been executed, and a bit mask of the executed calls after it.
    first: int
    done: int
    value: Value
    #: How many calls of each group of equal unknown calls have been executed.
    used: tuple[int, ...]


class _Visited:
    """The configurations already tried. One that has used fewer unknown calls subsumes one that has used more."""

    def __init__(self) -> None:
        self.count = 0
        self._used: dict[tuple[int, int, Value], list[tuple[int, ...]]] = {}

    def is_new(self, found: _Configuration) -> bool:
        tried = self._used.setdefault(found[:3], [])
        if any(all(map(operator.le, used, found.used)) for used in tried):
            return False
        tried.append(found.used)
        self.count += 1
        return True


def _next(configuration: _Configuration, known: Sequence[Call], unknown: _Unknown) -> Iterator[_Configuration]:
    """Yield the configurations reachable by one more known call, preceded by any unknown calls that it needs."""
    first, done, value, used = configuration
    # A call may come next if it started before all other remaining calls ended.
    earliest_end, changes, misfits = NEVER, [], []
    for number in range(first, len(known)):
        if done >> (number - first) & 1:
            continue
        call = known[number]
        if call.begun > earliest_end:
            break
        earliest_end = min(earliest_end, call.ended)
        after = _apply(value, call.operation)
        if isinstance(after, _Impossible):
            misfits.append(number)
            continue
        new = _Configuration(*_mark_executed(first, done, number), after, used)
        if after == value:
            yield new
            return
        changes.append(new)
    yield from changes
    for number in misfits:
        for before, used_before in _values_by_unknown(value, used, unknown, earliest_end):
            after = _apply(before, known[number].operation)
            if not isinstance(after, _Impossible):
                yield _Configuration(*_mark_executed(first, done, number), after, used_before)


def _values_by_unknown(
    value: Value, used: tuple[int, ...], unknown: _Unknown, latest: float
) -> Iterator[tuple[Value, tuple[int, ...]]]:
    """Yield each value that unknown calls started by ``latest`` could give the row, with the updated usage counts."""
    if unknown.replacing.get(value, NEVER) <= latest:
        yield _UNSEEN, used
    for group, (operation, begun) in enumerate(unknown.groups):
        after = value
        for count in range(used[group], len(begun)):
            changed = _apply(after, operation)
            assert not isinstance(changed, _Impossible), "only answers can be impossible"
            if begun[count] > latest or changed == after:
                break
            after = changed
            yield after, (*used[:group], count + 1, *used[group + 1 :]) if unknown.is_counted else used


def _mark_executed(first: int, done: int, number: int) -> tuple[int, int]:
    """Mark call ``number`` as executed, and return the new ``first`` and ``done``."""
    done |= 1 << (number - first)
    while done & 1:
        first, done = first + 1, done >> 1
    return first, done


def _with_known_outcomes(calls: Sequence[Call]) -> list[Call]:
    """Resolve unknown writes: one whose value was seen has ended by that time, and the others write the placeholder
    _UNSEEN.
    """
    seen: dict[int, float] = {}
    written: set[int] = set()
    for call in calls:
        match call.operation:
            case Read(int(value)) | CompareAndSet(value, _, True) if call.ended != NEVER:
                seen[value] = min(call.ended, seen.get(value, NEVER))
            case _:
                pass
        match call.operation:
            case Write(value) | CompareAndSet(_, value, True):
                assert value not in written, f"{value} is written twice"
                assert value != _UNSEEN
                written.add(value)
            case _:
                pass
    # If the value of a compare-and-set was seen, then that call has seen the value that it expected.
    unknown = (call.operation for call in calls if call.ended == NEVER)
    replaced = {one.value: one.expected for one in unknown if isinstance(one, CompareAndSet)}
    for value, ended in list(seen.items()):
        earlier = replaced.get(value)
        while earlier is not None and ended < seen.get(earlier, NEVER):
            seen[earlier], earlier = ended, replaced.get(earlier)
    return [_with_known_outcome(call, seen) if call.ended == NEVER else call for call in calls]


def _with_known_outcome(call: Call, seen: dict[int, float]) -> Call:
    match call.operation:
        case Write(value) | CompareAndSet(_, value, _):
            if value in seen:
                return replace(call, ended=max(call.begun, seen[value]))
            return replace(call, operation=replace(call.operation, value=_UNSEEN))
        case _:
            return call

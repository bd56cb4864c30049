"""Represents a set of timestamps as sorted, disjoint, half-open spans of ticks, and combines such sets.

NULL is the single time ``NULL_TIME``, just below all others, so that the set operations need no special case for it.
A span that starts at ``EARLIEST`` or ends at ``END`` is unbounded on that side.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np

from cratepy import limits

Span = tuple[int, int]
Spans = tuple[Span, ...]

EARLIEST: Final = -(2**61)
END: Final = 2**61
NULL_TIME: Final = EARLIEST - 1
ALL_TIMES: Final[Spans] = ((NULL_TIME, END),)


def unite(spans: Iterable[Span], *, gap: int = 0) -> Spans:
    """Return the union of spans. Those that are at most ``gap`` apart are joined."""
    united: list[Span] = []
    for start, end in sorted(span for span in spans if span[0] < span[1]):
        if united and start - united[-1][1] <= gap:
            united[-1] = (united[-1][0], max(end, united[-1][1]))
        else:
            united.append((start, end))
    return tuple(united)


def cover(spans: Iterable[Span], *, gap: int = 0) -> Spans:
    """Return at most ``TIME_SPANS_MAX`` spans that contain the given ones, by closing the smallest gaps."""
    united = unite(spans, gap=gap)
    if len(united) <= limits.TIME_SPANS_MAX:
        return united
    starts, ends = np.array(united).T
    return _join_at_small_gaps(starts, ends)


def cover_times(times: np.ndarray, *, has_null: bool) -> Spans:
    """Return at most ``TIME_SPANS_MAX`` spans that contain the given ticks, and NULL if ``has_null``."""
    ordered = np.sort(times.clip(EARLIEST, END - 1))
    if has_null:
        ordered = np.concatenate(([NULL_TIME], ordered))
    return unite(_join_at_small_gaps(ordered, ordered + 1)) if len(ordered) else ()


def _join_at_small_gaps(starts: np.ndarray, ends: np.ndarray) -> Spans:
    """Join ascending spans everywhere except at the largest gaps between them."""
    gaps, kept = starts[1:] - ends[:-1], limits.TIME_SPANS_MAX - 1
    cuts = np.sort(np.argpartition(gaps, -kept)[-kept:]) if len(gaps) > kept else np.arange(len(gaps))
    return tuple(zip(starts[np.append(0, cuts + 1)].tolist(), ends[np.append(cuts, -1)].tolist(), strict=True))


def between(first: int, last: int) -> Span:
    """Return the span from one timestamp to another, both included."""
    return min(max(first, EARLIEST), END - 1), max(min(last, END - 1), EARLIEST) + 1


def complement(spans: Spans) -> Spans:
    """Return the times, NULL included, that are in none of the spans."""
    edges = [NULL_TIME, *(edge for span in spans for edge in span), END]
    return unite(zip(edges[::2], edges[1::2], strict=True))


def intersect(first: Spans, second: Spans) -> Spans:
    """Return the times that are in both sets."""
    return complement(unite((*complement(first), *complement(second))))


def subtract(first: Spans, second: Spans) -> Spans:
    """Return the times of the first set that are not in the second."""
    return intersect(first, complement(second))

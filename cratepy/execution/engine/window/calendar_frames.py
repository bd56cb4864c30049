"""Finds the rows of RANGE frames whose days and months count in the calendar of a time zone.

In Berlin, ``RANGE '1 day' PRECEDING`` spans 23 to 25 hours. The engine can count in a zone too, but takes wrong rows if
a bound is a local time that occurs twice. So each row's bounds are computed like ``ts - '1 day'``, and searched here.

The engine, DataFusion, computes the *measures* of :func:`list_calendar_measures` as columns, and sorts the rows.
``Ranges`` are two arrays, with the first row of a range and the row after its last, for each row.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from cratepy.functions.aggregate.frame_aggregates import Ranges
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.model.plan.expressions import Call, Cast, Expression, FrameBound, Literal, SortKey, Window, WindowFrame
from cratepy.model.plan.plans import StatementContext
from cratepy.types.data_types import BIGINT, TEXT, with_micros

#: The number of expressions that :func:`list_calendar_measures` returns.
CALENDAR_MEASURES: Final = 4
_FIXED_DAYS: Final = "A window has too many rows for the memory, so its frames count days and months in UTC"


def list_calendar_measures(frame: WindowFrame, key: SortKey) -> list[Expression]:
    """Return the expressions for the direction of the order, a row's time, and the times of its frame's two ends."""
    kind = with_micros(key.expression.type)
    time = key.expression if key.expression.type == kind else Cast(key.expression, kind, is_implicit=True)

    def move(bound: FrameBound) -> Expression:
        if bound.offset is None:
            return time
        # PRECEDING means earlier in an ascending order, but later in a descending one. FOLLOWING is the reverse.
        function = "date_add" if (bound.kind == "preceding") == key.is_descending else "date_subtract"
        return Call(function, (time, bound.offset, Literal(frame.zone, TEXT)), kind)

    return [Literal(-1 if key.is_descending else 1, BIGINT), time, move(frame.start), move(frame.end)]


def find_calendar_frames(frame: WindowFrame, partitions: Ranges, measures: list[Any]) -> Ranges:
    """Return each row's frame, given its partition and the values of :func:`list_calendar_measures`."""
    signs = to_numbers(measures[0])  # These make the times ascend, also in a descending order.
    is_null = to_mask(measures[1].is_null())
    times, firsts, lasts = (np.where(is_null, 0, signs * to_numbers(column)) for column in measures[1:])
    # No offset leads out of a run, which is the rows of a partition that have a time, or those that have none.
    # `2 * start of the partition + is_null` changes exactly where a new run begins, and counting the changes numbers
    # the runs.
    runs = np.cumsum(np.diff(2 * partitions[0] + is_null, prepend=-1) != 0)
    # A row's rank is its run and then its time, so that one binary search serves all partitions. With 3 distinct times,
    # run 1 has the ranks from 4 to 6, and run 2 those from 8 to 10. The rank between is for a bound after all times.
    distinct = np.unique(times)
    bases = runs * (len(distinct) + 1)
    ranks = bases + distinct.searchsorted(times)
    starts, ends = partitions
    # As in PostgreSQL, a frame never moves backwards, even when the clocks do.
    if frame.start.kind != "unbounded_preceding":
        first_ranks = bases + distinct.searchsorted(firsts)
        starts = np.maximum.accumulate(ranks.searchsorted(first_ranks))
    if frame.end.kind != "unbounded_following":
        end_ranks = bases + distinct.searchsorted(lasts, "right")
        ends = np.maximum.accumulate(ranks.searchsorted(end_ranks))
    return starts, np.maximum(starts, ends)


def without_calendar(context: StatementContext, window: Expression) -> Expression:
    """Return a window that counts in UTC, which the engine can stream, and warn of that.

    This is the fallback for a window whose rows do not fit in memory. Any other expression is returned as it is.
    """
    if not isinstance(window, Window) or window.frame is None or window.zone is None or window.exclusion:
        return window
    context.warnings[_FIXED_DAYS] = None
    return replace(window, frame=replace(window.frame, zone=None))

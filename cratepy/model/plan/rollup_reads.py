"""Describes how a query reads a rollup, as far as the planner knows it.

A plan never says which buckets are current. It has a placeholder in the filters of both the stored rows and the base
table's rows, which :mod:`cratepy.execution.distributed.rollup_reads` replaces each time that the query runs.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.rollups import ShardMark
from cratepy.model.plan.expressions import TRUE, Call, Expression, Literal
from cratepy.types.data_types import BOOLEAN, INTEGER
from cratepy.types.time_spans import ALL_TIMES, NULL_TIME, Spans

#: The placeholders ``f(time, slot)``: true for the times that are read from the stored buckets, and for the times that
#: are computed from the base table.
IS_STORED: Final = "_is_stored"
IS_RECOMPUTED: Final = "_is_recomputed"
#: True for the buckets whose expired rows are read.
IS_KEPT: Final = "_is_kept"
#: True for the times, in the column of a table's seal, whose rows a refresh aggregates.
IS_SELECTED: Final = "_is_selected"
#: ``f(bucket, generation, is_expired, slot)``: true for the stored rows that count. See ``RollupRead.counted``.
IS_COUNTED: Final = "_is_counted"
PLACEHOLDERS: Final = (IS_STORED, IS_RECOMPUTED, IS_KEPT, IS_SELECTED, IS_COUNTED)


class TimeBound(msgspec.Struct, frozen=True):
    """A query's condition ``time <operator> value``, where the value is constant within the statement."""

    operator: str
    value: Expression


class LateRowWarning(msgspec.Struct, frozen=True, kw_only=True):
    """What the reader of values that cannot be merged is told if they may leave out rows."""

    text: str
    #: True if a refresh has found such a value. Otherwise there is one only if the table has new rows at these times.
    is_due: bool
    expired_times: Spans


class RollupRead(msgspec.Struct, frozen=True, kw_only=True):
    """One read of a rollup in a query. ``slot`` is the number in its placeholders."""

    slot: int
    #: The view's name in EXPLAIN, which is empty if the user may not see it.
    name: str
    view_uuid: str
    #: The table at the bottom of the views, and the source of its timestamp column. The uuid is empty if only stored
    #: buckets are read.
    base_uuid: str
    time_source: str
    #: The bucket of each view from the base table up to this one, as an expression of the time before it.
    buckets: tuple[Expression, ...]
    fingerprint: str
    #: The next four fields are all that a plan knows of the last refresh. The condition for the rows that count in its
    #: generation reads the placeholder's arguments as the columns 0 to 2.
    generation: int = 0
    counted: Expression = TRUE
    #: What the stored buckets aggregate, and the times that are known to have changed whatever the shards say.
    marks: dict[str, ShardMark] = {}
    changed: Spans = ()
    #: The query asks for the times that are ``wanted`` and within the bounds. Stored buckets answer from a time on.
    bounds: tuple[TimeBound, ...] = ()
    wanted: Spans = ALL_TIMES
    usable_from: int = NULL_TIME
    #: The slot of the rollup above whose changed buckets are computed from this read, or None.
    reader: int | None = None
    #: What the plan takes the rollup to skip in its table.
    skipped: Boundary | None = None
    warning: LateRowWarning | None = None


def build_placeholder(function: str, time: Expression, slot: int, *others: Expression) -> Call:
    """Return the condition that stands for a set of times until the query runs."""
    return Call(function, (time, *others, Literal(slot, INTEGER)), BOOLEAN)


def as_placeholder(expression: Expression) -> tuple[str, Expression, int] | None:
    """Return the function, the time and the slot of a placeholder, or None for any other expression."""
    match expression:
        case Call(function, (time, *_, Literal(slot))) if function in PLACEHOLDERS:
            return function, time, slot
    return None

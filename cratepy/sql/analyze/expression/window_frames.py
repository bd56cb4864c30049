"""Analyzes the frame of a window function, and adapts the sort key to the offsets of a RANGE frame."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import (
    CrateError,
    InvalidFrameOffset,
    InvalidWindow,
    SQLParseError,
    TypeMismatch,
    UnsupportedFeature,
)
from cratepy.functions.scalar.comparison_keys import SORTED_BY
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Cast,
    Column,
    Expression,
    FrameBound,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    WindowFrame,
    is_null_literal,
)
from cratepy.model.plan.walk import expression_key, subexpressions
from cratepy.sql.analyze.expression.coercion import NUMERIC_DIGITS_MAX, cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.parse import tree
from cratepy.types import intervals
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    CHARACTER_KINDS,
    INTERVAL,
    NUMERIC,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    decimal_digits,
)
from cratepy.types.time_zones import unambiguous_name

#: The digits after the point by which a RANGE frame with an offset compares numerics that have no precision.
RANGE_KEY_SCALE: Final = 18

_BOUNDS_IN_ORDER: Final = ("unbounded_preceding", "preceding", "current_row", "following", "unbounded_following")
#: The keys whose distances are lengths of time, whatever the calendar says.
_DURATIONS: Final = frozenset({TypeKind.INTERVAL, TypeKind.TIME})


def analyze_frame(
    a: ExpressionAnalyzer,
    written: tuple[str, tree.FrameBoundNode, tree.FrameBoundNode] | None,
    order_by: tuple[SortKey, ...],
    *,
    is_read: bool,
) -> tuple[WindowFrame | None, tuple[SortKey, ...]]:
    """Return a frame, given as its unit, start and end, and the sort keys for it.

    ``is_read`` is False for a function such as ``rank``, which ignores its frame.
    """
    if written is None:
        return None, order_by
    unit, start, end = written
    if start.kind == "unbounded_following":
        raise InvalidWindow("Frame start cannot be UNBOUNDED FOLLOWING")
    if end.kind == "unbounded_preceding":
        raise InvalidWindow("Frame end cannot be UNBOUNDED PRECEDING")
    if _BOUNDS_IN_ORDER.index(start.kind) > _BOUNDS_IN_ORDER.index(end.kind):
        raise InvalidWindow("Frame start cannot be after frame end")
    if unit != "range" or (start.offset is None and end.offset is None):
        return WindowFrame(unit, _analyze_bound(a, start, None), _analyze_bound(a, end, None)), order_by
    if len({expression_key(key.expression) for key in order_by}) != 1:
        if order_by and not is_read:
            return None, order_by
        raise InvalidWindow("RANGE with an offset requires exactly one ORDER BY column")
    key = order_by[0].expression
    if key.type == UNDEFINED:
        raise UnsupportedFeature("RANGE with an offset is not supported for an ORDER BY of unknown type")
    frame = WindowFrame(unit, _analyze_bound(a, start, key.type), _analyze_bound(a, end, key.type))
    if key.type.kind in _DURATIONS and all(
        b.offset is None or b.offset.type == INTERVAL for b in (frame.start, frame.end)
    ):
        bounds = (replace(b, offset=b.offset and _measure(a, b.offset)) for b in (frame.start, frame.end))
        frame, key = WindowFrame(unit, next(bounds), next(bounds)), _measure(a, key)
    has_days = (
        is_read
        and key.type.kind == TypeKind.TIMESTAMPTZ
        and any(_may_have_days(a, b) for b in (frame.start, frame.end))
    )
    # A view needs its revision even if it is created in UTC, because it follows the zone of each reader.
    matters = has_days and (a.context.zone is not None or a.context.is_definition)
    if matters and a.context.adopts_revision(3) and a.context.zone is not None:
        frame = replace(frame, zone=unambiguous_name(a.context.zone))
    return frame, (replace(order_by[0], expression=_widen_key(key)),)


def _may_have_days(a: ExpressionAnalyzer, bound: FrameBound) -> bool:
    """Return True if the offset may have days or months, whose length depends on the time zone."""
    if bound.offset is None or bound.offset.type != INTERVAL:
        return False
    try:
        (offset,) = a.context.fold([bound.offset])
    except CrateError:
        return False  # The error is raised when the window is computed.
    return not isinstance(offset, Literal) or (offset.value is not None and any(intervals.unpack(offset.value)[:2]))


def _measure(a: ExpressionAnalyzer, duration: Expression) -> Expression:
    """Return the length of an interval or a time of day as a number."""
    if duration.type.kind == TypeKind.TIME:
        midnight = cast_to(a.context, Literal("00:00:00", TEXT), duration.type)
        duration = a.call("op_-", [duration, midnight], tree.StringLiteral("00:00:00"))
    function, kind = SORTED_BY[TypeKind.INTERVAL]
    return Call(function, (duration,), kind)


def _widen_key(key: Expression) -> Expression:
    """Cast a numeric sort key to the widest decimal, to which the engine can add the offsets of a RANGE frame."""
    if key.type.kind != TypeKind.NUMERIC:
        return key
    digits, scale = decimal_digits(key.type) or (0, RANGE_KEY_SCALE)
    if digits >= NUMERIC_DIGITS_MAX:
        return key
    return Cast(key, DataType(TypeKind.NUMERIC, precision=NUMERIC_DIGITS_MAX, scale=scale), is_implicit=True)


def _analyze_bound(a: ExpressionAnalyzer, edge: tree.FrameBoundNode, key: DataType | None) -> FrameBound:
    """Analyze a frame bound. ``key`` is the type of the sort key of a RANGE frame, and None if rows are counted.

    The offset from a time becomes an interval, and a number counts milliseconds.
    """
    if edge.offset is None:
        return FrameBound(edge.kind)
    offset = a.analyze(edge.offset)
    if any(isinstance(part, Column | OuterColumn | Aggregate) for part in subexpressions(offset)):
        raise UnsupportedFeature("A column or a subquery in the offset of a frame is not supported")
    if isinstance(offset, Literal) and isinstance(offset.value, int | float) and offset.value < 0:
        raise InvalidFrameOffset("Frame offset must not be negative")
    if is_null_literal(offset):
        raise SQLParseError("Frame offset must not be null")
    is_time = key is not None and (key.is_timestamp or key.kind == TypeKind.DATE)
    is_untyped = isinstance(offset, Literal | Parameter) and offset.type in (TEXT, UNDEFINED)
    if is_time and offset.type.is_numeric:
        offset = a.call("op_*", [Literal(intervals.pack(0, 0, 1_000), INTERVAL), offset], edge.offset)
    elif is_untyped and key is not None and (is_time or key.kind in _DURATIONS):
        offset = cast_to(a.context, offset, INTERVAL)
    elif offset.type.kind in CHARACTER_KINDS:
        offset = cast_to(a.context, offset, NUMERIC)
    elif offset.type.is_numeric:
        # PostgreSQL rounds a number of rows.
        offset = cast_to(a.context, offset, BIGINT) if key is None and a.context.is_postgres else offset
    elif offset.type not in (UNDEFINED, BOOLEAN) and (key is None or offset.type != INTERVAL):
        raise TypeMismatch(f"The offset of this frame cannot have the type {offset.type.name}")
    return FrameBound(edge.kind, offset)

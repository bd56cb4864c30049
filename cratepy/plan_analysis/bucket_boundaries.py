"""Finds the boundaries of time buckets, and decides whether coarse buckets are made of whole fine ones.

A *boundary* is a time that splits both the timestamps and their buckets: a timestamp is before it exactly if its bucket
is. A span between two boundaries therefore selects the same rows by their timestamp as by their bucket. Every start of
a bucket is a boundary, except near a change of a time zone's clocks. Dates and integers count as timestamps here.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import map_child_expressions
from cratepy.plan_analysis.time_buckets import as_time_bucket, strip_widening
from cratepy.plan_analysis.time_conversions import (
    TimeScale,
    ZoneShift,
    add_shift,
    is_conversion,
    list_shifts,
    split_time_steps,
    time_argument,
)
from cratepy.plan_analysis.volatility import is_foldable
from cratepy.records import dataclass
from cratepy.types.data_types import BIGINT, DATE, DATETIME_KINDS, TIMESTAMP, TypeKind
from cratepy.types.temporal import MICROS, days_from_civil
from cratepy.types.time_spans import EARLIEST, END, Spans, unite
from cratepy.types.time_zones import TimeZone, find_iso_zone, find_zone_or_abbreviation

#: Boundaries are found between these days. All earlier times form one span, and so do all later ones.
_FIRST_DAY: Final = days_from_civil(2, 1, 1)
_LAST_DAY: Final = days_from_civil(9000, 1, 1)
#: A day on which every time zone has a modern offset.
_RECENT_DAY: Final = days_from_civil(2020, 1, 15)
#: The units of ``date_trunc`` that are made of whole smaller ones, in any time zone.
_LARGER_UNITS: Final = {
    "day": ("week", "month", "quarter", "year"),
    "month": ("quarter", "year"),
    "quarter": ("year",),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Bucketing:
    """An expression that rounds a column of times down to the start of its bucket, in the column's own ticks."""

    expression: Expression
    column: Column
    #: The ticks of the longest bucket, apart from changes of the clocks.
    width: int
    counts_months: bool
    zone: TimeZone | None
    #: The zones of the conversions inside the expression, such as AT TIME ZONE.
    shifted_zones: tuple[TimeZone, ...] = ()
    #: For buckets of integers, which need not be times, the start of one of them.
    integer_origin: int | None = None
    #: True for one function of a timestamp column, which is the only bucket that the first rollups could have.
    is_plain: bool = True

    @property
    def preference(self) -> tuple[bool, bool, int]:
        """Sorts first the bucket by which a view with several is maintained. That choice must never change."""
        return not self.is_plain, self.integer_origin is not None, self.width * self.column.type.unit.micros

    @property
    def zones(self) -> tuple[TimeZone, ...]:
        """The zones whose clocks the buckets depend on."""
        return self.shifted_zones if self.zone is None else (self.zone, *self.shifted_zones)

    def round_down(self, time: int) -> int:
        """Return the start of the bucket that contains a time."""
        if self.integer_origin is not None:
            return time - (time - self.integer_origin) % self.width
        start: int = evaluate_expression(self.expression, {self.column.id: time}, NO_STATEMENT)
        return start

    def boundary_before(self, time: int) -> int:
        """Return a boundary at or before a time: the latest that can be proved, or else ``EARLIEST``."""
        if self.integer_origin is not None:
            return max(self.round_down(time), EARLIEST)
        per_day = self.column.type.unit.per_day
        probe = min(time, _LAST_DAY * per_day)
        for _ in range(limits.BUCKET_BOUNDARY_ATTEMPTS_MAX if time >= _FIRST_DAY * per_day else 0):
            if self._is_boundary(start := self.round_down(probe)) and start <= time:
                return start
            probe = min(start - 1, probe - per_day // 24)
        return EARLIEST

    def boundary_after(self, time: int) -> int:
        """Return a boundary at or after a time: the earliest that can be proved, or else ``END``."""
        if self.integer_origin is not None:
            return min(self.round_down(time - 1) + self.width, END)
        per_day = self.column.type.unit.per_day
        if time > _LAST_DAY * per_day:
            return END
        probe = self.round_down(max(time, _FIRST_DAY * per_day) - 1) + self.width
        for _ in range(limits.BUCKET_BOUNDARY_ATTEMPTS_MAX):
            if (start := self.round_down(probe)) >= time and self._is_boundary(start):
                return start
            probe += max(per_day // 24, self.width // 2)
        return END

    def _is_boundary(self, start: int) -> bool:
        """Return True if the clocks do not change within a day of the start of a bucket."""
        unit = self.column.type.unit
        times = [start + days * unit.per_day for days in (-1, 0, 1)]
        return all(len({zone.offset_s(time, unit) for time in times}) == 1 for zone in self.zones)

    def widen(self, spans: Spans) -> Spans:
        """Return the spans, extended to whole buckets."""
        return unite(
            (min(start, self.boundary_before(start)), end if end == EARLIEST else self.boundary_after(end))
            for start, end in spans
        )

    def narrow(self, start: int, end: int) -> Spans:
        """Return the whole buckets within a span."""
        first = start if start <= EARLIEST else self.boundary_after(start)
        return unite([(first, end if end == END else self.boundary_before(end))])

    def find_start_of_nesting(self, coarse: Bucketing) -> int | None:
        """Return the time from which on each of these buckets lies within one of ``coarse``, or None if it never does.

        From then on, ``coarse`` gives the same result for a timestamp and for the start of its bucket.
        """
        unit, zones = self.column.type.unit, (*self.zones, *coarse.zones)
        recent = _RECENT_DAY * unit.per_day
        if self.shifted_zones or (self.integer_origin is None) != (coarse.integer_origin is None):
            return None
        if self.column.type.kind == TypeKind.DATE and not _has_whole_days(self):
            return None  # The start of a bucket would not be a date.
        if _is_larger_unit(self.expression, coarse.expression):
            return EARLIEST
        if self.counts_months or (unit.per_day if coarse.counts_months else coarse.width) % self.width:
            return None
        if (coarse.round_down(recent) - self.round_down(recent)) % self.width:
            return None
        if not zones:
            return EARLIEST
        if (unit.per_day // 24) % self.width or self.round_down(recent) % self.width:
            return None
        starts = [zone.find_last_unaligned_change(self.width, unit) for zone in zones]
        known = [start for start in starts if start is not None]
        return max(known) + coarse.width + 2 * unit.per_day if len(known) == len(starts) else None


def as_bucketing(expression: Expression) -> Bucketing | None:
    """Describe a time bucket whose values are in the ticks of its column. Return None for any other expression."""
    found = find_time_bucket(expression)
    return found[0] if found is not None and found[0].expression is expression else None


def find_time_bucket(expression: Expression) -> tuple[Bucketing, TimeScale] | None:
    """Describe ``date_trunc``, ``date_bin``, ``time_bucket`` or a cast to date, with constant and valid arguments.

    The time and the result may be converted, as by AT TIME ZONE. The expression of the bucketing is the given one,
    converted back from the scale that is returned with it. Return None for any other expression.
    """
    if (bucketing := _as_plain_bucketing(expression) or _as_integer_bucketing(expression)) is not None:
        return bucketing, TimeScale(column_type=bucketing.column.type, type=expression.type)
    if (split := split_time_steps(expression)) is None or not is_foldable(expression):
        return None
    column, steps = split
    if (traced := _trace_steps(steps)) is None or (expression.type.has_micros and not column.type.has_micros):
        return None
    rounding, shifts, zones = traced
    scale = TimeScale(column_type=column.type, type=expression.type, shifts=shifts)
    found = Bucketing(
        expression=scale.to_column_ticks(expression),
        column=column,
        width=rounding.width * rounding.column.type.unit.micros // column.type.unit.micros,
        counts_months=rounding.counts_months,
        zone=rounding.zone,
        shifted_zones=zones,
        is_plain=False,
    )
    return (found, scale) if _is_valid(found) else None


def _trace_steps(steps: Sequence[Call | Cast]) -> tuple[Bucketing, tuple[ZoneShift, ...], tuple[TimeZone, ...]] | None:
    """Return the step that rounds, the shifts that remain at the end, and the zones of all shifts.

    Casts to date may come before and after that step, if they cut the same days that its buckets consist of.
    """
    shifts: tuple[ZoneShift, ...] | None = ()
    zones: dict[str, TimeZone] = {}
    roundings: list[Bucketing | None] = []
    #: The clocks that each rounding and each cast to date has seen.
    clocks: set[tuple[tuple[str, bool], ...]] = set()
    has_date_cast = False
    for step in steps:
        for shift in list_shifts(step) if is_conversion(step) else ():
            if shift is None or shifts is None:
                return None
            shifts, zones[shift.zone.name] = add_shift(shifts, shift), shift.zone
        seen = shifts
        if not is_conversion(step):
            roundings.append(rounding := _describe_rounding(step))
            if rounding is not None and rounding.zone is not None and shifts is not None:
                seen = add_shift(shifts, ZoneShift(rounding.zone, True))
        elif step.type.kind == TypeKind.DATE:
            has_date_cast = True
        else:
            continue
        if seen is None:
            return None
        clocks.add(tuple((shift.zone.name, shift.is_to_local) for shift in seen))
    if has_date_cast and not roundings:
        roundings.append(_as_plain_bucketing(Cast(Column(0, "", TIMESTAMP), DATE)))
    if shifts is None or len(clocks) != 1 or len(roundings) != 1 or (rounding := roundings[0]) is None:
        return None
    return (rounding, shifts, tuple(zones.values())) if not has_date_cast or _has_whole_days(rounding) else None


def _describe_rounding(step: Call | Cast) -> Bucketing | None:
    """Describe a function that rounds a time, a date or epoch milliseconds, as if that were a timestamp column."""
    time = time_argument(step)
    if time.type.kind not in DATETIME_KINDS and time.type != BIGINT:
        return None
    column = Column(0, "", time.type if time.type.is_timestamp else TIMESTAMP)
    return _as_plain_bucketing(map_child_expressions(step, lambda child: column if child is time else child))


def _has_whole_days(bucketing: Bucketing) -> bool:
    """Return True if all buckets start at midnight on the clocks of their zone."""
    unit = bucketing.column.type.unit
    start = bucketing.round_down(_RECENT_DAY * unit.per_day)
    local = start if bucketing.zone is None else bucketing.zone.to_local(start, unit)
    return not bucketing.width % unit.per_day and not local % unit.per_day


def _as_integer_bucketing(expression: Expression) -> Bucketing | None:
    """Describe ``time_bucket`` of an integer column."""
    match expression:
        case Call("time_bucket", (Literal(int(width)), time, Literal(int(origin)))) if 0 < width < END:
            column = time.argument if isinstance(time, Cast) and not time.is_try else time
            if isinstance(column, Column) and column.type.is_integer:
                return Bucketing(
                    expression=expression,
                    column=column,
                    width=width,
                    counts_months=False,
                    zone=None,
                    integer_origin=origin,
                    is_plain=False,
                )
    return None


def _as_plain_bucketing(expression: Expression) -> Bucketing | None:
    """Describe one rounding of a timestamp column that keeps its unit."""
    bucket = as_time_bucket(expression)
    if bucket is None or bucket.linear is not None or not is_foldable(expression):
        return None
    unit = bucket.column.type.unit
    zone_name: str | None = None
    # The cast of a bucket to a timestamp without a time zone keeps its ticks.
    match inner := strip_widening(expression):
        case Call("date_trunc", (_, Literal(zone_name), _)) | Call("_date_trunc_in_zone", (_, _, Literal(zone_name))):
            counts_months = bucket.width > 7 * MICROS.per_day
        case Call("date_trunc"):
            counts_months = bucket.width > 7 * MICROS.per_day
        case Call("time_bucket", (Literal([months, *_]), *_, Literal(last))):
            counts_months, zone_name = months != 0, last if bucket.has_zone else None
        case Call("date_bin"):
            counts_months = False
        case Cast() if inner.type.kind == TypeKind.DATE:
            counts_months = False
        case _:
            return None
    is_truncation = isinstance(inner, Call) and inner.function == "date_trunc"
    find_zone = find_iso_zone if is_truncation else find_zone_or_abbreviation
    zone = None if zone_name is None else find_zone(zone_name)
    if expression.type.unit is not unit or inner.type.unit is not unit:
        return None
    if bucket.width % unit.micros or bucket.has_zone != (zone is not None):
        return None
    found = Bucketing(
        expression=expression,
        column=bucket.column,
        width=bucket.width // unit.micros,
        counts_months=counts_months,
        zone=None if zone is None or zone.is_utc else zone,
    )
    return found if _is_valid(found) else None


def _is_valid(bucketing: Bucketing) -> bool:
    """Return True if the buckets are at most ten years long, and can be computed wherever boundaries are found."""
    per_day = bucketing.column.type.unit.per_day
    try:
        is_computed = all(isinstance(bucketing.round_down(day * per_day), int) for day in (_FIRST_DAY, _LAST_DAY))
    except CrateError:
        return False
    return is_computed and 0 < bucketing.width <= 366 * per_day * 10


def _is_larger_unit(fine: Expression, coarse: Expression) -> bool:
    """Return True if two calls of ``date_trunc`` differ only in the unit, and the second has whole
    units of the first.
    """
    match strip_widening(fine), strip_widening(coarse):
        case Call(function, (Literal(str(small)), *rest)), Call(other, (Literal(str(large)), *other_rest)):
            is_alike = function == other and rest == other_rest and (function != "date_trunc" or len(rest) == 1)
            return is_alike and large.lower() in _LARGER_UNITS.get(small.lower(), ())
    return False

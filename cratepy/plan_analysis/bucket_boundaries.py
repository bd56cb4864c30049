"""Finds the boundaries of time buckets, and decides whether coarse buckets are made of whole fine ones.

A *boundary* is a time that splits both the timestamps and their buckets: a timestamp is before it exactly if its bucket
is. A span between two boundaries therefore selects the same rows by their timestamp as by their bucket. Every start of
a bucket is a boundary, except near a change of a time zone's clocks. Dates and integers count as timestamps here.

Rollups need this. For a rollup by ``date_trunc('hour', ts)``, 10:00 is a boundary and 10:20 is not. A query from 10:20
to 13:40 can therefore read the stored hours from 11:00 to 13:00 (:meth:`Bucketing.narrow`), and a change to those rows
makes the hours from 10:00 to 14:00 outdated (:meth:`Bucketing.widen`). A query by days can be answered from the hours,
because each hour lies within one day (:meth:`Bucketing.find_start_of_nesting`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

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
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, DATE, DATETIME_KINDS, TIMESTAMP, TypeKind
from cratepy.types.temporal import MICROS, days_from_civil
from cratepy.types.time_spans import EARLIEST, END, Spans, unite
from cratepy.types.time_zones import TimeZone, find_iso_zone, find_zone_or_abbreviation

#: How many bucket boundaries are tried to find one that no change of a time zone's clocks is near.
BUCKET_BOUNDARY_ATTEMPTS_MAX: Final = 128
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
        if time < _FIRST_DAY * per_day:
            return EARLIEST
        probe = min(time, _LAST_DAY * per_day)
        for _ in range(BUCKET_BOUNDARY_ATTEMPTS_MAX):
            start = self.round_down(probe)
            if self._is_boundary(start) and start <= time:
                return start
            # The clocks change near this bucket. Try the one before it, and go back by at least an hour.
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
        for _ in range(BUCKET_BOUNDARY_ATTEMPTS_MAX):
            start = self.round_down(probe)
            if start >= time and self._is_boundary(start):
                return start
            # Go on by at least an hour. Buckets can be shorter than ``width``, so a whole one could skip a bucket.
            probe += max(per_day // 24, self.width // 2)
        return END

    def _is_boundary(self, start: int) -> bool:
        """Return True if the clocks do not change within a day of the start of a bucket."""
        unit = self.column.type.unit
        times = [start + days * unit.per_day for days in (-1, 0, 1)]
        return all(len({zone.offset_s(time, unit) for time in times}) == 1 for zone in self.zones)

    def widen(self, spans: Spans) -> Spans:
        """Return the spans, extended to whole buckets."""
        widened = []
        for start, end in spans:
            first = min(start, self.boundary_before(start))
            widened.append((first, end if end == EARLIEST else self.boundary_after(end)))
        return unite(widened)

    def narrow(self, start: int, end: int) -> Spans:
        """Return the whole buckets within a span. An open end stays open."""
        first = start if start <= EARLIEST else self.boundary_after(start)
        last = end if end == END else self.boundary_before(end)
        return unite([(first, last)])

    def find_start_of_nesting(self, coarse: Bucketing) -> int | None:
        """Return the time from which on each of these buckets lies within one of ``coarse``, or None if it never does.

        From then on, ``coarse`` gives the same result for a timestamp and for the start of its bucket.
        """
        unit = self.column.type.unit
        if self.shifted_zones:
            # date_trunc('hour', ts AT TIME ZONE 'Asia/Tokyo')
            return None
        if (self.integer_origin is None) != (coarse.integer_origin is None):
            return None
        if self.column.type.kind == TypeKind.DATE and not _has_whole_days(self):
            return None  # The start of a bucket would not be a date.
        if _is_larger_unit(self.expression, coarse.expression):
            # Months in years, or days in weeks, in the same time zone.
            return EARLIEST
        # Months differ in length, but all consist of whole days.
        coarse_step = unit.per_day if coarse.counts_months else coarse.width
        if self.counts_months or coarse_step % self.width:
            # Buckets of 7 minutes do not fit into hours, and weeks do not fit into months.
            return None
        recent = _RECENT_DAY * unit.per_day
        if (coarse.round_down(recent) - self.round_down(recent)) % self.width:
            # Hours do not fit into the days of India, which start at half past.
            return None
        zones = (*self.zones, *coarse.zones)
        if not zones:
            # Minutes in hours.
            return EARLIEST
        if (unit.per_day // 24) % self.width or self.round_down(recent) % self.width:
            # Buckets of 2 hours may fit into local days in winter, but then they do not in summer.
            return None
        # Hours fit into the days of Berlin, but only since its offset has been a whole number of hours.
        changes = [zone.find_last_unaligned_change(self.width, unit) for zone in zones]
        known_changes = [change for change in changes if change is not None]
        if len(known_changes) < len(changes):
            return None
        return max(known_changes) + coarse.width + 2 * unit.per_day


class ScaledBucketing(NamedTuple):
    """The buckets of an expression in the ticks of its column, and the scale in which the expression shows them."""

    bucketing: Bucketing
    scale: TimeScale


class _TracedSteps(NamedTuple):
    """What the roundings and conversions between a column and an expression's result amount to."""

    #: The one step that rounds, as if its argument were a column.
    rounding: Bucketing
    #: The shifts between time zones that have not been undone at the end.
    shifts: tuple[ZoneShift, ...]
    #: The zones of all shifts, including those that were undone.
    zones: tuple[TimeZone, ...]


def as_bucketing(expression: Expression) -> Bucketing | None:
    """Describe a time bucket whose values are in the ticks of its column. Return None for any other expression."""
    scaled = find_time_bucket(expression)
    if scaled is None or scaled.bucketing.expression is not expression:
        return None
    return scaled.bucketing


def find_time_bucket(expression: Expression) -> ScaledBucketing | None:
    """Describe ``date_trunc``, ``date_bin``, ``time_bucket`` or a cast to date, with constant and valid arguments.

    The time and the result may be converted, as by AT TIME ZONE. The expression of the bucketing is the given one,
    converted back from the scale that is returned with it. Return None for any other expression.
    """
    bucketing = _as_plain_bucketing(expression) or _as_integer_bucketing(expression)
    if bucketing is not None:
        # "date_trunc('day', ts)" and "time_bucket(10, id)" need no conversion.
        return ScaledBucketing(bucketing, TimeScale(column_type=bucketing.column.type, type=expression.type))
    # "date_trunc('day', ts AT TIME ZONE 'Asia/Tokyo')::date" is a shift, a rounding and a cast.
    split = split_time_steps(expression)
    if split is None or not is_foldable(expression):
        return None
    column, steps = split
    traced = _trace_steps(steps)
    if traced is None or (expression.type.has_micros and not column.type.has_micros):
        return None
    rounding = traced.rounding
    scale = TimeScale(column_type=column.type, type=expression.type, shifts=traced.shifts)
    bucketing = Bucketing(
        expression=scale.to_column_ticks(expression),
        column=column,
        width=rounding.width * rounding.column.type.unit.micros // column.type.unit.micros,
        counts_months=rounding.counts_months,
        zone=rounding.zone,
        shifted_zones=traced.zones,
        is_plain=False,
    )
    return ScaledBucketing(bucketing, scale) if _is_valid(bucketing) else None


def _trace_steps(steps: Sequence[Call | Cast]) -> _TracedSteps | None:
    """Follow the steps from a column outwards. Return None unless they round its time exactly once.

    Casts to date may come before and after the step that rounds, if they cut the same days that its buckets consist of.
    """
    shifts: tuple[ZoneShift, ...] = ()
    zones: dict[str, TimeZone] = {}
    rounding: Bucketing | None = None
    # For each step that cuts the time, the shifts under which it does so. They tell on whose clocks it cuts.
    cutting_shifts: list[tuple[ZoneShift, ...] | None] = []
    has_date_cast = False
    for step in steps:
        if is_conversion(step):
            # "ts AT TIME ZONE 'Asia/Tokyo'", or a cast.
            for shift in list_shifts(step):
                if shift is None:
                    return None
                extended = add_shift(shifts, shift)
                if extended is None:
                    return None
                shifts = extended
                zones[shift.zone.name] = shift.zone
            if step.type.kind == TypeKind.DATE:
                has_date_cast = True
                cutting_shifts.append(shifts)
            continue
        if rounding is not None:
            # date_trunc('month', date_trunc('week', ts))
            return None
        rounding = _describe_rounding(step)
        if rounding is None:
            return None
        if rounding.zone is None:
            cutting_shifts.append(shifts)
        else:
            # "date_trunc('day', 'Asia/Tokyo', ts)" shifts the time to its zone, cuts it there, and shifts it back.
            cutting_shifts.append(add_shift(shifts, ZoneShift(rounding.zone, is_to_local=True)))
    if rounding is None and has_date_cast:
        # In "(ts AT TIME ZONE 'Asia/Tokyo')::date", the cast is the step that rounds.
        rounding = _as_plain_bucketing(Cast(Column(0, "", TIMESTAMP), DATE))
    if rounding is None or not _cut_on_same_clocks(cutting_shifts):
        return None
    if has_date_cast and not _has_whole_days(rounding):
        # date_trunc('hour', ts)::date
        return None
    return _TracedSteps(rounding, shifts, tuple(zones.values()))


def _cut_on_same_clocks(cutting_shifts: Sequence[tuple[ZoneShift, ...] | None]) -> bool:
    """Return True if all steps cut the time under the same shifts. None stands for shifts that cannot be followed."""
    clocks = set()
    for shifts in cutting_shifts:
        if shifts is None:
            return False
        clocks.add(tuple((shift.zone.name, shift.is_to_local) for shift in shifts))
    return len(clocks) == 1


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
    inner = strip_widening(expression)
    match inner:
        case Call("date_trunc", (_, Literal(zone_name), _)) | Call("_date_trunc_in_zone", (_, _, Literal(zone_name))):
            # "date_trunc('day', 'Asia/Tokyo', ts)". Every unit above a week counts months.
            counts_months = bucket.width > 7 * MICROS.per_day
        case Call("date_trunc"):
            # date_trunc('day', ts)
            counts_months = bucket.width > 7 * MICROS.per_day
        case Call("time_bucket", (Literal([months, *_]), *_, Literal(last_argument))):
            # time_bucket('1 month', ts, 'Asia/Tokyo')
            counts_months = months != 0
            zone_name = last_argument if bucket.has_zone else None
        case Call("date_bin"):
            # date_bin('5 minutes', ts, 0)
            counts_months = False
        case Cast() if inner.type.kind == TypeKind.DATE:
            # ts::date
            counts_months = False
        case _:
            return None
    is_truncation = isinstance(inner, Call) and inner.function == "date_trunc"
    find_zone = find_iso_zone if is_truncation else find_zone_or_abbreviation
    zone = None if zone_name is None else find_zone(zone_name)
    if expression.type.unit is not unit or inner.type.unit is not unit:
        # A date counts milliseconds, so "ts::date" is not in the ticks of a column with microseconds.
        return None
    if bucket.width % unit.micros or bucket.has_zone != (zone is not None):
        # The width is not a whole number of ticks, or the zone is unknown.
        return None
    bucketing = Bucketing(
        expression=expression,
        column=bucket.column,
        width=bucket.width // unit.micros,
        counts_months=counts_months,
        zone=None if zone is None or zone.is_utc else zone,
    )
    return bucketing if _is_valid(bucketing) else None


def _is_valid(bucketing: Bucketing) -> bool:
    """Return True if the buckets are at most ten years long, and can be computed wherever boundaries are found."""
    per_day = bucketing.column.type.unit.per_day
    try:
        is_computed = all(isinstance(bucketing.round_down(day * per_day), int) for day in (_FIRST_DAY, _LAST_DAY))
    except CrateError:
        return False
    return is_computed and 0 < bucketing.width <= 366 * per_day * 10


def _is_larger_unit(fine: Expression, coarse: Expression) -> bool:
    """Return True if two calls of ``date_trunc`` differ only in the unit, as days and whole weeks of days do."""
    match strip_widening(fine), strip_widening(coarse):
        case Call(function, (Literal(str(small)), *rest)), Call(other, (Literal(str(large)), *other_rest)):
            is_alike = function == other and rest == other_rest and (function != "date_trunc" or len(rest) == 1)
            return is_alike and large.lower() in _LARGER_UNITS.get(small.lower(), ())
    return False

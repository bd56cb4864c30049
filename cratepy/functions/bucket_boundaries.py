"""Finds the boundaries of time buckets, and decides whether coarse buckets are made of whole fine ones.

A *boundary* is a time that splits both the timestamps and their buckets: a timestamp is before it exactly if its bucket
is. A span between two boundaries therefore selects the same rows by their timestamp as by their bucket. Every start of
a bucket is a boundary, except near a change of a time zone's clocks.
"""

from __future__ import annotations

from typing import Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.time_buckets import as_time_bucket, strip_widening
from cratepy.functions.volatility import is_foldable
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.records import dataclass
from cratepy.types.data_types import TypeKind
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
    """An expression that rounds a timestamp column down to the start of its bucket, in the column's own ticks."""

    expression: Expression
    column: Column
    #: The ticks of the longest bucket, apart from changes of the clocks.
    width: int
    counts_months: bool
    zone: TimeZone | None

    def round_down(self, time: int) -> int:
        """Return the start of the bucket that contains a time."""
        start: int = evaluate_expression(self.expression, {self.column.id: time}, NO_STATEMENT)
        return start

    def boundary_before(self, time: int) -> int:
        """Return a boundary at or before a time: the latest that can be proved, or else ``EARLIEST``."""
        per_day = self.column.type.unit.per_day
        probe = min(time, _LAST_DAY * per_day)
        for _ in range(limits.BUCKET_BOUNDARY_ATTEMPTS_MAX if time >= _FIRST_DAY * per_day else 0):
            if self._is_boundary(start := self.round_down(probe)) and start <= time:
                return start
            probe = min(start - 1, probe - per_day // 24)
        return EARLIEST

    def boundary_after(self, time: int) -> int:
        """Return a boundary at or after a time: the earliest that can be proved, or else ``END``."""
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
        if self.zone is None:
            return True
        unit = self.column.type.unit
        return len({self.zone.offset_s(start + days * unit.per_day, unit) for days in (-1, 0, 1)}) == 1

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
        if _is_larger_unit(self.expression, coarse.expression):
            return EARLIEST
        unit, zones = self.column.type.unit, [zone for zone in (self.zone, coarse.zone) if zone is not None]
        recent = _RECENT_DAY * unit.per_day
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
    """Describe ``date_trunc``, ``date_bin``, ``time_bucket`` or a cast to date, with constant and valid arguments.

    Return None for any other expression.
    """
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
    try:
        is_valid = all(isinstance(found.round_down(day * unit.per_day), int) for day in (_FIRST_DAY, _LAST_DAY))
    except CrateError:
        return None
    return found if is_valid and 0 < found.width <= 366 * unit.per_day * 10 else None


def _is_larger_unit(fine: Expression, coarse: Expression) -> bool:
    """Return True if two calls of ``date_trunc`` differ only in the unit, and the second has whole
    units of the first.
    """
    match strip_widening(fine), strip_widening(coarse):
        case Call(function, (Literal(str(small)), *rest)), Call(other, (Literal(str(large)), *other_rest)):
            is_alike = function == other and rest == other_rest and (function != "date_trunc" or len(rest) == 1)
            return is_alike and large.lower() in _LARGER_UNITS.get(small.lower(), ())
    return False

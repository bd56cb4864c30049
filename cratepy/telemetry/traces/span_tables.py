"""Writes the SQL for the columns of a span and for conditions on them.

A user's own table or view needs only a few of the columns of ``otel.spans``, and the others read as NULL. Values are
written as literals, so that ``sys.jobs`` and the console show statements that can be run as they are.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from cratepy.errors import BadRequest
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.support.records import dataclass
from cratepy.types.data_types import TIMESTAMPTZ_MICROS, DataType, TypeKind, innermost

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
HEX_TRACE_ID: Final = re.compile("[0-9a-fA-F]{1,32}")
_NEEDED_COLUMNS: Final = ("time", "trace_id", "span_id", "parent_span_id", "name")
#: Some programs give a root this parent. OTLP's decoder removes it, but a user's own table may have it.
_ZERO_SPAN_ID: Final = quote_literal("0" * 16)
#: In the console, a span of at least so many seconds also belongs to the time range in which it ended.
TRACES_LONG_SPAN_S: Final = 60
#: The bounds of a period are cut to this distance from 1970, which is about 1,900 years, so that they can be printed.
_FURTHEST_US: Final = 6 * 10**16


@dataclass(frozen=True, slots=True)
class Period:
    """The times from ``start_us`` up to, but without, ``end_us``."""

    start_us: int
    end_us: int

    def write_condition(self, time: str = '"time"') -> str:
        """Return the condition that a time lies in the period. Raises BadRequest if that ends before it starts."""
        if self.end_us < self.start_us:
            raise BadRequest("The end of the time range must not be before its start")
        return f"{time} >= {_quote_time(self.start_us)} AND {time} < {_quote_time(self.end_us)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SpanFilter:
    """What a single span must be like. An empty text means any."""

    period: Period
    #: If this is set, the long spans that began since then and ended in the period pass too.
    long_spans_since_us: int | None = None
    service: str = ""
    operation: str = ""
    status: str = ""
    min_duration_ns: int | None = None
    max_duration_ns: int | None = None
    #: A text in the search language of logs.
    search: str = ""
    #: Further conditions in SQL.
    conditions: Sequence[str] = ()


class SpanTable:
    """A table or view of spans. It has no columns if it does not exist yet. Raises BadRequest if it lacks some."""

    def __init__(self, name: RelationName, columns: Mapping[str, DataType], *, has_old_nodes: bool = False) -> None:
        self._has_old_nodes = has_old_nodes
        self.name = quoted_name(name.schema, name.name)
        self.columns = columns
        missing = [column for column in _NEEDED_COLUMNS if column not in columns]
        if "duration_ns" not in columns and "end_time" not in columns:
            missing.append("duration_ns or end_time")
        if columns and missing:
            raise BadRequest(f"{self.name} does not hold spans. It lacks these columns: {', '.join(missing)}")
        self.trace_id = self.text("trace_id")
        self.span_id = self.text("span_id")
        parent = self.text("parent_span_id")
        self.parent_id = f"nullif(nullif({parent}, ''), {_ZERO_SPAN_ID})"
        self.has_parent = f"{parent} <> '' AND {parent} <> {_ZERO_SPAN_ID}"
        self.is_root = f"({parent} IS NULL OR {parent} IN ('', {_ZERO_SPAN_ID}))"
        self.service = self.text("service")
        if "service" not in columns and self.has("resource", TypeKind.OBJECT):
            self.service = "field_text(resource, 'service.name')"
        self.operation = self.text("name")
        self.kind = self.text("kind")
        self.has_failed = f"{self.text('status')} = 'error'"

    def has(self, column: str, kind: TypeKind) -> bool:
        """Return True if a column exists with this kind of type."""
        return column in self.columns and self.columns[column].kind == kind

    def text(self, column: str) -> str:
        """Return the expression for a column as text."""
        if column not in self.columns:
            return "NULL::text"
        return column if self.has(column, TypeKind.TEXT) else f"{column}::text"

    def integer(self, column: str) -> str:
        """Return the expression for a column of integers."""
        return column if column in self.columns and self.columns[column].is_integer else "NULL::bigint"

    def has_objects(self, column: str) -> bool:
        """Return True for an array of objects, such as ``events``."""
        return self.has(column, TypeKind.ARRAY) and innermost(self.columns[column]).kind == TypeKind.OBJECT

    def event_text(self, path: str) -> str:
        """Return the expression for the joined texts that the events of a span have at a path."""
        if self._has_old_nodes:
            # Their field_text takes only an object.
            return f"field_text({{events = events}}, {quote_literal(f'events.{path}')})"
        return f"field_text(events, {quote_literal(path)})"

    @property
    def start(self) -> str:
        """The expression for the start of a span, whose values are microseconds."""
        if self.columns.get("time") == TIMESTAMPTZ_MICROS:
            return '"time"'
        if self.has("time", TypeKind.TIMESTAMP):
            return """("time" AT TIME ZONE 'UTC')::timestamptz(6)"""
        return '"time"::timestamptz(6)'

    @property
    def duration_ns(self) -> str:
        """The expression for the duration of a span."""
        if "duration_ns" not in self.columns:
            return f"({count_microseconds('end_time')} - {count_microseconds(quoted_name('time'))}) * 1000"
        return "duration_ns" if self.has("duration_ns", TypeKind.BIGINT) else "duration_ns::bigint"

    @property
    def end(self) -> str:
        """The expression for the end of a span, to the millisecond at least."""
        if self.columns.get("end_time") == TIMESTAMPTZ_MICROS:
            return "end_time"
        return f"({self.start} + {self.duration_ns} / 1000000 * '1 millisecond'::interval)"

    def write_long_span_condition(self, period: Period) -> str:
        """Return the condition that a span is long and has ended in a period."""
        return f"{self.duration_ns} >= {TRACES_LONG_SPAN_S * 10**9} AND {period.write_condition(self.end)}"

    def write_chart_time(self, wanted: SpanFilter) -> str:
        """Return the expression for the time at which a span counts: its start, or its end if it began too early."""
        if wanted.long_spans_since_us is None:
            return self.start
        return f"CASE WHEN {wanted.period.write_condition()} THEN {self.start} ELSE {self.end} END"

    def write_time_condition(self, wanted: SpanFilter) -> str:
        """Return the condition that a span belongs to the period of a filter."""
        begins_within = wanted.period.write_condition()
        if wanted.long_spans_since_us is None:
            return begins_within
        bounds = Period(wanted.long_spans_since_us, wanted.period.end_us).write_condition()
        return f"{bounds}\n  AND (({begins_within}) OR ({self.write_long_span_condition(wanted.period)}))"

    def select_spans(self, wanted: SpanFilter) -> str:
        """Return the clauses FROM and WHERE for the spans that pass a filter."""
        conditions = [self.write_time_condition(wanted)]
        texts = (
            (self.service, wanted.service),
            (self.operation, wanted.operation),
            (self.text("status"), wanted.status),
        )
        for expression, value in texts:
            if value:
                conditions.append(f"{expression} = {quote_literal(value)}")
        for operator, bound in ((">=", wanted.min_duration_ns), ("<=", wanted.max_duration_ns)):
            if bound is not None:
                conditions.append(f"{self.duration_ns} {operator} {bound}")
        if wanted.search.strip():
            conditions.append(f"search_record({self.operation}, {quote_literal(wanted.search)})")
        return f"FROM {self.name}\nWHERE " + "\n  AND ".join([*conditions, *wanted.conditions])

    def select_traces(self, trace_ids: Iterable[str]) -> str:
        """Return the clauses FROM and WHERE for all spans of some traces, whenever they began."""
        return f'FROM {self.name}\nWHERE {write_among(self.trace_id, trace_ids)} AND "time" IS NOT NULL'


def count_microseconds(time: str) -> str:
    """Return the expression for the microseconds from 1970 to a time."""
    return f"round(extract(epoch FROM {time}) * 1000000)::bigint"


def write_among(expression: str, values: Iterable[str | None]) -> str:
    """Return the condition that an expression has one of some texts, among which None stands for NULL."""
    distinct = dict.fromkeys(values)
    literals = ", ".join(quote_literal(value) for value in distinct if value is not None)
    condition = f"{expression} IN ({literals})" if literals else "false"
    return f"({condition} OR {expression} IS NULL)" if None in distinct else condition


def normalize_trace_id(trace_id: str) -> str:
    """Return a hexadecimal id as OTLP's tables store it, with 32 digits in lower case, and any other id as it is."""
    return trace_id.lower().zfill(32) if HEX_TRACE_ID.fullmatch(trace_id) else trace_id


def shorten_trace_id(trace_id: str) -> str:
    """Return an id of 64 bits with the 16 digits that programs print, and any other id as it is."""
    return trace_id.removeprefix("0" * 16) if len(trace_id) == 32 else trace_id


def list_spellings(trace_id: str) -> list[str]:
    """Return the texts under which a trace may be stored. A user's own table may have short or upper-case ids."""
    if not HEX_TRACE_ID.fullmatch(trace_id):
        return [trace_id]
    padded = normalize_trace_id(trace_id)
    in_lower_case = [padded, shorten_trace_id(padded), padded.lstrip("0") or "0"]
    return [trace_id, *in_lower_case, *map(str.upper, in_lower_case)]


def _quote_time(time_us: int) -> str:
    time = EPOCH + timedelta(microseconds=max(min(time_us, _FURTHEST_US), -_FURTHEST_US))
    return quote_literal(time.isoformat(timespec="microseconds"))

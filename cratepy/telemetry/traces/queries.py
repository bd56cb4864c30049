"""Runs the queries of traces that Jaeger's API and the console share.

A period only chooses spans. Whatever is then said about a trace is read by its id without any bound on time, so a job
of three hours is whole even if one of its spans was found in the last minute. The filters of blocks make that cheap.
Times are in microseconds, and durations in nanoseconds.

Jaeger's API chooses spans by their starts. The console also wants a long job that has just ended, so it first asks for
the earliest such span, and widens its condition only if there is one.

Dependencies join the spans of a range with their parents. The few traces whose parents lie outside it are then read by
id. Percentiles come from sketches, so one scan gives both the steps of a chart and their total.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import trio

from cratepy.execution.rows.executor import Row
from cratepy.telemetry.api.api_calls import ApiCall
from cratepy.telemetry.traces.span_tables import Period, SpanFilter, SpanTable, count_microseconds, write_among
from cratepy.telemetry.traces.spans import Span, write_span_columns

#: The services, or the operations of a service, whose rates and durations are reported.
TRACES_MEASURED_NAMES_MAX: Final = 200
#: The traces in which the callers of services are also looked for outside the time range.
TRACES_CROSSING_MAX: Final = 2_000
#: The pairs of services that are listed as calling each other.
TRACES_DEPENDENCIES_MAX: Final = 10_000
#: The days before a time range in which the long spans that ended in it are looked for. Older partitions stay unread.
TRACES_LONG_SPAN_DAYS_MAX: Final = 7
#: A search first reads only so many of the newest or slowest spans for each trace that it wants, which needs no full
#: sort. It goes on to the next number if they belong to too few traces. None means all spans.
_SPANS_PER_TRACE: Final = (20, 400, None)
#: The memory of a value of a row, and of a character of its text, in Python and in the reply together.
_VALUE_BYTES: Final = 64
_CHARACTER_BYTES: Final = 4


class Match(NamedTuple):
    """The newest or slowest span of a trace that passes a filter."""

    trace_id: str
    span_id: str
    start_us: int
    duration_ns: int | None


class ServicePart(NamedTuple):
    """The spans that one service has in a trace. Its head is its first root, or else its first span."""

    service: str | None
    spans: int
    errors: int
    start_us: int
    end_us: int
    has_root: bool
    head_start_us: int
    head_name: str | None


class Summary(NamedTuple):
    """A whole trace. ``head`` is the part with its root, or with its first span if the root is missing."""

    match: Match
    head: ServicePart
    parts: list[ServicePart]
    start_us: int
    end_us: int
    spans: int
    errors: int


class Measures(NamedTuple):
    """The number and the durations of some spans. The percentiles are within 1 % of their true values."""

    name: str | None
    #: The start of the step, or None for the whole period.
    time_us: int | None
    spans: int
    errors: int
    p50_ns: float | None
    p95_ns: float | None
    p99_ns: float | None
    max_ns: int | None
    total_ns: float | None


class Dependency(NamedTuple):
    """The spans of the service ``child`` whose parents belong to another service."""

    parent: str | None
    child: str | None
    calls: int
    errors: int
    total_ns: float


class TraceQueries:
    """The queries of one request. ``reserve`` is told the memory that their rows need. The methods raise CrateError."""

    def __init__(self, api: ApiCall, table: SpanTable, reserve: Callable[[int], None]) -> None:
        self._api = api
        self.table = table
        self.reserve = reserve
        #: The statements that have run, and what the user should know about their results.
        self.statements: list[str] = []
        self.warnings = api.annotations

    async def include_long_spans(self, wanted: SpanFilter) -> SpanFilter:
        """Return a filter that also passes the long spans that began before its period and ended in it.

        A span is sent when it ends, so a job of three hours would otherwise never appear in the last 15 minutes.
        Most periods have no such span, and keep their simpler condition.
        """
        table = self.table
        if not table.columns:
            return wanted
        start_us = wanted.period.start_us
        before = Period(start_us - TRACES_LONG_SPAN_DAYS_MAX * 86_400 * 10**6, start_us)
        long_spans = SpanFilter(period=before, conditions=[table.write_long_span_condition(wanted.period)])
        rows: list[Row] = []
        # The user is not shown this statement, because the following ones contain its result.
        await self._api.scan_values(f"SELECT min({table.start}) {table.select_spans(long_spans)}", (), rows.extend)
        return replace(wanted, long_spans_since_us=rows[0][0])

    # --- names -------------------------------------------------------------------------------------------------------

    async def list_services(self, condition: str = "true") -> list[str | None]:
        """Return the services of the spans that pass a condition, in order."""
        rows = await self._select(
            f"SELECT DISTINCT {self.table.service} FROM {self.table.name} WHERE {condition} ORDER BY 1"
        )
        return [service for (service,) in rows]

    async def list_operations(self, condition: str) -> list[Row]:
        """Return the pairs of a name and a kind among the spans that pass a condition, in order."""
        table = self.table
        return await self._select(
            f"SELECT DISTINCT {table.operation}, {table.kind} FROM {table.name} WHERE {condition} ORDER BY 1, 2"
        )

    # --- traces ------------------------------------------------------------------------------------------------------

    async def find_traces(self, wanted: SpanFilter, limit: int, *, is_by_duration: bool = False) -> list[Match]:
        """Return the traces with the newest or slowest spans that pass a filter, in that order."""
        table = self.table
        wanted = replace(wanted, conditions=[*wanted.conditions, "trace_id IS NOT NULL"])
        spans = (
            f"SELECT {table.trace_id} AS trace_id, {table.span_id} AS span_id, {table.start} AS started, "
            f"{table.duration_ns} AS nanos\n{table.select_spans(wanted)}"
        )
        order = "nanos DESC NULLS LAST" if is_by_duration else "started DESC"
        rank = "coalesce(nanos, 0)" if is_by_duration else "started"
        rows: list[Row] = []
        for spans_per_trace in _SPANS_PER_TRACE:
            sample = f"\nORDER BY {order} LIMIT {spans_per_trace * limit}" if spans_per_trace else ""
            rows = await self._select(
                f"SELECT count(*), trace_id, max_by(span_id, {rank}), max_by(started, {rank}), max_by(nanos, {rank})\n"
                f"FROM ({spans}{sample}) AS matches\nGROUP BY trace_id ORDER BY max({rank}) DESC, 2 LIMIT {limit}"
            )
            has_read_all = spans_per_trace is None or sum(row[0] for row in rows) < spans_per_trace * limit
            if len(rows) == limit or has_read_all:
                break
        return [Match(*row[1:]) for row in rows]

    async def summarize(self, matches: Sequence[Match]) -> list[Summary]:
        """Return the summaries of the whole traces, without those that were deleted meanwhile."""
        table = self.table
        # A span without an end, or with one before its start, counts as an instant.
        duration = f"greatest({table.duration_ns}, 0)"
        end = f"{count_microseconds(table.start)} + {duration} / 1000"
        roots = f"FILTER (WHERE {table.is_root})"
        items = (
            f"SELECT {table.trace_id}, {table.service}, count(*), count(*) FILTER (WHERE {table.has_failed}),\n"
            f"  min({table.start}), max({end}), count(*) {roots} > 0,\n"
            f"  coalesce(min({table.start}) {roots}, min({table.start})),\n"
            f'  coalesce(min_by({table.operation}, "time") {roots}, min_by({table.operation}, "time"))\n'
        )
        rows: list[Row] = []
        for spans in self._select_batches(match.trace_id for match in matches):
            rows += await self._select(f"{items}{spans}\nGROUP BY 1, 2 ORDER BY 2")
        return await trio.to_thread.run_sync(_combine_parts, matches, rows)

    async def count_orphans(self, trace_ids: Sequence[str]) -> Counter[str]:
        """Return the number of spans in each trace whose parents are not stored."""
        rows: list[Row] = []
        for spans in self._select_batches(trace_ids):
            rows += await self._select(
                f"SELECT child.trace_id, count(*)\nFROM {self._join_parents(spans, self._select_parents(spans))}\n"
                "WHERE parent.span_id IS NULL GROUP BY 1"
            )
        return Counter({row[0]: row[1] for row in rows})

    async def read_outline(self, trace_ids: Sequence[str]) -> list[Row]:
        """Return the id of its trace and what a waterfall shows of each span, in the order of their starts."""
        table = self.table
        return await self._select(
            f"SELECT {table.trace_id}, {table.span_id}, {table.parent_id}, {table.service}, {table.operation},\n"
            f"  {table.start}, {table.duration_ns}, {table.text('status')}, {table.kind}\n"
            f"{table.select_traces(trace_ids)}\nORDER BY 6, 2"
        )

    async def read_spans(self, trace_ids: Sequence[str], add: Callable[[Span], None]) -> None:
        """Pass each span of the traces to ``add``, in any order and on a worker thread."""

        def add_rows(rows: Iterable[Row]) -> None:
            for row in rows:
                add(Span(*row))

        for spans in self._select_batches(trace_ids):
            await self._scan(f"SELECT {write_span_columns(self.table)}\n{spans}", add_rows)

    # --- rates, errors and durations ---------------------------------------------------------------------------------

    async def measure_services(self, wanted: SpanFilter, step_us: int | None) -> list[Measures]:
        """Measure the requests that each service has served, or all its spans if it has served none."""
        table = self.table
        is_request = f"({table.kind} IN ('server', 'consumer') OR {table.is_root})"
        busiest = await self._find_busiest(wanted, table.service, f"bool_or({is_request})")
        without_requests = write_among(table.service, [name for name, has_requests in busiest if not has_requests])
        conditions = [write_among(table.service, [row[0] for row in busiest]), f"({is_request} OR {without_requests})"]
        return await self.measure(
            replace(wanted, conditions=[*wanted.conditions, *conditions]), step_us, by=table.service
        )

    async def measure_operations(self, wanted: SpanFilter, step_us: int | None) -> tuple[list[Measures], list[Row]]:
        """Measure the spans of each operation. Also return the name and a kind of each."""
        table = self.table
        busiest = await self._find_busiest(wanted, table.operation, f"max({table.kind})")
        conditions = [*wanted.conditions, write_among(table.operation, [row[0] for row in busiest])]
        return await self.measure(replace(wanted, conditions=conditions), step_us, by=table.operation), busiest

    async def measure(self, wanted: SpanFilter, step_us: int | None, *, by: str = "NULL::text") -> list[Measures]:
        """Measure the spans that pass a filter for each value of ``by``: first as a whole, and then in each step."""
        table = self.table
        step = "NULL::timestamptz(6)"
        groups = "name, step"
        if step_us:
            time = table.write_chart_time(wanted)
            step = f"date_bin('{step_us // 1000} milliseconds'::interval, {time}, 0)::timestamptz(6)"
            groups = "GROUPING SETS ((name), (name, step))"
        # An estimate must not lie outside the durations that exist.
        percentiles = "".join(
            f"  least(greatest(approx_percentile({fraction}, rollup(sketch)), min(shortest)), max(longest)),\n"
            for fraction in (0.5, 0.95, 0.99)
        )
        duration = table.duration_ns
        rows = await self._select(
            f"SELECT name, step, sum(spans)::bigint, sum(errors)::bigint,\n{percentiles}  max(longest), sum(total)\n"
            f"FROM (SELECT {by} AS name, {step} AS step,\n"
            f"  count(*) AS spans, count(*) FILTER (WHERE {table.has_failed}) AS errors,\n"
            f"  percentile_agg({duration}) AS sketch, sum({duration}::double precision) AS total,\n"
            f"  min({duration}) AS shortest, max({duration}) AS longest\n"
            f"{table.select_spans(wanted)}\nGROUP BY 1, 2) AS steps\n"
            f"GROUP BY {groups} ORDER BY 2 NULLS FIRST, 3 DESC, 1"
        )
        return await trio.to_thread.run_sync(lambda: [Measures(*row) for row in rows])

    async def _find_busiest(self, wanted: SpanFilter, name: str, aggregate: str) -> list[Row]:
        """Return the names with the most spans, each with an aggregate. Names that contain ids can be countless."""
        rows = await self._select(
            f"SELECT {name}, {aggregate}\n{self.table.select_spans(wanted)}\n"
            f"GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT {TRACES_MEASURED_NAMES_MAX + 1}"
        )
        if len(rows) > TRACES_MEASURED_NAMES_MAX:
            self.warnings.append(f"Only the {TRACES_MEASURED_NAMES_MAX} names with the most spans are listed.")
        return rows[:TRACES_MEASURED_NAMES_MAX]

    # --- who calls whom ----------------------------------------------------------------------------------------------

    async def list_dependencies(self, period: Period) -> list[Dependency]:
        """Count the spans that began in a period and whose parents belong to another service, most calls first.

        A join within the period finds nearly all parents. The others are then looked up by the ids of their traces.
        """
        spans = self.table.select_spans(SpanFilter(period=period))
        select_parents = self._select_distinct_parents if await self._may_repeat_ids(spans) else self._select_parents
        rows = await self._count_calls(spans, select_parents(spans))
        calls = [row[1:] for row in rows if row[0] is None]
        crossing = list(dict.fromkeys(row[0] for row in rows if row[0] is not None))
        if len(crossing) > TRACES_CROSSING_MAX or len(rows) == TRACES_DEPENDENCIES_MAX + TRACES_CROSSING_MAX:
            self.warnings.append(
                "Some calls may be missing. Many spans have no parent in this time range, and only "
                f"{TRACES_CROSSING_MAX:,} of their traces were searched outside it."
            )
        for traces in self._select_batches(crossing[:TRACES_CROSSING_MAX]):
            is_within = period.write_condition()
            outside = f"{self._select_distinct_parents(traces)} HAVING NOT bool_or({is_within})"
            rows = await self._count_calls(f"{traces} AND {is_within}", outside)
            calls += [row[1:] for row in rows if row[0] is None]
        return await trio.to_thread.run_sync(_add_up_calls, calls)

    async def _may_repeat_ids(self, spans: str) -> bool:
        """Return True if two spans have one id. Ids are random, and comparing their traces too would cost much more."""
        rows = await self._select(f"SELECT count(span_id) > count(DISTINCT span_id)\n{spans}")
        return any(has_repeats for (has_repeats,) in rows)

    async def _count_calls(self, children: str, parents: str) -> list[Row]:
        """Return a row for each pair of services, and then rows for the earliest traces in which a parent is missing.

        A row has the id of such a trace or None, and the fields of a `Dependency`.
        """
        return await self._select(
            "SELECT CASE WHEN parent.span_id IS NULL THEN child.trace_id END,\n"
            "  parent.service, child.service, count(*), count(*) FILTER (WHERE has_failed),\n"
            f"  coalesce(sum(nanos::double precision), 0)\nFROM {self._join_parents(children, parents)}\n"
            "WHERE parent.span_id IS NULL OR parent.service IS DISTINCT FROM child.service\n"
            "GROUP BY 1, 2, 3 ORDER BY count(parent.span_id) DESC, min(started) "
            f"LIMIT {TRACES_DEPENDENCIES_MAX + TRACES_CROSSING_MAX}"
        )

    def _select_parents(self, spans: str) -> str:
        table = self.table
        return f"SELECT {table.trace_id}, {table.span_id}, {table.service}\n{spans}"

    def _select_distinct_parents(self, spans: str) -> str:
        """Return a query with one row for each id, which makes the join three times as slow.

        In Zipkin's traces, a client and its server share one id. The spans below that id belong to the server.
        """
        table = self.table
        service = f"coalesce(min({table.service}) FILTER (WHERE {table.kind} = 'server'), min({table.service}))"
        return f"SELECT {table.trace_id}, {table.span_id}, {service}\n{spans}\nGROUP BY 1, 2"

    def _join_parents(self, children: str, parents: str) -> str:
        """Return the outer join of the spans that some clauses select, except for roots, with a query of parents."""
        table = self.table
        return (
            f"(SELECT {table.trace_id} AS trace_id, {table.text('parent_span_id')} AS parent_id, "
            f'{table.service} AS service,\n  "time" AS started, {table.duration_ns} AS nanos, '
            f"{table.has_failed} AS has_failed\n"
            f"{children} AND trace_id IS NOT NULL AND {table.has_parent}) AS child\n"
            f"LEFT JOIN ({parents}) AS parent (trace_id, span_id, service)\n"
            "ON parent.trace_id = child.trace_id AND parent.span_id = child.parent_id"
        )

    # --- running statements ------------------------------------------------------------------------------------------

    def _select_batches(self, trace_ids: Iterable[str]) -> Iterator[str]:
        """Yield the clauses FROM and WHERE for some of the traces at a time, within ``statement_max_length``."""
        chars_max = self._api.session.services.compiler.chars_max // 3  # A join has the ids twice.
        batch: list[str] = []
        chars = 0
        for trace_id in dict.fromkeys(trace_ids):
            batch.append(trace_id)
            chars += len(trace_id) + len("'', ")
            if chars >= chars_max:
                yield self.table.select_traces(batch)
                batch, chars = [], 0
        if batch:
            yield self.table.select_traces(batch)

    async def _select(self, statement: str) -> list[Row]:
        """Return the rows of a query, and reserve their memory."""
        kept: list[Row] = []

        def keep(rows: Iterable[Row]) -> None:
            part = list(rows)
            characters = sum(len(value) for row in part for value in row if type(value) is str)
            self.reserve(_VALUE_BYTES * sum(map(len, part)) + _CHARACTER_BYTES * characters)
            kept.extend(part)

        await self._scan(statement, keep)
        return kept

    async def _scan(self, statement: str, add: Callable[[Iterable[Row]], None]) -> None:
        if self.table.columns:
            self.statements.append(statement)
            await self._api.scan_values(statement, (), add)


def _combine_parts(matches: Sequence[Match], rows: Iterable[Row]) -> list[Summary]:
    parts_by_trace = defaultdict[str, list[ServicePart]](list)
    for trace_id, *values in rows:
        parts_by_trace[trace_id].append(ServicePart(*values))
    return [
        Summary(
            match=match,
            head=min(parts, key=lambda part: (not part.has_root, part.head_start_us, -part.end_us)),
            parts=parts,
            start_us=min(part.start_us for part in parts),
            end_us=max(part.end_us for part in parts),
            spans=sum(part.spans for part in parts),
            errors=sum(part.errors for part in parts),
        )
        for match in matches
        if (parts := parts_by_trace[match.trace_id])
    ]


def _add_up_calls(rows: Iterable[Row]) -> list[Dependency]:
    by_pair: dict[tuple[str | None, str | None], Dependency] = {}
    for parent, child, calls, errors, total_ns in rows:
        known = by_pair.get((parent, child), Dependency(parent, child, 0, 0, 0))
        by_pair[parent, child] = Dependency(
            parent, child, known.calls + calls, known.errors + errors, known.total_ns + total_ns
        )
    return sorted(by_pair.values(), key=lambda pair: (-pair.calls, pair.parent or "", pair.child or ""))

"""Runs the query of a rule as an ordinary statement of its owner, and turns the rows into samples."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CircuitBreaking, RelationUnknown, RoleUnknown, UnsupportedFeature
from cratepy.execution.batches import batch_bytes
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import Row, rows_of_batch
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.roles import has_owner
from cratepy.model.catalog.rules import VALUE_COLUMN, Rule
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, unmark_query
from cratepy.model.masking import mask_prose
from cratepy.model.plan.plans import CompiledStatement, QueryPlan
from cratepy.model.plan.promql import NAME_LABEL, list_selectors
from cratepy.model.plan.relations import MaterializedScan, OutputColumn, Relation, SystemScan
from cratepy.model.plan.walk import operators
from cratepy.model.settings.session_settings import COMPATIBILITY, POSTGRES
from cratepy.runtime.clock import Clock
from cratepy.sql.analyze.query.promql_functions import RULE_OPTION
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.rule_scopes import RuleScope
from cratepy.sql.promql.sources import UNTRUSTED_WARNING
from cratepy.statements.session.session import Session, SessionServices
from cratepy.telemetry.alerts.independence import measure_reach, write_selector
from cratepy.telemetry.alerts.transitions import Sample
from cratepy.telemetry.api.api_calls import run_step, write_schema_option
from cratepy.telemetry.api.formats.replies import INFO_PREFIX
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import REAL, TEXT, TIMESTAMPTZ, DataType

#: The time that the query of a rule may take.
RULE_QUERY_TIMEOUT_S: Final = 120
#: The warnings of its query that a rule shows. They are sent to every node after each evaluation.
RULE_WARNINGS_MAX: Final = 5


class Answer(NamedTuple):
    """The result of a query, and what it was made from."""

    samples: list[Sample]
    tables: tuple[RelationName, ...]
    #: True if the query has read something else than tables.
    is_private: bool
    #: True if an alerting rule has more rows than were read.
    is_cut: bool
    #: Says which table the query has left out, because the rule does not trust it.
    untrusted: str
    warnings: tuple[str, ...]


class _ScheduledClock:
    """A clock whose time of day stands still, so that ``now()`` is the time for which a rule is evaluated."""

    def __init__(self, clock: Clock, time_ms: int) -> None:
        self.monotonic = clock.monotonic
        self.random = clock.random
        self.new_id = clock.new_id
        self._time_ms = time_ms

    def wall_ms(self) -> int:
        return self._time_ms


def open_session(services: SessionServices, group: RuleGroup, time_ms: int) -> Session:
    """Return a session of the group's owner in which ``now()`` is this time. The caller must close it."""
    services = dataclasses.replace(services, clock=_ScheduledClock(services.clock, time_ms))
    session = Session(services, user=group.owner, aborts_transactions=False, protocol="rule")
    if (session.settings.statement_timeout_s or math.inf) > RULE_QUERY_TIMEOUT_S:
        session.settings.set("statement_timeout", f"{RULE_QUERY_TIMEOUT_S}s")
    if group.options.search_path:
        session.settings.set("search_path", ", ".join(map(quoted_name, group.options.search_path)))
    return session


async def compile_rule(session: Session, group: RuleGroup, rule: Rule, scope: RuleScope) -> CompiledStatement:
    """Return the statement for a rule's query. That of PromQL has the time as its parameter. Raises CrateError."""
    if not has_owner(session.services.cluster.state.roles, group.owner):
        raise RoleUnknown(f"The owner '{group.owner}' of the rule does not exist")
    if rule.language == "promql":
        options = write_schema_option(group.sources)
        options += f", {RULE_OPTION} => {quote_literal(msgspec.json.encode(scope).decode())}"
        text = f"SELECT * FROM promql_arrays({quote_literal(rule.query)}, $1{options})"
        return await session.compile(text, (TIMESTAMPTZ,))
    with _use_dialect(session, rule):
        compiled = await session.compile(unmark_query(rule.query))
    if not isinstance(compiled.plan, QueryPlan):
        raise UnsupportedFeature("The query of a rule may only read")
    return compiled


async def run_query(session: Session, group: RuleGroup, rule: Rule, scope: RuleScope, *, time_ms: int) -> Answer:
    """Return all that a rule's query finds. PromQL is evaluated at ``time_ms``. Raises CrateError."""
    compiled = await compile_rule(session, group, rule, scope)
    plan = compiled.plan
    assert isinstance(plan, QueryPlan)
    known = session.services.cluster.state.tables
    names = {known[uuid].definition.name for uuid in plan.tables if uuid in known}
    arguments = (time_ms,) if rule.language == "promql" else ()
    with _use_dialect(session, rule):
        async with aclosing(await session.execute(compiled, arguments, is_refreshed=True)) as result:
            samples, is_cut = await _read_samples(group, rule, result)
            warnings = _list_warnings(result)
    # A table that was dropped meanwhile is missing from a query that had to be compiled again.
    current = session.services.cluster.state
    if any(current.current(uuid) is None for uuid in plan.tables):
        raise RelationUnknown("A table was dropped or replaced while the rule was reading it")
    untrusted = next((str(notice) for notice in compiled.notices if notice.startswith(UNTRUSTED_WARNING)), "")
    return Answer(samples, tuple(sorted(names)), reads_more_than_tables(compiled), is_cut, untrusted, warnings)


def _list_warnings(result: Result) -> tuple[str, ...]:
    """Return the first warnings of a query that has been read, without the mere hints of PromQL."""
    texts = [*result.warnings, *(notice for notice in result.notices if isinstance(notice, WarningText))]
    warnings = [str(text) for text in dict.fromkeys(texts) if not text.startswith((INFO_PREFIX, UNTRUSTED_WARNING))]
    return tuple(mask_prose(text)[: limits.RECORDED_ERROR_CHARS_MAX] for text in warnings[:RULE_WARNINGS_MAX])


async def has_metrics(session: Session, schema: str, query: str, time_ms: int) -> bool:
    """Return False if a schema certainly has none of the metrics that a query of PromQL reads at a time."""
    for selector, around in list_selectors(await trio.to_thread.run_sync(parse_query, query)):
        reach_ms = measure_reach(selector, around)
        if reach_ms is None:
            return True
        matchers = [matcher for matcher in selector.matchers if matcher.name == NAME_LABEL] or selector.matchers
        call = f"promql_series({quote_literal(write_selector(matchers))}, $1, $2{write_schema_option((schema,))})"
        compiled = await session.compile(f"SELECT * FROM {call}", (TIMESTAMPTZ, TIMESTAMPTZ))
        async with aclosing(await session.execute(compiled, (time_ms - reach_ms, time_ms))) as result:
            if result.rows:
                return True
            while result.rows is None and (batch := await result.receive()) is not None:
                if batch.num_rows:
                    return True
    return False


def list_operators(plan: QueryPlan) -> Iterator[Relation]:
    """Yield the operators of a plan and of its subplans."""
    for phase in plan.phases:
        yield from operators(phase.relation)
    for subplan in plan.subplans:
        yield from list_operators(subplan.plan)


def reads_more_than_tables(compiled: CompiledStatement) -> bool:
    """Return True if a query reads the catalog, a system table, a file or a foreign table."""
    assert isinstance(compiled.plan, QueryPlan)
    scans = (operator for operator in list_operators(compiled.plan) if isinstance(operator, SystemScan))
    return compiled.reads_catalog or any(not isinstance(scan, MaterializedScan) for scan in scans)


@contextmanager
def _use_dialect(session: Session, rule: Rule) -> Iterator[None]:
    """Give the session the compatibility in which a rule was written, during the ``with`` block."""
    if rule.language == "promql" or not is_postgres_sql(rule.query):
        yield
        return
    saved = session.settings.save()
    try:
        session.settings.set(COMPATIBILITY, POSTGRES)
        yield
    finally:
        session.settings.restore(saved)


async def _read_samples(group: RuleGroup, rule: Rule, result: Result) -> tuple[list[Sample], bool]:
    """Return the samples of a result, and whether it has more."""
    columns = result.columns or ()
    if result.rows is not None:
        is_cut = _is_too_large(group, rule, rows=len(result.rows), size_bytes=0)
        convert = partial(_convert_rows, rule, result.rows[: limits.RULE_SERIES_MAX], columns)
        return await run_step(convert, is_quick=len(result.rows) <= limits.RULE_INLINE_ROWS), is_cut
    samples: list[Sample] = []
    size_bytes = 0
    while (batch := await result.receive()) is not None:
        size_bytes += batch_bytes(batch)
        is_cut = _is_too_large(group, rule, rows=len(samples) + batch.num_rows, size_bytes=size_bytes)
        if is_cut:
            fitting_rows = batch.num_rows * limits.GROUP_ALERT_BYTES_MAX // max(batch_bytes(batch), 1)
            batch = batch.slice(0, min(fitting_rows, limits.RULE_ALERTS_MAX))
        is_quick = batch.num_rows <= limits.RULE_INLINE_ROWS and size_bytes <= limits.PROMQL_API_INLINE_REPLY_BYTES
        samples += await run_step(partial(_convert_batch, rule, batch, columns), is_quick=is_quick)
        if is_cut:
            return samples, True
    return samples, False


def _is_too_large(group: RuleGroup, rule: Rule, *, rows: int, size_bytes: int) -> bool:
    """Return True if an alerting rule has to do with a part of its result. Raises CircuitBreaking if a rule fails.

    As in Prometheus, a rule fails beyond the ``limit`` of its group. A recording rule is of no use in part.
    """
    if 0 < group.options.limit < rows:
        unit = "alerts" if rule.kind == "alerting" else "series"
        raise CircuitBreaking(f"The rule has exceeded its limit of {group.options.limit} {unit}")
    if rule.kind == "alerting":
        return rows > limits.RULE_SERIES_MAX or size_bytes > limits.RULE_RESULT_BYTES_MAX
    if rows > limits.RULE_SERIES_MAX:
        raise CircuitBreaking(f"The rule has exceeded its limit of {limits.RULE_SERIES_MAX} series")
    if size_bytes > limits.RULE_RESULT_BYTES_MAX:
        raise CircuitBreaking(f"The result of the rule is larger than {limits.RULE_RESULT_BYTES_MAX:,} bytes")
    return False


def _convert_batch(rule: Rule, batch: pa.RecordBatch, columns: Sequence[OutputColumn]) -> list[Sample]:
    if rule.language == "sql":
        return _convert_rows(rule, rows_of_batch(batch, columns), columns)
    series = zip(batch.column(0).to_pylist(), batch.column(2).to_pylist(), strict=True)
    return [_convert_series(rule, msgspec.json.decode(labels), values) for labels, values in series]


def _convert_rows(rule: Rule, rows: Iterable[Row], columns: Sequence[OutputColumn]) -> list[Sample]:
    if rule.language == "promql":
        return [_convert_series(rule, row[0], row[2]) for row in rows]
    names = [column.name for column in columns]
    types = {column.name: column.type for column in columns}
    samples = []
    if "labels" in types:
        types = {field.name: field.type for field in types["labels"].fields} | types
    for row in rows:
        fields = dict(zip(names, row, strict=True))
        value = fields.pop(VALUE_COLUMN, 1)
        if not isinstance(value, int | float | Decimal | None):
            raise UnsupportedFeature(f"The column '{VALUE_COLUMN}' is not a number any more")
        if value is not None and types.get(VALUE_COLUMN) == REAL:
            value = float(cast_to_text(value, REAL))  # 0.1 must not become 0.10000000149.
        if isinstance(fields.get("labels"), dict):
            fields = fields.pop("labels") | fields
        labels = {
            name: _print_label(field, types.get(name, TEXT))
            for name, field in fields.items()
            if name and field is not None
        }
        if value is not None or rule.kind == "alerting":
            samples.append(Sample(labels, math.nan if value is None else float(value)))
    return samples


def _convert_series(rule: Rule, labels: dict[str, str], values: Sequence[float] | None) -> Sample:
    """Return the sample of a series. One without a value has a native histogram."""
    if not values and rule.kind == "recording":
        raise UnsupportedFeature("A rule cannot record native histograms. Record their quantiles, counts or sums.")
    return Sample(labels, values[0] if values else 0.0)


def _print_label(value: Any, data_type: DataType) -> str:
    return str(value).lower() if isinstance(value, bool) else cast_to_text(value, data_type)

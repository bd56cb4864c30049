"""Runs the query of a rule as an ordinary statement of its owner, and turns the rows into samples."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import aclosing
from decimal import Decimal
from functools import partial
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, RelationUnknown, RoleUnknown, UnsupportedFeature
from cratepy.execution.batches import batch_bytes
from cratepy.execution.rows.executor import Row, rows_of_batch
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.roles import has_owner
from cratepy.model.catalog.rules import VALUE_COLUMN, Rule
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, unmark_query
from cratepy.model.plan.plans import CompiledStatement, QueryPlan
from cratepy.model.plan.relations import MaterializedScan, OutputColumn, SystemScan, children
from cratepy.model.settings.session_settings import COMPATIBILITY, POSTGRES
from cratepy.server.promql.api_calls import run_step, write_schema_option
from cratepy.server.rules.transitions import Sample
from cratepy.server.session.session import Session, SessionServices
from cratepy.sql.analyze.query.promql_functions import RULE_SCHEMA_OPTION
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import REAL, TEXT, TIMESTAMPTZ, DataType


class Answer(NamedTuple):
    """The result of a query, and what it was made from."""

    samples: list[Sample]
    tables: tuple[RelationName, ...]
    #: True if the query has read something else than tables.
    is_private: bool


def open_session(services: SessionServices, group: RuleGroup) -> Session:
    """Return a session of the group's owner, which the caller must close."""
    session = Session(services, user=group.owner, aborts_transactions=False, protocol="rule")
    if (session.settings.statement_timeout_s or math.inf) > limits.RULE_QUERY_TIMEOUT_S:
        session.settings.set("statement_timeout", f"{limits.RULE_QUERY_TIMEOUT_S}s")
    if group.options.search_path:
        session.settings.set("search_path", ", ".join(map(quoted_name, group.options.search_path)))
    return session


async def run_query(session: Session, group: RuleGroup, rule: Rule, time_ms: int) -> Answer:
    """Return all that a rule's query finds. PromQL is evaluated at ``time_ms``. Raises CrateError."""
    if not has_owner(session.services.cluster.state.roles, group.owner):
        raise RoleUnknown(f"The owner '{group.owner}' of the rule does not exist")
    if rule.language == "promql":
        option = write_schema_option(group.sources) or f", {RULE_SCHEMA_OPTION} => {quote_literal(group.name.schema)}"
        text = f"SELECT * FROM promql_arrays({quote_literal(rule.query)}, $1{option})"
        return await _read_answer(session, group, rule, await session.compile(text, (TIMESTAMPTZ,)), (time_ms,))
    saved = session.settings.save()
    try:
        if is_postgres_sql(rule.query):
            session.settings.set(COMPATIBILITY, POSTGRES)
        return await _read_answer(session, group, rule, await session.compile(unmark_query(rule.query)), ())
    finally:
        session.settings.restore(saved)


def find_rows_max(group: RuleGroup, rule: Rule) -> int:
    """Return the most alerts or series that a rule may have."""
    own_max = limits.RULE_ALERTS_MAX if rule.kind == "alerting" else limits.RULE_SERIES_MAX
    return min(group.options.limit or own_max, own_max)


def check_count(group: RuleGroup, rule: Rule, count: int) -> None:
    """Raise CircuitBreaking if a rule may not have so many alerts or series."""
    if count > (rows_max := find_rows_max(group, rule)):
        unit = "alerts" if rule.kind == "alerting" else "series"
        raise CircuitBreaking(f"The rule has exceeded its limit of {rows_max} {unit}")


async def _read_answer(
    session: Session, group: RuleGroup, rule: Rule, compiled: CompiledStatement, arguments: Sequence[Any]
) -> Answer:
    plan, known = compiled.plan, session.services.cluster.state.tables
    if not isinstance(plan, QueryPlan):
        raise UnsupportedFeature("The query of a rule may only read")
    names = {known[uuid].definition.name for uuid in plan.tables if uuid in known}
    samples: list[Sample] = []
    async with aclosing(await session.execute(compiled, arguments)) as result:
        columns, size_bytes = result.columns or (), 0
        if result.rows:
            check_count(group, rule, len(result.rows))
            convert = partial(_convert_rows, rule, result.rows, columns)
            samples = await run_step(convert, is_quick=len(result.rows) <= limits.RULE_INLINE_ROWS)
        while result.rows is None and (batch := await result.receive()) is not None:
            check_count(group, rule, len(samples) + batch.num_rows)
            if (size_bytes := size_bytes + batch_bytes(batch)) > limits.RULE_RESULT_BYTES_MAX:
                raise CircuitBreaking(f"The result of the rule is larger than {limits.RULE_RESULT_BYTES_MAX:,} bytes")
            is_quick = batch.num_rows <= limits.RULE_INLINE_ROWS and size_bytes <= limits.PROMQL_API_INLINE_REPLY_BYTES
            samples += await run_step(partial(_convert_batch, rule, batch, columns), is_quick=is_quick)
    # A table that was dropped meanwhile is missing from a query that had to be compiled again.
    current = session.services.cluster.state
    if any(current.current(uuid) is None for uuid in plan.tables):
        raise RelationUnknown("A table was dropped or replaced while the rule was reading it")
    return Answer(samples, tuple(sorted(names)), compiled.reads_catalog or _reads_more_than_tables(plan))


def _reads_more_than_tables(plan: QueryPlan) -> bool:
    """Return True if a plan reads a system table, a file or a foreign table."""
    relations = [phase.relation for phase in plan.phases]
    while relations:
        relation = relations.pop()
        if isinstance(relation, SystemScan) and not isinstance(relation, MaterializedScan):
            return True
        relations += children(relation)
    return any(_reads_more_than_tables(subplan.plan) for subplan in plan.subplans)


def _convert_batch(rule: Rule, batch: pa.RecordBatch, columns: Sequence[OutputColumn]) -> list[Sample]:
    if rule.language == "sql":
        return _convert_rows(rule, rows_of_batch(batch, columns), columns)
    series = zip(batch.column(0).to_pylist(), batch.column(2).to_pylist(), strict=True)
    return [_convert_series(rule, msgspec.json.decode(labels), values) for labels, values in series]


def _convert_rows(rule: Rule, rows: Iterable[Row], columns: Sequence[OutputColumn]) -> list[Sample]:
    if rule.language == "promql":
        return [_convert_series(rule, row[0], row[2]) for row in rows]
    names, types, samples = [column.name for column in columns], {column.name: column.type for column in columns}, []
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

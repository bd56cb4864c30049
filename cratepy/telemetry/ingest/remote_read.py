"""Answers Prometheus' remote read with SELECT statements of the user's session.

An equality matcher becomes a condition of the statement. SQL's regular expressions are not Go's, so for a matcher with
one, the label's distinct values are read first, and those that it accepts become the condition. That takes one
statement for each label, which repeats only a few of the other conditions, so that the work is linear in the matchers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import trio

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.functions.promql.matchers import matches_missing_label, select_values
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.promql import LabelMatcher
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import shorten
from cratepy.sql.promql.sources import Columns, describe_series_table
from cratepy.statements.session.session import Session
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.prometheus.remote_read import Query, ResponseBuilder, decode_read_request
from cratepy.telemetry.ingest.tables import session_catalog
from cratepy.types.data_types import TEXT, TIMESTAMPTZ_MICROS, DataType, array_of

#: The distinct values of a label that are tested against a regular expression.
REMOTE_READ_VALUES_MAX: Final = 200_000
#: The conditions that narrow the search for a label's values, unless it finds too many with them.
REMOTE_READ_NARROWING_MAX: Final = 8
#: The memory of a label's value apart from its characters.
_VALUE_BYTES: Final = 150


@dataclass(frozen=True, slots=True, kw_only=True)
class _Condition:
    """A condition with one parameter, whose placeholder goes between ``before`` and ``after``."""

    before: str
    after: str = ""
    value: Any
    type: DataType


class RemoteRead:
    """One request of remote read. The constructor decodes its decompressed body, and raises CrateError."""

    def __init__(self, body: bytes, *, session: Session, name: RelationName, allowance: Allowance) -> None:
        self._queries = decode_read_request(body, allowance)
        self._session, self._name, self._allowance = session, name, allowance
        self._table = quoted_name(name.schema, name.name)

    async def run(self) -> bytes:
        """Run the queries, and return the body of the response. Raises CrateError, and may then be called again."""
        response = ResponseBuilder(self._allowance)
        is_created = session_catalog(self._session).find((self._name.schema, self._name.name)) is not None
        columns = await describe_relation(self._session, self._name) if is_created else {}
        for query in self._queries:
            if columns:
                await self._read_samples(query, columns, response)
            await trio.to_thread.run_sync(response.finish_query)
        return await trio.to_thread.run_sync(response.encode)

    async def _read_samples(self, query: Query, columns: Columns, response: ResponseBuilder) -> None:
        """Add the rows that the query selects to the response."""
        known = describe_series_table(session_catalog(self._session), self._name, columns, query.matchers).label_columns
        where, patterns = _limit_time(query), dict[str, list[LabelMatcher]]()
        # An equality with a value is the most likely to narrow the search.
        for matcher in sorted(query.matchers, key=lambda matcher: matcher.operator != "=" or not matcher.value):
            if "~" in matcher.operator:
                patterns.setdefault(matcher.name, []).append(matcher)
            else:
                label, operator = _render_label(matcher.name, known), "=" if matcher.operator == "=" else "<>"
                where.append(_compare(label, operator, matcher.value, accepts_missing=matches_missing_label(matcher)))
        for name, matchers in patterns.items():
            label = _render_label(name, known)
            values = await self._select_values(name, label, where)
            values = await trio.to_thread.run_sync(select_values, matchers, ["", *values])
            self._allowance.take(_VALUE_BYTES * len(values))
            where.append(_compare(label, "= ANY", values, accepts_missing=values[:1] == [""]))
        # An export as text loses the bits of a NaN, so the column has the last word about staleness.
        is_stale = "coalesce(is_stale, false)" if "is_stale" in columns else "false"
        outputs = f'metric, labels, "time"::bigint, value::double precision, {is_stale}'
        result = await self._select(outputs, where, limits.REMOTE_READ_SAMPLES_MAX + 1)
        if result.rows:
            batch = await trio.to_thread.run_sync(batch_of_rows, result.rows, result.columns or ())
            await trio.to_thread.run_sync(response.add_rows, batch)
        try:
            while result.rows is None and (batch := await result.receive()) is not None:
                await trio.to_thread.run_sync(response.add_rows, batch)
        finally:
            await result.aclose()

    async def _select_values(self, name: str, label: str, where: list[_Condition]) -> list[str]:
        """Return the label's values, at least those of the rows that satisfy the conditions so far."""
        for count in sorted({min(len(where), 2 + REMOTE_READ_NARROWING_MAX), len(where)}):
            result = await self._select(f"DISTINCT {label}", where[:count], REMOTE_READ_VALUES_MAX + 1)
            if len(rows := await collect_rows(result)) <= REMOTE_READ_VALUES_MAX:
                return await trio.to_thread.run_sync(list, (row[0] for row in rows if row[0] is not None))
        raise BadRequest(
            f"Label {shorten(name)!r} has more than {REMOTE_READ_VALUES_MAX:,} values to match. "
            "Add a matcher with = or ask for less time."
        )

    async def _select(self, outputs: str, where: Sequence[_Condition], rows_max: int) -> Result:
        conditions = "".join(
            f" AND {condition.before}${number}{condition.after}" for number, condition in enumerate(where, 1)
        )
        text = f"SELECT {outputs} FROM {self._table} WHERE value IS NOT NULL{conditions} LIMIT {rows_max}"
        compiled = await self._session.compile(text, tuple(condition.type for condition in where))
        return await self._session.execute(compiled, tuple(condition.value for condition in where))


async def describe_relation(session: Session, name: RelationName) -> Columns:
    """Return the columns of a table or view. Raises CrateError if the user cannot read it."""
    compiled = await session.compile(f"SELECT * FROM {quoted_name(name.schema, name.name)}")
    return {column.name: column.type for column in compiled.columns or ()}


def _limit_time(query: Query) -> list[_Condition]:
    """Return the two conditions for the time range of a query."""
    return [
        _Condition(before='"time" >= ', value=query.start_ms * 1000, type=TIMESTAMPTZ_MICROS),
        _Condition(before='"time" < ', value=(query.end_ms + 1) * 1000, type=TIMESTAMPTZ_MICROS),
    ]


def _compare(label: str, operator: str, value: str | list[str], *, accepts_missing: bool) -> _Condition:
    """Return the condition that stands for matchers of one label."""
    or_missing = f" OR {label} IS NULL" if accepts_missing else ""
    kind = TEXT if isinstance(value, str) else array_of(TEXT)
    return _Condition(before=f"({label} {operator} (", after=f"){or_missing})", value=value, type=kind)


def _render_label(name: str, known: Mapping[str, str]) -> str:
    """Return the SQL expression for the value of a label.

    A label without a sub-column, as in an IGNORED object, is read from the object's JSON, which is much slower.
    """
    return known.get(name) or f"(labels::jsonb ->> {quote_literal(name)})"

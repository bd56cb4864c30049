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
from cratepy.model.catalog.kept_conflicts import keeps_undeclared_keys, undeclared_key_type
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.protocols.ingest.allowances import Allowance
from cratepy.protocols.ingest.batches import shorten
from cratepy.protocols.ingest.prometheus_messages import NAME_LABEL
from cratepy.protocols.ingest.prometheus_read import Matcher, Query, ResponseBuilder, decode_read_request
from cratepy.records import dataclass
from cratepy.server.session.session import Session
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.types.data_types import TEXT, TIMESTAMPTZ_MICROS, DataType, Field, array_of, object_of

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
        self._response = ResponseBuilder(allowance)

    async def run(self) -> bytes:
        """Run the queries, and return the body of the response. Raises CrateError."""
        columns = await self._describe_table()
        for query in self._queries:
            if columns:
                await self._read_samples(query, columns)
            await trio.to_thread.run_sync(self._response.finish_query)
        return await trio.to_thread.run_sync(self._response.encode)

    async def _describe_table(self) -> dict[str, DataType]:
        """Return the types of the columns, or none if nothing has created the table yet."""
        session, name = self._session, self._name
        state = session.services.cluster.state
        table = CatalogView(state, session.settings.search_path, session.user).find((name.schema, name.name))
        if table is None:
            return {}
        compiled = await session.compile(f"SELECT * FROM {self._table}")
        columns = {column.name: column.type for column in compiled.columns or ()}
        labels = columns.get("labels", TEXT)
        is_open = labels.policy == "dynamic" and undeclared_key_type(labels) == TEXT
        if is_open and isinstance(table, TableDefinition) and keeps_undeclared_keys(table):
            # A subscript reads any label of such a table.
            names = {matcher.name for query in self._queries for matcher in query.matchers}
            columns["labels"] = object_of(tuple(Field(one, TEXT) for one in sorted(names)))
        return columns

    async def _read_samples(self, query: Query, columns: Mapping[str, DataType]) -> None:
        """Add the rows that the query selects to the response."""
        where, patterns = _limit_time(query), dict[str, list[Matcher]]()
        # An equality with a value is the most likely to narrow the search.
        for matcher in sorted(query.matchers, key=lambda matcher: matcher.is_negated or matcher.accepts_missing):
            if matcher.is_regex:
                patterns.setdefault(matcher.name, []).append(matcher)
            else:
                operator = "<>" if matcher.is_negated else "="
                where.append(_compare([matcher], columns, operator, matcher.value))
        for name, matchers in patterns.items():
            values = await self._select_values(name, _render_label(name, columns), where)
            for matcher in matchers:
                values = await trio.to_thread.run_sync(matcher.select_values, values)
            self._allowance.take(_VALUE_BYTES * len(values))
            where.append(_compare(matchers, columns, "= ANY", values))
        # An export as text loses the bits of a NaN, so the column has the last word about staleness.
        is_stale = "coalesce(is_stale, false)" if "is_stale" in columns else "false"
        outputs = f'metric, labels, "time"::bigint, value::double precision, {is_stale}'
        result = await self._select(outputs, where, limits.REMOTE_READ_SAMPLES_MAX + 1)
        if result.rows:
            batch = await trio.to_thread.run_sync(batch_of_rows, result.rows, result.columns or ())
            await trio.to_thread.run_sync(self._response.add_rows, batch)
        try:
            while result.rows is None and (batch := await result.receive()) is not None:
                await trio.to_thread.run_sync(self._response.add_rows, batch)
        finally:
            await result.aclose()

    async def _select_values(self, name: str, label: str, where: list[_Condition]) -> list[str]:
        """Return the label's values, at least those of the rows that satisfy the conditions so far."""
        for count in sorted({min(len(where), 2 + limits.REMOTE_READ_NARROWING_MAX), len(where)}):
            result = await self._select(f"DISTINCT {label}", where[:count], limits.REMOTE_READ_VALUES_MAX + 1)
            if len(rows := await collect_rows(result)) <= limits.REMOTE_READ_VALUES_MAX:
                return await trio.to_thread.run_sync(list, (row[0] for row in rows if row[0] is not None))
        raise BadRequest(
            f"Label {shorten(name)!r} has more than {limits.REMOTE_READ_VALUES_MAX:,} values to match. "
            "Add a matcher with = or ask for less time."
        )

    async def _select(self, outputs: str, where: Sequence[_Condition], rows_max: int) -> Result:
        conditions = "".join(f" AND {one.before}${number}{one.after}" for number, one in enumerate(where, 1))
        text = f"SELECT {outputs} FROM {self._table} WHERE value IS NOT NULL{conditions} LIMIT {rows_max}"
        compiled = await self._session.compile(text, tuple(one.type for one in where))
        return await self._session.execute(compiled, tuple(one.value for one in where))


def _limit_time(query: Query) -> list[_Condition]:
    """Return the two conditions for the time range of a query."""
    return [
        _Condition(before='"time" >= ', value=query.start_ms * 1000, type=TIMESTAMPTZ_MICROS),
        _Condition(before='"time" < ', value=(query.end_ms + 1) * 1000, type=TIMESTAMPTZ_MICROS),
    ]


def _compare(
    matchers: Sequence[Matcher], columns: Mapping[str, DataType], operator: str, value: str | list[str]
) -> _Condition:
    """Return the condition that stands for matchers of one label."""
    label = _render_label(matchers[0].name, columns)
    or_missing = f" OR {label} IS NULL" if all(matcher.accepts_missing for matcher in matchers) else ""
    kind = TEXT if isinstance(value, str) else array_of(TEXT)
    return _Condition(before=f"({label} {operator} (", after=f"){or_missing})", value=value, type=kind)


def _render_label(name: str, columns: Mapping[str, DataType]) -> str:
    """Return the SQL expression for the value of a label.

    A label without a sub-column, as in an IGNORED object, is read from the object's JSON, which is much slower.
    """
    if name == NAME_LABEL:
        return "metric"
    if any(field.name == name and field.type == TEXT for field in columns.get("labels", TEXT).fields):
        return f"labels[{quote_literal(name)}]"
    return f"(labels::jsonb ->> {quote_literal(name)})"

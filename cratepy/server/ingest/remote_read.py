"""Answers Prometheus' remote read with SELECT statements of the user's session.

An equality matcher becomes a condition of the statement. SQL's regular expressions are not Go's, so for a matcher with
one, the label's distinct values are read first, and those that it accepts become the condition.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import trio

from cratepy import limits
from cratepy.errors import BadRequest, MissingPrivilege, NotJoined
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.protocols.ingest.batches import shorten, table_name
from cratepy.protocols.ingest.prometheus_messages import NAME_LABEL
from cratepy.protocols.ingest.prometheus_read import Matcher, Query, ResponseBuilder, decode_read_request
from cratepy.protocols.ingest.prometheus_write import SAMPLES
from cratepy.server.session.session import Session
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.types.data_types import TEXT, TIMESTAMPTZ_MICROS, DataType, array_of


class RemoteRead:
    """One request of remote read. The constructor decodes its decompressed body, and raises BadRequest."""

    def __init__(self, body: bytes, *, session: Session, schema: str) -> None:
        self._queries = decode_read_request(body)
        self._session = session
        self._name = table_name(schema, SAMPLES.name)
        self._table = quoted_name(self._name.schema, self._name.name)
        self._response = ResponseBuilder()

    async def run(self) -> bytes:
        """Run the queries, and return the body of the response. Raises CrateError."""
        columns = await self._describe_table()
        for query in self._queries:
            if columns:
                await self._read_samples(query, columns)
            await trio.to_thread.run_sync(self._response.finish_query)
        return await trio.to_thread.run_sync(self._response.encode)

    async def _describe_table(self) -> dict[str, DataType]:
        """Return the types of the columns, or none if nothing has created the table yet. Raises MissingPrivilege."""
        session, name = self._session, self._name
        state = session.services.cluster.state
        if not session.services.cluster.is_joined:
            raise NotJoined("node has not joined the cluster yet")
        if not Access(state.roles, session.user).may("DQL", name.schema, name.name):
            raise MissingPrivilege(f"Missing 'DQL' privilege on {name} for user '{session.user}'")
        if CatalogView(state, session.settings.search_path, session.user).find((name.schema, name.name)) is None:
            return {}
        compiled = await session.compile(f"SELECT * FROM {self._table}")
        return {column.name: column.type for column in compiled.columns or ()}

    async def _read_samples(self, query: Query, columns: Mapping[str, DataType]) -> None:
        """Add the rows that the query selects to the response."""
        where = _Conditions(query)
        for matcher in sorted(query.matchers, key=lambda matcher: matcher.is_regex):
            label = _render_label(matcher.name, columns)
            if matcher.is_regex:
                values = await self._select_values(matcher, label, where)
                condition = f"{label} = ANY({where.bind(values, array_of(TEXT))})"
            else:
                condition = f"{label} {'<>' if matcher.is_negated else '='} {where.bind(matcher.value, TEXT)}"
            where.texts.append(f"({condition} OR {label} IS NULL)" if matcher.accepts_missing else condition)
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

    async def _select_values(self, matcher: Matcher, label: str, where: _Conditions) -> list[str]:
        """Return the label's values that the matcher accepts, among the rows that satisfy the conditions so far."""
        rows = await collect_rows(await self._select(f"DISTINCT {label}", where, limits.REMOTE_READ_VALUES_MAX + 1))
        if len(rows) > limits.REMOTE_READ_VALUES_MAX:
            raise BadRequest(
                f"Label {shorten(matcher.name)!r} has more than {limits.REMOTE_READ_VALUES_MAX:,} values to match. "
                "Add a matcher with = or ask for less time."
            )
        return await trio.to_thread.run_sync(matcher.select_values, (row[0] for row in rows))

    async def _select(self, outputs: str, where: _Conditions, rows_max: int) -> Result:
        text = f"SELECT {outputs} FROM {self._table} WHERE {' AND '.join(where.texts)} LIMIT {rows_max}"
        return await self._session.execute(await self._session.compile(text, tuple(where.types)), tuple(where.values))


class _Conditions:
    """The conditions of a WHERE clause with their parameters. They start with the time range of a query."""

    def __init__(self, query: Query) -> None:
        self.values: list[Any] = []
        self.types: list[DataType] = []
        self.texts = [
            f'"time" >= {self.bind(query.start_ms * 1000, TIMESTAMPTZ_MICROS)}',
            f'"time" < {self.bind((query.end_ms + 1) * 1000, TIMESTAMPTZ_MICROS)}',
            "value IS NOT NULL",
        ]

    def bind(self, value: Any, data_type: DataType) -> str:
        """Add a parameter, and return its placeholder."""
        self.values.append(value)
        self.types.append(data_type)
        return f"${len(self.values)}"


def _render_label(name: str, columns: Mapping[str, DataType]) -> str:
    """Return the SQL expression for the value of a label.

    A label has no sub-column if it arrived after the table had reached its limit on columns, or if the object is
    IGNORED. It is then read from the object's JSON, which is much slower.
    """
    if name == NAME_LABEL:
        return "metric"
    if any(field.name == name and field.type == TEXT for field in columns.get("labels", TEXT).fields):
        return f"labels[{quote_literal(name)}]"
    return f"(labels::jsonb ->> {quote_literal(name)})"

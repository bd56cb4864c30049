"""Writes the few rows that a request has for a table as tuples, without the fixed cost of Arrow and a thread.

That is possible for a table that has all their columns, with the types of their values, as one does that the protocol
has created. The statement for given columns is prepared once for each user and cluster state. All other rows, and those
that have an error or whose key exists, are handed back as batches for ``writer``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.batches.stored_types import stores_unchanged
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.decoding.batches import PARTITION_COLUMN, Outcome, TableBatch, TupleBatch
from cratepy.resources.caches import Cache, CacheName
from cratepy.statements.session.session import Session
from cratepy.support.records import dataclass
from cratepy.telemetry.ingest.inserts import Insert, InsertPlans
from cratepy.telemetry.ingest.merges import list_fixed_columns
from cratepy.telemetry.ingest.renamed_keys import find_renamed_keys
from cratepy.telemetry.ingest.statuses import is_fault_of_rows
from cratepy.telemetry.ingest.tables import find_table


@dataclass(frozen=True, slots=True)
class _Prepared:
    """The INSERT for rows with given columns. It has no statement if the rows need a batch."""

    compiled: CompiledStatement | None = None
    #: The indexes of the columns of objects.
    objects: tuple[int, ...] = ()
    #: The descending indexes of the derived columns that the table lacks.
    omitted: tuple[int, ...] = ()
    #: True if several rows of one point may be written as one, because no rule of the table could tell.
    may_join_rows: bool = False


class TupleWriter:
    """Writes the tuple batches of all agents of a node. Use it only on the event loop."""

    def __init__(self, plans: InsertPlans) -> None:
        self._plans = plans
        self._prepared: Cache[tuple[Any, ...], _Prepared] = Cache(CacheName.PLAN_DETAILS, limits.PLAN_CACHE_ENTRIES_MAX)

    async def write(self, session: Session, batches: Sequence[TupleBatch], outcome: Outcome) -> list[TableBatch]:
        """Write what rows can be written as tuples and count them in the outcome. Return the others as batches.

        Each batch must have a table of its own. If this raises CrateError, some rows may have been written.
        """
        state, view_key = session.services.cluster.state, session.view_key
        version = state.version, state.master_id
        statements, sent, rest = [], [], []
        for batch in batches:
            key = batch.table, batch.shape, batch.has_gaps, view_key
            prepared = self._prepared.get(key, version) or self._prepared.put(
                key, await _prepare(session, self._plans, batch), version
            )
            if prepared.compiled is None:
                rest.append(batch.to_batch(range(len(batch.rows))))
                continue
            rows, sources = _join_rows(batch) if batch.has_gaps and prepared.may_join_rows else (batch.rows, None)
            statements.append((prepared.compiled, _list_parameters(rows, prepared), batch.ids))
            sent.append((batch, sources))
        for (batch, sources), result in zip(sent, await session.insert_rows(statements), strict=True):
            count = len(batch.rows)
            if result is None or result.errors or result.skipped:
                left = _list_unwritten(batch, sources, result, outcome)
                rest.append(batch.to_batch(left))
                count -= len(left)
            outcome.written_by_table[batch.table] = count
            outcome.written += count
        return [replace(batch, needs_columns=True) for batch in rest]


async def _prepare(session: Session, plans: InsertPlans, batch: TupleBatch) -> _Prepared:
    """Compile the INSERT for a batch if its table stores the rows as they are."""
    columns = batch.list_columns()
    try:
        table = find_table(session, batch.table)
        if table is None or (batch.point_columns and not _takes_points_unchanged(table, batch, columns)):
            return _Prepared()
        if find_renamed_keys(table):
            return _Prepared()
        targets = tuple(name for name in columns if name not in batch.derived or table.column(name))
        if not all(stores_unchanged(table.column(name), columns[name]) for name in targets):
            return _Prepared()
        compiled = await plans.find(session, Insert(batch.table, targets, bool(table.primary_key)))
    except CrateError:
        return _Prepared()  # The batch gets the same error.
    objects = tuple(index for index, kind in enumerate(columns.values()) if kind is None)
    omitted = tuple(index for index, name in enumerate(columns) if name not in targets)
    return _Prepared(compiled, objects, omitted[::-1], _may_join_rows(table, columns, batch.point_columns))


def _takes_points_unchanged(
    table: TableDefinition, batch: TupleBatch, columns: Mapping[str, pa.DataType | None]
) -> bool:
    """Return True if the tags stay in their object, and no absent field has a default.

    A tag would fill a declared column of its name, unless the row has a field for that column.
    """
    if any(kind is None and table.column(name) is None for name, kind in columns.items()):
        return False
    declared = {column.name for column in table.columns if not (column.is_inferred or column.generated_sql)}
    filled = batch.point_columns if batch.has_gaps else columns
    return declared.issubset(filled) and all(column.default_sql is None for column in table.columns)


def _may_join_rows(table: TableDefinition, columns: Mapping[str, pa.DataType | None], point: Sequence[str]) -> bool:
    """Return True if the table's key identifies a point, and no constraint or generated column reads its fields."""
    others = [column for column in table.columns if column.name not in table.primary_key]
    if table.checks or any(column.generated_sql or not column.is_nullable for column in others):
        return False
    return list_fixed_columns(table) - {PARTITION_COLUMN} == {name for name in point if columns[name] is not None}


def _join_rows(batch: TupleBatch) -> tuple[Sequence[Sequence[Any]], list[list[int]] | None]:
    """Return one row for each point with the indexes of its sources, or all rows and None if a field is given twice.

    Telegraf sends the fields of ``system`` and ``swap`` in several lines.
    """
    width, points = len(batch.point_columns), dict[tuple[Any, ...], tuple[list[Any], list[int]]]()
    for index, row in enumerate(batch.rows):
        joined, sources = points.setdefault(tuple(row[:width]), (list(row), []))
        for place in range(width, len(row)) if sources else ():
            if row[place] is not None:
                if joined[place] is not None:
                    return batch.rows, None
                joined[place] = row[place]
        sources.append(index)
    return [joined for joined, _ in points.values()], [sources for _, sources in points.values()]


def _list_parameters(rows: Sequence[Sequence[Any]], prepared: _Prepared) -> list[tuple[Any, ...]]:
    """Return the statement's values of each row, with objects in place of JSON texts. Equal texts share an object."""
    columns: list[Iterable[Any]] = list(zip(*rows, strict=True))
    for place in prepared.objects:
        texts = set(columns[place]) - {None}
        columns[place] = map(dict(zip(texts, map(orjson.loads, texts), strict=True)).get, columns[place])
    for place in prepared.omitted:
        del columns[place]
    return list(zip(*columns, strict=True))


def _list_unwritten(
    batch: TupleBatch, sources: Sequence[Sequence[int]] | None, result: BatchResult | None, outcome: Outcome
) -> Sequence[int]:
    """Return the indexes of the rows that a statement has not written, or raise an error that is not their fault."""
    if result is None:
        return range(len(batch.rows))
    for error in result.errors.values():
        if not is_fault_of_rows(error):
            outcome.failed_table = batch.table
            raise error
    rows = result.skipped.union(result.errors)
    return sorted(rows if sources is None else (source for row in rows for source in sources[row]))

"""Writes the few points of a small request of line protocol as tuples, without making Arrow arrays of them.

That is possible for a table that line protocol has created and that has all the fields, with their types. The statement
for a measurement with given fields is prepared once for each user and cluster state. All other points, and those whose
key exists, are handed back as batches for ``writer``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import orjson

from cratepy.errors import CrateError
from cratepy.execution.external.batch_rows import STORED_AS_GIVEN
from cratepy.execution.external.files.formats.parquet_rows import column_type
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.ingest.batches import PARTITION_COLUMN, Outcome, TableBatch, table_name
from cratepy.protocols.ingest.few_lines import ARROW_TYPES, OWN_TYPES, Measurement
from cratepy.protocols.ingest.line_batches import OWN_COLUMNS, TEMPLATE, UNSIGNED
from cratepy.records import dataclass
from cratepy.server.ingest.calls import Call
from cratepy.server.ingest.statuses import is_fault_of_rows
from cratepy.server.ingest.tables import find_table
from cratepy.server.ingest.writer import list_fixed_columns, write_insert_text
from cratepy.server.session.session import Session
from cratepy.types.data_types import BIGINT, DOUBLE, TypeKind

_OWN_WIDTH: Final = len(OWN_COLUMNS)
_COLUMN_TYPES: Final = STORED_AS_GIVEN | {UNSIGNED: column_type(UNSIGNED)}


@dataclass(frozen=True, slots=True)
class _Prepared:
    """The INSERT for a measurement with given fields. It has no statement if the points need a batch."""

    table: RelationName
    compiled: CompiledStatement | None = None
    #: True if several lines of one point may be written as one row, because no rule of the table could tell.
    may_join_lines: bool = False


async def write_points(call: Call, measurements: Sequence[Measurement], outcome: Outcome) -> list[TableBatch]:
    """Write what points can be written as tuples and count them in the outcome. Return the others as batches.

    Raises CrateError, and then some points may have been written.
    """
    call.outcome, outcome.total = outcome, sum(len(one.rows) for one in measurements)
    session, cache = call.session, call.load.statements
    state, view_key = session.services.cluster.state, session.view_key
    version = state.version, state.master_id
    statements, written, rest = [], [], []
    for one in measurements:
        key = one.name, one.fields, one.kinds, one.schema, view_key
        prepared = cache.get(key, version) or cache.put(key, await _prepare(session, one), version)
        if prepared.compiled is None:
            rest.append(one.to_batch(range(len(one.rows))))
            continue
        rows, lines = _join_lines(one.rows) if prepared.may_join_lines and one.has_gaps else (one.rows, None)
        statements.append((prepared.compiled, [[row[0], orjson.loads(row[1]), *row[2:]] for row in rows]))
        written.append((prepared.table, one, lines))
    for (table, one, lines), result in zip(written, await session.insert_rows(statements), strict=True):
        left: Sequence[int] = range(len(one.rows)) if result is None else ()
        if result is not None and (result.errors or result.skipped):
            if failure := next((error for error in result.errors.values() if not is_fault_of_rows(error)), None):
                outcome.failed_table = table
                raise failure
            rows_left = result.skipped.union(result.errors)
            left = sorted(rows_left if lines is None else (line for row in rows_left for line in lines[row]))
        if left:
            rest.append(one.to_batch(left))
        outcome.written_by_table[table] = count = len(one.rows) - len(left)
        outcome.written += count
    outcome.is_complete = not rest
    return rest


async def _prepare(session: Session, measurement: Measurement) -> _Prepared:
    """Compile the INSERT for a measurement if its table stores the points as they are."""
    name, columns = table_name(measurement.schema, measurement.name.decode()), measurement.list_columns()
    try:
        table = find_table(session, name)
        if table is None or not _stores_unchanged(table, columns, measurement.kinds):
            return _Prepared(name)
        text = write_insert_text(name, columns, ()) + (" ON CONFLICT DO NOTHING" if table.primary_key else "")
        compiled = await session.compile(text, is_ingest=True)
    except CrateError:
        return _Prepared(name)  # The batch gets the same error.
    has_rules = table.checks or any(
        one.name not in table.primary_key and (one.generated_sql or not one.is_nullable) for one in table.columns
    )
    is_keyed_by_point = list_fixed_columns(table) - {PARTITION_COLUMN} == set(TEMPLATE.key)
    return _Prepared(name, compiled, is_keyed_by_point and not has_rules)


def _stores_unchanged(table: TableDefinition, names: Sequence[str], kinds: Sequence[type]) -> bool:
    """Return True if the table has these columns with the types of their values, and no column for a tag."""
    for column in table.columns:
        is_declared = not (column.is_inferred or column.generated_sql)
        if column.default_sql is not None or (is_declared and column.name not in OWN_COLUMNS):
            return False
    arrow_types = *OWN_TYPES, *map(ARROW_TYPES.__getitem__, kinds)
    for index, (name, arrow_type) in enumerate(zip(names, arrow_types, strict=True)):
        found = table.column(name)
        if found is None or found.generated_sql or found.is_inferred != (index >= _OWN_WIDTH):
            return False
        if arrow_type is None:
            is_same = found.type.kind == TypeKind.OBJECT
        else:
            wanted = _COLUMN_TYPES[arrow_type]
            is_same = found.type == wanted or (found.is_inferred and (wanted, found.type) == (BIGINT, DOUBLE))
        if not is_same:
            return False
    return True


def _join_lines(rows: Sequence[list[Any]]) -> tuple[Sequence[list[Any]], list[list[int]] | None]:
    """Return one row for each point with the indexes of its lines, or the rows and None if a field is given twice.

    Telegraf sends the fields of ``system`` and ``swap`` in several lines.
    """
    points: dict[tuple[Any, ...], tuple[list[Any], list[int]]] = {}
    for index, row in enumerate(rows):
        joined, lines = points.setdefault(tuple(row[:_OWN_WIDTH]), (row.copy(), []))
        for place in range(_OWN_WIDTH, len(row)) if lines else ():
            if row[place] is not None:
                if joined[place] is not None:
                    return rows, None
                joined[place] = row[place]
        lines.append(index)
    return [joined for joined, _ in points.values()], [lines for _, lines in points.values()]

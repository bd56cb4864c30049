"""Keeps writes away from the times whose rows are moving into rollups (:class:`cratepy.model.catalog.expiry.Seal`)."""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.errors import DependentObjects, StaleRouting
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.series_rows import SeriesRows
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.read.lookup import get_rows
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.translog.records import LoggedRows
from cratepy.types.fixed_width import view_numbers


def check_sealed_times(core: ShardCore, rows: LoggedRows, replaced_ids: Sequence[str]) -> None:
    """Raise an error if a write would add, replace or delete a row before the seal's boundary. Call under the lock.

    ``rows`` is None for a delete, which is allowed once the rows are counted. The error is StaleRouting, so that the
    writer waits for the next cluster state, or DependentObjects if the seal is lasting.
    """
    table = core.layout.definition
    seal = table.seal
    column = None if seal is None else table.column(seal.boundary.column)
    if seal is None or column is None or not column.type.is_timestamp:
        return
    if rows is None and (seal.deletes or seal.is_lasting):
        return
    source, boundary = f"c{column.oid}", seal.boundary.to_ticks(column.type.unit)
    replaced = get_rows(core.state, replaced_ids, (source,), core.layout) if len(replaced_ids) else ()
    times = (_find_earliest(rows, source), *(row[0] for row in replaced if row is not None))
    if all(time is None or time >= boundary for time in times):
        return
    if seal.is_lasting:
        raise build_lasting_seal_error(table, column, boundary)
    raise StaleRouting(f"the old rows of {table.name} are expiring")


def build_lasting_seal_error(table: TableDefinition, column: ColumnDefinition, boundary: int) -> DependentObjects:
    """Return the error for a write before the boundary of a lasting seal, which is in the ticks of the column."""
    return DependentObjects(
        f"Cannot write a row of '{table.name}' with {column.name} < {boundary}: the table still has such rows that "
        "a materialized view has counted as expired. Delete those rows, or the view's expired buckets"
    )


def _find_earliest(rows: LoggedRows, source: str) -> int | None:
    """Return the least timestamp in a column of the rows, or None if they have none."""
    if isinstance(rows, SeriesRows):
        return _find_earliest(rows.points if source in rows.points.schema.names else rows.to_batch(), source)
    if rows is None or (index := rows.schema.get_field_index(source)) < 0:
        return None
    if isinstance(rows, TupleRow):
        time: int | None = rows.values[index]
        return time
    known = rows.column(index).drop_null()
    return int(view_numbers(known).min()) if len(known) else None

"""Holds the rows that a search found for an UPDATE or DELETE, and converts them for RETURNING."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import pyarrow as pa

from cratepy.execution.column_values import to_storage_array
from cratepy.execution.scan.row_reader import Row
from cratepy.execution.writes.returning import WrittenRows
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.updater import ReadRows
from cratepy.model.catalog.schema import SYSTEM_COLUMN_IDS, ColumnDefinition
from cratepy.model.plan.relations import OutputColumn
from cratepy.storage.rows.ids import ids_at, make_ids
from cratepy.storage.rows.versions import Version, make_versions, versions_at
from cratepy.support.records import dataclass
from cratepy.types.arrow import to_arrow


@dataclass(slots=True)
class FoundRows:
    """Rows that a search found: their ids, the (seq_no, primary term) seen, and the search's other columns by column
    id.

    The columns are in the execution representation.
    """

    ids: Sequence[str]
    seen: Sequence[Version]
    columns: dict[int, pa.Array]

    @staticmethod
    def from_batch(batch: pa.RecordBatch, columns: Sequence[OutputColumn]) -> FoundRows:
        """Return the rows in a batch of a search that has these columns."""
        ids, seq_nos, terms, *others = batch.columns
        by_id = {column.id: array for column, array in zip(columns[3:], others, strict=True)}
        return FoundRows(make_ids(ids), make_versions(seq_nos, terms), by_id)

    @staticmethod
    def from_tuples(rows: Sequence[Row], columns: Sequence[OutputColumn]) -> FoundRows:
        """Do the same for one or more rows that were read by key. Their ids and versions need no Arrow arrays."""
        ids, seq_nos, terms, *others = map(list, zip(*rows, strict=True))
        by_id = {column.id: to_arrow(values, column.type) for column, values in zip(columns[3:], others, strict=True)}
        return FoundRows(ids, list(zip(seq_nos, terms, strict=True)), by_id)

    def subquery_columns(
        self, columns: Sequence[OutputColumn], table: Sequence[ColumnDefinition]
    ) -> dict[int, pa.Array]:
        """Return the found columns that are not table columns (subquery results), in the storage representation."""
        stored = {column.oid for column in table}
        types = {column.id: column.type for column in columns}
        return {key: to_storage_array(array, types[key]) for key, array in self.columns.items() if key not in stored}


def returning_rows_from_search(
    found: FoundRows, indexes: list[int], layout: TableLayout, computed: Collection[int]
) -> WrittenRows:
    """Return the found rows at the given indexes, as the search saw them, for the RETURNING of a DELETE.

    The search has already supplied every system column that RETURNING reads. ``computed`` has the ids of its columns
    that are not stored in the table, even if a new column has got the same number as its oid.
    """
    rows = pa.array(indexes, type=pa.int64())
    columns = {}
    for key, array in found.columns.items():
        if key in layout.by_oid and key not in computed:
            columns[key] = to_storage_array(array, layout.by_oid[key].type).take(rows)
        elif key in SYSTEM_COLUMN_IDS.values():
            # Arrow cannot take from string views. Only ``_raw`` and ``_doc`` are views here.
            columns[key] = (array.cast(pa.string()) if array.type == pa.string_view() else array).take(rows)
    return WrittenRows(
        layout=layout,
        positions=indexes,
        columns=columns,
        ids=list(ids_at(found.ids, indexes)),
        # ``_version`` is a column if it is read.
        versions=[(*version, 0) for version in versions_at(found.seen, indexes)],
    )


def returning_rows_from_reread(rows: ReadRows, ids: Sequence[str]) -> WrittenRows:
    """Convert deleted rows that were re-read, because they had changed since the search, for RETURNING."""
    return WrittenRows(
        layout=rows.layout,
        positions=rows.positions,
        columns=rows.columns,
        ids=list(ids_at(ids, rows.positions)),
        versions=[(*version, count) for version, count in zip(rows.versions, rows.counts, strict=True)],
    )

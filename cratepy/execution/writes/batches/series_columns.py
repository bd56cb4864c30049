"""Decides whether the rows of an agent can be written without reading the labels of their series.

The write program then runs only on the columns of the points. That is sound if it could neither change nor refuse a
series column: the table has to store that column as it is given, and no default, constraint or generated column may
depend on it. Objects need one more proof, which is that the table knows their keys. Those without it are converted like
any other column, and only the other series columns stay unread.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import numpy as np
import pyarrow as pa

from cratepy.execution.writes.batches.columns import expand_texts, is_json
from cratepy.execution.writes.batches.stored_types import STORED_AS_GIVEN
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import BlockSeries
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.plans import InsertPlan
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import Declined
from cratepy.protocols.decoding.decoded_rows import SERIES_ID, DecodedSeries
from cratepy.protocols.decoding.series import fingerprint_column
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import from_numpy


@dataclass(frozen=True, slots=True)
class DividedRows:
    """The columns of a batch that the write program gets, and what stands for the others."""

    converted: pa.RecordBatch
    series: BlockSeries


def divide_rows(
    rows: DecodedSeries, plan: InsertPlan, layout: TableLayout, is_proven: Callable[[str], bool]
) -> DividedRows | Declined:
    """Divide rows into the columns that have to be converted and those that stay unread.

    ``is_proven`` says whether the column of objects with a name is known to store all of the rows' objects unchanged.
    """
    columns = [column for column in map(layout.find, sorted(rows.series_columns)) if column is not None]
    if (declined := _check_statement(rows, plan, layout, columns)) is not None:
        return declined
    given = [name for name in rows.schema.names if name in rows.series_columns and name != SERIES_ID]
    unproven = [name for name in given if is_json(rows.schema.field(name).type) and not is_proven(name)]
    converted = rows.points.append_column(SERIES_ID, from_numpy(rows.series_ids, pa.int64()))
    fingerprints = rows.fingerprints
    if unproven:
        series = rows.read_series(np.arange(len(rows)))
        for name in unproven:
            converted = converted.append_column(name, series[name])
            # The table may store another text than it is given, as when 1 becomes 1.0. The stored one has to count.
            fingerprints = fingerprints ^ fingerprint_column(name, series[name])
    # The partition is the same for all rows of a shard, so it need not be stored for each point either.
    series_oids = [column.oid for column in columns] + [part.oid for part in layout.partitioned_by]
    if layout.placement is not None:
        series_oids.append(layout.placement.oid)
    unread = {name: layout.column(name).oid for name in given if name not in unproven}
    return DividedRows(
        converted,
        BlockSeries(
            series_ids=rows.series_ids,
            oids=tuple(dict.fromkeys(series_oids)),
            unread=frozenset(unread),
            read=partial(_read_stored, rows, unread),
            finish_fingerprints=partial(
                _add_stored_objects, fingerprints, {layout.column(name).oid: name for name in unproven}
            ),
        ),
    )


def _check_statement(
    rows: DecodedSeries, plan: InsertPlan, layout: TableLayout, columns: list[ColumnDefinition]
) -> Declined | None:
    """Return the reason why the write program needs the series columns, which are ``columns`` in the table."""
    id_column, placement = layout.find(SERIES_ID), layout.placement
    if layout.series_key is None or id_column is None or (layout.routing != id_column.oid and placement is None):
        return Declined("the table is not keyed by series and time, or not routed by series")
    if plan.checks or plan.returning or (plan.conflict is not None and plan.conflict.assignments):
        return Declined("a constraint or a clause of the statement reads the rows")
    if layout.has_costly_analyzers:
        return Declined("an analyzer may refuse a row")
    others = {column.oid for column in columns} - {id_column.oid}
    read = {*layout.key, *(part.oid for part in layout.partitioned_by)}
    if placement is not None and placement.target.oid not in others:
        return Declined("the target is not one of the labels")
    # The placement reads its one label by itself.
    generated = [item for item in plan.generated if placement is None or item.id != placement.oid]
    read.update(*(column_ids(item.expression) for item in generated))
    if others & read:
        return Declined("the key, the partition or a generated column depends on the labels")
    computed = {split_path(item.name)[0] for item in (*plan.defaults, *plan.generated)}
    computed.update(name for name, _ in plan.numbered)
    for column in columns:
        has_rule = column.name in computed or column.default_sql or column.missing_value or column in layout.required
        if has_rule or column.is_inferred:
            return Declined("a column of the series has a default, a constraint or an inferred type")
    for field in rows.schema:
        if field.name in rows.series_columns and not _stores_as_given(layout.find(field.name), field.type):
            return Declined("a column of the series has another type than the protocol")
    return None


def _stores_as_given(column: ColumnDefinition | None, arrow_type: pa.DataType) -> bool:
    if column is None:
        return False
    return (
        column.type.kind == TypeKind.OBJECT if is_json(arrow_type) else STORED_AS_GIVEN.get(arrow_type) == column.type
    )


def _read_stored(rows: DecodedSeries, oids: dict[str, int], indexes: np.ndarray) -> dict[int, pa.Array]:
    """Return some series columns of the rows at the indexes by their oids, as they are stored."""
    series, stored = rows.read_series(indexes), {}
    for name, oid in oids.items():
        values, codes = series[name], None
        if pa.types.is_dictionary(values.type):
            values, codes = values.dictionary, values.indices
        if is_json(values.type):
            values = values.storage
        stored[oid] = values if codes is None else expand_texts(values, codes)
    return stored


def _add_stored_objects(fingerprints: np.ndarray, names: dict[int, str], stored: dict[int, pa.Array]) -> np.ndarray:
    """Return the fingerprints with the parts of the converted columns of objects, whose ``names`` are given by oid."""
    for oid, name in names.items():
        fingerprints = fingerprints ^ fingerprint_column(name, stored[oid])
    return fingerprints

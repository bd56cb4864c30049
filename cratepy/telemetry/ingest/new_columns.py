"""Decides which of a batch's columns its table can take, and which rows are left out because they need others.

A row is taken or left out as a whole, and a column that only such rows have is not added to the table. A row that would
exceed the limit on columns even in a new table is invalid (*too wide*). One that finds the table full (*crowded out*)
only has to wait for a higher limit.

Start at ``select_columns``. With room for one more column, a row that adds ``a`` is written, and a row that adds ``b``
and ``c`` is left out.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection

import numpy as np
import orjson
import pyarrow as pa

from cratepy.errors import BadRequest, ColumnUnknown, CrateError, InvalidColumnName, StatementTooLong
from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.names import check_column_name
from cratepy.model.catalog.schema import (
    SYSTEM_COLUMNS,
    TableDefinition,
    allowed_columns,
    too_many_columns,
    total_columns,
)
from cratepy.protocols.decoding.batches import FlatRows
from cratepy.protocols.decoding.decoded_rows import Rows
from cratepy.telemetry.decoders.row_sizes import KEY_BYTES_MIN
from cratepy.types import lazy_compute as pc


def takes_all_columns(rows: Rows, table: TableDefinition, flat: FlatRows | None) -> bool:
    """Return True if :func:`select_columns` is certain to leave the rows as they are. This looks at no row."""
    known = {column.name: column for column in table.columns if column.generated_sql is None}
    names = rows.schema.names
    if not known.keys() >= set(names):
        return False
    room = allowed_columns(table) - sum(not column.is_inferred for column in table.columns)
    room -= sum(known[name].is_inferred for name in names)
    if keeps_conflicts(table):
        return room >= 0  # Such a table keeps the keys of objects that exceed its limit.
    return flat is not None and sum(map(len, flat.keys.values())) <= room


def select_columns(
    rows: pa.RecordBatch, table: TableDefinition, *, derived: Collection[str], merges: bool, flat: FlatRows | None
) -> tuple[pa.RecordBatch, np.ndarray, list[tuple[np.ndarray, CrateError]]]:
    """Return the batch with only the columns to write, a mask of the rows to write, and the other rows' errors.

    Each error comes with the indexes of its rows. The ``derived`` columns are left out if the table lacks them.
    """
    known = {column.name: column for column in table.columns}
    is_kept: np.ndarray = np.ones(rows.num_rows, dtype=bool)
    refused: list[tuple[np.ndarray, CrateError]] = []

    def refuse(is_refused: np.ndarray, error: CrateError) -> None:
        refused.append((np.flatnonzero(is_kept & is_refused), error))
        is_kept[is_refused] = False

    columns: dict[str, pa.Array] = {}
    for name, array in zip(rows.schema.names, rows.columns, strict=True):
        try:
            if name not in known and name not in derived:
                _check_new_column(table, name)
            elif name in known and known[name].generated_sql is not None and merges:
                # The writer would compare the NULLs of the other rows with the generated values.
                raise BadRequest(f"Column {name} is generated, so no value can be merged into it")
        except CrateError as error:
            refuse(_has_value(array), error)
        else:
            if name in known or name not in derived:
                columns[name] = array
    if (is_too_wide := _find_too_wide(columns, table, rows.num_rows, flat)) is not None:
        refuse(is_too_wide, StatementTooLong(too_many_columns(table).message))
    new = {name: array for name, array in columns.items() if name not in known}
    if new and len(new) > (free := allowed_columns(table) - total_columns(table.columns)):
        refuse(_find_crowded_out(new.values(), is_kept, free), too_many_columns(table))
    if not refused and len(columns) == rows.num_columns:
        return rows, is_kept, refused
    unused = {name for name, array in new.items() if refused and not (_has_value(array) & is_kept).any()}
    return rows.select([name for name in columns if name not in unused]), is_kept, refused


def _has_value(array: pa.Array) -> np.ndarray:
    return array.is_valid().to_numpy(zero_copy_only=False)


def _count_values(arrays: Collection[pa.Array], count: int) -> np.ndarray:
    """Return, for each of the ``count`` rows, in how many of the arrays it has a value."""
    return sum(map(_has_value, arrays), np.zeros(count, np.int64))


def _check_new_column(table: TableDefinition, name: str) -> None:
    """Raise CrateError if the table cannot get a column of this name."""
    if table.column_policy == "strict":
        raise ColumnUnknown(f"Column {name} unknown in table {table.name}, whose column_policy is strict")
    check_column_name(name)
    if not name or name in SYSTEM_COLUMNS:
        raise InvalidColumnName(f'A column cannot be named "{name}"')


def _find_too_wide(
    columns: dict[str, pa.Array], table: TableDefinition, count: int, flat: FlatRows | None
) -> np.ndarray | None:
    """Return a mask of the rows whose values and object keys exceed the table's limit beside its declared columns.

    Return None if no row can have that many.
    """
    declared = {column.name for column in table.columns if not column.is_inferred}
    room = allowed_columns(table) - len(declared)
    inferred = [array for name, array in columns.items() if name not in declared]
    dynamic = (
        [] if keeps_conflicts(table) else [column.name for column in table.columns if column.type.policy == "dynamic"]
    )
    objects = [array for name in dynamic if (array := columns.get(name)) is not None and _is_shared_json(array)]
    if flat is not None and len(inferred) + sum(map(len, flat.keys.values())) <= room:
        return None
    longest = sum(pc.max(pc.binary_length(array.dictionary.storage)).as_py() or 0 for array in objects)
    if len(inferred) + longest // KEY_BYTES_MIN <= room:
        return None
    widths = _count_values(inferred, count)
    for array in objects:
        counts = pa.array(map(_count_keys, array.dictionary.storage.to_pylist()), pa.int64())
        widths = widths + counts.take(array.indices).fill_null(0).to_numpy()
    return widths > room


def _is_shared_json(array: pa.Array) -> bool:
    """Return True for a dictionary of JSON texts, which is how the tags of series arrive."""
    kind = array.type
    return pa.types.is_dictionary(kind) and kind.value_type == pa.json_()


def _count_keys(text: str | None) -> int:
    with contextlib.suppress(orjson.JSONDecodeError):
        if isinstance(value := orjson.loads(text or ""), dict):
            return len(value)
    return 0


def _find_crowded_out(new: Collection[pa.Array], is_kept: np.ndarray, free: int) -> np.ndarray:
    """Return a mask of the rows that need one of the new columns for which the table has no room.

    The room goes to the columns of the rows that need the fewest, so that a wide row does not keep out narrow ones.
    """
    needs = _count_values(new, len(is_kept))
    is_left_out = is_kept & (needs > free)
    rows_by_column = [np.flatnonzero(_has_value(array) & is_kept & ~is_left_out) for array in new]
    for rows in sorted((rows for rows in rows_by_column if len(rows)), key=lambda rows: needs[rows].min())[
        max(free, 0) :
    ]:
        is_left_out[rows] = True
    return is_left_out

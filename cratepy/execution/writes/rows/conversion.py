"""Converts the stored rows of a table to the definition that the table has after a rewrite.

A *rewrite* copies a table into new shards, its *mirrors*, for a statement that cannot work in place. For example,
``ALTER COLUMN n TYPE integer`` has to cast every stored value of ``n``. The primaries of the old shards call
``convert_rows`` for each page of rows that they send. The first row that does not fit raises an error, which ends the
rewrite. The messages follow PostgreSQL's.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import ColumnValidation, UnsupportedFeature
from cratepy.execution.column_values import to_storage_array
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.added_columns import null_values_error, violated_check_error
from cratepy.execution.writes.rows.assignments import apply_changes
from cratepy.execution.writes.rows.coercion import coerce_column
from cratepy.execution.writes.rows.identity import key_column, set_ids
from cratepy.execution.writes.rows.key_rules import add_key_defaults
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.execution.writes.rows.program import Changes
from cratepy.execution.writes.rows.row_block import RowBlock, encode_json, make_string_array
from cratepy.execution.writes.rows.row_expressions import evaluate
from cratepy.execution.writes.rows.steps import add_defaults, check_columns, find_violations
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.rewrites import ORIGIN_COLUMN, build_mirror_schema
from cratepy.model.catalog.schema import Keys, TableDefinition
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.row_conversions import UNCAST_VALUE_ID, KeyChange, RowConversion, RowUpdate, TypeChange
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.blocks import ID, VERSION
from cratepy.support.decoders import make_json_decoder, make_msgpack_decoder
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, with_elements
from cratepy.types.casts import format_for_message
from cratepy.types.data_types import DATETIME_KINDS, DataType
from cratepy.types.time_formatting import iso_8601_text

_decode_conversion: Final = make_msgpack_decoder(tuple[RowConversion, StatementContext]).decode
_decode_object: Final = make_json_decoder(dict[str, msgspec.Raw]).decode
_decode_array: Final = make_json_decoder(list[msgspec.Raw]).decode


def encode_conversion(conversion: RowConversion, context: StatementContext) -> bytes:
    """Encode a conversion for the cluster state, with the parts of its statement's context that
    expressions can read.
    """
    kept = msgspec.structs.asdict(msgspec.structs.replace(context, text="", secrets=(), drawn=None, path_notes={}))
    del kept["tally"]  # It is no part of the stored format.
    return msgspec.msgpack.encode((conversion, kept))


def convert_rows(engine: Engine, table: TableDefinition, rows: pa.RecordBatch) -> pa.RecordBatch:
    """Return a page of a table's change feed as the mirrors of its running rewrite store it. Call on a worker thread.

    Both pages have the table's columns in storage representation, followed by ``_id`` and ``_version``. Raises a
    CrateError if a row cannot be converted or violates a constraint.
    """
    assert table.rewrite is not None
    conversion, context = _decode_conversion(table.rewrite.conversion)
    layout, ids, versions = make_layout(build_mirror_schema(table)), rows.column(ID), rows.column(VERSION)
    names = set(rows.schema.names)
    columns = {column.oid: rows.column(f"c{column.oid}") for column in table.columns if f"c{column.oid}" in names}
    block = RowBlock(layout, rows.num_rows, columns)
    if conversion.needs_empty_table and block.count:
        raise UnsupportedFeature("Cannot add a generated column to a table that isn't empty")
    if conversion.type_change is not None:
        _change_type(block, conversion.type_change, engine, context)
    for change in conversion.key_changes:
        _change_key(block, change)
    if conversion.new_values:
        _add_values(block, conversion.new_values, engine, context)
    add_key_defaults(block, conversion.key_defaults, engine, context)
    if conversion.update is not None:
        is_changed = _apply_update(block, table, conversion.update, engine, context)
        versions = pa.array(versions.to_numpy() + is_changed)
    _check_not_null(block, table, conversion)
    for check, violating in find_violations(block, conversion.checks, engine, context):
        if violating and check.name in layout.definition.required_parts:
            raise null_values_error(table.name, check.name)
        if violating:
            raise violated_check_error(table.name, check.name)
    if block.errors:
        raise block.errors[min(block.errors)]
    if table.rewrite.moves_rows:
        block.columns[ORIGIN_COLUMN.oid] = ids
        if layout.key:
            set_ids(block, lambda _count: [])
            ids = IdArray.of(block.ids).array
    return block.batch().append_column(ID, ids).append_column(VERSION, versions)


def _add_values(block: RowBlock, items: tuple[Item, ...], engine: Engine, context: StatementContext) -> None:
    """Add new columns to the block, as an INSERT adds defaults. Raises a CrateError if a value does not fit."""
    new = RowBlock(replace(block.layout, required=()), block.count, {})
    add_defaults(new, items, engine, context)
    check_columns(new)
    if new.errors:
        raise new.errors[min(new.errors)]
    block.columns.update(new.columns)


def _apply_update(
    block: RowBlock, table: TableDefinition, update: RowUpdate, engine: Engine, context: StatementContext
) -> np.ndarray:
    """Change the rows of the block that an UPDATE matches, and return their mask. Raises the error of a new row."""
    (holds,) = evaluate(engine, (update.condition,), block.columns, block.count, context, None)
    is_changed: np.ndarray = pc.fill_null(holds.cast(pa.bool_()), False).to_numpy(zero_copy_only=False)
    rows = np.flatnonzero(is_changed)
    if not len(rows):
        return is_changed
    old = {oid: array.take(rows) for oid, array in block.columns.items()}
    changes = Changes(update.assignments, update.generated, update.checks, defaults=update.defaults)
    new, grown = apply_changes(make_layout(table), old, len(rows), changes, engine, context)
    if grown:
        raise ColumnValidation(
            f'An UPDATE of a primary key cannot add or widen column "{next(iter(grown))}". Set it in another statement'
        )
    if new.errors:
        raise new.errors[min(new.errors)]
    # The new rows are appended to the old ones, and picked in their place. If row 1 of 3 changed, this is [0, 3, 2].
    order = np.arange(block.count)
    order[rows] = block.count + np.arange(len(rows))
    for oid, array in block.columns.items():
        block.columns[oid] = pa.concat_arrays([array, new.columns[oid]]).take(order)
    return is_changed


def _change_type(block: RowBlock, change: TypeChange, engine: Engine, context: StatementContext) -> None:
    """Replace a column of the block with its values in the new type. Raises a CrateError if one does not fit."""

    def compute(expression: Expression, columns: dict[int, pa.Array]) -> pa.Array:
        return evaluate(engine, (Item(0, column.name, expression),), columns, block.count, context, None)[0]

    column = block.layout.by_oid[change.oid]
    given = {UNCAST_VALUE_ID: compute(change.value, block.columns)}
    values = to_storage_array(compute(change.cast, given), column.type)
    if change.is_altered is not None:
        altered = pc.indices_nonzero(compute(change.is_altered, {**given, column.oid: values}))
        if len(altered):
            row = altered[0].as_py()
            raise ColumnValidation(
                f'The value {_format_value(given[UNCAST_VALUE_ID], row, change.value.type)} of column "{column.name}" '
                f"would change to {_format_value(values, row, column.type)} in type {column.type.name}. To allow that, "
                "write a cast in USING"
            )
    # Only this column is checked, because the others keep the values that they were allowed to have.
    new = RowBlock(replace(block.layout, required=()), block.count, {})
    grown: dict[str, DataType] = {}
    coerce_column(new, column.name, values, None, grown, is_raw=False)
    if grown:
        raise ColumnValidation(
            f'The objects of column "{column.name}" have keys that its new type lacks. Declare them, or use '
            "OBJECT(IGNORED)"
        )
    check_columns(new)
    if new.errors:
        raise new.errors[min(new.errors)]
    block.columns[column.oid] = new.columns[column.oid]


def _format_value(values: pa.Array, row: int, data_type: DataType) -> str:
    """Format one value of a column for an error message."""
    (value,) = from_arrow(values.slice(row, 1), data_type)
    return iso_8601_text(value, data_type) if data_type.kind in DATETIME_KINDS else format_for_message(value)


def _change_key(block: RowBlock, change: KeyChange) -> None:
    """Remove or rename a key in the objects of one of the block's columns."""
    column = block.layout.by_oid[change.oid]

    def edit(text: bytes, keys: Keys) -> bytes:
        # Other values stay raw JSON, so that they keep every digit.
        if text.startswith(b"["):
            return encode_json([msgspec.Raw(edit(bytes(item), keys)) for item in _decode_array(text)])
        if not text.startswith(b"{") or keys[0] not in (parts := _decode_object(text)):
            return text
        if len(keys) > 1:
            parts[keys[0]] = msgspec.Raw(edit(bytes(parts[keys[0]]), keys[1:]))
        elif change.new_name is None:
            del parts[keys[0]]
        elif change.new_name in parts:
            taken = subcolumn_path(column.name, *change.keys[:-1], change.new_name)
            raise ColumnValidation(f"Cannot rename a key to {taken}: some object has that key already")
        else:
            parts = {change.new_name if key == keys[0] else key: value for key, value in parts.items()}
        return encode_json(parts)

    def edit_all(array: pa.Array) -> pa.Array:
        if not pa.types.is_list(array.type):
            texts = array.cast(pa.binary()).to_pylist()
            return make_string_array([None if text is None else edit(text.lstrip(), change.keys) for text in texts])
        return with_elements(array, edit_all(array.flatten()))

    block.columns[column.oid] = edit_all(block.columns[column.oid])


def _check_not_null(block: RowBlock, table: TableDefinition, conversion: RowConversion) -> None:
    """Raise NotNullViolation for a NULL in the new key, or in a NOT NULL column that the rewrite of ``table`` uses."""
    assert table.rewrite is not None
    layout, used = block.layout, {column.oid for column in table.rewrite.used_columns}
    used.update(item.id for item in conversion.new_values)
    required = [
        *zip(layout.definition.primary_key, layout.key, layout.key_leaves, strict=True),
        *((column.name, column.oid, None) for column in layout.required if column.oid in used),
    ]
    for name, oid, leaf in required:
        values = key_column(block, oid, leaf)
        if values is None:
            raise UnsupportedFeature("Cannot add a primary key column to a table that isn't empty")
        if values.null_count:
            raise null_values_error(table.name, name)

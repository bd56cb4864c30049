"""Coerces the values that a statement supplies to the types of their columns. This is the first step of a columnar
write.

``coerce_column`` never changes the schema. If a column does not exist, or its type cannot hold the values yet, it
records the required type in ``grown``. For example, 1.5 for the inferred bigint column ``n`` sets ``grown["n"]`` to
double precision. The caller then changes the schema and retries with the new layout.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import pyarrow as pa

from cratepy.errors import ColumnUnknown, InvalidColumnName
from cratepy.execution.column_values import column_of_raw_values, column_of_values, to_storage_array
from cratepy.execution.writes.rows.inferred_types import InferredTypeTracker, convert_inferred_column, raw_values
from cratepy.execution.writes.rows.known_objects import FittedObjects, holds_objects
from cratepy.execution.writes.rows.object_cache import EncodedObjects
from cratepy.execution.writes.rows.objects import fit_objects, infer_column_type
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues, encode_json_column
from cratepy.functions.exact_values import read_string, respell
from cratepy.model.catalog.inferred_types import is_declared_untyped
from cratepy.model.catalog.names import check_column_name
from cratepy.model.catalog.schema import SYSTEM_COLUMNS, ColumnDefinition, too_many_columns
from cratepy.model.settings.access_paths import AccessPath, note_path
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import TEXT, UNDEFINED, DataType, TypeKind, innermost, is_undetermined, with_element
from cratepy.types.input_casts import convert_values


def coerce_column(
    block: RowBlock,
    name: str,
    values: TargetValues,
    source_type: DataType | None,
    grown: dict[str, DataType],
    *,
    is_raw: bool,
) -> None:
    """Coerce one target's values and store them in the block, or record in ``grown`` the type they need first.

    ``source_type`` is the type of the values if the column was new, or had another type, at planning time. If it is
    undefined, the type is inferred from the values. A new column with only NULLs is not created. ``is_raw`` means that
    lists may hold values of other types than the column's. Lists for a column of inferred type always hold such raw
    (uncast) values; see :mod:`cratepy.functions.exact_values`. Rows that cannot be converted are added to the block's
    errors.
    """
    column = block.layout.find(name)
    if isinstance(values, EncodedObjects):
        if values.column is column:
            note_path(AccessPath.KNOWN_OBJECTS, block.paths)
            block.columns[values.column.oid] = values.to_array()
            return
        # The column has changed since they were checked.
        values = values.decode()
    if column is not None and holds_objects(column.type):
        data_type = _coerce_objects(block, column, values, source_type)
    elif column is None or is_undetermined(column.type):
        values = given = raw_values(values, source_type, UNDEFINED)
        if column is not None and column.type.element is not None and str in set(map(type, values)):
            values, source_type = _parse_array_texts(block, values, column.type), None
        found = _infer_new_column_type(block, name, values, source_type or UNDEFINED)
        if column is not None and is_declared_untyped(column):
            if any(_needs_text(value, found) for row, value in enumerate(given) if row not in block.errors):
                found = with_element(found, TEXT)
        if found.kind != TypeKind.UNDEFINED and (column is None or not is_undetermined(found)):
            grown[name] = found
        elif column is not None:
            block.columns[column.oid] = column_of_raw_values(values, column.type, block.errors)
        return
    elif column.is_inferred:
        kept = convert_inferred_column(block, column, values, source_type)
        data_type = kept if isinstance(kept, DataType) else column.type
        if not isinstance(kept, DataType):
            block.columns[column.oid] = kept
    else:
        block.columns[column.oid] = _cast_column(block, column.type, values, source_type, is_raw=is_raw)
        return
    # The first integer beyond 2**53 also needs a schema change, which registers it but keeps the type.
    if data_type is not column.type or any(owner == name for owner, _ in block.large_integers):
        grown[name] = data_type


def _parse_array_texts(block: RowBlock, values: list[Any], untyped: DataType) -> list[Any]:
    """Return the values with an array for each text such as ``{a,b}``, which is how COPY and many drivers send one."""
    texts = with_element(untyped, TEXT)
    given = [value if type(value) is str else None for value in values]
    arrays = from_arrow(convert_values(given, texts, block.errors, are_raw=False), texts)
    return [array if type(value) is str else value for value, array in zip(values, arrays, strict=True)]


def _needs_text(value: Any, data_type: DataType) -> bool:
    """Return True if a type of numbers or booleans would refuse an element of another kind, which text can hold."""
    if data_type.element is not None:
        items = read_string(value, data_type) if type(value) is str else value
        return type(items) is list and any(_needs_text(item, data_type.element) for item in items)
    if data_type.kind == TypeKind.BOOLEAN:
        return type(respell(value, data_type)) in (str, int, float, Decimal)
    return data_type.is_numeric and type(respell(value, data_type)) in (str, bool)


def _coerce_objects(
    block: RowBlock, column: ColumnDefinition, values: TargetValues, source_type: DataType | None
) -> DataType:
    """Fit objects to their column and store them in the block. Return the type that the column needs for them."""
    if isinstance(values, FittedObjects) and values.column is column and not block.errors:
        note_path(AccessPath.KNOWN_OBJECTS, block.paths)
        fitted, data_type = list(values), column.type
    else:
        fitted, data_type = fit_objects(
            values if isinstance(values, list) else from_arrow(values, source_type or column.type),
            name=column.name,
            data_type=column.type,
            errors=block.errors,
            tracker=InferredTypeTracker(column.name, block),
            block=block,
            known=block.layout.find_known_objects(block.paths).get(column.name),
        )
    is_text = column.type.kind == TypeKind.OBJECT
    block.columns[column.oid] = encode_json_column(fitted) if is_text else column_of_values(fitted, column.type)
    return data_type


def _cast_column(
    block: RowBlock, data_type: DataType, values: TargetValues, source_type: DataType | None, *, is_raw: bool
) -> pa.Array:
    """Cast values to a column's declared type, and return them as an array in the storage representation."""
    if source_type is not None:
        # The column was declared after the statement had been planned.
        return convert_values(raw_values(values, source_type, data_type), data_type, block.errors, are_raw=True)
    if not isinstance(values, list):
        return to_storage_array(values, data_type)
    return column_of_raw_values(values, data_type, block.errors) if is_raw else column_of_values(values, data_type)


def _is_whole(value: Any) -> bool:
    """Return True for an integer, or for an array that has only integers and NULLs."""
    return all(item is None or _is_whole(item) for item in value) if type(value) is list else type(value) is int


def _infer_new_column_type(block: RowBlock, name: str, values: list[Any], source_type: DataType) -> DataType:
    """Infer the type of a new or still untyped column from its values.

    Return the undefined type if no valid row has a value. A new column is counted against the table's column limit; if
    that is reached, the rows with a value fail and the type is undefined too. Raises an error for a new column if the
    table is strict or the name is invalid.
    """
    is_new = block.layout.find(name) is None
    if is_new:
        if block.layout.definition.column_policy == "strict":
            raise ColumnUnknown(f"Column {name} unknown")
        check_column_name(name)
        if name in SYSTEM_COLUMNS:
            raise InvalidColumnName(f'"{name}" conflicts with system column')
    rows = [row for row, value in enumerate(values) if value is not None and row not in block.errors]
    if not rows:
        return UNDEFINED
    if is_new and not block.reserve_column():
        block.errors.update(dict.fromkeys(rows, too_many_columns(block.layout.definition)))
        return UNDEFINED
    element = innermost(source_type)
    # A parameter whose values are of several types is planned as text.
    is_mixed = source_type.kind == TypeKind.TEXT and type(values[rows[0]]) is not str
    # The fraction that made the planned type a double may be in a row that its partition refuses.
    may_be_whole = bool(block.refused) and element.kind == TypeKind.DOUBLE
    if (
        is_mixed
        or (may_be_whole and all(map(_is_whole, (values[row] for row in rows))))
        or element.kind in (TypeKind.UNDEFINED, TypeKind.OBJECT)
        or (element.kind == TypeKind.NUMERIC and element.precision is None)
    ):
        found = infer_column_type(values, name=name, errors=block.errors, block=block)
        return UNDEFINED if all(row in block.errors for row in rows) else found
    return source_type

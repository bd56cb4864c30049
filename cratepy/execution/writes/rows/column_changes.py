"""Detects that a column was dropped, renamed or widened while a statement that uses it is writing.

A plan names the columns that it writes and reads the others by oid. Rows are always written with the newest definition
of the table, in which such a name may be missing or belong to another column. The statement has to fail then.

A widened column fails only some rows. If ``SET m = n + 1`` was compiled for a bigint ``n`` that has since become double
precision, a row with ``n = 2.0`` is updated. One with 2.5 fails, because the expression would lose the fraction.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, TypeGuard

import pyarrow as pa

from cratepy.errors import CrateError, StaleRouting, VersionConflict
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.functions.exact_values import ValueChanged, keep_value
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.inferred_types import find_widened
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import referenced_columns, subexpressions
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import DataType, TypeKind, innermost, is_undetermined


def find_column_conflict(
    planned: tuple[ColumnDefinition, ...],
    layout: TableLayout,
    *,
    computed: Collection[Item],
    targets: Iterable[str] = (),
    defaults: Iterable[Item] = (),
) -> VersionConflict | None:
    """Return a VersionConflict if the table's columns have changed in a way that invalidates the plan, otherwise None.

    That is so if a column that is written or read was dropped, or if one that is written or gets a default was renamed.
    The default of a dropped column is simply not applied.

    ``planned`` are the table's columns at planning time. The statement writes ``targets`` and the columns that
    ``computed`` items are named after, and reads the columns in those items' expressions.
    """
    if planned is layout.columns:
        return None
    read = referenced_columns(computed)
    written = _base_names((*targets, *(item.name for item in computed)))
    defaulted = _base_names(item.name for item in defaults)
    for column in planned:
        current = layout.by_oid.get(column.oid)
        if current is None:
            if column.name in written or column.oid in read:
                return column_conflict(column.name, "was dropped")
        elif current.name != column.name and (column.name in written or column.name in defaulted):
            return column_conflict(column.name, "was renamed")
    return None


def reject_truncated_fractions(
    items: Collection[Item], columns: Mapping[int, pa.Array], layout: TableLayout, errors: dict[int, CrateError]
) -> None:
    """Add an error for each row in which an expression would read a fraction from a column that it was compiled to read
    as an integer, or a numeric with more digits than it was compiled for.

    This happens when a column or key is widened after compilation. ``columns`` are keyed by id, with negative ids for
    ``excluded``.
    """
    for column_id, planned in referenced_columns(items).items():
        current, array = layout.by_oid.get(abs(column_id)), columns.get(column_id)
        if current is not None and array is not None and _has_gained_type(planned.type, current.type):
            for row, value in enumerate(from_arrow(array, current.type)):
                if value not in (None, []):
                    errors.setdefault(row, column_conflict(current.name, "changed its type"))
        if current is None or array is None or not (current.is_inferred or current.inferred_keys):
            continue
        widened = find_widened(planned.type, current.type)
        if not widened:
            continue
        if innermost(current.type).kind == TypeKind.NUMERIC:
            for row, value in enumerate(from_arrow(array, current.type)):
                if not _holds(planned.type, value):
                    errors.setdefault(row, column_conflict(current.name, "changed its type"))
            continue
        # A widened key matters only if some expression has its name as a string, as ``o['n']`` has 'n'.
        named = {part.value for item in items for part in subexpressions(item.expression) if _is_text(part)}
        for keys in (keys for keys in widened if not keys or keys[-1] in named):
            for row, value in enumerate(from_arrow(array, current.type)):
                if _has_fraction(value, keys):
                    errors.setdefault(row, column_conflict(subcolumn_path(current.name, *keys), "changed its type"))


def restart_if_widened(error: CrateError, planned: tuple[ColumnDefinition, ...], layout: TableLayout) -> None:
    """Raise StaleRouting, to force recompilation, if a concurrent widening of a column may have caused ``error``.

    Call this only if the statement has written nothing.
    """
    if isinstance(error, VersionConflict) and has_widened(planned, layout):
        raise StaleRouting(error.message) from error


def has_widened(planned: tuple[ColumnDefinition, ...], layout: TableLayout) -> bool:
    """Return True if one of the planned columns, or one of its keys, has been widened since planning."""
    pairs = ((old.type, layout.by_oid.get(old.oid, old).type) for old in planned)
    return any(find_widened(old, new) or _has_gained_type(old, new) for old, new in pairs if old is not new)


def _has_gained_type(planned: DataType, current: DataType) -> bool:
    """Return True if a column that had held only empty arrays has got a type for its elements."""
    return planned.element is not None and is_undetermined(planned) and planned != current


def _is_text(expression: Expression) -> TypeGuard[Literal]:
    """Return True if the expression is a string literal."""
    return isinstance(expression, Literal) and type(expression.value) is str


def _holds(data_type: DataType, value: Any) -> bool:
    """Return True if a numeric type, or an array of one, holds the value unchanged."""
    try:
        keep_value(value, data_type)
    except ValueChanged:
        return False
    return True


def _has_fraction(value: Any, keys: Keys) -> bool:
    """Return True if the value at the path ``keys``, or any array element there, is a non-integral float."""
    if isinstance(value, list):
        return any(_has_fraction(item, keys) for item in value)
    if keys:
        return isinstance(value, dict) and _has_fraction(value.get(keys[0]), keys[1:])
    return isinstance(value, float) and not value.is_integer()


def column_conflict(name: str, change: str) -> VersionConflict:
    """Return the error for a column that another statement has changed.

    ``change`` is a verb phrase such as "was dropped".
    """
    return VersionConflict(f'Column "{name}" {change} while the statement was running')


def _base_names(paths: Iterable[str]) -> set[str]:
    """Return the columns that paths such as ``o['a']`` may name. A column's own name may contain brackets."""
    return {name for path in paths for name in (path, path.partition("[")[0])}

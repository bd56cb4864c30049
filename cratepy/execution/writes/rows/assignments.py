"""Applies the assignments of an UPDATE or ON CONFLICT DO UPDATE to the latest versions of rows.

``o['a']['b'] = x`` sets a sub-column, creating its parent objects if they are NULL, and ``a[2] = x`` sets an array
element. The optimistic update loop (:mod:`~cratepy.execution.writes.updater`) recomputes a row whenever a concurrent
write conflicts with it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import BadRequest, CircuitBreaking, ColumnValidation, CrateError
from cratepy.execution.batches import copied_bytes
from cratepy.execution.column_values import column_of_values
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.coercion import coerce_column
from cratepy.execution.writes.rows.column_changes import reject_truncated_fractions
from cratepy.execution.writes.rows.inferred_types import target_values
from cratepy.execution.writes.rows.key_rules import add_key_defaults
from cratepy.execution.writes.rows.known_objects import holds_objects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import Changes
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.execution.writes.rows.row_expressions import evaluate, try_returning
from cratepy.execution.writes.rows.steps import add_generated, check_columns, check_key, run_checks
from cratepy.functions.exact_values import raw_value
from cratepy.model.catalog.inferred_types import is_inferred_at, takes_raw_values, types_by_keys
from cratepy.model.catalog.schema import SYSTEM_COLUMN_IDS
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.routing import key_array
from cratepy.model.plan.expressions import Column, Expression, Literal, Parameter, SubqueryValue, strip_casts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.storage.segment.shredding import shred
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import to_json_value
from cratepy.types.data_types import DataType, TypeKind, is_undetermined
from cratepy.types.value_sizes import value_bytes

_PART: Final = re.compile(r"\['((?:[^']|'')*)'\]|\[(-?\d+)\]")


@dataclass(frozen=True, slots=True)
class AssignmentTarget:
    """The target of an assignment: a column, and a path of keys and array indexes inside it."""

    column: str
    path: tuple[str | int, ...]


def parse_assignment_target(name: str, layout: TableLayout) -> AssignmentTarget:
    """Parse an assignment target such as ``o['a'][1]`` into the column ``o`` and the path ``('a', 1)``.

    A column whose own name contains brackets takes precedence.
    """
    found = _PART.search(name)
    if name in layout.position_by_name or found is None:
        return AssignmentTarget(name, ())
    start = found.start()
    path = tuple(int(index) if index else key.replace("''", "'") for key, index in _PART.findall(name[start:]))
    return AssignmentTarget(name[:start], path)


def is_raw_target(name: str, layout: TableLayout) -> bool:
    """Return True if an assignment takes raw (uncast) values, because the type of its column or key is inferred."""
    target = parse_assignment_target(name, layout)
    column = layout.find(target.column)
    keys = tuple(step for step in target.path if isinstance(step, str))
    if not keys:
        return takes_raw_values(column)
    return column is not None and is_inferred_at(column, keys)


def apply_changes(
    layout: TableLayout,
    image: Mapping[int, pa.Array],
    count: int,
    changes: Changes,
    engine: Engine,
    context: StatementContext,
    others: Mapping[int, pa.Array] | None = None,
    assigned: Sequence[TargetValues] | None = None,
    *,
    protocol_level: int = PROTOCOL_LEVEL,
    bytes_max: int | None = None,
) -> tuple[RowBlock, dict[str, DataType]]:
    """Apply assignments, generated columns and constraints to the current rows in ``image``.

    Return the new rows, and the new type of each column that must first be added or widened. If there are any such
    columns, the rows are incomplete. ``others`` has the additional columns that the expressions read: ``excluded`` and
    subquery results. ``assigned`` has the assignments' values if the caller has already computed them. Raise
    CircuitBreaking if several rows would get more than ``bytes_max`` of new values.
    """
    block = RowBlock(layout, count, dict(image), protocol_level=protocol_level, paths=context)
    columns = {**image, **(others or {})}
    values: Sequence[pa.Array | list[Any]] | None = assigned
    block.warnings = context.warnings
    are_raw = [is_raw_target(item.name, layout) for item in changes.assignments]
    if values is None:
        computed = [item for item in changes.assignments if not isinstance(item.expression, Column)]
        reject_truncated_fractions(computed, columns, layout, block.errors)
        values = _evaluate_assignments(
            changes.assignments, are_raw, columns, count, engine, context, block.errors, bytes_max
        )
    grown: dict[str, DataType] = {}
    # By column, the paths and values of assignments that are applied to Python values. ``SET o['a'] = 1, o['b'] = 2``
    # makes both changes to the old object, which is then coerced once.
    parts: dict[str, list[tuple[tuple[str | int, ...], list[Any]]]] = {}
    for item, array, is_raw in zip(changes.assignments, values, are_raw, strict=True):
        target = parse_assignment_target(item.name, layout)
        column = layout.find(target.column)
        if target.path or column is None or is_undetermined(column.type) or holds_objects(column.type):
            new_values = _to_sql_values(array, item.expression, layout)
            if is_raw and not isinstance(array, list):
                new_values = [raw_value(value, item.expression.type) for value in new_values]
            elif not is_raw and any(isinstance(step, str) for step in target.path):
                new_values = [to_json_value(value, item.expression.type) for value in new_values]
            parts.setdefault(target.column, []).append((target.path, new_values))
        else:
            source_type = item.expression.type if is_raw or item.expression.type.kind == TypeKind.UNDEFINED else None
            coerce_column(block, column.name, array, source_type, grown, is_raw=False)
    for name, sets in parts.items():
        coerce_column(block, name, _apply_path_assignments(block, name, sets), None, grown, is_raw=True)
    if grown:
        return block, grown
    if block.conflicts:
        _forget_earlier_conflicts(block, changes)
    defaults = [item for name in parts for item in changes.defaults if item.name.startswith(f"{name}[")]
    add_key_defaults(block, defaults, engine, context)
    add_generated(block, *changes.select_generated(layout), engine, context)
    if changes.moves_rows:
        check_key(block)
    else:
        _check_keys_stay(block, image)
    check_columns(block)
    run_checks(block, changes.checks, engine, context, shown=layout.columns)
    reject_truncated_fractions(changes.returning, block.columns, layout, block.errors)
    if changes.returning and not block.errors:
        # A row keeps its id and its partners in a join, but not its other system columns.
        replaced = {key for name, key in SYSTEM_COLUMN_IDS.items() if name != "_id"}
        kept = {key: array for key, array in (others or {}).items() if key not in replaced}
        block.errors.update(try_returning(engine, changes.returning, block.columns | kept, count, context))
    return block, grown


def _check_keys_stay(block: RowBlock, before: Mapping[int, pa.Array]) -> None:
    """Fail each row in which a key of an object has changed that is in the primary key or partitions the table.

    No statement can assign such a key. But its object may be generated, or may have been NULL and now get its defaults.
    """
    table = block.layout.definition
    for path in dict.fromkeys((*table.primary_key, *table.partitioned_by)):
        part = get_key_column(table, path)
        if part.subcolumn is None or part.oid not in before or block.columns[part.oid] is before[part.oid]:
            continue
        old, new = (
            key_array(shred(columns[part.oid], [part.subcolumn])[0], part.type) for columns in (before, block.columns)
        )
        is_same = pc.coalesce(pc.equal(old, new), pc.and_(old.is_null(), new.is_null()))
        role = "primary key" if path in table.primary_key else "partitioned-by column"
        error = ColumnValidation(f"Validation failed for {path}: Updating a {role} is not supported")
        for row in pc.indices_nonzero(pc.invert(is_same)).to_pylist():
            block.errors.setdefault(row, error)


def _forget_earlier_conflicts(block: RowBlock, changes: Changes) -> None:
    """Keep only the block's object type conflicts that are in values that the statement assigns.

    The others were counted when they were written.
    """
    targets = [parse_assignment_target(item.name, block.layout) for item in changes.assignments]
    paths = [(target.column, *(step for step in target.path if isinstance(step, str))) for target in targets]

    def is_assigned(found: tuple[str, ...], reason: str) -> bool:
        # A key without a sub-column is recorded under its parent object.
        return any(
            found[: len(path)] == path or (reason != "other type" and found == path[:-1] and not is_typed(path))
            for path in paths
        )

    def is_typed(path: tuple[str, ...]) -> bool:
        return any(keys == path[1:] for keys, _ in types_by_keys(block.layout.column(path[0]).type))

    block.conflicts = {key: rows for key, rows in block.conflicts.items() if is_assigned((key[0], *key[1]), key[2])}


def _evaluate_assignments(
    items: tuple[Item, ...],
    are_raw: Sequence[bool],
    columns: dict[int, pa.Array],
    count: int,
    engine: Engine,
    context: StatementContext,
    errors: dict[int, CrateError],
    bytes_max: int | None,
) -> list[pa.Array | list[Any]]:
    """Evaluate each assignment to an array, or to a list for raw (uncast) or untyped constants.

    Constants bypass the engine, and so do plain columns that are raw or untyped; a missing one gives a list of NULLs.
    The errors of rows are added to ``errors``.
    """
    pairs = list(zip(items, are_raw, strict=True))
    computed = tuple(item for item, is_raw in pairs if not _bypasses_engine(item.expression, is_raw=is_raw))
    evaluated = evaluate(engine, computed, columns, count, context, errors)
    given = [(item.expression, is_raw) for item, is_raw in pairs if is_constant(item.expression)]
    repeated = target_values([constant for constant, _ in given], [is_raw for _, is_raw in given], context)
    if bytes_max is not None and count > 1:
        size_bytes = sum(map(copied_bytes, evaluated)) + count * sum(map(value_bytes, repeated))
        if size_bytes > bytes_max:
            raise CircuitBreaking(f"The new values of {count} rows take {size_bytes} bytes, more than {bytes_max}")
    arrays, constants = iter(evaluated), iter(repeated)
    result: list[pa.Array | list[Any]] = []
    for item, is_raw in pairs:
        expression = item.expression
        if is_constant(expression):
            value = next(constants)
            if is_raw or expression.type.kind == TypeKind.UNDEFINED:
                result.append([value] * count)
                continue
            single_row = column_of_values([value], expression.type)
            result.append(single_row if count == 1 else single_row.take(pa.array([0] * count)))
        elif _bypasses_engine(expression, is_raw=is_raw):
            assert isinstance(expression, Column)
            array = columns.get(expression.id)
            result.append([None] * count if array is None else array)
        else:
            result.append(next(arrays))
    return result


def _bypasses_engine(expression: Expression, *, is_raw: bool) -> bool:
    """Return True if an expression can bypass the engine: it is a constant, or a column whose type may have changed.

    ``excluded.n`` has no type yet if the statement adds the column, and a different type if the statement widens it.
    """
    return is_constant(expression) or (isinstance(expression, Column) and (is_raw or is_undetermined(expression.type)))


def _to_sql_values(array: pa.Array | list[Any], expression: Expression, layout: TableLayout) -> list[Any]:
    """Convert an assignment's values to a list of SQL values."""
    if isinstance(array, list):
        return array
    data_type = expression.type
    if is_undetermined(data_type) and isinstance(expression, Column):
        # The column had no type when the statement was planned, but has one now.
        column = layout.find(expression.name)
        data_type = data_type if column is None else column.type
    return from_arrow(array, data_type) if array.type != pa.null() else [None] * len(array)


def is_constant(expression: Expression) -> bool:
    """Return True if the expression is a literal, a parameter or a subquery value, possibly cast, and so the same for
    all rows.
    """
    return isinstance(strip_casts(expression), Literal | Parameter | SubqueryValue)


def _apply_path_assignments(
    block: RowBlock, name: str, sets: list[tuple[tuple[str | int, ...], list[Any]]]
) -> list[Any]:
    """Return a column's values after applying assignments, each given as a path and one new value per row."""
    column = block.layout.find(name)
    stored = None if column is None else block.columns.get(column.oid)
    values: list[Any] = [None] * block.count
    if column is not None and stored is not None:
        values = from_arrow(stored, column.type)
    for path, new_values in sets:
        for row, new_value in enumerate(new_values):
            try:
                values[row] = _replace_at_path(values[row], path, new_value)
            except CrateError as error:
                block.errors.setdefault(row, error.without_frames())
    return values


def _replace_at_path(value: Any, path: tuple[str | int, ...], new_value: Any) -> Any:
    """Return a copy of an object or array with the element at ``path`` replaced. The original is not modified.

    Array indexes start at 1, and a short array is padded with NULLs. A missing or mismatched container on the path is
    replaced by a new one. Raise BadRequest if an index is out of the allowed range.
    """
    if not path:
        return new_value
    step, rest = path[0], path[1:]
    if isinstance(step, int):
        elements = list(value) if isinstance(value, list) else []
        if not 1 <= step <= _ELEMENTS_MAX:
            raise BadRequest(f"Array index must be in range 1 to {_ELEMENTS_MAX}, got {step}")
        elements.extend([None] * (step - len(elements)))
        elements[step - 1] = _replace_at_path(elements[step - 1], rest, new_value)
        return elements
    parts = dict(value) if isinstance(value, dict) else {}
    parts[step] = _replace_at_path(parts.get(step), rest, new_value)
    return parts


#: The maximum length to which an element assignment may grow an array. PostgreSQL's MaxArraySize is of the same order.
_ELEMENTS_MAX: Final = 1_000_000

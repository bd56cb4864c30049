"""Applies the defaults, generation expressions and constraints of the keys of objects to a block of rows.

With ``o OBJECT AS (a int DEFAULT 1, b int)``, the value ``{b = 2}`` gets ``a = 1``, and a NULL object stays NULL. Each
rule is an ``Item`` that is named after its key's path, here ``o['a']``. In an array of objects, it applies to every
element. An object is stored as JSON text, so a column with such a rule is decoded, changed and encoded again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from typing import Any

from cratepy.errors import CrateError, SQLParseError
from cratepy.execution.column_values import column_of_values, evaluate_constants
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.coercion import coerce_column
from cratepy.execution.writes.rows.generated_values import make_rounding_test
from cratepy.execution.writes.rows.row_block import RowBlock, encode_json_column
from cratepy.execution.writes.rows.row_expressions import evaluate, is_deterministic
from cratepy.model.catalog.key_rules import is_within, list_enclosing_arrays
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import format_for_message, to_json_value
from cratepy.types.data_types import TypeKind


def add_key_defaults(block: RowBlock, items: Sequence[Item], engine: Engine, context: StatementContext) -> None:
    """Give each object that lacks a key the default of that key. The items are named by the paths of the keys."""
    for column, of_column in _group_by_column(block, items):
        objects = from_arrow(block.columns[column.oid], column.type)
        for item in of_column:
            key = split_path(item.name)[1][-1]
            lacking = [(row, parent) for row, parent in _list_parents(block, objects, item.name) if key not in parent]
            if not lacking:
                continue
            errors: dict[int, CrateError] = {}
            if isinstance(item.expression, Literal) or block.count == len(lacking) == 1:
                values = evaluate_constants((item.expression,), context) * len(lacking)
            else:
                (computed,) = evaluate(engine, (item,), {}, len(lacking), context, errors)
                values = from_arrow(computed, item.expression.type)
            for (_, parent), value in zip(lacking, values, strict=True):
                parent[key] = to_json_value(value, item.expression.type)
            for position, error in errors.items():
                block.errors.setdefault(lacking[position][0], error)
        is_text = column.type.kind == TypeKind.OBJECT
        block.columns[column.oid] = encode_json_column(objects) if is_text else column_of_values(objects, column.type)


def add_generated_keys(
    block: RowBlock, items: Sequence[Item], given: Set[str], engine: Engine, context: StatementContext
) -> None:
    """Compute the generated keys of the objects that are not NULL.

    ``given`` has the paths that the statement writes. A row fails if a key within them differs from the computed value.
    If the expression is nondeterministic, such a key is kept unchecked.
    """
    for column, of_column in _group_by_column(block, items):
        objects = from_arrow(block.columns[column.oid], column.type)
        stated: list[tuple[int, str, Any]] = []
        for item in of_column:
            key = split_path(item.name)[1][-1]
            is_given = any(is_within(item.name, path) for path in given)
            is_checked = is_deterministic(item.expression)
            is_rounded = make_rounding_test(item, block.layout.definition)
            errors: dict[int, CrateError] = {}
            (computed,) = evaluate(engine, (item,), block.columns, block.count, context, errors)
            values = from_arrow(computed, item.expression.type)
            for row, parent in _list_parents(block, objects, item.name):
                if is_given and key in parent:
                    if not is_checked or is_rounded(parent[key], values[row]):
                        continue
                    stated.append((row, item.name, parent[key]))
                if row in errors:
                    block.errors.setdefault(row, errors[row])
                parent[key] = to_json_value(values[row], item.expression.type)
        # The values are fitted like given ones, in a block of their own so that no conflict is counted twice.
        fitted = RowBlock(block.layout, block.count, block.columns, block.errors)
        coerce_column(fitted, column.name, objects, None, {}, is_raw=True)
        if stated:
            _compare_stated(block, column, stated)


def _compare_stated(block: RowBlock, column: ColumnDefinition, stated: Sequence[tuple[int, str, Any]]) -> None:
    """Fail the rows whose generated keys differ from what the statement gave, which is listed by row and path."""
    objects = from_arrow(block.columns[column.oid], column.type)
    shown = {part.path: part.generated_shown for part in block.layout.definition.part_defaults}
    for row, path, given in stated:
        if row in block.errors:
            continue
        computed = objects[row]
        for key in split_path(path)[1]:
            computed = computed.get(key)
        if computed != given:
            block.errors[row] = SQLParseError(
                f"Given value {format_for_message(given)} for generated column {path} does not match calculation "
                f"{shown.get(path)} = {format_for_message(computed)}"
            )


def _group_by_column(block: RowBlock, items: Sequence[Item]) -> Iterator[tuple[ColumnDefinition, list[Item]]]:
    """Yield each column of the block that is not NULL throughout, with the items for its keys."""
    by_name: dict[str, list[Item]] = {}
    for item in items:
        by_name.setdefault(split_path(item.name)[0], []).append(item)
    for name, of_column in by_name.items():
        column = block.layout.find(name)
        if column is not None and column.oid in block.columns and block.columns[column.oid].null_count < block.count:
            yield column, of_column


def _list_parents(block: RowBlock, objects: Sequence[Any], path: str) -> list[tuple[int, dict[str, Any]]]:
    """Return each object that should have the key at ``path``, with its row.

    Missing parent objects are created, except those above an array: that array is missing too, so it has no elements.
    """
    arrays = list_enclosing_arrays(block.layout.definition, path)
    keys_to_array = len(split_path(arrays[-1])[1]) if arrays else 0
    found = [(row, element) for row, value in enumerate(objects) for element in _list_objects(value)]
    for depth, key in enumerate(split_path(path)[1][:-1]):
        if depth >= keys_to_array:
            for _, parent in found:
                parent.setdefault(key, {})
        found = [(row, element) for row, parent in found for element in _list_objects(parent.get(key))]
    return found


def _list_objects(value: Any) -> list[dict[str, Any]]:
    """Return an object, or the objects in an array of any depth."""
    if isinstance(value, list):
        return [found for element in value for found in _list_objects(element)]
    return [value] if isinstance(value, dict) else []


def find_violating_elements(
    block: RowBlock, check: Item, array_path: str, engine: Engine, context: StatementContext
) -> list[int]:
    """Return the rows in which a condition is false for some element of an array. Errors are added to the block."""
    base, keys = split_path(array_path)
    column = block.layout.column(base)
    stored = block.columns.get(column.oid)
    values = [None] * block.count if stored is None else from_arrow(stored, column.type)
    elements = [(row, single) for row, value in enumerate(values) for single in _split_arrays(value, keys)]
    if not elements:
        return []
    errors: dict[int, CrateError] = {}
    columns = {column.oid: encode_json_column([single for _, single in elements])}
    (holds,) = evaluate(engine, (check,), columns, len(elements), context, errors)
    for position, error in errors.items():
        block.errors.setdefault(elements[position][0], error)
    return [row for (row, _), result in zip(elements, holds.to_pylist(), strict=True) if result is False]


def _split_arrays(value: Any, keys: Keys) -> list[Any]:
    """Return each element of the arrays along ``keys``, within objects that have only those keys.

    For the key a, ``{a = [{n = 1}, {n = 2}]}`` gives ``{a = {n = 1}}`` and ``{a = {n = 2}}``.
    """
    if isinstance(value, list):
        return [single for element in value for single in _split_arrays(element, keys)]
    if not isinstance(value, dict) or not keys:
        return [value]
    return [{keys[0]: single} for single in _split_arrays(value.get(keys[0]), keys[1:])]

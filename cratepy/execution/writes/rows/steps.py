"""Implements the steps that complete the rows of a write, each in a single-row form and a columnar form.

  UTF-8 → defaults → generated columns → key not NULL → NOT NULL → lengths → analyzers → CHECK → id → shard

The single-row form of a step either does the same as the columnar form or raises, which sends the row to the columnar
path. Only the columnar form produces error messages. Single-row forms are compiled once per plan and table version, and
None means that the step needs the columnar path. Ids are computed in :mod:`~cratepy.execution.writes.rows.identity`,
and lengths are checked in :mod:`~cratepy.execution.value_lengths`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CheckViolation, CrateError, Fault, NotNullViolation, NotUtf8, SQLParseError
from cratepy.execution.column_values import (
    ValueConverter,
    column_of_raw_values,
    column_of_values,
    evaluate_constants,
    to_storage_array,
    value_converter,
)
from cratepy.execution.engine.engine import Engine
from cratepy.execution.value_lengths import check_key_bytes, enforce_length, has_length_limit
from cratepy.execution.writes.rows.generated_values import make_rounding_test
from cratepy.execution.writes.rows.identity import key_column
from cratepy.execution.writes.rows.key_rules import add_generated_keys, add_key_defaults, find_violating_elements
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.rows.row_expressions import evaluate, is_deterministic
from cratepy.execution.writes.rows.shape_checks import check_shapes
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.scalar.json.json_documents import to_document
from cratepy.model.catalog.key_rules import find_checked_array
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.catalog.stored_compatibility import without_mark
from cratepy.model.cluster.series_placement import SeriesPlacement, place_all_series
from cratepy.model.plan.expressions import Column, Expression, Literal, SubqueryValue
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import column_ids, subexpressions
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path
from cratepy.plan_analysis.generated_partitions import GeneratedPartition, describe_expression
from cratepy.resources.work_budget import leave_event_loop
from cratepy.storage.rows.missing_values import repeat_value
from cratepy.storage.segment.shredding import shred
from cratepy.storage.text.fields import refused_rows
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, stored_type
from cratepy.types.casts import format_for_message
from cratepy.types.data_types import BOOLEAN, JSON, DataType, innermost
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.types.utf8 import escape_invalid_utf8, find_invalid_utf8

#: A single-row step. It modifies the row's values, which are in table column order, and raises ValueError or CrateError
#: if the row must take the columnar path.
type RowStep = Callable[[list[Any], StatementContext], None]
_ARGUMENT_MAX: Final = 2**63 - 1


def is_single_row_evaluable(expression: Expression, data_type: DataType, columns: Container[int]) -> bool:
    """Return True if the single-row path can evaluate the expression: it has the given type, reads only ``columns``,
    and has no subquery.
    """
    return _is_same_kind(expression.type, data_type) and all(
        part.id in columns if isinstance(part, Column) else not isinstance(part, SubqueryValue)
        for part in subexpressions(expression)
    )


def _is_same_kind(left: DataType, right: DataType) -> bool:
    """Return True if two types have the same kind at every array level, ignoring lengths, which are checked per row."""
    if left.element is not None and right.element is not None:
        return _is_same_kind(left.element, right.element)
    return left.kind == right.kind


def check_utf8(block: RowBlock) -> None:
    """Fail the rows that have a string with invalid UTF-8, and escape the invalid bytes in the block's arrays.

    The engine's behaviour on such strings is undefined.
    """
    for oid, array in block.columns.items():
        bad = find_invalid_utf8(array)
        if bad:
            name = block.layout.by_oid[oid].name
            for row, why in bad.items():
                block.errors.setdefault(row, NotUtf8(f'Column "{name}": {why}'))
            block.columns[oid] = escape_invalid_utf8(array)


# --- values that are computed ----------------------------------------------------------------------------------------


class SequenceValuesNeeded(Exception):
    """Raised when a block needs more sequence values, with the count per column.

    Allocating them may have to wait, which a step cannot do.
    """

    def __init__(self, counts: dict[str, int]) -> None:
        self.counts = counts


def add_sequence_values(block: RowBlock, names: Iterable[str], numbers: Mapping[str, list[int]]) -> None:
    """Replace the NULLs in the named columns with preallocated sequence values.

    Raises SequenceValuesNeeded if there are too few.
    """
    rows = {name: _null_rows(block, block.layout.column(name).oid) for name in names}
    if wanted := {name: len(nulls) for name, nulls in rows.items() if len(nulls) > len(numbers.get(name, ()))}:
        raise SequenceValuesNeeded(wanted)
    for name, nulls in rows.items():
        if nulls:
            column = block.layout.column(name)
            errors: dict[int, CrateError] = {}
            new = column_of_raw_values(numbers[name][: len(nulls)], column.type, errors)
            block.errors.update({nulls[position]: error for position, error in errors.items()})
            given = block.columns.get(column.oid)
            block.columns[column.oid] = new if given is None else pc.replace_with_mask(given, given.is_null(), new)


def add_defaults(block: RowBlock, defaults: Sequence[Item], engine: Engine, context: StatementContext) -> None:
    """Fill in the defaults of the columns and sub-columns for which the block has no values."""
    layout = block.layout
    computed: list[Item] = []
    for item in defaults:
        if item.name not in layout.position_by_name:
            continue
        column = layout.column(item.name)
        if column.oid in block.columns:
            continue
        if isinstance(item.expression, Literal) or block.count == 1:
            value = evaluate_constants((item.expression,), context)[0]
            block.columns[column.oid] = _repeat_value(value, column, block.count)
        else:
            computed.append(item)
    for item, array in zip(
        computed, evaluate(engine, tuple(computed), {}, block.count, context, block.errors), strict=True
    ):
        column = layout.column(item.name)
        block.columns[column.oid] = to_storage_array(array, column.type)
    add_key_defaults(block, [item for item in defaults if item.name not in layout.position_by_name], engine, context)


def _repeat_value(value: Any, column: ColumnDefinition, count: int) -> pa.Array:
    """Return a stored array that repeats one SQL value ``count`` times."""
    single_row = column_of_values([value], column.type)
    return single_row if count == 1 else repeat_value(single_row, count)


def compile_generated_step(items: Sequence[Item], given: Set[str], layout: TableLayout) -> RowStep | None:
    """Compile a single-row step that computes generated columns, or return None if one needs the columnar path.

    ``given`` names the columns that already have values. The step raises ValueError if such a value differs from the
    computed one, but keeps it unchecked if the expression is nondeterministic.
    """
    steps = []
    for item in items:
        column = layout.find(item.name)
        if column is None:
            return None  # It is a key of an object.
        fit = value_converter(column.type)
        if fit is None or not is_single_row_evaluable(item.expression, column.type, layout.by_oid):
            return None
        is_given = item.name in given
        if not is_given or is_deterministic(item.expression):
            steps.append((layout.position_by_name[item.name], _make_generator(item, fit, layout), is_given))

    def generate(row: list[Any], context: StatementContext) -> None:
        # All expressions read the row as it was given.
        values = [compute(row, context) for _, compute, _ in steps]
        for (position, _, is_given), value in zip(steps, values, strict=True):
            if is_given and value != row[position]:
                raise ValueError
            row[position] = value

    # Only several columns, or a given value, need the list and the comparison of ``generate``.
    if len(steps) != 1 or steps[0][2]:
        return generate
    place, compute_one, _ = steps[0]
    return lambda row, context: row.__setitem__(place, compute_one(row, context))


def _make_generator(
    item: Item, fit: ValueConverter, layout: TableLayout
) -> Callable[[list[Any], StatementContext], Any]:
    """Return the function that computes the stored value of a generated column from a row."""
    places = {oid: layout.position_by_name[layout.by_oid[oid].name] for oid in column_ids(item.expression)}

    def compute(row: list[Any], context: StatementContext) -> Any:
        value = evaluate_expression(item.expression, {oid: row[place] for oid, place in places.items()}, context)
        return None if value is None else fit(value)

    generated = _describe_monotone_partition(item, layout)
    return compute if generated is None else _PartitionRange(compute, generated, places[generated.column.id]).compute


class _PartitionRange:
    """Computes a partition column such as ``date_trunc('day', ts)``, and caches its value for a range of arguments.

    The expression never decreases, so if 09:00 and 11:00 give the same day, every time between them does too.
    """

    def __init__(
        self, compute: Callable[[list[Any], StatementContext], Any], generated: GeneratedPartition, place: int
    ) -> None:
        self._compute, self._generated, self._place = compute, generated, place
        self._low, self._high, self._value = 1, 0, None
        #: The least argument above the range that is known to have another value.
        self._beyond = _ARGUMENT_MAX

    def compute(self, row: list[Any], context: StatementContext) -> Any:
        """Return the column's value for a row."""
        argument = row[self._place]
        if argument is not None and self._low <= argument <= self._high:
            return self._value
        value = self._compute(row, context)
        if argument is None or value is None:
            return value
        if value != self._value:
            self._low, self._high, self._value, self._beyond = argument, argument, value, _ARGUMENT_MAX
            return value
        self._low, self._high = min(self._low, argument), max(self._high, argument)
        # Later rows usually have later times, so try to extend the range: double it, but go at most halfway to the
        # first argument known to be in another partition.
        ahead = min(2 * self._high - self._low, (self._high + self._beyond) // 2)
        if (found := self._generated.evaluate(ahead)) is not None and found == self._generated.evaluate(argument):
            self._high = ahead
        else:
            self._beyond = ahead
        return value


def _describe_monotone_partition(item: Item, layout: TableLayout) -> GeneratedPartition | None:
    """Describe a generated partition column if it never decreases with one integer or timestamp column."""
    generated = describe_expression(item.expression) if item.name in layout.definition.partitioned_by else None
    if generated is None or not generated.is_stable or not generated.is_monotone or generated.zones:
        return None
    return generated if generated.column.type.is_integer or generated.column.type.is_timestamp else None


def add_generated(
    block: RowBlock, items: Sequence[Item], given: Set[str], engine: Engine, context: StatementContext
) -> None:
    """Compute a block's generated columns and store them in the block.

    A row fails if its value in a ``given`` column differs from the computed one. If the expression is nondeterministic,
    the given values are kept unchecked.
    """
    layout = block.layout
    keys = [item for item in items if item.name not in layout.position_by_name]
    add_generated_keys(block, keys, given, engine, context)
    items = [item for item in items if item.name in layout.position_by_name]
    wanted = [item for item in items if item.name not in given or is_deterministic(item.expression)]
    placement = None if block.series is None else layout.placement
    found = [
        _place_series(block, placement)
        if placement is not None and item.id == placement.oid
        else _compute_common_partition(block, item, context)
        for item in wanted
    ]
    others = tuple(item for item, array in zip(wanted, found, strict=True) if array is None)
    arrays = iter(evaluate(engine, others, block.columns, block.count, context, block.errors))
    for item, common in zip(wanted, found, strict=True):
        column = layout.column(item.name)
        computed = to_storage_array(next(arrays), column.type) if common is None else common
        if item.name in given:
            computed = _compare_generated(block, item, computed)
        block.columns[column.oid] = computed


def _place_series(block: RowBlock, placement: SeriesPlacement) -> pa.Array:
    """Return the routing column for rows of series, whose labels need not be among the block's columns."""
    series, target = block.series, placement.target
    assert series is not None
    assert target.subcolumn is not None
    columns = block.columns if target.oid in block.columns else series.read(np.arange(block.count))
    labels = columns[target.oid] if target.oid in columns else pa.nulls(block.count, pa.string())
    (targets,) = shred(labels, [target.subcolumn])
    return from_numpy(place_all_series(series.series_ids, targets, placement.patterns), pa.int32())


def _compute_common_partition(block: RowBlock, item: Item, context: StatementContext) -> pa.Array | None:
    """Return the stored array of a generated partition column if all rows have the same value, or None if in doubt.

    An expression that never decreases has one value between two arguments for which it gives the same result.
    """
    column = block.layout.column(item.name)
    if block.count < 2 or (generated := _describe_monotone_partition(item, block.layout)) is None:
        return None
    source, array = generated.column.type, block.columns.get(generated.column.id)
    if array is None or array.null_count:
        return None
    if array.type != stored_type(source) or stored_type(item.expression.type) != stored_type(column.type):
        return None
    if not may_try(AccessPath.SMALL_BATCHES, context):
        return None
    numbers = view_numbers(array)
    least = generated.evaluate(int(numbers.min()))
    if least is None or least[0] is None or least != generated.evaluate(int(numbers.max())):
        return None
    note_path(AccessPath.SMALL_BATCHES, context)
    return _repeat_value(least[0], column, block.count)


def _compare_generated(block: RowBlock, item: Item, computed: pa.Array) -> pa.Array:
    """Fail each row whose explicit value for a generated column differs from the computed value.

    Return the values to store, which are the given ones where they differ only by rounding.
    """
    column = block.layout.column(item.name)
    given = block.columns[column.oid]
    if given.equals(computed):
        return computed
    is_rounded = make_rounding_test(item, block.layout.definition)
    kept = {}
    absent = block.absent.get(column.oid, frozenset())
    given_values, computed_values = from_arrow(given, column.type), from_arrow(computed, column.type)
    for row, (left, right) in enumerate(zip(given_values, computed_values, strict=True)):
        if left != right and row not in absent and not (left != left and right != right):
            if is_rounded(left, right):
                kept[row] = left
                continue
            message = (
                f"Given value {format_for_message(left)} for generated column {column.name} does not match calculation "
                f"{column.generated_shown or column.generated_sql} = {format_for_message(right)}"
            )
            block.errors.setdefault(row, SQLParseError(message))
    if not kept:
        return computed
    return column_of_values([kept.get(row, value) for row, value in enumerate(computed_values)], column.type)


# --- constraints -----------------------------------------------------------------------------------------------------


def required_positions(layout: TableLayout) -> tuple[int, ...]:
    """Return the indexes of the columns that must not be NULL: the primary key and the NOT NULL columns."""
    return *layout.key_positions, *(layout.position_by_name[column.name] for column in layout.required)


def check_key(block: RowBlock) -> None:
    """Fail each row that has a NULL in its primary key."""
    layout = block.layout
    for oid, leaf in zip(layout.key, layout.key_leaves, strict=True):
        for row in _null_indexes(key_column(block, oid, leaf), block.count):
            block.errors.setdefault(row, NotNullViolation("A primary key value must not be NULL", fault=Fault.NULL_KEY))


def check_columns(block: RowBlock) -> None:
    """Fail each row that violates NOT NULL or a length limit, has invalid JSON, or is rejected by an analyzer.

    Strings in the block are also padded or truncated to their column's length.
    """
    for column in block.layout.required:
        for row in _null_rows(block, column.oid):
            block.errors.setdefault(row, NotNullViolation(f'"{column.name}" must not be null', subject=column.name))
    for oid, array in block.columns.items():
        column = block.layout.by_oid[oid]
        if has_length_limit(column):
            block.columns[oid] = enforce_length(array, column, block.errors)
        if innermost(column.type) == JSON:
            _check_json(block, array, column.type)
        check_shapes(block, array, column.type)
    for oid in (*block.layout.key, *(part.oid for part in block.layout.partitioned_by)):
        if oid in block.columns:
            check_key_bytes(block.columns[oid], block.layout.by_oid[oid], block.errors)
    if block.layout.has_costly_analyzers:
        leave_event_loop()
        for row, error in refused_rows(block.layout.definition, block.columns, block.count):
            block.errors.setdefault(row, error)


def _check_json(block: RowBlock, array: pa.Array, data_type: DataType) -> None:
    """Record an error in the block for each value that cannot be converted to a JSON document."""
    for row, value in enumerate(from_arrow(array, data_type)):
        try:
            to_document(value, data_type)
        except CrateError as error:
            block.errors.setdefault(row, error)


def _null_rows(block: RowBlock, oid: int) -> Sequence[int]:
    """Return the positions of the rows in which the column is NULL or absent."""
    return _null_indexes(block.columns.get(oid), block.count)


def _null_indexes(array: pa.Array | None, count: int) -> Sequence[int]:
    """Return the indexes of an array's NULLs, or all ``count`` indexes if the array is None."""
    if array is None:
        return range(count)
    if not array.null_count:
        return ()
    rows: list[int] = pc.indices_nonzero(array.is_null()).to_pylist()
    return rows


def compile_check_step(checks: Sequence[Item], layout: TableLayout) -> RowStep | None:
    """Compile a single-row step that raises ValueError if a CHECK constraint is false.

    Return None if one needs the columnar path.
    """
    if not all(is_single_row_evaluable(item.expression, BOOLEAN, layout.by_oid) for item in checks):
        return None
    if any(find_checked_array(layout.definition, item.name) for item in checks):
        return None
    oids = tuple(layout.by_oid)

    def check(row: list[Any], context: StatementContext) -> None:
        named = dict(zip(oids, row, strict=True))
        if any(evaluate_expression(item.expression, named, context) is False for item in checks):
            raise ValueError

    return check


def run_checks(
    block: RowBlock,
    checks: tuple[Item, ...],
    engine: Engine,
    context: StatementContext,
    *,
    shown: Sequence[ColumnDefinition],
) -> None:
    """Fail each row for which a CHECK constraint is false; NULL passes.

    The message lists the values of the ``shown`` columns.
    """
    if not checks or len(block.errors) == block.count:
        return
    texts = {check.name: without_mark(check.sql) for check in block.layout.definition.checks}
    required = block.layout.definition.required_parts
    for item, rows in find_violations(block, checks, engine, context):
        for row in rows:
            if row not in block.errors and item.name in required:
                block.errors[row] = NotNullViolation(f'"{item.name}" must not be null', subject=item.name)
            elif row not in block.errors:
                values = [_value(block, column, row) for column in shown]
                block.errors[row] = CheckViolation(
                    f"Failed CONSTRAINT {item.name} CHECK ({texts.get(item.name, item.name)}) "
                    f"for values: {format_for_message(values)}",
                    subject=item.name,
                )


def find_violations(
    block: RowBlock, checks: Sequence[Item], engine: Engine, context: StatementContext
) -> Iterator[tuple[Item, list[int]]]:
    """Yield each check with the rows for which it is false. The errors of rows are added to the block."""
    arrays = {item.name: find_checked_array(block.layout.definition, item.name) for item in checks}
    of_rows = tuple(item for item in checks if not arrays[item.name])
    results = iter(evaluate(engine, of_rows, block.columns, block.count, context, block.errors))
    for item in checks:
        if arrays[item.name]:
            yield item, find_violating_elements(block, item, arrays[item.name], engine, context)
            continue
        holds = next(results)
        if holds.type == pa.bool_():  # Otherwise it is NULL throughout.
            yield item, pc.indices_nonzero(pc.fill_null(pc.invert(holds), False)).to_pylist()


def _value(block: RowBlock, column: ColumnDefinition, row: int) -> Any:
    """Return one row's SQL value of a column, or None if it is NULL or the block lacks the column."""
    array = block.columns.get(column.oid)
    return None if array is None else from_arrow(array.slice(row, 1), column.type)[0]

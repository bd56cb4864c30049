"""Turns the conditions of a scan into tests of single columns, which can be evaluated once for each distinct value.

Directories of series and dictionaries both answer conditions of this form::

    host LIKE 'db%'                               one option with one test
    host = 'a' OR (site = 2 AND rack IS NULL)     two options, of which the second has two tests
    host = 'a' OR x > y                           none, because ``x > y`` reads two columns
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.execution.rows.arrays.expressions import check_expression, compile_condition
from cratepy.execution.rows.arrays.vectors import Execution, VectorBatch, from_array
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.execution.scan.indexes.interface import ScanRequest
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.expressions import Expression, operands
from cratepy.model.plan.relations import ScanColumn
from cratepy.model.plan.walk import column_ids, conjunction
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.series.selectors import Options, SeriesCondition, ValueTest
from cratepy.types.arrow import arrow_type, is_text, stored_type

#: Rough times in nanoseconds for evaluating a condition, and for each of its values.
_EVALUATION_NS: Final = 50_000
_VALUE_NS: Final = 150

_CompiledCondition = Callable[[VectorBatch], np.ndarray]


class _ColumnCondition(msgspec.Struct, frozen=True):
    """A condition on one column."""

    column: ScanColumn
    #: Compiles the condition on first use. It returns None if only the engine can evaluate it.
    compile: Callable[[], _CompiledCondition | None]


class _SplitCondition(msgspec.Struct, frozen=True):
    """A condition of the filter that holds if all parts of one of its options do."""

    #: Its index in ``ScanProgram.conditions``.
    index: int
    options: Sequence[Sequence[_ColumnCondition]]


def list_series_conditions(request: ScanRequest, *, time_source: str | None = None) -> Sequence[SeriesCondition]:
    """Return the conditions of the filter that consist of tests of single columns.

    A caller that knows the column of time names it. It varies within a series, so building its tests would be wasted.
    """
    return request.remember(_build_conditions, time_source)


def _build_conditions(request: ScanRequest, time_source: str | None) -> Sequence[SeriesCondition]:
    conditions = []
    listed = 0
    for source, exact in request.bounds.exact.items():
        if exact.range.values:
            # `host IN ('a', 'b')` is not evaluated. Its values are looked up.
            test = ValueTest(source=source, values=exact.range.values, evaluate=lambda _: None)
            conditions.append(SeriesCondition(exact.conditions, options=((test,),)))
            listed |= exact.conditions
    if not request.context.calls_user_functions:
        execution = Execution(request.context)
        for split in request.program.analyze(_split_conditions):
            bit = 1 << split.index
            if not bit & listed and split.options[0][0].column.source != time_source:
                options = [[_make_test(request, split, part, execution) for part in parts] for parts in split.options]
                conditions.append(SeriesCondition(bit, options))
    return conditions


def list_row_filters(request: ScanRequest, indexes: Sequence[int]) -> list[Options] | None:
    """Return the conditions with these indexes as tests for directories and blocks, or None if one is not."""
    splits = request.program.analyze(_split_row_conditions)
    if request.context.calls_user_functions or not splits.keys() >= set(indexes):
        return None
    execution = Execution(request.context)
    listed = {exact.conditions: exact.range.values for exact in request.bounds.exact.values()}
    filters: list[Options] = []
    for index in indexes:
        split = splits[index]
        options = [[_make_test(request, split, part, execution) for part in parts] for parts in split.options]
        if (values := listed.get(1 << index)) and len(options) == len(options[0]) == 1:
            options = [[msgspec.structs.replace(options[0][0], values=values)]]
        filters.append(options)
    return filters


def _make_test(request: ScanRequest, split: _SplitCondition, part: _ColumnCondition, execution: Execution) -> ValueTest:
    # With the bounds of `host LIKE 'db%'`, a directory evaluates only the hosts from 'db' to 'dc'.
    bounds = request.bounds.find_range(split.index, part.column)
    is_costly = bool(request.program.costly_conditions & (1 << split.index))
    return ValueTest(
        source=part.column.source,
        evaluate=partial(_evaluate, part, execution, is_costly=is_costly),
        minimum=bounds.minimum,
        maximum=bounds.maximum,
    )


def _split_conditions(program: ScanProgram) -> list[_SplitCondition]:
    return _split_filter(program, {column.id: column for column in program.plan.columns if _may_name_series(column)})


def _split_row_conditions(program: ScanProgram) -> dict[int, _SplitCondition]:
    columns = {column.id: column for column in program.plan.columns if not column.source.startswith("_")}
    splits = _split_filter(program, columns)
    return {split.index: split for split in splits if not is_volatile(program.conditions[split.index])}


def _split_filter(program: ScanProgram, columns: Mapping[int, ScanColumn]) -> list[_SplitCondition]:
    """Return the conditions of the filter that are an OR of ANDs of conditions on single ones of these columns."""
    found = []
    for index, condition in enumerate(program.conditions):
        # `host = 'a' OR host LIKE 'b%'` reads one column, so it stays one test.
        alternatives = [condition] if len(column_ids(condition)) == 1 else operands(condition, "op_or")
        if len(alternatives) <= limits.SPLIT_DISJUNCTION_PARTS_MAX:
            options = [_split_by_column(alternative, columns) for alternative in alternatives]
            if all(options):
                found.append(_SplitCondition(index, options))
    return found


def _split_by_column(condition: Expression, columns: Mapping[int, ScanColumn]) -> list[_ColumnCondition]:
    """Return the parts of an AND by their column, or nothing unless each part reads exactly one of ``columns``."""
    parts_by_column: dict[int, list[Expression]] = {}
    for part in operands(condition, "op_and"):
        ids = list(column_ids(part))
        if len(ids) != 1 or ids[0] not in columns:
            return []
        parts_by_column.setdefault(ids[0], []).append(part)
    return [
        _ColumnCondition(columns[column_id], cache(partial(_compile, conjunction(parts))))
        for column_id, parts in parts_by_column.items()
    ]


def _may_name_series(column: ScanColumn) -> bool:
    """Return True if a directory of series can list the values of such a column."""
    if column.source.startswith("_"):
        return False
    return is_text(column.type) or column.type.is_integer or column.type.is_timestamp


def _compile(condition: Expression) -> _CompiledCondition | None:
    try:
        check_expression(condition)
        return compile_condition(condition)
    except NeedsEngine, CrateError, OverflowError:
        return None


def _evaluate(
    condition: _ColumnCondition, execution: Execution, values: pa.Array, *, is_costly: bool
) -> np.ndarray | None:
    """Return a mask of the values that satisfy a condition, or None if it cannot be evaluated for all of them.

    ``4 / site = 2`` fails for the site 0. That must not fail the statement, because only deleted rows may have it.
    """
    compiled = condition.compile()
    if compiled is None:
        return None
    if is_costly:
        leave_event_loop()
    spend_work(_EVALUATION_NS + _VALUE_NS * len(values))
    column = condition.column
    executed_type = arrow_type(column.type)
    try:
        if values.type != executed_type:
            values = cast_stored_column(values.cast(stored_type(column.type)), executed_type)
        with np.errstate(all="ignore"):
            return compiled(VectorBatch({column.id: from_array(values)}, len(values), execution))
    except NeedsEngine, CrateError, BatchTooLarge, OverflowError, pa.ArrowInvalid:
        return None

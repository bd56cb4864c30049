"""Evaluates a scan's filter on the dictionary codes of its blocks, before any value is decoded.

For a column with few distinct values, the engine evaluates the conditions once for each value of the scan's dictionary.
The result has the engine's semantics, so those conditions are removed from the filter. For other numeric columns only
the ranges from :mod:`pruning` are tested, and their conditions stay in the filter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.dictionaries import ScanDictionary, build_scan_dictionary
from cratepy.execution.scan.pre_execution import PreExecution, only_column, take_sample
from cratepy.model.plan.expressions import Call, Column, Expression, InList, Literal, conjuncts
from cratepy.model.plan.relations import ExchangeInput, Filter, Relation
from cratepy.model.plan.walk import conjunction, has_columns, subexpressions
from cratepy.storage.operations import ColumnRange
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import is_fixed_width
from cratepy.types.temporal import TICKS_PER_DAY

#: The most intervals of passing codes that are tested by comparison, which is twenty times as fast as a table lookup.
_INTERVALS_MAX: Final = 8
#: The least condition cost for which filtering here pays. If the columns fit in the cache, the engine evaluates simpler
#: conditions faster, because it uses all threads.
_COST_MIN: Final = 5
_COMPARISON_COSTS: Final = {TypeKind.TEXT: 3, TypeKind.REAL: 2, TypeKind.DOUBLE: 2}
_COMPARISONS: Final = frozenset(f"op_{symbol}" for symbol in ("=", "<>", "<", "<=", ">", ">="))
_CONNECTIVES: Final = frozenset({"op_and", "op_or", "op_not", "op_isnull"})

#: Maps a block's index to a mask of its rows that pass, or to None if all pass.
RowTest = Callable[[int], np.ndarray | None]


async def filter_by_codes(step: Filter, ranges: Sequence[ColumnRange], steps: PreExecution) -> Relation:
    """Drop rows from the scan directly below a filter by testing dictionary values, if that is worthwhile.

    Single-column conditions are evaluated once for each value in the column's dictionary, not for each row. Rows
    outside the numeric ``ranges`` are dropped too. The scan's input in ``steps`` is replaced. Return the filter without
    the conditions that were fully applied, or only its child if none remain.
    """
    leaf = step.child
    assert isinstance(leaf, ExchangeInput)
    blocks, conditions = steps.blocks(leaf.phase), conjuncts(step.predicate)
    by_column = _group_by_column(conditions, steps)
    is_costly = sum(_estimate_cost(one) for own in by_column.values() for one in own) >= _COST_MIN
    if not (is_costly or steps.is_forced or steps.is_large(leaf.phase)):
        return step
    tests: list[RowTest] = []
    sources = {column.id: column.source for column in blocks[0].columns}
    for column, own in by_column.items():
        source = sources[column.id]
        dictionary = await steps.workers.compute(
            partial(build_scan_dictionary, blocks, source, is_forced=steps.is_forced)
        )
        if (
            dictionary
            and (passing := await steps.evaluate_for_values(conjunction(own), column, dictionary.values)) is not None
        ):
            tests.append(partial(mask_by_codes, dictionary, passing.fill_null(False).to_numpy(zero_copy_only=False)))
            conditions = [one for one in conditions if not any(one is other for other in own)]
            ranges = [one for one in ranges if one.source != source]
    tests += [partial(_mask_by_range, blocks, one) for one in ranges if (one.minimum, one.maximum) != (None, None)]
    if not tests or not await apply_row_tests(leaf.phase, tests, steps):
        return step
    return Filter(leaf, conjunction(conditions)) if conditions else leaf


async def apply_row_tests(number: int, tests: Sequence[RowTest], steps: PreExecution) -> bool:
    """Reduce input ``number`` to the rows that pass all tests, and return True.

    Return False without changing it if a sample of its blocks shows that too many rows pass.
    """
    blocks = steps.blocks(number)

    def passing(block_index: int) -> BlockRows:
        flags = None
        for test in tests:
            if (more := test(block_index)) is not None:
                flags = more if flags is None else np.logical_and(flags, more, out=flags)
        return blocks[block_index] if flags is None else blocks[block_index].take(flags.nonzero()[0])

    if not steps.is_selective(
        await steps.workers.compute_each(passing, take_sample(range(len(blocks)))), take_sample(blocks)
    ):
        return False
    steps.replace_blocks(number, await steps.workers.compute_each(passing, range(len(blocks))))
    return True


def may_have_dictionary(kind: DataType) -> bool:
    """Return True if columns of this type may be stored as dictionary codes."""
    return (
        kind.is_integer
        or kind.is_timestamp
        or kind.kind in (TypeKind.TEXT, TypeKind.DATE, TypeKind.REAL, TypeKind.DOUBLE)
    )


def mask_by_codes(dictionary: ScanDictionary, passing: np.ndarray, block_index: int) -> np.ndarray | None:
    """Return a mask of one block's rows whose dictionary value passes, or None if all its dictionary values do.

    ``passing`` has a flag for each value of the scan's dictionary.
    """
    table, numbers = dictionary.remap(passing, block_index), dictionary.codes[block_index].numbers
    intervals = list(islice(_true_intervals(table.tobytes()), _INTERVALS_MAX + 1))
    if intervals == [(0, len(table))]:
        return None
    if len(intervals) > _INTERVALS_MAX:
        return table.take(numbers)
    flags = None
    for start, end in intervals:
        inside = numbers == start if end == start + 1 else numbers - numbers.dtype.type(start) <= end - start - 1
        flags = inside if flags is None else np.logical_or(flags, inside, out=flags)
    return np.zeros(len(numbers), bool) if flags is None else flags


def _true_intervals(flags: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and exclusive end of each run of true flags."""
    end, flags = 0, flags + b"\0"
    while (start := flags.find(1, end)) >= 0:
        end = flags.find(0, start)
        yield start, end


def _estimate_cost(condition: Expression) -> int:
    """Estimate the engine's cost of a condition, in nanoseconds per row beyond that of comparing integers."""
    total = 0
    for part in subexpressions(condition):
        if not isinstance(part, Call | InList) or not has_columns(part):
            continue
        if isinstance(part, Call) and part.function in _COMPARISONS:
            is_empty = any(isinstance(one, Literal) and one.value == "" for one in part.arguments)
            total += 0 if is_empty else _COMPARISON_COSTS.get(part.arguments[0].type.kind, 0)
        elif not isinstance(part, Call) or part.function not in _CONNECTIVES:
            total += _COST_MIN
    return total


def _group_by_column(conditions: Sequence[Expression], steps: PreExecution) -> dict[Column, list[Expression]]:
    """Group the deterministic single-column conditions by column, for columns that may have a dictionary."""
    found: dict[int, tuple[Column, list[Expression]]] = {}
    for condition in conditions:
        column = only_column(condition)
        if column is not None and may_have_dictionary(column.type) and steps.is_repeatable(condition):
            found.setdefault(column.id, (column, []))[1].append(condition)
    return dict(found.values())


def _mask_by_range(blocks: Sequence[BlockRows], wanted: ColumnRange, block_index: int) -> np.ndarray | None:
    """Return a mask of one block's rows that are within the range, or None if all rows should be kept.

    NULLs may pass. Only numeric bounds are tested. A block without min/max statistics is not tested: it contains NaN,
    which NumPy compares differently from the engine.
    """
    known = blocks[block_index].statistics(wanted.source)
    if known is None or not isinstance(known.minimum, int | float) or not isinstance(known.maximum, int | float):
        return None
    low = wanted.minimum if isinstance(wanted.minimum, int | float) and wanted.minimum > known.minimum else None
    high = wanted.maximum if isinstance(wanted.maximum, int | float) and wanted.maximum < known.maximum else None
    if (low is None and high is None) or not is_fixed_width((column := blocks[block_index].column(wanted.source)).type):
        return None
    width, is_float = column.type.byte_width, pa.types.is_floating(column.type)
    values = np.frombuffer(
        column.buffers()[1], f"{'f' if is_float else 'i'}{width}", len(column), column.offset * width
    )

    def bound(value: float) -> float:
        return value / TICKS_PER_DAY if pa.types.is_date32(column.type) else np.float64(value) if is_float else value

    if low is None or high is None:
        flags: np.ndarray = values <= bound(high) if high is not None else values >= bound(low or 0)
        return flags
    return (values >= bound(low)) & (values <= bound(high))

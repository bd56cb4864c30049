"""Aggregates a large scan block by block, if it is grouped by time buckets and by columns with few values.

::

  SELECT date_trunc('hour', ts), host, avg(load) FROM metrics WHERE ts >= … GROUP BY 1, 2

The engine hashes and compares every row's keys. Within one block, the bucket's number and the dictionary code give a
row's group by arithmetic. The few groups of each block are merged afterwards.

The groups of a whole block are kept in the column cache. A dashboard that repeats its query for a moving time range
therefore reads only the blocks at both ends of that range.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.batches import array_bytes, batch_of
from cratepy.execution.rows.array_executor import needs_engine
from cratepy.execution.rows.arrays.aggregates import find_reduction
from cratepy.execution.rows.arrays.groups import (
    Groups,
    KeyCodes,
    compile_buckets,
    drop_empty_groups,
    encode_key,
    group_rows,
)
from cratepy.execution.rows.arrays.vectors import NUMBER_KINDS, WHOLE_KINDS, Vector, from_array, to_array
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.limits import MIB
from cratepy.model.plan.expressions import Aggregate, Column, Expression
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Filter, Item, Relation, output_columns
from cratepy.model.plan.walk import expression_key, substitute
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.plan_analysis.time_buckets import as_time_bucket
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.types.arrow import arrow_schema, arrow_type
from cratepy.types.data_types import BIGINT, DOUBLE, DataType, TypeKind

#: A scan is aggregated block by block, on one thread, if its blocks have at most this many keys and aggregated values.
BLOCK_GROUPS_VALUES_MAX: Final = 16_777_216
#: The groups of all those blocks together. With more, the engine aggregates the scan.
BLOCK_GROUPS_MAX: Final = 65_536
#: The memory of those groups. A quarter of it is the limit for one block's column of strings that serve as a key.
BLOCK_GROUPS_BYTES_MAX: Final = 8 * MIB
#: The kinds of keys, whose values are equal if their bytes are.
_GROUPED_KINDS: Final = WHOLE_KINDS | {TypeKind.TEXT, TypeKind.BOOLEAN}
#: The memory of an Arrow array as a Python object, beyond its buffers.
_ARRAY_BYTES: Final = 512
#: The group numbers of a whole block are computed and cached if this share of its rows is selected.
_NARROWED_SHARE_MIN: Final = 1 / 4
#: The fixed cost of a block, as a number of rows.
_BLOCK_COST_ROWS: Final = 8_192


async def group_by_blocks(step: Aggregation, steps: PreExecution) -> Relation | Declined | None:
    """Return a leaf with the groups of an aggregation that reads a scan directly."""
    leaf = step.child.child if isinstance(step.child, Filter) else step.child
    if not step.keys or not isinstance(leaf, ExchangeInput) or not (blocks := steps.blocks(leaf.phase)):
        return None
    if leaf is not step.child or needs_engine(steps.context):
        return Declined("the engine has to filter the rows or to spill the groups")
    if not pays(steps.context, len(step.keys) > 1 or not isinstance(step.keys[0].expression, Column)):
        return Declined("the engine groups by a single column as fast")
    if reason := find_obstacle(step, blocks):
        return Declined(reason)
    if (groups := await steps.workers.compute(group_blocks, step, blocks)) is None:
        return Declined("the blocks have too many groups, or values that need the engine")
    return steps.add_batches(output_columns(step), [groups])


def find_obstacle(step: Aggregation, blocks: Sequence[BlockRows]) -> str:
    """Return why :func:`group_blocks` cannot compute the aggregation, or an empty string if it can."""
    # The virtual columns of a block, such as its row numbers, may differ from one statement to the next.
    is_stored = not any(column.source.startswith("_") for column in blocks[0].columns)
    if not is_stored or not all(_is_plain_key(item.expression) for item in step.keys):
        return "a key is neither a stored column nor a time bucket of one length"
    if not all(map(_is_plain_aggregate, _list_aggregates(step))):
        return "an aggregate is not the count, min, max, sum or avg of a column"
    rows = sum([max(_weigh_rows(block), _BLOCK_COST_ROWS) for block in blocks])
    is_small = rows * (len(step.keys) + len(step.aggregates)) <= BLOCK_GROUPS_VALUES_MAX
    return "" if is_small else "the scan is too large to be grouped on one thread"


def _weigh_rows(block: BlockRows) -> int:
    """Return the rows that grouping a block counts as.

    Reading some rows of a block may decode all of them. A range of time takes some from every block of a sorted run,
    and the engine would decode those too.
    """
    return block.block.row_count if block.block.long_run is None else block.row_count


def group_blocks(step: Aggregation, blocks: Sequence[BlockRows]) -> pa.RecordBatch | None:
    """Return the result of the aggregation, or None if the blocks have too many groups or values that need the engine.

    Call it on a worker thread.
    """
    total, name = row_count(blocks), _describe((*step.keys, *step.aggregates), blocks[0])
    parts: list[list[pa.Array]] = []
    found = rows = size = 0
    try:
        for block in sorted(blocks, key=lambda block: -block.row_count):
            if block.positions is None:
                source = block.columns[0].source
                parts.append(block.block.compute_cached(source, name, partial(_group_block, step, block)))
            else:
                parts.append(_group_block(step, block)[0])
            found, rows = found + len(parts[-1][0]), rows + block.row_count
            size += sum(map(array_bytes, parts[-1]))
            if found * total > BLOCK_GROUPS_MAX * rows or size > BLOCK_GROUPS_BYTES_MAX:
                return None  # At this rate there would be too many groups, or their keys are too long.
        return _merge(step, [pa.concat_arrays(column) for column in zip(*parts, strict=True)], found)
    except NeedsEngine:
        return None


def _describe(items: Sequence[Item], block: BlockRows) -> bytes:
    """Return a name that is the same for all statements that compute the same items from a block."""
    stored = {column.id: Column(0, column.source, column.type) for column in block.columns}
    return b"".join([expression_key(substitute(item.expression, stored)) for item in items])


def _group_block(step: Aggregation, block: BlockRows) -> tuple[list[pa.Array], int]:
    """Return the keys and the partial results of the groups of one block, and the memory that they take."""
    groups, keys = _narrow_groups(step, block) or _find_groups(step, block)
    with np.errstate(all="ignore"):
        columns = [
            *keys,
            *(part for aggregate in _list_aggregates(step) for part in _aggregate(aggregate, block, groups)),
        ]
    return columns, sum(column.get_total_buffer_size() + _ARRAY_BYTES for column in columns)


def _find_groups(step: Aggregation, block: BlockRows) -> tuple[Groups, list[pa.Array]]:
    """Return the groups of a block's rows, and their keys."""
    return _group_by_codes(step, [_encode_key(item.expression, block) for item in step.keys], block.row_count)


def _group_by_codes(step: Aggregation, codes: Sequence[KeyCodes], rows: int) -> tuple[Groups, list[pa.Array]]:
    groups, keys = group_rows(codes, rows)
    return groups, [to_array(key, arrow_type(item.expression.type)) for key, item in zip(keys, step.keys, strict=True)]


def _narrow_groups(step: Aggregation, block: BlockRows) -> tuple[Groups, list[pa.Array]] | None:
    """Return the groups of many selected rows of a block that is sorted by series, or None for any other rows.

    A range of time takes some rows of each series. Their cached group numbers are faster to pick than their keys.
    """
    whole = BlockRows(block.block, block.columns, block.schema, block.number)
    if block.positions is None or block.row_count < _NARROWED_SHARE_MIN * whole.row_count:
        return None
    if not any(block.has_series_of(column.source) for column in block.columns):
        return None
    name = b"numbers " + _describe(step.keys, block)
    if (
        found := block.block.compute_cached(block.columns[0].source, name, partial(_number_groups, step, whole))
    ) is None:
        return None
    numbers, keys = found
    groups, used = drop_empty_groups(numbers.take(block.positions).astype(np.intp), len(keys[0]))
    return groups, [take_rows(key, used) for key in keys]


def _number_groups(step: Aggregation, block: BlockRows) -> tuple[tuple[np.ndarray, list[pa.Array]] | None, int]:
    """Return the group number of each row of a block and the keys of the groups, and the memory that they take."""
    try:
        groups, keys = _find_groups(step, block)
    except NeedsEngine:
        return None, _ARRAY_BYTES  # The rows that cause this may not be among the selected ones.
    numbers: np.ndarray = groups.numbers.astype(np.uint16)
    return (numbers, keys), numbers.nbytes + sum(key.get_total_buffer_size() + _ARRAY_BYTES for key in keys)


def _list_aggregates(step: Aggregation) -> list[Aggregate]:
    found = [item.expression for item in step.aggregates if isinstance(item.expression, Aggregate)]
    assert len(found) == len(step.aggregates)
    return found


def _is_plain_aggregate(aggregate: Aggregate) -> bool:
    """Return True for a count, or the min, max, sum or avg of a column of numbers, without modifiers."""
    match aggregate:
        case Aggregate("count", () | (Column(),) as arguments, is_distinct=False, filter=None, order_by=()):
            return find_reduction("count", [argument.type for argument in arguments], BIGINT) is not None
        case Aggregate(function, (Column(type=kind),), is_distinct=False, filter=None, order_by=()):
            if function in ("min", "max"):
                return kind.kind in NUMBER_KINDS and kind.kind == aggregate.type.kind
            return (
                function in ("sum", "avg")
                and (kind.is_integer or kind == DOUBLE)
                and aggregate.type in (BIGINT, DOUBLE)
            )
    return False


def _is_plain_key(key: Expression) -> bool:
    """Return True for a column of a type that is grouped by equal bytes, and for time buckets of one length."""
    if isinstance(key, Column):
        return key.type.kind in _GROUPED_KINDS
    return (bucket := as_time_bucket(key)) is not None and bucket.regular_ticks is not None


def _encode_key(key: Expression, block: BlockRows) -> KeyCodes:
    """Return the codes of a plain key for the rows of a block.

    Raise NeedsEngine if its time buckets have none, or if its strings may take too much memory to be copied.
    """
    if isinstance(key, Column):
        source = block.source_of(key.id)
        if key.type.kind == TypeKind.TEXT:
            chunk = block.statistics(source)
            if chunk is None or max(chunk.size, chunk.raw_size) > BLOCK_GROUPS_BYTES_MAX // 4:
                raise NeedsEngine
        if (stored := block.codes(source)) is None:
            return encode_key(from_array(block.column(source)))
        values = (
            stored.with_numbers(np.arange(stored.count)).decode() if stored.dictionary is None else stored.dictionary
        )
        return KeyCodes(stored.numbers, from_array(values))
    bucket = as_time_bucket(key)
    assert bucket is not None
    encode, times = compile_buckets(bucket), block.column(block.source_of(bucket.column.id))
    if encode is None or (codes := encode(from_array(times))) is None:
        raise NeedsEngine
    return codes


def _list_steps(aggregate: Aggregate) -> list[tuple[str, str, DataType]]:
    """Return the partial results of an aggregate: the function for a block, the one that merges, and their type."""
    count, total = ("count", "sum", BIGINT), ("sum", "sum", aggregate.type)
    steps = {"count": [count], "sum": [total], "avg": [total, count]}
    return steps.get(aggregate.function) or [(aggregate.function, aggregate.function, aggregate.type)]


def _aggregate(aggregate: Aggregate, block: BlockRows, groups: Groups) -> list[pa.Array]:
    """Return the partial results of an aggregate for the groups of one block."""
    columns = (
        block.column(block.source_of(argument.id)) for argument in aggregate.arguments if isinstance(argument, Column)
    )
    arguments, types = [from_array(column) for column in columns], [argument.type for argument in aggregate.arguments]
    if aggregate.function == "avg" and types != [DOUBLE]:
        arguments, types = [Vector(arguments[0].values.astype(np.float64), arguments[0].is_valid)], [DOUBLE]
    steps = _list_steps(aggregate)
    return [to_array(_reduce(name, arguments, types, kind, groups), arrow_type(kind)) for name, _, kind in steps]


def _reduce(
    name: str, arguments: Sequence[Vector], types: Sequence[DataType], result: DataType, groups: Groups
) -> Vector:
    """Compute an aggregate of at most one argument for each group."""
    if arguments and arguments[0].is_valid is not None:
        (rows,) = arguments[0].is_valid.nonzero()
        arguments, groups = [arguments[0].take(rows)], groups.take(rows)
    reduce = find_reduction(name, types, result)
    assert reduce is not None
    return reduce(groups, *arguments)


def _merge(step: Aggregation, columns: Sequence[pa.Array], rows: int) -> pa.RecordBatch:
    """Merge the groups of all blocks. ``columns`` are their keys, followed by the aggregates' partial results."""
    vectors = [from_array(column) for column in columns]
    groups, arrays = _group_by_codes(step, [encode_key(key) for key in vectors[: len(step.keys)]], rows)
    partial_results = iter(vectors[len(step.keys) :])
    for aggregate in _list_aggregates(step):
        with np.errstate(all="ignore"):
            total, *counts = (
                _reduce(how, [next(partial_results)], [kind], kind, groups) for _, how, kind in _list_steps(aggregate)
            )
            total = Vector(total.values / counts[0].values, total.is_valid) if counts else total
        arrays.append(to_array(total, arrow_type(aggregate.type)))
    return batch_of(arrow_schema(output_columns(step)), arrays, len(groups.sizes))

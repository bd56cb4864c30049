"""Chooses a fragment's parallelism and batch length.

A *partition* here is one of DataFusion's parallel streams. With four threads, a fragment usually gets four, or eight if
it has a join. If it runs out of memory, it is run again in another ``ExecutionMode``, with a single partition. Start at
``choose_session_config``.

The parallel attempt has a pool that cannot spill, because DataFusion 55 can hang when a repartitioning spills from two
inputs at once (apache/datafusion issue 24883). The engine uses sort-merge joins only with several partitions, so that
attempt has two. A merge join of strings needs a pool of about 64 MiB.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import batch_bytes, widest_row_bytes
from cratepy.execution.engine.batch_sizes import NARROWEST_BATCH_ROWS, WIDE_ROW_BYTES, limit_batch_rows
from cratepy.execution.engine.inputs import EngineInput, FragmentInput, ParquetFiles, streamed_row_bytes, unread_bytes
from cratepy.execution.engine.large_keys import groups_large_columns, has_only_small_keys, list_distinct_keys
from cratepy.execution.engine.search.searched_shapes import find_unrepeated_shapes
from cratepy.execution.engine.sessions import ExecutionMode, SessionOptions
from cratepy.execution.lazy_batches import chain_batches
from cratepy.model.plan.expressions import Call, Literal
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Join,
    Project,
    ProjectSet,
    Relation,
    SetOperation,
    WindowCalculation,
)
from cratepy.model.plan.walk import has_columns, operators, subexpressions
from cratepy.types.data_types import TypeKind
from cratepy.types.value_sizes import has_variable_size

#: Inputs with fewer rows run in one partition, because starting threads would cost more than it saves.
ONE_PARTITION_ROWS_MAX: Final = 16_384
BATCH_ROWS: Final = 8_192
#: Longer batches wake threads less often, and each batch of a streamed input takes the GIL.
LONG_BATCH_ROWS: Final = 32_768
#: A built-in function of the engine cannot be cancelled within a batch. These take 5 to 15 ns for each character.
SLOW_FUNCTION_BATCH_ROWS: Final = {"translate": 1_024, "reverse": 4_096}
NARROW_BATCH_ROWS: Final = {ExecutionMode.NARROW: 128, ExecutionMode.NARROWEST: NARROWEST_BATCH_ROWS}
#: Partitions per thread for a fragment with a join. The task that built a hash table wakes the tasks waiting for it,
#: and the last of them is queued on the same thread (tokio's LIFO slot, which other threads cannot steal from). With
#: one partition per thread, one thread would idle.
_JOIN_PARTITIONS: Final = 2
#: More groups than this are spread over more hash tables than there are threads, because small tables stay in the CPU
#: cache.
_CACHED_GROUPS_MAX: Final = 131_072
_GROUP_PARTITIONS: Final = 8
#: Groups count as small if they have at most this many rows on average.
_SMALL_GROUP_ROWS: Final = 4
#: Spilling operators hold many batches at once, so batches must be short if the pool is small.
_POOL_BYTES_PER_ROW: Final = 16 * limits.KIB
#: Up to this many rows, one thread builds a join's hash table for all threads.
_SHARED_BUILD_ROWS_MAX: Final = 2_000_000
#: A string view or a decimal, or a number and one intermediate result.
_VALUE_BYTES: Final = 16
#: The engine counts keys that are lists once, but holds them this many times while it returns or spills their groups.
_LIST_KEY_COPIES: Final = 3
#: The pool holds this many batches of large keys. A merge of their spill files reserves 32 at once, and the allocator
#: keeps up to a hundred freed ones for each thread, outside the pool.
_LARGE_KEY_BATCHES: Final = 512
#: An input that is smaller than the pool divided by this is harmless even in one batch.
_SMALL_INPUT_FRACTION: Final = 32


def choose_session_config(
    relation: Relation,
    inputs: Sequence[EngineInput],
    mode: ExecutionMode,
    *,
    threads: int,
    batch_rows_max: int,
    memory_bytes: int,
    has_own_pool: bool,
    keeps_order: bool = False,
) -> SessionOptions:
    """Choose the session configuration for a fragment: partitions, batch length, and join and grouping options.

    ``batch_rows_max`` is the most rows that its kernels and joins may receive at once. ``keeps_order`` asks for one
    partition, in which no row overtakes another.
    """
    nodes, is_parallel = list(operators(relation)), mode is ExecutionMode.PARALLEL
    is_divided = is_parallel and not keeps_order
    has_enough_memory = memory_bytes >= limits.ENGINE_MEMORY_BYTES
    batch_rows = min(
        batch_rows_max,
        LONG_BATCH_ROWS if is_parallel and has_enough_memory else NARROW_BATCH_ROWS.get(mode, BATCH_ROWS),
    )
    batch_rows = limit_batch_rows(batch_rows, max(map(streamed_row_bytes, inputs), default=0))
    key_types = [key.type for node in nodes for key in list_distinct_keys(node)]
    if any(map(has_variable_size, key_types)) and (row_bytes := _find_large_wide_rows(inputs, memory_bytes)):
        has_list_keys = any(key.kind in (TypeKind.ARRAY, TypeKind.FLOAT_VECTOR) for key in key_types)
        has_long_lists = has_list_keys and not has_only_small_keys(nodes, inputs)
        if has_long_lists and not has_own_pool:
            memory_bytes, has_own_pool = memory_bytes // _LIST_KEY_COPIES, True
        if has_long_lists or groups_large_columns(nodes, inputs, memory_bytes):
            batch_rows = min(batch_rows, max(1, memory_bytes // (_LARGE_KEY_BATCHES * row_bytes)))
    if not is_parallel:
        batch_rows = min(batch_rows, max(NARROW_BATCH_ROWS[ExecutionMode.NARROW], memory_bytes // _POOL_BYTES_PER_ROW))
    scan_partitions = threads * (_JOIN_PARTITIONS if has_join(relation) else 1) if is_divided else 1
    join_sizes = [node.likely_rows for node in nodes if isinstance(node, Join)]
    # After running out of memory, the planner's estimates are suspect. Let the engine choose from the actual row
    # counts.
    trusts_estimates = bool(join_sizes) and is_parallel and all(join_sizes)
    largest = max((source.row_count for source in inputs), default=0)
    groups = min(largest, max((node.likely_rows for node in nodes if isinstance(node, Aggregation)), default=0))
    is_spread = is_divided and memory_bytes >= limits.HEAVY_FRAGMENT_BYTES and groups > _CACHED_GROUPS_MAX
    return SessionOptions(
        max(scan_partitions, _GROUP_PARTITIONS) if is_spread else scan_partitions,
        batch_rows,
        mode,
        any(isinstance(node, SetOperation) for node in nodes),
        has_small_builds=trusts_estimates and all(min(rows) <= _SHARED_BUILD_ROWS_MAX for rows in join_sizes if rows),
        has_chosen_sides=trusts_estimates,
        has_long_probes=trusts_estimates and has_enough_memory and largest > _SHARED_BUILD_ROWS_MAX,
        memory_bytes=memory_bytes if has_own_pool else 0,
        has_small_groups=is_spread and groups * _SMALL_GROUP_ROWS >= largest,
        scan_partitions=scan_partitions,
        repartitions_inputs=not is_parallel or any(map(_may_multiply_rows, nodes)) or not all(map(_is_batches, inputs)),
    )


def repeated_row_bytes(relation: Relation, inputs: Sequence[EngineInput]) -> int:
    """Estimate the sum of the inputs' row sizes, or return 0 if no operator may repeat a row.

    Joins, set-returning calls and windows may repeat rows. A small input counts with its widest row, a large one with
    an average row, and one with only fixed-size columns as 0.
    """
    if not any(isinstance(node, Join | ProjectSet | WindowCalculation) for node in operators(relation)):
        return 0
    return input_row_bytes(inputs, find_unrepeated_shapes(relation))


def input_row_bytes(inputs: Sequence[EngineInput], ignored: frozenset[int] = frozenset()) -> int:
    """Estimate the sum of the row sizes of those inputs that have strings or lists, without the ``ignored`` columns."""
    return sum(_row_bytes(given, ignored) for given in inputs if isinstance(given, FragmentInput))


def computed_row_bytes(relation: Relation) -> int:
    """Estimate the bytes per row of the longest select list or list of aggregates, which is computed all at once."""
    counts = (
        len(node.items if isinstance(node, Project) else node.aggregates)
        for node in operators(relation)
        if isinstance(node, Project | Aggregation)
    )
    return _VALUE_BYTES * max(counts, default=0)


def limit_slow_batch_rows(call: Call) -> int:
    """Return the most rows that a built-in function of the engine may get at once, so that it can be stopped soon.

    The sizes of stored values are allowed for elsewhere. ``repeat(t, 1000)`` counts as a thousand short values.
    """
    if call.function not in SLOW_FUNCTION_BATCH_ROWS:
        return LONG_BATCH_ROWS
    row_bytes = 0
    for part in subexpressions(call):
        match part:
            case Call("repeat", (text, Literal(int(count)))) if has_columns(text):
                row_bytes += count * _VALUE_BYTES
    return limit_batch_rows(SLOW_FUNCTION_BATCH_ROWS[call.function], row_bytes)


def _find_large_wide_rows(inputs: Sequence[EngineInput], memory_bytes: int) -> int:
    """Return the largest row size among the inputs that are both large and wide, or 0 if there is none.

    The size of rows in memory is estimated from their first batch.
    """
    widest = 0
    for given in inputs:
        if isinstance(given, FragmentInput):
            row_bytes = max(_sample_row_bytes(chain_batches(given.partitions)), streamed_row_bytes(given))
            if row_bytes >= WIDE_ROW_BYTES and row_bytes * given.row_count >= memory_bytes // _SMALL_INPUT_FRACTION:
                widest = max(widest, row_bytes)
    return widest


def _sample_row_bytes(batches: Iterable[pa.RecordBatch]) -> int:
    """Return the average size of a row in the first batch, or 0 if there is no batch."""
    return next((batch_bytes(batch) // batch.num_rows for batch in batches), 0)


def _row_bytes(given: FragmentInput, ignored: frozenset[int]) -> int:
    """Estimate a row's size in bytes: the widest row of a small input, or an average row of a large one.

    Return 0 if all columns have a fixed size.
    """
    if not any(has_variable_size(column.type) for column in given.columns):
        return 0
    rows = given.row_count
    batches: Iterator[pa.RecordBatch] = iter(chain_batches(given.partitions))
    if ignored:
        kept = [index for index, column in enumerate(given.columns) if column.id not in ignored]
        batches = (batch.select(kept) for batch in batches if kept)
    if rows <= limits.EAGER_SCAN_ROWS_MAX:
        held = max(map(widest_row_bytes, batches), default=0)
    else:
        held = _sample_row_bytes(batches)
    return max(held, unread_bytes(given) // max(rows, 1))


def has_join(relation: Relation) -> bool:
    """Return True if the engine will run a join for the relation, which it also does for INTERSECT and EXCEPT."""
    return any(
        isinstance(node, Join | Apply) or (isinstance(node, SetOperation) and node.kind in ("intersect", "except"))
        for node in operators(relation)
    )


def _may_multiply_rows(operator: Relation) -> bool:
    """Return True if the operator can multiply rows, so that an input too small to parallelize may still cause much
    work.
    """
    return isinstance(operator, ProjectSet) or (isinstance(operator, Join) and not operator.follows_key)


def _is_batches(given: EngineInput) -> bool:
    """Return True if we feed the input to the engine as batches, as opposed to a series or Parquet files that it reads
    itself.
    """
    return isinstance(given, FragmentInput) and not isinstance(given.files, ParquetFiles)

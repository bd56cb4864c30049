"""Runs an aggregation whose groups do not fit in memory: hash-partitions its input into files and aggregates each file
separately.

The engine's own spilling sorts the groups and merges the sorted runs on one thread, which takes several times as long.
It is used only for a partition that still has too many groups. (Partitioning as in the GRACE join: Kitsuregawa, Tanaka
and Moto-oka, 1983.)

For ``GROUP BY user_id``, all rows of a user land in the same one of 32 files, so the groups of each file are final.
Start at ``SpilledGroups.replace_aggregation``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.operator_metrics import PROFILED_DATA_FRAMES
from cratepy.execution.engine.partitioning import Partitioning, Parts, take_rows
from cratepy.execution.lazy_batches import chain_batches
from cratepy.execution.scan.programs import leaves
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    Relation,
    Sort,
    TableFunction,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import has_subquery_or_recursion, identity_items, operators, referenced_column_ids
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.data_types import BIGINT, IDENTICAL_KINDS, TypeKind

#: The spill files of an aggregation that does not fit in the pool, and the bytes of rows partitioned into them at a
#: time.
GROUP_PARTS: Final = 32
GROUP_CHUNK_BYTES: Final = 16 * limits.MIB

_STRING_KINDS: Final = frozenset({TypeKind.TEXT, TypeKind.IP})
#: The memory that the engine may need to group a byte of rows.
_MEMORY_PER_ROW_BYTE: Final = 16
#: Smaller partitions are aggregated together, up to this size. The engine's hash table then still fits in the cache.
_MERGED_PARTITION_BYTES: Final = 2 * limits.MIB


def find_spillable_aggregation(relation: Relation) -> Aggregation | None:
    """Return an aggregation that can be computed partition by partition and has no other such one below it.

    It must have a hashable grouping key, and no operator below it that may multiply rows. Return None if there is none,
    or if the relation contains a subquery or recursion.
    """
    if has_subquery_or_recursion(relation):
        return None
    found = [
        node
        for node in operators(relation)
        if isinstance(node, Aggregation) and _hashed_keys(node) and not any(map(_may_multiply_rows, operators(node)))
    ]
    return found[-1] if found else None


class SpilledGroups:
    """Computes one phase's aggregation through spill files.

    ``new_buffer(n)`` creates a buffer that keeps up to n bytes in memory and lives as long as the phase.
    """

    def __init__(
        self, context: StatementContext, *, engine: Engine, workers: Workers, new_buffer: Callable[[int], BatchBuffer]
    ) -> None:
        self._context, self._engine, self._workers, self._new_buffer = context, engine, workers, new_buffer
        self._chunk_bytes = min(GROUP_CHUNK_BYTES, engine.held_bytes_max(context) // 4)

    async def replace_aggregation(
        self, grouping: Aggregation, relation: Relation, inputs: Sequence[FragmentInput]
    ) -> tuple[Relation, list[FragmentInput]]:
        """Compute ``grouping`` partition by partition.

        Return the fragment and its inputs, with the result as an input in its place.
        """
        first = _inputs_before(relation, grouping)
        end = first + len(leaves(grouping))
        replaced, step = _plan_per_partition(relation, grouping, self._context)
        rows = _aggregation_input(grouping)
        columns = output_columns(rows)
        keys = identity_items(output_columns(grouping)[: len(grouping.keys)])
        step = _replace_operator(
            step,
            grouping,
            Aggregation(ExchangeInput(0, columns), keys, grouping.aggregates, likely_rows=grouping.likely_rows),
        )
        groups = self._new_buffer(self._chunk_bytes)
        async with self._engine.partitioning_lane.hold():
            partitions = await self._partition_to_disk(rows, inputs[first:end], _hashed_keys(grouping))
            # EXPLAIN ANALYZE would repeat itself for each partition.
            token = PROFILED_DATA_FRAMES.set(None)
            try:
                await self._aggregate_partitions(step, columns, partitions, groups)
            finally:
                PROFILED_DATA_FRAMES.reset(token)
        given = await groups.as_input(output_columns(replaced))
        return _replace_operator(relation, replaced, ExchangeInput(0, given.columns)), [
            *inputs[:first],
            given,
            *inputs[end:],
        ]

    async def _partition_to_disk(
        self, rows: Relation, inputs: Sequence[FragmentInput], keys: tuple[int, ...]
    ) -> list[BatchBuffer]:
        """Run ``rows`` and write its output to spill files by the hash of ``keys``. Return the non-empty partitions."""
        partitions = [self._new_buffer(0) for _ in range(GROUP_PARTS)]
        held: list[pa.RecordBatch] = []
        size = 0
        has_strings = any(column.type.kind in _STRING_KINDS for column in output_columns(rows) if column.id in keys)
        partitioning = Partitioning(keys, GROUP_PARTS, by_engine=has_strings, route=_sort_by_partition)
        async with self._engine.open(rows, inputs, self._context, partitioning=partitioning) as stream:
            while True:
                if item := await stream.receive():
                    held.append(item[1])
                    size += batch_bytes(item[1])
                if held and (item is None or size >= self._chunk_bytes):
                    for partition, batch in zip(
                        partitions, await self._workers.compute(_collect_partitions, held), strict=True
                    ):
                        if batch.num_rows:
                            await partition.add(batch)
                    held, size = [], 0
                    if sum(partition.file_bytes for partition in partitions) > limits.EXCHANGE_FILE_BYTES_MAX:
                        raise CircuitBreaking(
                            "[groups] Data too large: their rows would need more than the limit of "
                            f"[{limits.EXCHANGE_FILE_BYTES_MAX}b] on disk (they do not fit the memory: "
                            "see the setting memory.limit)"
                        )
                if item is None:
                    return [partition for partition in partitions if partition.file_bytes]

    async def _aggregate_partitions(
        self, step: Relation, columns: tuple[OutputColumn, ...], partitions: Sequence[BatchBuffer], groups: BatchBuffer
    ) -> None:
        """Aggregate the partitions, append the results to ``groups``, and close the partitions.

        If they fit in memory side by side, each thread takes whole partitions. The engine then neither repartitions
        their rows nor aggregates them twice.
        """
        threads = self._workers.compute_threads
        fitting_bytes = self._engine.memory_limit(self._context) // (threads * _MEMORY_PER_ROW_BYTE)
        # "Serial" describes each call of the engine. Several such calls then run side by side.
        is_serial = all(partition.file_bytes <= fitting_bytes for partition in partitions)
        tasks = iter(_merge_small_partitions(partitions, min(fitting_bytes, _MERGED_PARTITION_BYTES)))
        adding = trio.Lock()

        async def aggregate(_: int) -> None:
            for merged in tasks:
                batches = chain_batches([await partition.batches() for partition in merged])
                given = FragmentInput(columns, [batches], is_streamed=not is_serial)
                async with self._engine.open(step, [given], self._context, is_serial=is_serial) as stream:
                    while item := await stream.receive():
                        # Without compaction the batch would retain the strings of all groups in its partition.
                        batch = await self._workers.compute(compact, item[1])
                        async with adding:
                            await groups.add(batch)
                for partition in merged:
                    partition.close()

        await run_concurrently(range(threads if is_serial else 1), aggregate)


def _merge_small_partitions(partitions: Sequence[BatchBuffer], bytes_max: int) -> list[list[BatchBuffer]]:
    """Return the partitions in lists of at most ``bytes_max`` bytes each. A larger partition is alone in its list."""
    merged: list[list[BatchBuffer]] = []
    size = 0
    for partition in partitions:
        if not merged or size + partition.file_bytes > bytes_max:
            merged.append([])
            size = 0
        merged[-1].append(partition)
        size += partition.file_bytes
    return merged


def _may_multiply_rows(operator: Relation) -> bool:
    """Return True if the operator may output far more rows than it reads.

    The disk would have to hold them all, however few groups they form.
    """
    if isinstance(operator, Join):
        return not operator.follows_key and operator.kind not in ("semi", "anti")
    return isinstance(operator, ProjectSet | TableFunction)


def _hashed_keys(grouping: Aggregation) -> tuple[int, ...]:
    """Return the ids of the grouping keys that can be hashed for partitioning.

    Any subset of the keys keeps each group together.
    """
    return tuple(key.id for key in grouping.keys if key.expression.type.kind in IDENTICAL_KINDS)


def _aggregation_input(grouping: Aggregation) -> Project:
    """Return the aggregation's input, projected to its keys and the columns that it aggregates."""
    named = referenced_column_ids(Aggregation(ExchangeInput(0, ()), (), grouping.aggregates)) - {
        key.id for key in grouping.keys
    }
    return Project(
        grouping.child,
        (*grouping.keys, *identity_items(tuple(c for c in output_columns(grouping.child) if c.id in named))),
    )


def _plan_per_partition(
    relation: Relation, grouping: Aggregation, context: StatementContext
) -> tuple[Relation, Relation]:
    """Return the operator to replace with buffered rows, and the plan that computes those rows for one partition.

    That plan includes the filters and projections above the aggregation, and a top-k if one follows.
    """
    parents = {id(child): node for node in operators(relation) for child in children(node)}
    top: Relation = grouping
    while isinstance(above := parents.get(id(top)), Filter | Project) and output_columns(above):
        top = above
    limit = parents.get(id(above))
    if isinstance(above, Sort) and isinstance(limit, Limit):
        count = limit_end(limit, context)
        if count is not None and 0 <= count <= limits.TOP_ROWS_MAX:
            return top, Limit(above, Literal(count, BIGINT))
    return top, top


def _inputs_before(relation: Relation, wanted: Relation) -> int:
    """Return the number of input leaves to the left of the operator ``wanted``."""
    found = list(operators(relation))
    index = next(index for index, node in enumerate(found) if node is wanted)
    return sum(len(leaves(node)) for node in found[:index] if not children(node))


def _replace_operator(relation: Relation, old: Relation, new: Relation) -> Relation:
    """Return the relation with the operator ``old`` replaced by ``new``."""
    return (
        new
        if relation is old
        else with_children(relation, [_replace_operator(child, old, new) for child in children(relation)])
    )


def _sort_by_partition(batch: pa.RecordBatch, hashes: np.ndarray) -> Parts:
    """Sort a batch by partition while it is in the processor's cache, and append the partition numbers as a column.

    The numbers come from the low bits of the hashes, because an exchange has chosen the node by the high bits.
    """
    numbers = (hashes % np.uint32(GROUP_PARTS)).astype(np.uint8)
    order = numbers.argsort(kind="stable")
    return [(0, take_rows(batch, order).append_column("partition", pa.array(numbers.take(order))))]


def _collect_partitions(batches: Sequence[pa.RecordBatch]) -> list[pa.RecordBatch]:
    """Return one batch for each partition, given batches from `_sort_by_partition`."""
    slices: list[list[pa.RecordBatch]] = [[] for _ in range(GROUP_PARTS)]
    for batch in batches:
        rows, numbers = batch.drop_columns("partition"), batch.column("partition").to_numpy()
        ends = numbers.searchsorted(np.arange(GROUP_PARTS, dtype=np.uint8), side="right").tolist()
        for group_slices, start, end in zip(slices, [0, *ends[:-1]], ends, strict=True):
            group_slices.append(rows.slice(start, end - start))
    return [compact(pa.concat_batches(group_slices)) for group_slices in slices]

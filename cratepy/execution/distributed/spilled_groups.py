"""Groups that do not fit the memory: their rows go into files by the hash of the keys, and each file is grouped by itself.

The engine's own way is to sort its groups and merge the runs, on one thread, which takes several times as long. That is left for a file
that still has too many groups. (Partitioning as in the GRACE join: Kitsuregawa, Tanaka and Moto-oka, 1983.)
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.access.sources import leaves
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.cpu import Workers
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.measures import FRAMES
from cratepy.execution.engine.partitioning import Partitioning, taken
from cratepy.execution.engine.trees import has_repeated_part, limit_end, named_columns, nodes, passing
from cratepy.model.expressions import Literal
from cratepy.model.plan import StatementContext
from cratepy.model.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Project,
    ProjectSet,
    Relation,
    Sort,
    TableFunction,
    children,
    output_columns,
    with_children,
)
from cratepy.model.types import BIGINT, IDENTICAL_KINDS


def spillable_grouping(relation: Relation) -> Aggregation | None:
    """An aggregation that can be done in parts, with no such one below it."""
    if has_repeated_part(relation):
        return None
    found = [
        node
        for node in nodes(relation)
        if isinstance(node, Aggregation) and _hashed_keys(node) and not any(map(_multiplies, nodes(node)))
    ]
    return found[-1] if found else None


class SpilledGroups:
    """Of one phase. ``new_buffer`` gives room for rows, in memory up to so many bytes, which lasts as long as the phase."""

    def __init__(
        self, context: StatementContext, *, engine: Engine, workers: Workers, new_buffer: Callable[[int], BatchBuffer]
    ) -> None:
        self._context, self._engine, self._workers, self._new_buffer = context, engine, workers, new_buffer
        self._chunk_bytes = min(limits.GROUP_CHUNK_BYTES, engine.held_bytes_max(context) // 4)

    async def without(
        self, grouping: Aggregation, relation: Relation, inputs: Sequence[FragmentInput]
    ) -> tuple[Relation, list[FragmentInput]]:
        """The same fragment with the groups as an input."""
        first = _inputs_before(relation, grouping)
        end = first + len(leaves(grouping))
        replaced, step = _of_each_part(relation, grouping, self._context)
        rows = _grouped_rows(grouping)
        columns = output_columns(rows)
        keys = passing(output_columns(grouping)[: len(grouping.keys)])
        step = _with(
            step,
            grouping,
            Aggregation(ExchangeInput(0, columns), keys, grouping.aggregates, likely_rows=grouping.likely_rows),
        )
        groups = self._new_buffer(self._chunk_bytes)
        async with self._engine.partitioning_turn:
            parts = await self._partitioned(rows, inputs[first:end], _hashed_keys(grouping))
            with contextlib.ExitStack() as stack:
                stack.callback(FRAMES.reset, FRAMES.set(None))  # EXPLAIN ANALYZE would show the same for every part.
                for part in parts:
                    await self._run(step, await part.as_input(columns), groups)
                    part.close()
        given = await groups.as_input(output_columns(replaced))
        return _with(relation, replaced, ExchangeInput(0, given.columns)), [*inputs[:first], given, *inputs[end:]]

    async def _partitioned(
        self, rows: Relation, inputs: Sequence[FragmentInput], keys: tuple[int, ...]
    ) -> list[BatchBuffer]:
        parts = [self._new_buffer(0) for _ in range(limits.GROUP_PARTS)]
        held: list[pa.RecordBatch] = []
        size = 0
        async with self._engine.open(
            rows, inputs, self._context, partitioning=Partitioning(keys, 1, by_engine=True)
        ) as stream:
            while True:
                if item := await stream.receive():
                    held.append(item[1])
                    size += batch_bytes(item[1])
                if held and (item is None or size >= self._chunk_bytes):
                    for part, batch in zip(parts, await self._workers.compute(_split, held), strict=True):
                        if batch.num_rows:
                            await part.add(batch)
                    held, size = [], 0
                    if sum(part.file_bytes for part in parts) > limits.EXCHANGE_FILE_BYTES_MAX:
                        raise CircuitBreaking(
                            f"[groups] Data too large: their rows would need more than the limit of [{limits.EXCHANGE_FILE_BYTES_MAX}b] on disk "
                            "(they do not fit the memory: see the setting memory.limit)"
                        )
                if item is None:
                    return [part for part in parts if part.file_bytes]

    async def _run(self, step: Relation, given: FragmentInput, groups: BatchBuffer) -> None:
        async with self._engine.open(step, [given], self._context) as stream:
            while item := await stream.receive():
                # Else it would keep all texts of its part's groups.
                await groups.add(await self._workers.compute(compact, item[1]))


def _multiplies(operator: Relation) -> bool:
    """Whether it may give far more rows than it reads: the disk would have to hold them all, however few their groups."""
    if isinstance(operator, Join):
        return not operator.follows_key and operator.kind not in ("semi", "anti")
    return isinstance(operator, ProjectSet | TableFunction)


def _hashed_keys(grouping: Aggregation) -> tuple[int, ...]:
    """Some are enough: they bring every group together."""
    return tuple(key.id for key in grouping.keys if key.expression.type.kind in IDENTICAL_KINDS)


def _grouped_rows(grouping: Aggregation) -> Project:
    """The keys, and the columns that are aggregated."""
    named = named_columns(Aggregation(ExchangeInput(0, ()), (), grouping.aggregates)) - {
        key.id for key in grouping.keys
    }
    return Project(
        grouping.child, (*grouping.keys, *passing(tuple(c for c in output_columns(grouping.child) if c.id in named)))
    )


def _of_each_part(relation: Relation, grouping: Aggregation, context: StatementContext) -> tuple[Relation, Relation]:
    """The operator whose rows are kept, and what gives those of one part: with filters above the groups, and their first few only."""
    parents = {id(child): node for node in nodes(relation) for child in children(node)}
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
    """How many leaves stand to the left of an operator."""
    found = list(nodes(relation))
    place = next(place for place, node in enumerate(found) if node is wanted)
    return sum(len(leaves(node)) for node in found[:place] if not children(node))


def _with(relation: Relation, old: Relation, new: Relation) -> Relation:
    return new if relation is old else with_children(relation, [_with(child, old, new) for child in children(relation)])


def _split(batches: Sequence[pa.RecordBatch]) -> list[pa.RecordBatch]:
    """The rows of each part, by the hash in the last column, which is left out."""
    whole = pa.concat_batches(batches)
    last = whole.num_columns - 1
    numbers = (whole.column(last).to_numpy() % limits.GROUP_PARTS).astype(np.uint8)
    ordered = taken(whole.remove_column(last), numbers.argsort(kind="stable"))
    counts = np.bincount(numbers, minlength=limits.GROUP_PARTS)
    return [compact(ordered.slice(end - count, count)) for count, end in zip(counts, counts.cumsum(), strict=True)]

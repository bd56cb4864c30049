"""Before a fragment runs: finds out which rows of its large scans it needs, so that only those are read.

* The smaller side of a join runs first and is kept; its keys filter the scans of the other (:mod:`join_filters`).
* ORDER BY with LIMIT, and a filter of wide rows, run over their own columns and the rows' numbers (late materialization).

Each step is a small fragment of the same engine, and all operators still run over the rows that are left.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.execution.access.block_rows import (
    CELL_ROWS_MAX,
    PLACE_BITS,
    ROW_NUMBER,
    BlockRows,
    read_all,
    takes_all_ways,
)
from cratepy.execution.access.join_filters import KeyFilter, filtered_columns
from cratepy.execution.batches import batch_bytes
from cratepy.execution.cpu import Workers
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput, unread_bytes
from cratepy.execution.engine.trees import expressions_of, largest_id, nodes, passing
from cratepy.functions.evaluate import NO_COLUMNS, has_effect, is_volatile, subexpressions, value_of
from cratepy.functions.failing import may_fail
from cratepy.model.access_paths import AccessPath, is_open
from cratepy.model.arrow import arrow_schema, from_arrow
from cratepy.model.expressions import Column, Literal, SortKey
from cratepy.model.plan import StatementContext
from cratepy.model.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    OutputColumn,
    Project,
    RecursiveQuery,
    Relation,
    Scan,
    ScanColumn,
    Sort,
    SystemScan,
    children,
    output_columns,
    with_children,
)
from cratepy.model.types import BIGINT

#: Choosing rows pays if it leaves at most this share of them …
_SHARE_MAX: Final = 0.3
#: … and a step of its own for a filter if it spares so many columns.
_WIDE_COLUMNS: Final = 8
#: Blocks that are tried to see what share is left.
_TRIED: Final = 3
#: Blocks that a worker thread takes in one go: other statements wait for it.
_BLOCKS_AT_ONCE: Final = 16


async def narrowed(
    relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext, *, engine: Engine, workers: Workers
) -> tuple[Relation, Sequence[FragmentInput]]:
    """A fragment with the same answer."""
    if not any(given.unread for given in inputs) or any(isinstance(n, Apply | RecursiveQuery) for n in nodes(relation)):
        return relation, inputs
    steps = _Narrowing(context, engine, workers)
    relation = await steps.narrowed(steps.numbered(relation, iter(inputs)))
    return relation, await steps.inputs_of(relation)


class _Narrowing:
    def __init__(self, context: StatementContext, engine: Engine, workers: Workers) -> None:
        self._context, self._engine, self._workers = context, engine, workers
        self._is_forced = takes_all_ways(context)
        self._inputs: list[FragmentInput] = []
        self._bytes_left = engine.held_bytes_max(context) // 2

    def numbered(self, relation: Relation, inputs: Iterator[FragmentInput]) -> Relation:
        if isinstance(relation, Scan | SystemScan | ExchangeInput):
            leaf = self._leaf(next(inputs))
            condition = None if isinstance(relation, ExchangeInput) else relation.filter
            return leaf if condition is None else Filter(leaf, condition)
        return with_children(relation, [self.numbered(child, inputs) for child in children(relation)])

    async def narrowed(self, relation: Relation) -> Relation:
        match relation:
            case Join():
                return await self._join(relation)
            case Limit(Sort(ExchangeInput() as leaf) | Sort(Filter(ExchangeInput() as leaf))):
                await self._keep_top(relation, leaf)
            case Limit(Filter(ExchangeInput())):
                return relation  # It ends by itself, when it has enough.
            case Filter(ExchangeInput() as leaf):
                await self._keep_passing(relation, leaf)
            case _:
                return with_children(relation, [await self.narrowed(child) for child in children(relation)])
        return relation

    async def inputs_of(self, relation: Relation) -> list[FragmentInput]:
        """Scans of which rows were picked are read here if they fit, by several threads."""
        found = []
        room = self._engine.held_bytes_max(self._context) // 2
        for leaf in (node for node in nodes(relation) if isinstance(node, ExchangeInput)):
            given, parts = self._inputs[leaf.phase], self._parts(leaf.phase)
            if parts and given.row_count <= CELL_ROWS_MAX and not self._is_forced:
                given = FragmentInput(given.columns, [await self._workers.compute(read_all, parts)])
            elif parts and parts[0].places is not None and (size := unread_bytes(given)) <= room:
                given, room = FragmentInput(given.columns, [await self._each(BlockRows.read, parts)]), room - size
            found.append(given)
        return found

    # --- joins ---

    async def _join(self, join: Join) -> Relation:
        sides, built = [join.left, join.right], int(join.builds_right)
        sides[built] = await self.narrowed(sides[built])
        targets = [one for one in filtered_columns(join, by_right=join.builds_right) if self._parts(one[1])]
        if (
            targets
            and is_open(AccessPath.JOIN_FILTERS, self._context.settings)
            and self._promises(join, sides[built], [number for _, number, _ in targets])
        ):
            batches = await self._rows(sides[built])
            if batches is not None:
                sides[built] = self._leaf(FragmentInput(output_columns(sides[built]), [batches]))
                for key, number, column in targets:
                    await self._keep_partners([batch[f"c{key}"] for batch in batches], number, column)
        sides[1 - built] = await self.narrowed(sides[1 - built])
        return with_children(join, sides)

    def _promises(self, join: Join, side: Relation, targets: Sequence[int]) -> bool:
        """Whether the side is small, lacks rows that the other may refer to, and leaving those out saves more than it costs.

        The engine finds partners as fast as a filter does. So it pays where rows are grouped before the join, or have to be decoded.
        """
        if self._is_forced or join.likely_rows is None or min(join.likely_rows) > limits.EARLY_ROWS_MAX:
            return self._is_forced
        is_here = isinstance(side, ExchangeInput) and not self._parts(side.phase)
        if not is_here and not any(isinstance(node, Filter | Limit) for node in nodes(side)):
            return False
        grouped = {
            leaf.phase
            for node in nodes(join)
            if isinstance(node, Aggregation)
            for leaf in nodes(node)
            if isinstance(leaf, ExchangeInput)
        }
        room = self._engine.held_bytes_max(self._context)
        return any(number in grouped or unread_bytes(self._inputs[number]) > room for number in targets)

    async def _keep_partners(self, keys: Sequence[pa.Array], number: int, column_id: int) -> None:
        parts = self._parts(number)
        if parts:
            source = next(column.source for column in parts[0].columns if column.id == column_id)
            applied = partial((await self._workers.compute(KeyFilter, keys)).applied, source=source)
            if self._pays(await self._each(applied, _tried(parts)), _tried(parts)):
                self._keep(number, await self._each(applied, parts))

    # --- late reading ---

    async def _keep_passing(self, step: Filter, leaf: ExchangeInput) -> None:
        is_wide = self._is_forced or len(leaf.columns) - len(_named(step)) >= _WIDE_COLUMNS
        if is_wide and self._may_run_twice(step, leaf) and not may_fail(step.predicate):
            parts = self._parts(leaf.phase)
            if self._pays(await self._chosen(step, _tried(parts)), _tried(parts)):
                self._keep(leaf.phase, await self._chosen(step, parts))

    async def _keep_top(self, limit: Limit, leaf: ExchangeInput) -> None:
        assert isinstance(limit.child, Sort)
        count, offset = (
            value_of(one, NO_COLUMNS, self._context) if one else None for one in (limit.count, limit.offset)
        )
        count = 0 if count is None else count + (offset or 0)
        if not 0 < count <= limits.TOP_ROWS_MAX or not self._may_run_twice(limit, leaf):
            return
        step = Limit(limit.child, Literal(count, BIGINT))
        parts = await self._contenders(step, limit.child.keys[0], count, self._parts(leaf.phase))
        self._keep(leaf.phase, await self._chosen(step, parts) if len(leaf.columns) > len(_named(step)) else parts)

    async def _contenders(self, step: Limit, key: SortKey, count: int, parts: list[BlockRows]) -> list[BlockRows]:
        """Blocks are ranked in the order of their best values, until the next cannot beat the last of the winners so far."""
        column = key.expression
        if not isinstance(column, Column) or not (
            column.type.is_integer
            or column.type.is_timestamp
            or column.type.kind in ("date", "real", "double precision")
        ):
            return parts
        source = next(one.source for one in parts[0].columns if one.id == column.id)
        best = partial(_best_rank, source=source, key=key)
        rest, winners, at_once = await self._workers.compute(lambda: sorted(parts, key=best)), list[BlockRows](), 4
        while len(rest) > at_once and (at_once < len(parts) // 4 or self._is_forced):
            winners, rest = await self._chosen(step, winners + rest[:at_once]), rest[at_once:]
            if _row_count(winners) == count:
                values = await self._each(lambda part: from_arrow(part.column(source), column.type), winners)
                last = max(_rank(value, key) for of_block in values for value in of_block)
                rest = rest[: bisect.bisect_right(rest, last, key=best)]
            at_once *= 4
        return winners + rest

    def _may_run_twice(self, step: Relation, leaf: ExchangeInput) -> bool:
        return (
            bool(self._parts(leaf.phase))
            and is_open(AccessPath.LATE_READING, self._context.settings)
            and not self._context.calls_user_functions
            and not any(is_volatile(one) or has_effect(one) for node in nodes(step) for one in expressions_of(node))
        )

    async def _chosen(self, step: Relation, parts: list[BlockRows]) -> list[BlockRows]:
        """The rows of the parts that the operators give; all, if those are too many."""
        named = _named(step)
        columns = (
            *(c for c in parts[0].columns if c.id in named),
            ScanColumn(largest_id(step) + 1, "", BIGINT, ROW_NUMBER),
        )
        output = tuple(OutputColumn(c.id, c.name, c.type) for c in columns)
        schema = arrow_schema(output)
        narrow = [BlockRows(part.block, columns, schema, number, part.places) for number, part in enumerate(parts)]
        batches = await self._rows(
            Project(_over(step, self._leaf(FragmentInput(output, [], narrow))), passing(output[-1:]))
        )
        return parts if batches is None else await self._workers.compute(_by_numbers, parts, batches)

    # --- means ---

    async def _rows(self, relation: Relation) -> list[pa.RecordBatch] | None:
        """None if they are too many to keep."""
        if isinstance(relation, ExchangeInput) and not (given := self._inputs[relation.phase]).unread:
            return [*itertools.chain(*given.partitions)] if given.row_count <= limits.EARLY_ROWS_MAX else None
        batches, rows, size = [], 0, 0
        async with self._engine.open(relation, await self.inputs_of(relation), self._context) as stream:
            while item := await stream.receive():
                batches.append(item[1])
                rows, size = rows + item[1].num_rows, size + batch_bytes(item[1])
                if rows > limits.EARLY_ROWS_MAX or size > self._bytes_left:
                    return None
        self._bytes_left -= size
        return batches

    async def _each(self, function: Callable[[BlockRows], Any], parts: Sequence[BlockRows]) -> list[Any]:
        found: list[Any] = [None] * len(parts)
        starts = iter(range(0, len(parts), _BLOCKS_AT_ONCE))

        async def work() -> None:
            for start in starts:
                some = slice(start, start + _BLOCKS_AT_ONCE)
                found[some] = await self._workers.compute(list, map(function, parts[some]))

        async with trio.open_nursery() as nursery:
            for _ in range(self._workers.compute_threads):
                nursery.start_soon(work)
        return found

    def _pays(self, left: Sequence[BlockRows], of: Sequence[BlockRows]) -> bool:
        return self._is_forced or _row_count(left) <= _SHARE_MAX * _row_count(of)

    def _leaf(self, given: FragmentInput) -> ExchangeInput:
        self._inputs.append(given)
        return ExchangeInput(len(self._inputs) - 1, given.columns)

    def _parts(self, number: int) -> list[BlockRows]:
        return [part for part in self._inputs[number].unread if isinstance(part, BlockRows)]

    def _keep(self, number: int, parts: Sequence[BlockRows]) -> None:
        self._inputs[number] = FragmentInput(self._inputs[number].columns, [], [p for p in parts if p.row_count])


def _rank(value: Any, key: SortKey) -> float:
    """The lower, the earlier. NaN may be anywhere, so it counts as the last."""
    if value is None:
        return -math.inf if key.nulls_first else math.inf
    return math.inf if value != value else -value if key.is_descending else value


def _best_rank(part: BlockRows, *, source: str, key: SortKey) -> float:
    known = part.statistics(source)
    if known is None or known.minimum is None or known.maximum is None or (known.null_count and key.nulls_first):
        return -math.inf
    return _rank(known.maximum if key.is_descending else known.minimum, key)


def _by_numbers(parts: Sequence[BlockRows], batches: Sequence[pa.RecordBatch]) -> list[BlockRows]:
    if not batches:
        return []
    numbers = np.sort(np.concatenate([batch.column(0).to_numpy() for batch in batches]))
    runs = np.split(numbers, np.flatnonzero(np.diff(numbers >> PLACE_BITS)) + 1)
    return [parts[run[0] >> PLACE_BITS].only(run & (2**PLACE_BITS - 1)) for run in runs]


def _over(step: Relation, leaf: ExchangeInput) -> Relation:
    return leaf if isinstance(step, ExchangeInput) else with_children(step, [_over(children(step)[0], leaf)])


def _named(step: Relation) -> set[int]:
    expressions = (one for node in nodes(step) for one in expressions_of(node))
    return {part.id for one in expressions for part in subexpressions(one) if isinstance(part, Column)}


def _tried(parts: list[BlockRows]) -> list[BlockRows]:
    return parts[:: len(parts) // _TRIED + 1]


def _row_count(parts: Sequence[BlockRows]) -> int:
    return sum(part.row_count for part in parts)

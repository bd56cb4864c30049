"""Holds the state shared by the steps that reduce a fragment's scans before the fragment runs.

It numbers the fragment's inputs, runs small auxiliary fragments in the engine, and spreads work on blocks over worker
threads.

For example, the step in ``runtime_filters`` runs the small side of a join with ``reduce_and_execute``. It tests the
other side's unread ``blocks`` for those keys, and stores the remaining rows with ``replace_blocks``. After the last
step, ``prepare_inputs`` returns what the fragment still has to read.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final, Protocol

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.batches import batch_bytes, batch_of, batch_of_rows
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput, LazyRows, unread_bytes
from cratepy.execution.engine.wide_results import choose_result_rows
from cratepy.execution.local_operators import run_operators
from cratepy.execution.scan.block_rows import CELL_ROWS_MAX, BlockRows, UnsearchedRows, read_all, would_fill_memory
from cratepy.execution.scan.cutoffs import can_rank_blocks
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    ExchangeInput,
    Filter,
    Item,
    Limit,
    OutputColumn,
    Project,
    Relation,
    Scan,
    Sort,
    SystemScan,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import largest_id, operators, subexpressions
from cratepy.model.settings.access_paths import pays
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.shards.lifecycle.workers import Workers
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import INTEGER

#: The number of blocks whose selected rows are read into one batch.
_BLOCKS_PER_BATCH: Final = 16


class TopKPeers(Protocol):
    """The peer nodes that compute the same distributed top-k."""

    #: The index of this node among all participating nodes.
    node_index: int

    async def exchange_keys(self, keys: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Send the sort keys of this node's candidates to the peers, and return theirs. Call this only once."""


class PreExecution:
    """The pre-execution state of one fragment.

    The fragment's leaves are replaced by ExchangeInputs whose ``phase`` is an index into ``inputs``.
    """

    def __init__(
        self, fragment: Relation, context: StatementContext, engine: Engine, workers: Workers, peers: TopKPeers | None
    ) -> None:
        self.fragment, self.context, self.workers, self.peers, self._engine = fragment, context, workers, peers, engine
        self.held_bytes_max = engine.held_bytes_max(context)
        #: Returns an unused column id on each call.
        self.new_id = itertools.count(largest_id(fragment) + 1).__next__
        self.inputs: list[FragmentInput] = []
        #: The table scan behind each input that is one, by the input's number.
        self.scans: dict[int, Scan] = {}
        #: The numbers of the inputs that have been filtered, and of those of which a limit needs only a few blocks.
        self.filtered: set[int] = set()
        self.limited: set[int] = set()
        #: The numbers of the inputs that other phases have sent.
        self.received: set[int] = set()
        #: Applies the steps after the current one to a part of the fragment.
        self.run_later_steps: Callable[[Relation], Awaitable[Relation]] | None = None
        self._bytes_left = self.held_bytes_max // 2

    def number_inputs(
        self, relation: Relation, inputs: Iterator[FragmentInput], *, is_limited: bool = False
    ) -> Relation:
        """Return the relation with its leaves replaced by numbered inputs, and their filters as operators."""
        if not isinstance(relation, Scan | SystemScan | ExchangeInput):
            is_limited = isinstance(relation, Limit) or (
                is_limited and isinstance(relation, Sort) and can_rank_blocks(relation.keys[0])
            )
            below = [self.number_inputs(child, inputs, is_limited=is_limited) for child in children(relation)]
            return with_children(relation, below)
        leaf = self.add_input(given := next(inputs))
        if given.remaining_scan is not None:
            self.filtered.add(leaf.phase)
        if is_limited:
            self.limited.add(leaf.phase)
        if isinstance(relation, Scan):
            self.scans[leaf.phase] = relation
        elif isinstance(relation, ExchangeInput):
            self.received.add(leaf.phase)
        return leaf if isinstance(relation, ExchangeInput) or relation.filter is None else Filter(leaf, relation.filter)

    def add_input(self, fragment_input: FragmentInput) -> ExchangeInput:
        """Register an input and return a plan leaf that reads it."""
        self.inputs.append(fragment_input)
        return ExchangeInput(len(self.inputs) - 1, fragment_input.columns)

    def add_batches(self, columns: tuple[OutputColumn, ...], batches: list[pa.RecordBatch]) -> ExchangeInput:
        """Register rows that are in memory as an input, and return a plan leaf that reads them."""
        return self.add_input(FragmentInput(columns, [batches]))

    def blocks(self, number: int) -> list[BlockRows]:
        """Return the unread blocks of input ``number``.

        The list is empty unless the input is a scan that is still unread.
        """
        return [part for part in self.inputs[number].unread if isinstance(part, BlockRows)]

    def unsearched_blocks(self, number: int) -> list[UnsearchedRows]:
        """Return the blocks of input ``number`` whose full-text search has been deferred."""
        return [part for part in self.inputs[number].unread if isinstance(part, UnsearchedRows)]

    async def search_blocks(self, blocks: Sequence[BlockRows | UnsearchedRows]) -> list[BlockRows]:
        """Run the deferred full-text search of these blocks, and return the blocks that have rows."""
        found = [part for part in blocks if isinstance(part, BlockRows)]
        found += await self.workers.compute_each(
            UnsearchedRows.search, [p for p in blocks if isinstance(p, UnsearchedRows)]
        )
        return [part for part in found if part.row_count]

    def replace_blocks(self, number: int, blocks: Sequence[LazyRows]) -> None:
        """Replace the contents of input ``number`` with these blocks, dropping empty ones."""
        self.inputs[number] = FragmentInput(self.inputs[number].columns, [], [p for p in blocks if p.row_count])

    def are_large(self, blocks: Sequence[BlockRows]) -> bool:
        """Return True if the rows are too many for the column cache, so that every statement decodes what it reads."""
        return unread_bytes(FragmentInput((), [], blocks)) > self.held_bytes_max

    def is_repeatable(self, expression: Expression) -> bool:
        """Return True if the expression is deterministic and has no side effects, so it may be evaluated any number of
        times.
        """
        return not (self.context.calls_user_functions or is_volatile(expression))

    async def prepare_inputs(self, relation: Relation) -> list[FragmentInput]:
        """Return the inputs for the relation's leaves, in the engine's order.

        Scans of a few small rows, and those that were reduced to selected rows that fit in memory, are read now, unless
        they make a wide result.
        """
        found = [self.inputs[leaf.phase] for leaf in list_inputs(relation)]
        if choose_result_rows(relation, found, self.context) is not None:
            return found
        found = []
        bytes_left = self.held_bytes_max // 2
        for leaf in list_inputs(relation):
            fragment_input, blocks = self.inputs[leaf.phase], self.blocks(leaf.phase)
            if blocks and not pays(self.context, fragment_input.row_count > CELL_ROWS_MAX or would_fill_memory(blocks)):
                fragment_input = FragmentInput(fragment_input.columns, [await self.workers.compute(read_all, blocks)])
            elif (
                any(part.positions is not None for part in blocks)
                and (size := unread_bytes(fragment_input)) <= bytes_left
            ):
                fragment_input, bytes_left = (
                    FragmentInput(fragment_input.columns, [await self._read(blocks)]),
                    bytes_left - size,
                )
            found.append(fragment_input)
        return found

    async def reduce_and_execute(self, part: Relation) -> list[pa.RecordBatch] | None:
        """Apply the later steps to a part of the fragment, and :meth:`execute` it. The part itself stays valid."""
        assert self.run_later_steps is not None, "a step is running"
        inputs = list(self.inputs)
        batches = await self.execute(await self.run_later_steps(part))
        # Undo what the later steps did to the inputs, because the caller may still run the original part.
        self.inputs[: len(inputs)] = inputs
        return batches

    async def execute(self, relation: Relation) -> list[pa.RecordBatch] | None:
        """Execute the relation and return its batches, or None if the result is too large to keep."""
        if (
            isinstance(relation, ExchangeInput)
            and not (fragment_input := self.inputs[relation.phase]).unread
            and not fragment_input.files
        ):
            return (
                [*itertools.chain(*fragment_input.partitions)]
                if fragment_input.row_count <= limits.EARLY_ROWS_MAX
                else None
            )
        inputs, columns = await self.prepare_inputs(relation), output_columns(relation)
        ran = await run_operators(relation, lambda: inputs, self.context, engine=self._engine, workers=self.workers)
        batches = ran.batches if ran.rows is None else [batch_of_rows(ran.rows, columns)]
        if batches is None:
            batches, rows, size = [], 0, 0
            async with self._engine.open(relation, inputs, self.context) as stream:
                while item := await stream.receive():
                    batches.append(item[1])
                    rows, size = rows + item[1].num_rows, size + batch_bytes(item[1])
                    if rows > limits.EARLY_ROWS_MAX or size > self._bytes_left:
                        return None
            self._bytes_left -= size
        return batches

    async def evaluate_for_values(self, expression: Expression, column: Column, values: pa.Array) -> pa.Array | None:
        """Evaluate a single-column expression for each of ``values``.

        Return None if it fails for any of them: the value may not occur in any row, so the error must not be raised.
        """
        place, result = self.new_id(), self.new_id()
        columns = OutputColumn(column.id, column.name, column.type), OutputColumn(place, "", INTEGER)
        batch = batch_of(arrow_schema(columns), [values, pa.array(np.arange(len(values), dtype=np.int32))], len(values))
        items = Item(place, "", Column(place, "", INTEGER)), Item(result, "", expression)
        try:
            batches = await self.execute(Project(self.add_batches(columns, [batch]), items))
        except CrateError:
            return None
        if batches is None:
            return None
        return batches[0].column(1) if len(batches) == 1 else await self.workers.compute(_sort_results, batches)

    async def _read(self, blocks: Sequence[BlockRows]) -> list[pa.RecordBatch]:
        """Read the blocks' selected rows on worker threads."""
        groups = [blocks[start : start + _BLOCKS_PER_BATCH] for start in range(0, len(blocks), _BLOCKS_PER_BATCH)]
        return [*itertools.chain(*await self.workers.compute_each(read_all, groups))]


def list_inputs(relation: Relation) -> list[ExchangeInput]:
    """Return the numbered inputs that the relation reads, in the engine's order."""
    return [node for node in operators(relation) if isinstance(node, ExchangeInput)]


def only_column(expression: Expression) -> Column | None:
    """Return the column that the expression refers to, or None unless it refers to exactly one."""
    named = {part.id: part for part in subexpressions(expression) if isinstance(part, Column)}
    return named.popitem()[1] if len(named) == 1 else None


def _sort_results(batches: Sequence[pa.RecordBatch]) -> pa.Array:
    """Return the results from batches of (index, result), sorted by index."""
    places, results = pa.concat_batches(batches).columns
    return take_rows(results, np.argsort(places.to_numpy(), kind="stable"))

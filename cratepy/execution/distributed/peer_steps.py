"""Derives an input of a phase from the rows that all its nodes have received.

Each node summarizes its own rows, and sends the summary to the others. That is a row of totals for a window, or samples
for a percentile. All this happens before the phase's fragment starts, so no node waits while it holds the engine's
memory.

For example, a running ``sum(x) OVER (ORDER BY t)`` gives each node one range of ``t``. The third node needs the totals
of the first two, to add them to its own sums. The other nodes of the phase are its *peers*.

A *phase* is a part of a query's plan, and its *fragment* is what one node runs of it in the engine, DataFusion. A
*leaf* of the fragment reads received rows, and its ``peer_step`` says what to derive from them first. A batch names its
columns ``c<id>``.
"""

from __future__ import annotations

from collections.abc import Callable

import pyarrow as pa

from cratepy.execution.distributed.rank_trimming import RankTrimmer
from cratepy.execution.distributed.side_streams import SideStreams
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.lazy_batches import LazyBatches, list_row_counts
from cratepy.execution.local_operators import run_operators
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    OutputColumn,
    PeerTotals,
    TrimmedLists,
    output_columns,
)
from cratepy.model.plan.walk import referenced_columns
from cratepy.shards.lifecycle.workers import Workers
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStepRunner:
    """Runs the ``peer_step`` of one leaf on one node."""

    context: StatementContext
    engine: Engine
    workers: Workers
    new_buffer: Callable[[], BatchBuffer]
    #: The streams to and from the other nodes of the phase, the number of all its nodes, and this node's position.
    streams: SideStreams
    node_count: int
    node_index: int

    async def run(self, leaf: ExchangeInput, received: BatchBuffer) -> FragmentInput:
        """Return the input of the leaf, given the rows that this node has received."""
        match leaf.peer_step:
            case PeerTotals() as step:
                totals = await self._exchange_totals(step, received)
                return FragmentInput(leaf.columns, [[totals.select([f"c{column.id}" for column in leaf.columns])]])
            case TrimmedLists() as step:
                trimmed = await self._trim_lists(step, received)
                return await trimmed.as_input(leaf.columns)
            case None:
                raise AssertionError("the leaf reads the received rows themselves")

    async def _exchange_totals(self, step: PeerTotals, received: BatchBuffer) -> pa.RecordBatch:
        """Return a row for each node. They are in the order of the nodes, so that all add up floats alike."""
        local_totals = await self._compute_totals(step, received)
        local_totals = local_totals.append_column("node", pa.array([self.node_index]))
        other_totals = await self.streams.exchange(local_totals)
        rows = sorted([local_totals, *other_totals], key=lambda row: row.column("node")[0].as_py())
        assert len(rows) == self.node_count, "each node sends its totals"
        return pa.concat_batches(rows).slice(0, self.node_index if step.of_earlier_nodes else None)

    async def _compute_totals(self, step: PeerTotals, received: BatchBuffer) -> pa.RecordBatch:
        """Aggregate this node's rows into one, without the engine if that is possible."""
        columns = tuple(OutputColumn(c.id, c.name, c.type) for c in referenced_columns(step.aggregates).values())
        names, whole = [f"c{column.id}" for column in columns], await received.batches()
        batches = LazyBatches(lambda index: whole[index].select(names), list_row_counts(whole))
        inputs = [FragmentInput(columns, [batches], is_streamed=received.file_bytes > 0)]
        totals = Aggregation(ExchangeInput(0, columns), (), step.aggregates)
        result = await run_operators(totals, inputs, self.context, engine=self.engine, workers=self.workers)
        # None means that `run_operators` has left the work to a stream of the engine.
        if (found := result.as_batches(output_columns(totals))) is None:
            found = []
            async with self.engine.open(totals, inputs, self.context) as stream:
                while item := await stream.receive():
                    found.append(item[1])
        return pa.concat_batches(found)

    async def _trim_lists(self, step: TrimmedLists, received: BatchBuffer) -> BatchBuffer:
        """Sort this node's lists, exchange their samples, and shorten them as :mod:`.rank_trimming` explains."""
        trimmer, compute = RankTrimmer(step, self.context, nodes=self.node_count), self.workers.compute
        ordered, trimmed = self.new_buffer(), self.new_buffer()
        for batch in await received.batches():
            await ordered.add(await compute(trimmer.sort, batch))
        received.close()
        others = await self.streams.exchange(await compute(trimmer.list_own_samples))
        await self.workers.compute_each(trimmer.add_samples, others)
        for batch in await ordered.batches():
            await trimmed.add(await compute(trimmer.trim, batch))
        ordered.close()
        return trimmed

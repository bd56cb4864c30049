"""Sends one node's rows of a phase whose output is hash-partitioned, and exchanges the summaries of its keys.

:mod:`cratepy.execution.distributed.key_summaries` explains the summaries. They travel on streams of their own, from
each node of their source phase to each node of their target phase.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.execution.distributed import key_summaries
from cratepy.execution.distributed.destinations import choose_destinations
from cratepy.execution.distributed.key_ranges import sample_keys, split_by_ranges
from cratepy.execution.distributed.key_summaries import SkewSpreader
from cratepy.execution.distributed.query_context import QueryContext
from cratepy.execution.distributed.side_streams import SideStreams
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.engine.partitioning import Partitioning, Parts, Route, join_and_split
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.plans import HashPartition, JoinFilter, KeyRanges, Phase, SkewedKeys, TopGroups
from cratepy.model.plan.relations import Limit, output_columns
from cratepy.model.settings.access_paths import is_forced
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.data_types import IDENTICAL_KINDS, TypeKind

_BATCHES_ROUTED_TOGETHER: Final = 8

#: Receives a partition number and a batch. Returns False if no more rows are wanted.
ConsumeBatch = Callable[[int, pa.RecordBatch], Awaitable[bool]]
#: Runs the phase's fragment, and passes its batches, split by the partitioning, to the consumer.
Compute = Callable[[Partitioning | None, ConsumeBatch], Awaitable[None]]
#: Opens the streams from this phase to the nodes of one phase, and from the nodes of another. Either may be None.
OpenSideStreams = Callable[[Phase | None, Phase | None], SideStreams]


class HashSender:
    """The sending side of one hash exchange with several receivers, on one node."""

    def __init__(
        self, phase: Phase, query: QueryContext, workers: Workers, open_streams: OpenSideStreams, *, node_id: str
    ) -> None:
        """Accept the streams of the summaries that the phase needs. Call this before waiting for anything."""
        assert isinstance(phase.output, HashPartition)
        self._phase, self._query, self._workers, self._keys = phase, query, workers, phase.output.keys
        receivers = query.phase(phase.output.phase).nodes
        self._partitions, self._destinations = len(receivers), choose_destinations(phase, receivers, node_id)
        self._summary = phase.output.summary if query.plan.has_key_summaries else None
        if isinstance(phase.output.summary, KeyRanges):
            self._summary = phase.output.summary  # The result depends on it, unlike on the others.
        match self._summary:
            case JoinFilter(source, target) | SkewedKeys(source, target) if source == phase.id:
                self._streams = open_streams(query.phase(target), None)
            case JoinFilter(source) | SkewedKeys(source):
                self._streams = open_streams(None, query.phase(source))
            case TopGroups() | KeyRanges():
                self._streams = open_streams(phase, phase)
            case None:
                self._streams = open_streams(None, None)

    async def send_rows(self, compute: Compute, send: ConsumeBatch, new_buffer: Callable[[], BatchBuffer]) -> None:
        """Compute the phase's rows and pass each to ``send`` with the number of its receiver."""
        partitions, destinations, context = self._partitions, self._destinations, self._query.plan.context
        spreader: SkewSpreader | None = None
        route = key_summaries.route_all(destinations, partitions) if self._query.plan.has_key_summaries else None
        match self._summary:
            case JoinFilter(source):
                # An older node has planned the query. The older nodes of the other side wait for this summary.
                await self._streams.exchange(key_summaries.summarize_all_keys() if source == self._phase.id else None)
            case SkewedKeys(self._phase.id):
                spreader = SkewSpreader(destinations, partitions=partitions, is_forced=is_forced(context))
                route = spreader.route
            case SkewedKeys():
                summaries = await self._streams.exchange(None)
                route = key_summaries.route_frequent_keys_everywhere(summaries, destinations, partitions)
            case TopGroups(column, count):
                if 0 < (wanted := limit_end(Limit(self._phase.relation, count), context) or 0) <= limits.TOP_ROWS_MAX:
                    return await self._send_top_groups(column, wanted, compute, send, new_buffer())
            case KeyRanges() as ranges:
                return await self._send_ranges(ranges, await _hold_rows(compute, None, new_buffer()), send)
        await compute(self._build_partitioning(route), send)
        if spreader is not None:
            await self._streams.exchange(spreader.summarize())
        return None

    async def _send_ranges(self, ranges: KeyRanges, rows: Sequence[pa.RecordBatch], send: ConsumeBatch) -> None:
        """Agree with the other senders on a range for each receiver, and send the rows by those."""
        local_samples = await self._workers.compute(sample_keys, rows, ranges)
        samples = [local_samples, *await self._streams.exchange(local_samples)]
        split = await self._workers.compute(split_by_ranges, samples, ranges, self._partitions)
        for first in range(0, len(rows), _BATCHES_ROUTED_TOGETHER):
            some = rows[first : first + _BATCHES_ROUTED_TOGETHER]
            for partition, batch in await self._workers.compute(join_and_split, some, split):
                await send(partition, batch)

    async def _send_top_groups(
        self, column_id: int, wanted: int, compute: Compute, send: ConsumeBatch, buffer: BatchBuffer
    ) -> None:
        """Hold back all partial groups, agree with the other nodes on those that may be the largest, and send those."""
        groups = await _hold_rows(compute, self._build_partitioning(key_summaries.append_hashes), buffer)
        column = [output.id for output in output_columns(self._phase.relation)].index(column_id)
        local_summary = await self._workers.compute(
            lambda: key_summaries.nominate_top_groups(
                groups, column=column, wanted=wanted, senders=len(self._phase.nodes)
            )
        )
        summaries = [local_summary, *await self._streams.exchange(local_summary)]
        route = await self._workers.compute(key_summaries.route_listed_keys, summaries, self._partitions)
        # Usually few rows are left of each batch, so several batches are routed at once and their rows sent together.
        for first in range(0, len(groups), _BATCHES_ROUTED_TOGETHER):
            some = groups[first : first + _BATCHES_ROUTED_TOGETHER]
            for partition, batch in await self._workers.compute(_route_held_batches, route, some):
                await send(partition, batch)

    def _build_partitioning(self, route: Route | None) -> Partitioning:
        """Return the partitioning of the phase's output with this route."""
        # Both sides of a join have keys of the same kinds, so they choose the same hash function.
        kinds = {column.type.kind for column in output_columns(self._phase.relation) if column.id in self._keys}
        by_engine = self._query.plan.engine_hash_and_top_k and TypeKind.TEXT in kinds and kinds <= IDENTICAL_KINDS
        return Partitioning(self._keys, self._partitions, by_engine=by_engine, route=route, joins_batches=True)


async def _hold_rows(
    compute: Compute, partitioning: Partitioning | None, buffer: BatchBuffer
) -> Sequence[pa.RecordBatch]:
    """Compute all rows of the phase, and keep them in a buffer until the senders have agreed on their receivers."""

    async def hold(_: int, batch: pa.RecordBatch) -> bool:
        await buffer.add(batch)
        return True

    await compute(partitioning, hold)
    return await buffer.batches()


def _route_held_batches(route: Route, batches: Sequence[pa.RecordBatch]) -> Parts:
    """Route batches that have their hashes in the last column, and return one batch for each partition."""
    found: dict[int, list[pa.RecordBatch]] = {}
    for batch in batches:
        for partition, part in route(batch.drop_columns("hash"), batch.column("hash").to_numpy()):
            found.setdefault(partition, []).append(part)
    return [(partition, pa.concat_batches(parts)) for partition, parts in found.items()]

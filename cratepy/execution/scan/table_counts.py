"""Counts the rows of a whole table from shard metadata, without reading any rows.

The result of a :class:`RowCount` is the sum, across nodes, of each shard's row count.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence, Set

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    CrateError,
    PeerUnavailable,
    RelationUnknown,
    RequestTimeout,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
)
from cratepy.model.cluster.copy_selection import choose_copies_to_read
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.relations import RowCount
from cratepy.shards.primary.primary_routing import any_opening, wait_until_opened
from cratepy.shards.primary.write_requests import COUNT, Counted, ShardsOf
from cratepy.shards.reading.searchable_copies import SearchableCopies


class TableCounts:
    """Counts table rows for this node's statements, and answers other nodes' count requests."""

    def __init__(self, *, cluster: ClusterService, copies: SearchableCopies) -> None:
        self._cluster = cluster
        self._copies = copies

    def register(self) -> None:
        """Register the transport handler for other nodes' count requests."""
        self._cluster.transport.register(COUNT, ShardsOf, self._on_count)

    async def count(self, leaf: RowCount, partitions: Collection[str] | None = None) -> int:
        """Return the number of live rows in the table, or in some of its ``partitions``, retrying on stale routing.

        Raise RelationUnknown or ShardUnavailable.
        """
        last: Exception | None = None
        unreachable: set[str] = set()
        for _ in range(limits.ROUTING_RETRIES_MAX):
            state = self._cluster.state
            if leaf.table_uuid not in state.tables:
                leaf = msgspec.structs.replace(leaf, table_uuid=state.current_uuid(leaf.table_uuid))
            uuids = _readable_uuids(state, leaf)
            if partitions is not None:
                uuids = sorted(set(uuids).intersection(map(state.current_uuid, partitions)))
            wanted = [
                (uuid, routing.shard)
                for uuid in uuids
                if uuid in state.tables
                for routing in state.tables[uuid].routing
            ]
            try:
                return await self._count(leaf, uuids, state, unreachable)
            except PeerUnavailable as error:
                last = error
                if error.node_id not in unreachable:
                    unreachable.add(error.node_id)
                    continue  # Other shard copies can be asked immediately.
            except (StaleRouting, RequestTimeout, ShardFailed) as error:
                last = error
            except ShardUnavailable as error:
                if not unreachable and not any_opening(state, wanted):
                    raise
                unreachable.clear()  # No other copies exist, but these nodes may be back soon.
                last = error
            await wait_until_opened(self._cluster, state.version, wanted, timeout_s=limits.WRITE_RETRY_MAX_S)
            if self._cluster.is_cut_off:
                break
        raise ShardUnavailable(f"[{leaf.table}] cannot be counted: {last}") from last

    async def _count(self, leaf: RowCount, uuids: list[str], state: ClusterState, unreachable: Set[str]) -> int:
        """Make one attempt to count the rows of this table or these partitions, avoiding the ``unreachable`` nodes."""
        if leaf.table_uuid not in state.tables:
            raise RelationUnknown(f"Relation '{leaf.table}' unknown")
        near, nodes = self._cluster.node_id, state.nodes.keys() - unreachable
        by_node: dict[str, list[tuple[str, int]]] = {}
        for uuid in uuids:
            chosen = choose_copies_to_read(state.tables[uuid], nodes, near=near, is_large=False)
            for node_id, numbers in chosen.items():
                by_node.setdefault(node_id, []).extend((uuid, number) for number in numbers)
        total = await self._count_local(by_node.pop(near, []))
        if not by_node:
            return total
        counts: list[int] = []
        failures: list[Exception] = []

        async def ask(node_id: str, shards: list[tuple[str, int]]) -> None:
            try:
                reply: Counted = await self._cluster.transport.request(
                    node_id, COUNT, ShardsOf(shards=shards), reply_type=Counted, timeout_s=limits.REQUEST_TIMEOUT_S
                )
            except (PeerUnavailable, RequestTimeout, StaleRouting, CrateError) as error:
                failures.append(error)
                return
            counts.append(reply.count)

        async with trio.open_nursery() as nursery:
            for node_id, shards in sorted(by_node.items()):
                nursery.start_soon(ask, node_id, shards)
        if failures:
            raise failures[0]
        return total + sum(counts)

    async def _on_count(self, _source: str, request: ShardsOf) -> Counted:
        return Counted(count=await self._count_local(request.shards))

    async def _count_local(self, shards: Sequence[tuple[str, int]]) -> int:
        """Sum the row counts of some shards on this node. Raise StaleRouting if it cannot serve one of them."""
        copies = [copy for shard in shards if (copy := self._copies.get(*shard)) is not None]
        if len(copies) < len(shards):
            raise StaleRouting("a node has not opened one of its shards")
        await self._copies.prepare(copies)
        for copy in copies:
            copy.record_search()
        return sum(copy.row_count() for copy in copies)


def _readable_uuids(state: ClusterState, leaf: RowCount) -> list[str]:
    """Return the uuids of the table or partitions that hold the rows, except closed partitions."""
    uuids = tables_with_shards(state, leaf.table_uuid)
    return [
        uuid
        for uuid in uuids
        if uuid == leaf.table_uuid or uuid not in state.tables or not state.tables[uuid].definition.is_closed
    ]

"""Counts the rows of a whole table from shard metadata, without reading any rows.

The result of a :class:`RowCount` is the sum, across nodes, of each shard's row count as of its last refresh.
"""

from __future__ import annotations

from collections.abc import Collection, Set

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
from cratepy.shards.lifecycle.refresh import prepare_for_search
from cratepy.shards.lifecycle.searchable_copies import SearchableCopies
from cratepy.shards.primary.primary_routing import any_opening, wait_until_opened
from cratepy.shards.primary.write_requests import COUNT, Counted, ShardsOf
from cratepy.storage.store import ShardStore


class TableCounts:
    """Counts table rows for this node's statements, and answers other nodes' count requests."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._copies = SearchableCopies(cluster=cluster, store=store)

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
        total = 0
        near, nodes = self._cluster.node_id, state.nodes.keys() - unreachable
        by_node: dict[str, list[tuple[str, int]]] = {}
        for uuid in uuids:
            chosen = choose_copies_to_read(state.tables[uuid], nodes, near=near, is_large=False)
            for node_id, numbers in chosen.items():
                by_node.setdefault(node_id, []).extend((uuid, number) for number in numbers)
        for uuid, shard in by_node.pop(near, []):
            copy = self._copies.get(uuid, shard)
            if copy is None:
                raise StaleRouting(f"[{leaf.table}][{shard}] is not open here yet")
            await self._copies.wait_until_replicated((copy,))
            await prepare_for_search(copy)
            total += copy.row_count()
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
            if reply.missing:
                failures.append(StaleRouting(f"[{leaf.table}] {reply.missing} are not at {node_id}"))
            counts.append(reply.count)

        async with trio.open_nursery() as nursery:
            for node_id, shards in sorted(by_node.items()):
                nursery.start_soon(ask, node_id, shards)
        if failures:
            raise failures[0]
        return total + sum(counts)

    async def _on_count(self, _source: str, request: ShardsOf) -> Counted:
        """Sum the row counts of the requested shards on this node, and list those that it cannot serve."""
        total = 0
        missing = []
        for table_uuid, shard in request.shards:
            copy = self._copies.get(table_uuid, shard)
            try:
                if copy is None:
                    raise StaleRouting(f"[{table_uuid}][{shard}] is not here")
                await self._copies.wait_until_replicated((copy,))
            except StaleRouting:
                missing.append((table_uuid, shard))
            else:
                await prepare_for_search(copy)
                total += copy.row_count()
        return Counted(count=total, missing=missing)


def _readable_uuids(state: ClusterState, leaf: RowCount) -> list[str]:
    """Return the uuids of the table or partitions that hold the rows, except closed partitions."""
    uuids = tables_with_shards(state, leaf.table_uuid)
    return [
        uuid
        for uuid in uuids
        if uuid == leaf.table_uuid or uuid not in state.tables or not state.tables[uuid].definition.is_closed
    ]

"""Wires together the services of one node for resizes and logical replication. This is the package's entry point.

::

      source shard ─ change_feed ─► change_requests ────────────────────────────────────────► shard_mirror
                                      └─► publisher ═ PostgreSQL protocol ═► publisher_client ─┘

      resizing, subscriber (master) ─► cluster state ─► local_mirrors (every node) starts, stops shard mirrors
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from cratepy.model.catalog.mirrors import MirrorSource
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.clock import Clock
from cratepy.shards.mirroring.change_requests import ChangeRequests, ConvertRows, ReadChanges, ShardChanges
from cratepy.shards.mirroring.local_mirrors import LocalMirrors
from cratepy.shards.mirroring.publisher import Publisher
from cratepy.shards.mirroring.resizing import Resizer
from cratepy.shards.mirroring.subscriber import Subscriber
from cratepy.shards.primary.durability import Durability

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.shards.reading.searchable_copies import SearchableCopies
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore


class MirrorService:
    """Owns a node's resizer, publisher, subscriber and shard mirrors."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        copies: SearchableCopies,
        durability: Durability,
        clock: Clock,
        outside: ExternalAccessPolicy,
        wait_visible_on_replicas: Callable[[Shard], Awaitable[bool]],
        convert_rows: ConvertRows,
    ) -> None:
        self._changes = ChangeRequests(cluster=cluster, store=store, copies=copies, convert=convert_rows)
        self._mirrors = LocalMirrors(
            cluster=cluster,
            store=store,
            clock=clock,
            durability=durability,
            fetch=self._fetch,
            wait_visible_on_replicas=wait_visible_on_replicas,
        )
        self._resizer = Resizer(cluster=cluster, clock=clock)
        self.publisher = Publisher(cluster=cluster, changes=self._changes)
        self.subscriber = Subscriber(cluster=cluster, clock=clock, outside=outside)

    async def run(self) -> None:
        """Serve and copy the changed rows for subscriptions and table resizes, until cancelled.

        This registers the request handler and runs the background tasks.
        """
        self._changes.register()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._mirrors.run)
            nursery.start_soon(self._resizer.run)
            nursery.start_soon(self.subscriber.run)

    async def _fetch(self, source: MirrorSource, request: ReadChanges) -> ShardChanges:
        """Fetch a page of changes from the publisher of a subscription or, for a resize, from this cluster."""
        if source.subscription:
            return await self.subscriber.read_changes(source.subscription, request)
        return await self._changes.read(request)

"""Implements the subscriber's side of logical replication: executes CREATE SUBSCRIPTION and, on the master, polls each
publisher's list of tables.
"""

from __future__ import annotations

import importlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy.cluster.metadata.replacements import has_replacements
from cratepy.cluster.service import lowest_protocol_level, until_state
from cratepy.errors import CrateError, SubscriptionUnknown
from cratepy.model.cluster.commands import CreateSubscription, SyncSubscription
from cratepy.model.cluster.publications import Subscription, parse_publisher_address
from cratepy.model.plan.plans import SubscribePlan
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task, describe_error
from cratepy.runtime.clock import Clock
from cratepy.shards.mirroring.change_requests import ReadChanges, ShardChanges
from cratepy.shards.mirroring.publisher import ListTables
from cratepy.shards.primary.primary_routing import newer_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.runtime.loop_thread import LoopThread
    from cratepy.shards.mirroring.publisher_client import PublisherClient

logger = logging.getLogger(__name__)

#: How often a subscriber's master polls for new tables, partitions and columns.
PUBLISHER_WATCH_S: Final = 1.0


class Subscriber:
    """Manages this node's connections to publishers and keeps the subscribed tables in line with the publications."""

    def __init__(self, *, cluster: ClusterService, clock: Clock, outside: ExternalAccessPolicy) -> None:
        self._outside = outside
        self._cluster = cluster
        self._clock = clock
        self._loop: LoopThread | None = None
        #: Keyed by subscription id.
        self._clients: dict[str, PublisherClient] = {}
        self._watched: dict[str, trio.CancelScope] = {}

    async def subscribe(self, plan: SubscribePlan, connection: str, user: str) -> tuple[str, ...]:
        """Create a subscription and, once its tables exist, return the warnings for the client.

        Their rows are copied afterwards. Raises CrateError.
        """
        subscription = Subscription(
            id=self._clock.new_id(),
            name=plan.name,
            owner=user,
            address=parse_publisher_address(connection),
            publications=plan.publications,
            is_enabled=plan.is_enabled,
        )
        published = None
        if plan.is_enabled:
            client = await self._new_client(subscription)
            try:
                published = await client.list_tables(self._make_request(plan.publications))
            finally:
                client.close()
        await self._cluster.submit(CreateSubscription(subscription=subscription, published=published))
        if published is not None and published.withheld:
            return ("Some published tables are left out for lack of privileges on them",)
        return ()

    async def read_changes(self, name: str, request: ReadChanges) -> ShardChanges:
        """Fetch a page of changes from the publisher of the named subscription. Raises CrateError."""
        subscription = self._cluster.state.subscriptions.get(name)
        if subscription is None:
            raise SubscriptionUnknown(f"Subscription '{name}' unknown")
        return await (await self._get_client(subscription)).read_changes(request)

    async def run(self) -> None:
        """Run a polling task for each enabled subscription and close the clients of the others, until cancelled."""
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.SUBSCRIPTION_SCHEDULE, partial(self._apply_state, nursery))

    async def _apply_state(self, nursery: trio.Nursery) -> Pause:
        state, watched = self._cluster.state, self._watched
        enabled = {
            subscription.id: subscription for subscription in state.subscriptions.values() if subscription.is_enabled
        }
        for gone in sorted(self._clients.keys() - enabled):
            self._clients.pop(gone).close()
        for gone in sorted(watched.keys() - enabled):
            watched.pop(gone).cancel()
        for new in sorted(enabled.keys() - watched):
            watched[new] = trio.CancelScope()
            nursery.start_soon(self._watch, enabled[new], watched[new])
        return until_state(self._cluster, newer_than(state))

    async def _watch(self, subscription: Subscription, scope: trio.CancelScope) -> None:
        """Periodically synchronize a subscription's tables with its publisher while this node is the master."""
        #: The publisher's version that this node has applied, by the term in which it did so.
        applied: dict[int, int] = {}

        async def run_round() -> Pause:
            term = self._cluster.state.coordination.term
            version = applied.get(term, -1)
            applied.clear()
            try:
                applied[term] = await self._sync(subscription, version)
            except Exception as error:
                await self._record_problem(subscription, describe_error(error))
                return Pause(PUBLISHER_WATCH_S, error=error)
            return Pause(PUBLISHER_WATCH_S)

        with scope:
            subject = f"subscription [{subscription.name}]"
            await self._cluster.tasks.repeat(Task.SUBSCRIPTION_SYNC, run_round, subject=subject)

    async def _sync(self, subscription: Subscription, version: int) -> int:
        """Fetch the publisher's table list and apply it to the cluster state, unless it is still at ``version``.

        Return the version that is now fully applied, or -1 if something has to be retried.
        """
        client = await self._get_client(subscription)
        if has_replacements(self._cluster.state, subscription.name):
            version = -1  # They begin and end with a synchronization.
        published = await client.list_tables(self._make_request(subscription.publications, version))
        if published is None:
            return version
        may_stage = lowest_protocol_level(self._cluster) >= Capability.STAGED_SUBSCRIPTIONS
        await self._cluster.submit(
            SyncSubscription(name=subscription.name, id=subscription.id, published=published, may_stage=may_stage)
        )
        tables = (table.definition for table in self._cluster.state.tables.values())
        # What waits for the rollups of a table is synchronized afterwards.
        is_expiring = any(
            table.subscription == subscription.name and table.expiry and table.expiry.due for table in tables
        )
        return -1 if is_expiring or self._get_problem(subscription) else published.version

    def _make_request(self, publications: tuple[str, ...], known_version: int = -1) -> ListTables:
        knows_auto_shards = self._cluster.state.all_nodes_have(Capability.AUTO_SHARDS)
        return ListTables(publications=publications, known_version=known_version, knows_auto_shards=knows_auto_shards)

    def _get_problem(self, subscription: Subscription) -> str:
        """Return the problem that the cluster state currently records for the subscription."""
        return self._cluster.state.subscriptions.get(subscription.name, subscription).problem

    async def _record_problem(self, subscription: Subscription, problem: str) -> None:
        """Log a subscription's problem and store it in the cluster state, unless it is already there."""
        if problem != self._get_problem(subscription):
            logger.warning("subscription [%s]: %s", subscription.name, problem)
            try:
                await self._cluster.submit(
                    SyncSubscription(name=subscription.name, id=subscription.id, problem=problem)
                )
            except CrateError as error:
                logger.info(
                    "could not record the problem of subscription [%s], will retry: %s",
                    subscription.name,
                    error.message,
                )

    async def _get_client(self, subscription: Subscription) -> PublisherClient:
        known = self._clients.get(subscription.id)
        return known or self._clients.setdefault(subscription.id, await self._new_client(subscription))

    async def _new_client(self, subscription: Subscription) -> PublisherClient:
        # Most nodes never need asyncpg, and importing it would block the event loop for too long.
        await trio.to_thread.run_sync(importlib.import_module, "cratepy.shards.mirroring.publisher_client")
        from cratepy.runtime.loop_thread import LoopThread
        from cratepy.shards.mirroring.publisher_client import PublisherClient

        self._loop = self._loop or LoopThread("subscriber-loop")
        return PublisherClient(
            subscription.address, self._loop, partial(self._outside.resolve_database, user=subscription.owner)
        )

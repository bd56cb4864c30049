"""Waits until primaries have written the commits that have begun on them.

A commit first *prepares* its shards, is then recorded in the commit table, and only then writes its rows. A shard that
has stopped its writes (it is *sealed* for a resize, blocked by a setting, or *cold*, which is moved to a repository)
refuses new prepares. But it still writes the rows of a commit that it has prepared before. Work that needs a shard's
final rows therefore first stops its writes, and then waits here.

A resize, for example, seals the shards, waits here, and can then count on their rows. The functions send the request,
and :class:`CommitBarrier` answers it on the node of each primary. A table is *marked* once it has used the commit
table, and a *part* is what that table stores of a commit for one shard.

A *draft* is a transaction's uncommitted rows and locks on one primary. ``copy.drafts.by_id`` has the drafts that still
hold locks. ``copy.drafts.recorded`` has those that are written, but whose parts the commit table has not yet
*forgotten* (deleted). A `ShardId` is the uuid of a table or partition with the number of a shard.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import ShardUnavailable, StaleRouting
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.catalog.table_blocks import is_write_protected
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions.local_drafts import LocalDrafts
from cratepy.shards.transactions.messages import ShardId
from cratepy.shards.transactions.primaries import (
    describe_shard,
    find_primary,
    get_leased_primary,
    retry_through_failover,
    wait_for_state,
)
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

AWAIT_COMMITS: Final = "transaction/await_commits"


class AwaitCommits(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to reply once it has a cluster state, and its primaries have the commits that began before that."""

    shards: list[ShardId]
    state_version: int
    #: If this is given, only these transactions are awaited.
    transaction_ids: list[str] | None = None
    #: Also wait until the commit table has forgotten the parts, which a cold copy could not apply again.
    until_forgotten: bool = False


def list_shards(state: ClusterState, table_uuids: Iterable[str]) -> list[ShardId]:
    """Return all shards of these tables and partitions. Those that have been dropped are skipped."""
    entries = dict.fromkeys(entry for uuid in table_uuids for entry in tables_with_shards(state, uuid))
    return [(uuid, routing.shard) for uuid in entries if uuid in state.tables for routing in state.tables[uuid].routing]


def group_by_primary(state: ClusterState, shards: Iterable[ShardId]) -> dict[str, list[ShardId]]:
    """Return the shards that have a primary, by the id of its node."""
    by_node: dict[str, list[ShardId]] = {}
    for shard in shards:
        if (target := find_primary(state, shard)) is not None:
            by_node.setdefault(target.node_id, []).append(shard)
    return by_node


async def wait_for_local_commits(
    cluster: ClusterService, copy: Shard, *, transaction_ids: list[str] | None = None, until_forgotten: bool = False
) -> None:
    """Do what :class:`AwaitCommits` asks for on a primary of this node. Raises CrateError and StaleRouting."""
    # A shard that is not active has no drafts, and no commits of an earlier primary to recover.
    if copy.drafts.is_active or (until_forgotten and copy.drafts.recorded):
        request = AwaitCommits(
            shards=[(copy.table_uuid, copy.shard)],
            state_version=0,
            transaction_ids=transaction_ids,
            until_forgotten=until_forgotten,
        )
        await cluster.transport.request(cluster.node_id, AWAIT_COMMITS, request)


async def wait_for_table_commits(cluster: ClusterService, table_uuids: Iterable[str]) -> None:
    """Wait for the commits to some tables or partitions that began before this node's cluster state.

    Unmarked tables cost nothing, because their commits are ordinary writes. Raises ShardUnavailable.
    """
    uuids = list(table_uuids)

    async def attempt() -> None:
        state = cluster.state
        marked = set(state.transactional_tables)
        # A resize gives a table a new uuid, so each attempt looks up the current one.
        shards = [shard for shard in list_shards(state, map(state.current_uuid, uuids)) if shard[0] in marked]
        if missing := [shard for shard in shards if find_primary(state, shard) is None]:
            raise ShardUnavailable(f"{describe_shard(state, missing[0])} has no primary")
        await run_concurrently(sorted(group_by_primary(state, shards).items()), partial(ask, state.version))

    async def ask(state_version: int, addressed: tuple[str, list[ShardId]]) -> None:
        node_id, shards = addressed
        request = AwaitCommits(shards=shards, state_version=state_version)
        await cluster.transport.request(node_id, AWAIT_COMMITS, request)

    if cluster.state.transactional_tables:
        await retry_through_failover(attempt, cluster)


async def wait_for_blocked_tables(cluster: ClusterService, before: ClusterState) -> None:
    """Wait briefly for the commits to the tables that have been closed or made read-only since a cluster state.

    The wait may fail or time out, because it must be possible to close a table that is unavailable. No commit is lost
    then: the shards of such a table stay open, and write the rows when they arrive.
    """
    old, new = before.tables, cluster.state.tables
    kept = (uuid for uuid in cluster.state.transactional_tables if uuid in old and uuid in new)
    protected = (uuid for uuid in kept if is_write_protected(new[uuid].definition))
    if blocked := [uuid for uuid in protected if not is_write_protected(old[uuid].definition)]:
        with trio.move_on_after(limits.OPEN_TRANSACTION_WAIT_S), suppress(ShardUnavailable):
            await wait_for_table_commits(cluster, blocked)


class CommitBarrier:
    """Answers :class:`AwaitCommits`."""

    def __init__(
        self, *, cluster: ClusterService, store: ShardStore, durability: Durability, drafts: LocalDrafts
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability
        self._drafts = drafts

    def register(self) -> None:
        self._cluster.transport.register(AWAIT_COMMITS, AwaitCommits, self._on_await)

    async def _on_await(self, _source: str, request: AwaitCommits) -> None:
        await wait_for_state(self._cluster, request.state_version)
        for shard in request.shards:
            # This raises StaleRouting unless the primary is here and cannot have been replaced.
            copy, term = get_leased_primary(self._cluster, self._store, shard)
            # The first wait is for the commits that this primary has prepared itself. The second is for those of its
            # predecessor, which have no drafts here, and which a new primary fetches from the commit table.
            await self._wait_applied(copy, request)
            await self._drafts.wait_for_commits(copy)
            # A primary that is going away drops its drafts without writing them.
            if get_leased_primary(self._cluster, self._store, shard) != (copy, term) or copy.failure is not None:
                raise StaleRouting(f"{copy} is no longer the primary")

    async def _wait_applied(self, copy: Shard, request: AwaitCommits) -> None:
        """Wait until the drafts that are prepared now have ended, and their rows are durable."""
        drafts = copy.drafts
        awaited = {key for key, draft in drafts.by_id.items() if draft.is_prepared}
        if request.transaction_ids is not None:
            awaited.intersection_update(request.transaction_ids)

        def is_over() -> bool:
            return awaited.isdisjoint(drafts.by_id) and not (request.until_forgotten and drafts.recorded)

        if not await self._drafts.wait_until(is_over, limits.COMMIT_WAIT_S):
            raise ShardUnavailable(
                f"A commit to [{copy.definition.name}][{copy.shard}] does not end. Check that {COMMIT_TABLE} has a "
                "primary in sys.allocations, and that no disk is full"
            )
        # Rows that were written just now may not be synced and replicated yet. ``position`` is the translog's end.
        if awaited or drafts.recorded:
            await self._durability.wait([(copy, copy.position)])

"""Locates a shard's primary in the cluster state, and provides the conditions that a retry waits for while there is
none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from cratepy.errors import RelationUnknown, RequestTimeout, ShardUnavailable
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState, ShardCopy

#: How long a read waits for shards that are being opened, which may have a long translog to replay.
SHARDS_OPENING_WAIT_S: Final = 60.0


class StateSource(Protocol):
    """The part of ``cluster.service.ClusterService`` that waiting for a primary needs."""

    @property
    def state(self) -> ClusterState: ...
    @property
    def is_cut_off(self) -> bool: ...
    async def wait_for(self, predicate: Callable[[ClusterState], bool], *, timeout_s: float) -> ClusterState:
        """Return the first state that satisfies the predicate. Raise RequestTimeout if none does in time."""


def primary_of(state: ClusterState, table_uuid: str, shard: int, table: RelationName) -> ShardCopy:
    """Return the shard's started primary.

    Raise RelationUnknown if the table is gone, or ShardUnavailable if there is no primary.
    """
    known = state.tables.get(table_uuid)
    if known is None:
        raise RelationUnknown(f"Relation '{table}' unknown")
    primary = known.routing[shard].primary
    if primary is None or primary.node_id is None:
        raise ShardUnavailable(f"[{table}][{shard}] has no started copy on a live node")
    return primary


def any_opening(state: ClusterState, shards: Iterable[tuple[str, int]]) -> bool:
    """Return True if a node is still opening one of the (table uuid, shard number) shards, so that waiting is
    worthwhile.
    """
    for table_uuid, shard in shards:
        table = state.tables.get(table_uuid)
        if table is not None and table.routing[shard].opening is not None:
            return True
    return False


def _have_shards_opened(before: ClusterState, after: ClusterState) -> bool:
    """Return True if fewer primaries wait to be opened than before."""

    def count_opening(state: ClusterState) -> int:
        return sum(routing.opening is not None for table in state.tables.values() for routing in table.routing)

    return count_opening(after) < count_opening(before)


def newer_than(state: ClusterState) -> Callable[[ClusterState], bool]:
    """Return a predicate for cluster states that are newer than ``state``. A retry waits for such a state."""
    version = state.version
    return lambda newer: newer.version > version


async def wait_for_routing(
    cluster: StateSource, is_wanted: Callable[[ClusterState], bool], *, timeout_s: float
) -> bool:
    """Wait for a cluster state that satisfies ``is_wanted`` and return True.

    Return False on timeout, or as soon as this node is cut off.
    """
    try:
        state = await cluster.wait_for(lambda state: is_wanted(state) or cluster.is_cut_off, timeout_s=timeout_s)
    except RequestTimeout:
        return False
    return is_wanted(state)


async def wait_until_opened(
    cluster: StateSource, version: int, shards: Sequence[tuple[str, int]], *, timeout_s: float
) -> bool:
    """Wait for a cluster state after ``version`` in which none of the (table uuid, shard number) shards is being
    opened.

    Return False if there is no newer state within ``timeout_s``, or if this node is cut off. Shards that are being
    opened, as after a restart, get ``SHARDS_OPENING_WAIT_S`` instead, and then ShardUnavailable is raised.
    """
    if not any_opening(cluster.state, shards):
        return await wait_for_routing(cluster, lambda state: state.version > version, timeout_s=timeout_s)
    wait_s = SHARDS_OPENING_WAIT_S
    # A starting node opens thousands of old partitions one after another, and these shards may come last. The time
    # therefore begins anew as long as fewer remain.
    while True:
        before = cluster.state
        if await wait_for_routing(cluster, lambda state: not any_opening(state, shards), timeout_s=wait_s):
            return True
        if cluster.is_cut_off:
            return False
        if not _have_shards_opened(before, cluster.state):
            break
    uuid, number = next((shard for shard in shards if any_opening(cluster.state, (shard,))), shards[0])
    table = cluster.state.tables.get(uuid)
    name = uuid if table is None else table.definition.name
    raise ShardUnavailable(f"shard [{name}][{number}] is not available: it is still being opened after {wait_s:g} s")


async def wait_until_reopened(cluster: StateSource, uuids: Iterable[str]) -> None:
    """Wait while a starting node opens primaries of these tables or partitions, which may take minutes for old ones.

    New shards are not waited for. The caller has to deal with a shard that does not open.
    """
    state = cluster.state
    entries = [entry for uuid in uuids if uuid in state.tables for entry in tables_with_shards(state, uuid)]
    shards = [(entry, routing.shard) for entry in entries for routing in state.tables[entry].routing if routing.in_sync]
    if any_opening(state, shards):
        with suppress(ShardUnavailable):
            await wait_until_opened(cluster, state.version, shards, timeout_s=0)

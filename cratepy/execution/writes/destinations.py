"""Checks that the shards of a block's rows would take them, as far as the cluster state tells. Nothing is written."""

from __future__ import annotations

import numpy as np

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import ShardUnavailable
from cratepy.execution.writes.routing.attempts import has_enough_copies
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_blocks import check_insert_need_not_wait
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.primary.primary_routing import wait_for_routing
from cratepy.storage.write.sealed_times import build_lasting_seal_error
from cratepy.types import lazy_compute as pc


async def check_destinations(cluster: ClusterService, block: RowBlock, *, has_random_shards: bool) -> None:
    """Raise the error of a block, a lasting seal or an unavailable shard that the block's valid rows would meet.

    Their partitions must exist. This waits for a shard as long as a write would. With ``has_random_shards``, the rows
    may go to any shard of their partitions.
    """
    shards = _list_shards(cluster.state, block, has_random_shards=has_random_shards)
    if shards:
        _check_lasting_seal(block)

    def find_reason(state: ClusterState, *, only_lost: bool = False) -> str:
        return _find_unavailable_shard(state, block.layout.definition, shards, only_lost=only_lost)

    # A primary that is lost gets one timeout. Once none is, all other reasons get another.
    has_primaries = await wait_for_routing(
        cluster, lambda state: not find_reason(state, only_lost=True), timeout_s=limits.WRITE_MISSING_PRIMARY_S
    )
    if has_primaries:
        await wait_for_routing(cluster, lambda state: not find_reason(state), timeout_s=limits.WRITE_RETRY_TIMEOUT_S)
    if reason := find_reason(cluster.state):
        raise ShardUnavailable(f"{reason}; nothing was written")


def _list_shards(state: ClusterState, block: RowBlock, *, has_random_shards: bool) -> list[tuple[str, int]]:
    """Return the uuid of the table or partition, and the number, of each shard that a valid row may go to."""
    valid_rows = block.good_rows()
    shard_keys = block.shards if valid_rows is None else block.shards[valid_rows]
    shards: set[tuple[str, int]] = set()
    for key in np.unique(shard_keys).tolist():
        definition, shard = resolve_shard_key(state, block.layout.definition, key)
        check_insert_need_not_wait(definition)
        numbers = range(definition.shards) if has_random_shards else (shard,)
        shards.update((definition.uuid, number) for number in numbers)
    return sorted(shards)


def _check_lasting_seal(block: RowBlock) -> None:
    """Raise the error of a lasting seal if the time of a valid row is before its boundary."""
    table = block.layout.definition
    if table.seal is None or not table.seal.is_lasting:
        return
    column = table.column(table.seal.boundary.column)
    if column is None:
        return
    times = block.batch().column(f"c{column.oid}")
    valid_rows = block.good_rows()
    earliest = pc.min(times if valid_rows is None else times.take(valid_rows)).cast("int64").as_py()
    boundary = table.seal.boundary.to_ticks(column.type.unit)
    if earliest is not None and earliest < boundary:
        raise build_lasting_seal_error(table, column, boundary)


def _find_unavailable_shard(
    state: ClusterState, table: TableDefinition, shards: list[tuple[str, int]], *, only_lost: bool
) -> str:
    """Return why one of the shards takes no writes now, or "" if all do.

    With ``only_lost``, only a shard counts that has no primary and is not opening one.
    """
    for uuid, shard in shards:
        entry = state.tables.get(uuid)
        if entry is None:
            continue  # The write follows a resize, and creates a dropped partition again.
        routing = entry.routing[shard]
        name = f"[{table.name}][{shard}]"
        if routing.primary is None and not (only_lost and routing.opening is not None):
            return f"{name} primary shard is not active"
        if only_lost:
            continue
        if entry.definition.restored_from is not None:
            return f"{name} takes no writes until its restore has ended"
        if not has_enough_copies(routing, entry.definition):
            return f"{name} has fewer started copies than [write.wait_for_active_shards] asks for"
    return ""

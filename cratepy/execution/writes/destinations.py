"""Checks that the shards of a block's rows would take them, as far as the cluster state tells. Nothing is written."""

from __future__ import annotations

import numpy as np

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import ShardUnavailable
from cratepy.execution.writes.routing.attempts import has_enough_copies
from cratepy.execution.writes.rows.row_block import RowBlock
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
    table, good = block.layout.definition, block.good_rows()
    shards: set[tuple[str, int]] = set()
    for key in np.unique(block.shards if good is None else block.shards[good]).tolist():
        definition, shard = resolve_shard_key(cluster.state, table, key)
        check_insert_need_not_wait(definition)
        shards.update(
            (definition.uuid, number) for number in (range(definition.shards) if has_random_shards else (shard,))
        )
    seal = table.seal
    if shards and seal is not None and seal.is_lasting and (column := table.column(seal.boundary.column)) is not None:
        times = block.batch().column(f"c{column.oid}")
        earliest = pc.min(times if good is None else times.take(good)).cast("int64").as_py()
        if earliest is not None and earliest < (boundary := seal.boundary.to_ticks(column.type.unit)):
            raise build_lasting_seal_error(table, column, boundary)

    def find_reason(state: ClusterState, *, only_lost: bool = False) -> str:
        for uuid, shard in sorted(shards):
            if (entry := state.tables.get(uuid)) is None:
                continue  # The write follows a resize, and creates a dropped partition again.
            routing, name = entry.routing[shard], f"[{table.name}][{shard}]"
            if routing.primary is None and not (only_lost and routing.opening is not None):
                return f"{name} primary shard is not active"
            if not only_lost and entry.definition.restored_from is not None:
                return f"{name} takes no writes until its restore has ended"
            if not only_lost and not has_enough_copies(routing, entry.definition):
                return f"{name} has fewer started copies than [write.wait_for_active_shards] asks for"
        return ""

    if await wait_for_routing(
        cluster, lambda state: not find_reason(state, only_lost=True), timeout_s=limits.WRITE_MISSING_PRIMARY_S
    ):
        await wait_for_routing(cluster, lambda state: not find_reason(state), timeout_s=limits.WRITE_RETRY_TIMEOUT_S)
    if reason := find_reason(cluster.state):
        raise ShardUnavailable(f"{reason}; nothing was written")

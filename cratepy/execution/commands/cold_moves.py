"""Executes ALTER TABLE … MOVE TO, which moves a partition to a repository or brings it back."""

from __future__ import annotations

import contextlib
import math
from typing import TYPE_CHECKING

import msgspec

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import ColdUnavailable, PartitionUnknown, RequestTimeout, VersionConflict, upgrade_needed
from cratepy.execution.results import UNKNOWN_ROWS, Result
from cratepy.model.cluster.commands import MovePartition
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


async def run_move(command: MovePartition, cluster: ClusterService, clock: Clock) -> Result:
    """Start a move and wait for its end. It goes on if the statement is cancelled.

    Raise ColdUnavailable if a shard keeps failing, which its node then tries again in the background.
    """
    if lowest_protocol_level(cluster) < Capability.COLD_PARTITIONS:
        raise upgrade_needed("Cold partitions")
    await cluster.submit(msgspec.structs.replace(command, id=clock.new_id(), now_ms=clock.wall_ms()))
    under_way = ("downloading", "replicating") if command.repository is None else ("uploading",)

    def has_ended(state: ClusterState) -> bool:
        table = state.current(command.table_uuid)
        cold = None if table is None else table.definition.cold
        return cold is None or cold.phase not in under_way or bool(cold.problem)

    def is_served(state: ClusterState) -> bool:
        table = state.current(command.table_uuid)
        return table is None or all(routing.primary is not None for routing in table.routing)

    table = (await cluster.wait_for(has_ended, timeout_s=math.inf)).current(command.table_uuid)
    if table is None:
        raise PartitionUnknown("The partition was dropped while it was moved")
    cold = table.definition.cold
    if cold is not None and cold.phase in under_way:
        raise ColdUnavailable(
            f"The partition has not been moved yet: {cold.problem}. It keeps all its rows, and the move goes on in "
            "the background; see sys.partition_tiers"
        )
    if not (cold is None if command.repository is None else cold is not None and cold.phase == "cold"):
        raise VersionConflict("Another statement has moved the partition in the other direction")
    with contextlib.suppress(RequestTimeout):  # The next query waits again.
        await cluster.wait_for(is_served, timeout_s=limits.SHARDS_STARTED_WAIT_S)
    return Result(rowcount=UNKNOWN_ROWS)

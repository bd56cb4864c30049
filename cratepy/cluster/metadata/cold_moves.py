"""Applies the steps that move a partition to a repository and back (:mod:`cratepy.model.catalog.cold_tier`).

Each change of phase is one change of the cluster state, and rests on what the primaries have reported. Until the
partition is cold, its local copies hold all rows. From then until it has its replicas again, the repository does.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.cluster.allocation import allocation
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.shard_copies import assign_remote_copy
from cratepy.cluster.metadata.cold_releases import record_progress
from cratepy.cluster.metadata.resizes import cancel_growth
from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import OperationOnInaccessibleRelation, PartitionUnknown, RepositoryFailed, upgrade_needed
from cratepy.model.catalog.cold_tier import ColdPhase, ColdTier
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import AdvanceMoves, MovePartition, RecordColdFiles, ReportShardMove
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_health import read_max_retries
from cratepy.protocols.node.capabilities import Capability

#: The damaged files that the cluster state names for one partition. The repository has a mark for each of them.
COLD_DAMAGED_FILES_MAX: Final = 16

replace = msgspec.structs.replace


def move_partition(state: ClusterState, command: MovePartition) -> ClusterState:
    """Start moving a partition, turn a move around, or do nothing if it is already on its way."""
    if command.repository is not None and not command.is_policy:
        state = cancel_growth(state, command.table_uuid)
    table = state.current(command.table_uuid)
    if table is None:
        raise PartitionUnknown("The partition was dropped at the same time")
    definition, cold = table.definition, table.definition.cold
    if command.is_policy and (cold is not None or definition.stays_local):
        return state
    if not state.all_nodes_have(Capability.COLD_PARTITIONS):
        raise upgrade_needed("Cold partitions")
    if (obstacle := find_obstacle(state, definition)) and (command.repository is not None or cold is not None):
        raise OperationOnInaccessibleRelation(f'A partition of "{definition.name}" cannot be moved: {obstacle}')
    if command.repository is None:
        if cold is not None and cold.phase == "cold":
            cold = replace(cold, phase="downloading", downloaded=("",) * definition.shards, since_ms=command.now_ms)
        cold = None if cold is None or cold.phase == "uploading" else replace(cold, problem="")
        return with_definitions(state, (replace(definition, cold=cold, stays_local=True),))
    if get_repository(state, command.repository).is_read_only:
        raise RepositoryFailed(f"[{command.repository}] cannot keep cold partitions, because it is read-only")
    if cold is None:
        cold = ColdTier(
            repository=command.repository,
            id=command.id,
            holder=command.id,
            phase="uploading",
            manifests=(b"",) * definition.shards,
            since_ms=command.now_ms,
        )
    elif cold.repository != command.repository:
        raise OperationOnInaccessibleRelation(
            f'The partition of "{definition.name}" uses repository [{cold.repository}]. '
            "Bring it back with MOVE TO LOCAL first"
        )
    state = with_definitions(state, (replace(definition, cold=replace(cold, problem=""), stays_local=False),))
    return _enter(state, definition.uuid, "cold") if cold.phase in ("downloading", "replicating") else state


def find_obstacle(state: ClusterState, partition: TableDefinition) -> str:
    """Return why a partition cannot be moved now, or an empty string."""
    assert partition.partition is not None
    table = state.tables[partition.partition.table_uuid].definition
    if table.materialized is not None or table.is_hidden:
        return "it belongs to a materialized view"
    if table.subscription:
        return "it is included in a logical replication subscription"
    if partition.restored_from is not None:
        return "it is being restored"
    return "it is being resized or rewritten" if partition.running_resize or table.rewrite else ""


def record_shard_move(state: ClusterState, report: ReportShardMove) -> ClusterState:
    """Record what a shard's current primary reports, unless that is outdated. A shard's first upload counts."""
    table = state.tables.get(report.table_uuid)
    if table is None or (cold := table.definition.cold) is None or cold.id != report.cold_id:
        return state
    if not is_shard_awaited(table, report.shard, report.allocation_id):
        return state
    at = report.shard
    if report.problem:
        changed = replace(cold, problem=report.problem)
    elif cold.phase == "uploading" and report.manifest:
        manifests = (*cold.manifests[:at], report.manifest, *cold.manifests[at + 1 :])
        changed = replace(cold, manifests=manifests, size_bytes=cold.size_bytes + report.size_bytes, problem="")
    elif cold.phase == "downloading" and not report.manifest:
        downloaded = (*cold.downloaded[:at], report.allocation_id, *cold.downloaded[at + 1 :])
        changed = replace(cold, downloaded=downloaded, problem="")
    else:
        return state
    state = state if changed == cold else with_definitions(state, (replace(table.definition, cold=changed),))
    return _advance(state, report.table_uuid)


def is_shard_awaited(table: TableState, shard: int, allocation_id: str) -> bool:
    """Return True if this copy is the started primary, and the move still needs it to upload or download."""
    cold, primary = table.definition.cold, table.routing[shard].primary
    if cold is None or primary is None or primary.allocation_id != allocation_id:
        return False
    if cold.phase == "uploading":
        return not cold.manifests[shard]
    return cold.phase == "downloading" and cold.downloaded[shard] != allocation_id


def advance_moves(state: ClusterState, command: AdvanceMoves) -> ClusterState:
    """Take each of the moves to its next phase if that is due, and forget the releases that are recorded."""
    for uuid in command.table_uuids:
        state = _advance(state, uuid) if uuid in state.tables else state
    return record_progress(state, command)


def find_next_phase(state: ClusterState, table: TableState) -> ColdPhase | None:
    """Return the phase that a partition should be in now, which is None once it is plainly local."""
    if (cold := table.definition.cold) is None:
        return None
    if cold.phase == "uploading":
        # A snapshot may be reading the local files.
        is_saved = any(
            snapshot.is_running and table.definition.uuid in snapshot.entries for snapshot in state.snapshots.values()
        )
        return "cold" if all(cold.manifests) and not is_saved else cold.phase
    if cold.phase == "downloading":
        primaries = tuple(routing.primary and routing.primary.allocation_id for routing in table.routing)
        return "replicating" if primaries == cold.downloaded else cold.phase
    if cold.phase == "replicating":
        if any(routing.copies[0].node_id is None for routing in table.routing):
            return "downloading"
        # A replica for which allocation has no node is missing as it would be in any other table.
        retries_max = read_max_retries(table.definition)
        is_recovering = any(
            copy.state == "initializing" or (copy.last_node_id is not None and copy.failed_attempts < retries_max)
            for routing in table.routing
            for copy in routing.copies
        )
        return cold.phase if is_recovering else None
    return cold.phase


def _advance(state: ClusterState, uuid: str) -> ClusterState:
    """Go through the phases that are due."""
    while (cold := state.tables[uuid].definition.cold) is not None:
        if (phase := find_next_phase(state, state.tables[uuid])) == cold.phase:
            break
        state = _enter(state, uuid, phase)
    return state


def _enter(state: ClusterState, uuid: str, phase: ColdPhase | None) -> ClusterState:
    """Put a partition into a phase, with the shard copies that it has there."""
    definition = state.tables[uuid].definition
    assert definition.cold is not None
    downloaded = ("",) * definition.shards if phase == "downloading" else ()
    cold = None if phase is None else replace(definition.cold, phase=phase, downloaded=downloaded, problem="")
    state = with_definitions(state, (replace(definition, cold=cold),))
    if phase == "cold":
        table = state.tables[uuid]
        place = allocation.build_placement(table, state, Deciders(state, allocation.shard_counts(state)))
        routing = tuple(
            shard_routing
            if (node_id := shard_routing.copies[0].node_id) is None
            else assign_remote_copy(shard_routing, node_id, place)
            for shard_routing in table.routing
        )
        state = replace(state, tables={**state.tables, uuid: replace(table, routing=routing)})
    return allocation.reroute(state, table_uuids=(uuid,))


def record_findings(state: ClusterState, command: RecordColdFiles) -> ClusterState:
    """Record which cold files are damaged, and when they were scrubbed, in the partitions that use them."""
    changed = []
    for table in state.tables.values():
        cold = table.definition.cold
        if cold is not None and (cold.repository, cold.id) == (command.repository, command.cold_id):
            damaged = sorted({*cold.damaged, *command.damaged}.difference(command.intact))
            found = replace(
                cold,
                damaged=tuple(damaged[:COLD_DAMAGED_FILES_MAX]),
                scrubbed_ms=command.scrubbed_ms or cold.scrubbed_ms,
            )
            if found != cold:
                changed.append(replace(table.definition, cold=found))
    return with_definitions(state, changed) if changed else state

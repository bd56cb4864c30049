"""Applies the steps of a resize, which changes a table's number of shards, to the cluster state.

The rows are copied to a *mirror*: a hidden table with the new number of shards. While the table is *sealed*, its writes
wait::

    begin ─► copying ─► mirror has caught up ─► sealed ─► mirror has caught up again ─► mirror replaces table
                ▲                                  │ timeout
                └──────────────────────────────────┘

Until the last step the table keeps all its rows and the mirror stays hidden, so a resize can be abandoned at any time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata.table_commands import check_shard_limit, drop_tables, with_definitions
from cratepy.errors import OperationOnInaccessibleRelation, RelationUnknown
from cratepy.model.catalog.mirrors import FormerIdentity, MirrorSource, Resize
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import AdvanceResize, BeginResize, MirrorReport
from cratepy.model.cluster.routing import routing_shards_of
from cratepy.model.cluster.state import ClusterState, ShardRouting, TableState

replace = msgspec.structs.replace


def begin_resize(state: ClusterState, command: BeginResize, avoided: Collection[str]) -> ClusterState:
    """Start changing a table's number of shards by adding the mirror, a hidden table that receives the rows.

    A running resize to another number is abandoned. No mirror is added if the table already has that many shards, or is
    already being resized to that number.
    """
    table = state.current(command.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{command.table_uuid}' unknown")
    source, running = table.definition, table.definition.running_resize
    if source.restored_from is not None or source.subscription:
        why = "it is included in a logical replication subscription" if source.subscription else "it is being restored"
        raise OperationOnInaccessibleRelation(f'The number of shards of "{source.name}" cannot be changed: {why}')
    if running is not None:
        if running.shards == command.shards:
            return state
        state = drop_tables(state, (running.mirror_uuid,))
    if command.shards == source.shards:
        return state if source.resize is None else with_definitions(state, (replace(source, resize=None),))
    check_shard_limit(state, command.shards)
    mirror = _build_mirror_definition(source, command, oid=state.next_oid)
    term = max(routing.primary_term for routing in table.routing) + limits.RESIZE_TERM_GAP
    (placed,) = allocation.allocate_new_tables(state, (mirror,), avoided, terms={mirror.uuid: [term] * command.shards})
    resize = Resize(mirror_uuid=mirror.uuid, shards=command.shards, started_ms=command.started_ms)
    state = with_definitions(state, (replace(source, resize=resize),))
    return replace(state, tables={**state.tables, mirror.uuid: placed}, next_oid=state.next_oid + 1)


def _build_mirror_definition(source: TableDefinition, command: BeginResize, *, oid: int) -> TableDefinition:
    """Build the definition of the hidden table that a resize copies the rows to."""
    # With the same routing modulus, a new shard reads only a few of the old shards; with another it must scan them all.
    fits = source.routing_shards % command.shards == 0
    return TableDefinition(
        name=source.name,
        uuid=command.mirror_uuid,
        oid=oid,
        columns=(),
        shards=command.shards,
        routing_shards=source.routing_shards if fits else routing_shards_of(command.shards),
        replicas=source.replicas,
        # The mirror must accept writes, and must have the rows on disk by the time the source is deleted.
        settings={k: v for k, v in source.settings.items() if not k.startswith(("blocks.", "translog.durability"))},
        mirror_of=MirrorSource(source.uuid, source.shards, source.routing_shards),
    )


def advance_resize(state: ClusterState, command: AdvanceResize) -> ClusterState:
    """Move a resize to its next step, or abandon it and drop the new shards if the command reports a failure.

    The steps alternate between copying rows and being sealed for the last changes to be copied. The command is ignored
    unless the resize is still at the step that it names.
    """
    source = _source_of(state, command.mirror_uuid)
    if source is None or source.resize is None or source.resize.step != command.step:
        return state
    if command.failure:
        state = drop_tables(state, (command.mirror_uuid,))
    resize = replace(source.resize, step=command.step + 1, failure=command.failure)
    return with_definitions(state, (replace(source, resize=resize),))


def record_mirror_checkpoints(state: ClusterState, reports: Iterable[MirrorReport]) -> ClusterState:
    """Record how far the shards of mirrors have copied their source tables, as their current primaries report.

    A mirror is the target table of a resize or a subscription. Finish each sealed resize whose mirror has caught up,
    which replaces the table's old shards with the mirror's.
    """
    routings: dict[str, list[ShardRouting]] = {}
    for report in reports:
        table = state.tables.get(report.table_uuid)
        if table is None or table.definition.mirror_of is None:
            continue
        routing = table.routing[report.shard]
        if routing.primary_term == report.primary_term and routing.mirrored != report.checkpoint:
            of_table = routings.setdefault(report.table_uuid, list(table.routing))
            of_table[report.shard] = replace(routing, mirrored=report.checkpoint)
    if not routings:
        return state
    changed = {uuid: replace(state.tables[uuid], routing=tuple(routing)) for uuid, routing in routings.items()}
    state = replace(state, tables={**state.tables, **changed})
    for uuid, mirror in changed.items():
        source = _source_of(state, uuid)
        if source is not None and source.is_sealed and not describe_resize_wait(state, source):
            state = _switch_to_mirror(state, source, mirror)
    return state


def _source_of(state: ClusterState, mirror_uuid: str) -> TableDefinition | None:
    """Return the definition of the table that is being resized into this hidden mirror, or None."""
    mirror = state.tables.get(mirror_uuid)
    if mirror is None or mirror.definition.mirror_of is None or not mirror.definition.is_hidden:
        return None
    return state.tables[mirror.definition.mirror_of.uuid].definition


def describe_resize_wait(state: ClusterState, source: TableDefinition) -> str:
    """Describe what keeps a running resize from its next step. Return an empty string if nothing does."""
    assert source.resize is not None
    copies = min(map(_count_started_copies, state.tables[source.uuid].routing))
    for routing in state.tables[source.resize.mirror_uuid].routing:
        checkpoint = routing.mirrored
        if routing.primary is None:
            return f"new shard {routing.shard} has no started primary"
        if checkpoint is not None and checkpoint.problem:
            return f"new shard {routing.shard}: {checkpoint.problem}"
        if checkpoint is None or checkpoint.caught_up != source.resize.step:
            return f"new shard {routing.shard} copies rows"
        if _count_started_copies(routing) < min(copies, sum(not copy.is_extra for copy in routing.copies)):
            return f"new shard {routing.shard} has fewer started copies than the old ones"
    for snapshot in state.snapshots.values():
        if snapshot.is_running and source.uuid in snapshot.entries:
            return f"snapshot {snapshot.repository}.{snapshot.name} reads the old shards"
    return ""


def find_resize_failure(state: ClusterState, resize: Resize) -> str:
    """Return the reason why a running resize must be abandoned, with advice, or an empty string if it can continue."""
    if resize.step >= 2 * limits.RESIZE_SEALS_MAX:
        return (
            f"the last changes were not copied within {limits.RESIZE_SEAL_S:g}s in any of {limits.RESIZE_SEALS_MAX} "
            "attempts; try again when the cluster has less to do"
        )
    for routing in state.tables[resize.mirror_uuid].routing:
        if not routing.in_sync and routing.copies[0].node_id is None:
            return (
                f"no node may have new shard {routing.shard}; look at the disk watermarks and the routing.allocation "
                "settings, then try again"
            )
        if routing.mirrored is not None and routing.mirrored.lacks_space:
            return "a disk is full; make room for a second copy of the rows, then try again"
    return ""


def _count_started_copies(routing: ShardRouting) -> int:
    return sum(copy.state == "started" for copy in routing.copies)


def _switch_to_mirror(state: ClusterState, source: TableDefinition, mirror: TableState) -> ClusterState:
    """Finish a resize: replace the source table's shards with the mirror's, and drop the old shards."""
    own = mirror.definition
    definition = replace(
        source,
        uuid=own.uuid,
        # Clients identify a table by its oid. A partition's oid is part of its shard keys, which now stand for other
        # rows.
        oid=source.oid if source.partition is None else own.oid,
        shards=own.shards,
        routing_shards=own.routing_shards,
        settings={k: own.routing_shards if k == "number_of_routing_shards" else v for k, v in source.settings.items()},
        resize=None,
        formerly=(*source.formerly, FormerIdentity(source.uuid, source.oid))[-limits.FORMER_IDENTITIES_KEPT :],
        # The version must exceed that of the full definition which the mirror's shards hold.
        version=source.version + own.version + 1,
    )
    tables = {uuid: table for uuid, table in state.tables.items() if uuid != source.uuid}
    tables[own.uuid] = TableState(definition, tuple(replace(routing, mirrored=None) for routing in mirror.routing))
    dropped = (*state.dropped, source.uuid)[-limits.DROPPED_TABLES_MAX :]
    return allocation.reroute(replace(state, tables=tables, dropped=dropped), table_uuids=(own.uuid,))

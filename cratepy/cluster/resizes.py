"""Changes of the number of shards in the cluster state.

::

    begin ─► copying ─► mirror has caught up ─► sealed ─► mirror has caught up again ─► the mirror is the table
                ▲                                  │ it took too long
                └──────────────────────────────────┘

Until the last step the table has all its rows and the mirror is hidden, so a resize can be given up at any moment.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from cratepy import limits
from cratepy.cluster import allocation
from cratepy.cluster.table_commands import check_shards, with_definitions, without_tables
from cratepy.errors import OperationOnInaccessibleRelation, RelationUnknown
from cratepy.model.commands import AdvanceResize, BeginResize, MirrorReport
from cratepy.model.mirrors import FormerIdentity, MirrorSource, Resize
from cratepy.model.routing import routing_shards_of
from cratepy.model.schema import TableDefinition
from cratepy.model.state import ClusterState, ShardRouting, TableState

replace = msgspec.structs.replace


def begin_resize(state: ClusterState, command: BeginResize, avoided: Collection[str]) -> ClusterState:
    """The state with a hidden mirror of that many shards; without one if the table has them already."""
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
        state = without_tables(state, (running.mirror_uuid,))
    if command.shards == source.shards:
        return state if source.resize is None else with_definitions(state, (replace(source, resize=None),))
    check_shards(state, command.shards)
    mirror = _mirror(source, command, oid=state.next_oid)
    term = max(routing.primary_term for routing in table.routing) + limits.RESIZE_TERM_GAP
    (placed,) = allocation.new_tables(state, (mirror,), avoided, terms={mirror.uuid: [term] * command.shards})
    resize = Resize(mirror_uuid=mirror.uuid, shards=command.shards, started_ms=command.started_ms)
    state = with_definitions(state, (replace(source, resize=resize),))
    return replace(state, tables={**state.tables, mirror.uuid: placed}, next_oid=state.next_oid + 1)


def _mirror(source: TableDefinition, command: BeginResize, *, oid: int) -> TableDefinition:
    # Under the same modulus a new shard gets its rows from few of the old ones; under another it has to look through all.
    fits = source.routing_shards % command.shards == 0
    return TableDefinition(
        name=source.name,
        uuid=command.mirror_uuid,
        oid=oid,
        columns=(),
        shards=command.shards,
        routing_shards=source.routing_shards if fits else routing_shards_of(command.shards),
        replicas=source.replicas,
        # It has to take rows, and to have them on its disks when the source is deleted.
        settings={k: v for k, v in source.settings.items() if not k.startswith(("blocks.", "translog.durability"))},
        mirror_of=MirrorSource(source.uuid, source.shards, source.routing_shards),
    )


def advance_resize(state: ClusterState, command: AdvanceResize) -> ClusterState:
    """See the command."""
    source = _source_of(state, command.mirror_uuid)
    if source is None or source.resize is None or source.resize.step != command.step:
        return state
    if command.failure:
        state = without_tables(state, (command.mirror_uuid,))
    resize = replace(source.resize, step=command.step + 1, failure=command.failure)
    return with_definitions(state, (replace(source, resize=resize),))


def note_checkpoints(state: ClusterState, reports: Iterable[MirrorReport]) -> ClusterState:
    """The state with the checkpoints of present primaries, and with the resizes finished that these complete."""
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
        if source is not None and source.is_sealed and not waits_for(state, source):
            state = _switched(state, source, mirror)
    return state


def _source_of(state: ClusterState, mirror_uuid: str) -> TableDefinition | None:
    mirror = state.tables.get(mirror_uuid)
    if mirror is None or mirror.definition.mirror_of is None or not mirror.definition.is_hidden:
        return None
    return state.tables[mirror.definition.mirror_of.uuid].definition


def waits_for(state: ClusterState, source: TableDefinition) -> str:
    """What keeps a running resize from its next step, in words; empty if nothing does."""
    assert source.resize is not None
    copies = min(map(_started, state.tables[source.uuid].routing))
    for routing in state.tables[source.resize.mirror_uuid].routing:
        checkpoint = routing.mirrored
        if routing.primary is None:
            return f"new shard {routing.shard} has no started primary"
        if checkpoint is not None and checkpoint.problem:
            return f"new shard {routing.shard}: {checkpoint.problem}"
        if checkpoint is None or checkpoint.caught_up != source.resize.step:
            return f"new shard {routing.shard} copies rows"
        if _started(routing) < min(copies, sum(not copy.is_extra for copy in routing.copies)):
            return f"new shard {routing.shard} has fewer started copies than the old ones"
    for snapshot in state.snapshots.values():
        if snapshot.is_running and source.uuid in snapshot.entries:
            return f"snapshot {snapshot.repository}.{snapshot.name} reads the old shards"
    return ""


def failure_of(state: ClusterState, resize: Resize) -> str:
    """Why a running resize has to be given up, and what to do about it; empty if it can go on."""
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


def _started(routing: ShardRouting) -> int:
    return sum(copy.state == "started" for copy in routing.copies)


def _switched(state: ClusterState, source: TableDefinition, mirror: TableState) -> ClusterState:
    """The state with the mirror's shards in the place of the source's."""
    own = mirror.definition
    definition = replace(
        source,
        uuid=own.uuid,
        # Clients know a table by its oid. That of a partition is in the places of its shards, which mean other rows now.
        oid=source.oid if source.partition is None else own.oid,
        shards=own.shards,
        routing_shards=own.routing_shards,
        settings={k: own.routing_shards if k == "number_of_routing_shards" else v for k, v in source.settings.items()},
        resize=None,
        formerly=(*source.formerly, FormerIdentity(source.uuid, source.oid))[-limits.FORMER_IDENTITIES_KEPT :],
        # Above the version of the full definition that the mirror's shards have.
        version=source.version + own.version + 1,
    )
    tables = {uuid: table for uuid, table in state.tables.items() if uuid != source.uuid}
    tables[own.uuid] = TableState(definition, tuple(replace(routing, mirrored=None) for routing in mirror.routing))
    dropped = (*state.dropped, source.uuid)[-limits.DROPPED_TABLES_MAX :]
    return allocation.reroute(replace(state, tables=tables, dropped=dropped), of=(own.uuid,))

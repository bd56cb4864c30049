"""Applies the steps of a resize, which changes a table's number of shards, to the cluster state.

The rows are copied to a *mirror*: a hidden table with the new number of shards. While the table is *sealed*, its writes
wait::

    begin ─► copying ─► mirror has caught up ─► sealed ─► mirror has caught up again ─► mirror replaces table
                ▲                                  │ timeout
                └──────────────────────────────────┘

Until the last step the table keeps all its rows and the mirror stays hidden, so a resize can be abandoned at any time.

A *rewrite* is a resize whose mirror has another schema. A partitioned table and each of its partitions then have a
resize of their own. They take every step together, and the table's resize is the one that commands name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final
from uuid import NAMESPACE_OID, uuid5

import msgspec

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata.analyzer_versions import version_new_indexes
from cratepy.cluster.metadata.materialized_views import notify_broken_views
from cratepy.cluster.metadata.table_commands import check_shard_limit, drop_tables, extend_ordinals, with_definitions
from cratepy.errors import OperationOnInaccessibleRelation, RelationUnknown, VersionConflict
from cratepy.model.catalog.mirrors import FormerIdentity, MirrorSource, Resize
from cratepy.model.catalog.retention import removes_rows, retention_policy
from cratepy.model.catalog.rewrites import apply_rewrite, find_disturbed_column
from cratepy.model.catalog.schema import Partition, TableDefinition
from cratepy.model.catalog.shard_growth import AUTO_SHARDS
from cratepy.model.catalog.table_blocks import check_not_cold, is_write_protected
from cratepy.model.catalog.unique_placement import check_enforceable, check_may_have_shards, list_scattered_indexes
from cratepy.model.cluster.commands import (
    AdjustShards,
    AdvanceResize,
    AlterTableSettings,
    BeginResize,
    BeginRewrite,
    MirrorReport,
    StartedCopy,
)
from cratepy.model.cluster.partitions import full_definition, partitions_of
from cratepy.model.cluster.routing import routing_shards_of
from cratepy.model.cluster.state import ClusterState, ShardRouting, TableState
from cratepy.model.cluster.view_dependencies import find_broken_views, find_rollups_above, refuse_broken_views

#: How often a resize may try to seal its table.
RESIZE_SEALS_MAX: Final = 20
#: The primary terms of the new shards start this far above the old ones, so that a pair of ``_seq_no`` and
#: ``_primary_term`` never identifies two row versions.
RESIZE_TERM_GAP: Final = 1_000
#: How long a rewrite waits for a blocked partition that retention may be about to drop.
REWRITE_BLOCKED_S: Final = 30.0

BLOCKED_WRITES: Final = "writes are blocked"

replace = msgspec.structs.replace


def begin_resize(state: ClusterState, command: BeginResize, avoided: Collection[str]) -> ClusterState:
    """Start changing a table's number of shards by adding the mirror, a hidden table that receives the rows.

    A running resize to another number is abandoned. No mirror is added if the table already has that many shards, or is
    already being resized to that number. Asking for the present number also abandons a rewrite.
    """
    table = state.current(command.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{command.table_uuid}' unknown")
    source, running = table.definition, table.definition.running_resize
    subject = f'The number of shards of "{source.name}" cannot be changed'
    _check_replaceable(source, subject)
    if command.shards > 1:
        check_may_have_shards(full_definition(state, table))
    if source.partition is not None and command.shards != source.shards:
        check_not_cold(source, state.tables[source.partition.table_uuid].definition)
    if (leader := find_leader(state, source)).rewrite is not None:
        if command.shards != source.shards:
            raise OperationOnInaccessibleRelation(f"{subject}: it is being rewritten")
        return _abandon(state, leader, "another statement has cancelled it")
    if running is not None:
        if running.shards == command.shards:
            return state
        state = drop_tables(state, (running.mirror_uuid,))
    if command.shards == source.shards:
        return state if source.resize is None else with_definitions(state, (replace(source, resize=None),))
    check_shard_limit(state, command.shards, are_hidden=True)
    state = _doubt_scattered_indexes(state, source)
    resize = Resize(mirror_uuid=command.mirror_uuid, shards=command.shards, started_ms=command.started_ms)
    return _add_mirrors(state, [replace(state.tables[source.uuid].definition, resize=resize)], avoided)


def _doubt_scattered_indexes(state: ClusterState, entry: TableDefinition) -> ClusterState:
    """Record that the shards which a resize merges may have had equal keys, until a REINDEX has ruled that out."""
    if entry.shards == 1:
        return state
    table = state.tables[entry.uuid if entry.partition is None else entry.partition.table_uuid].definition
    numbers = [index.number for index in list_scattered_indexes(table) if table.is_verified(index)]
    return with_definitions(state, (table.mark_duplicates(numbers, are_possible=True),)) if numbers else state


def begin_named_resize(state: ClusterState, command: BeginResize, avoided: Collection[str]) -> ClusterState:
    """Start the resize that a statement asks for. From then on, no new constraint changes the number of shards."""
    state = begin_resize(state, command, avoided)
    table = state.tables[state.current_uuid(command.table_uuid)].definition
    if table.has_named_shards is False:
        return with_definitions(state, (replace(table, has_named_shards=True),))
    return state


def adjust_shards(state: ClusterState, command: AdjustShards, avoided: Collection[str]) -> ClusterState:
    """Apply the master's decision about a growing table or partition, unless that has changed meanwhile."""
    table = state.tables.get(command.table_uuid)
    if table is None or table.definition.version != command.version:
        return state
    definition = replace(table.definition, growth=command.growth)
    choice = command.growth.choice
    if definition.partitioned_by and choice is not None and not choice.obstacle:
        definition = replace(definition, shards=choice.shards, routing_shards=routing_shards_of(choice.shards))
    state = with_definitions(state, (definition,))
    return state if command.resize is None else begin_resize(state, command.resize, avoided)


def has_automatic_resize(state: ClusterState, entry: TableDefinition) -> bool:
    """Return True if the running resize of a table or partition is the master's choice, and not a statement's."""
    if entry.running_resize is None or find_leader(state, entry).rewrite is not None:
        return False
    # A statement that sets the number of shards erases the choice.
    return entry.growth is not None and entry.growth.choice is not None


def cancel_growth(state: ClusterState, uuid: str) -> ClusterState:
    """Cancel the automatic resize of a table or partition, so that it is not in the way of a statement."""
    table = state.current(uuid)
    if table is None or not has_automatic_resize(state, table.definition):
        return state
    source = table.definition
    assert source.resize is not None
    state = drop_tables(state, (source.resize.mirror_uuid,))
    return with_definitions(state, (replace(source, resize=None, growth=None),))


def cancel_unwanted_growth(state: ClusterState, command: AlterTableSettings) -> ClusterState:
    """Cancel the automatic resizes for which a command turns ``auto_shards`` off. Nothing would watch over them."""
    table = state.table(command.name)
    if table is None or command.settings.get(AUTO_SHARDS, True):
        return state
    if command.partition or not table.definition.partitioned_by:
        if "number_of_shards" in command.settings:
            return state  # The statement's own resize takes the running one over, or replaces it.
        return cancel_growth(state, command.partition or table.definition.uuid)
    return state if command.is_for_new else _cancel_all_growth(state, table.definition)


def _cancel_all_growth(state: ClusterState, table: TableDefinition) -> ClusterState:
    for entry in _with_partitions(state, table):
        state = cancel_growth(state, entry.uuid)
    return state


def begin_rewrite(state: ClusterState, command: BeginRewrite, avoided: Collection[str]) -> ClusterState:
    """Start rewriting a table to another definition by adding a mirror for it and for each of its partitions.

    Raise VersionConflict if the table has changed since the command was prepared, or if it or one of its partitions is
    being resized or rewritten by a statement. Automatic resizes, which may take hours, are cancelled.
    """
    target = command.rewrite.target
    table = state.tables.get(target.uuid)
    if table is None or table.definition.version != target.version or is_being_replaced(state, target.uuid):
        raise VersionConflict(f"Relation '{target.name}' was changed by another statement at the same time")
    state = _cancel_all_growth(state, table.definition)
    table = state.tables[target.uuid]
    entries = _with_partitions(state, table.definition)
    for entry in entries:
        _check_replaceable(entry, f'The table "{target.name}" cannot be rewritten')
        check_not_cold(entry, table.definition)
    check_shard_limit(state, sum(entry.shards for entry in entries if not entry.partitioned_by), are_hidden=True)
    if not all(map(table.definition.is_verified, table.definition.unique_indexes)):
        raise VersionConflict(f"Another statement is adding a unique constraint to '{target.name}'")
    target = version_new_indexes(state, target, table.definition)
    check_enforceable(target, before=table.definition)
    if target.shards < table.definition.shards:  # As in a resize, the shards that are merged may have had equal keys.
        scattered = [index.number for index in list_scattered_indexes(table.definition)]
        target = target.mark_duplicates(scattered, are_possible=True)
    retention_policy(target)
    refuse_broken_views(state, table.definition, target)
    resize = Resize(mirror_uuid=command.mirror_uuid, shards=target.shards, started_ms=command.started_ms)
    source = replace(
        table.definition,
        resize=resize,
        rewrite=replace(command.rewrite, target=replace(target, unverified=()).make_standalone()),
        next_column_oid=target.next_column_oid,
    )
    return mirror_new_partitions(_add_mirrors(state, [source], avoided), source.uuid, avoided)


def mirror_new_partitions(state: ClusterState, table_uuid: str, avoided: Collection[str]) -> ClusterState:
    """Add a mirror for each partition that has none, if the table is being rewritten.

    The shard limit does not apply, because it would fail the write that creates the partition.
    """
    table = state.tables[table_uuid].definition
    if table.rewrite is None or table.resize is None:
        return state
    sources = []
    for part in _with_partitions(state, table)[1:]:
        if part.running_resize is None:
            mirror_uuid = str(uuid5(NAMESPACE_OID, f"{table.resize.mirror_uuid} {part.uuid}"))
            sources.append(replace(part, resize=replace(table.resize, mirror_uuid=mirror_uuid, shards=part.shards)))
    return _add_mirrors(state, sources, avoided) if sources else state


def is_being_replaced(state: ClusterState, table_uuid: str) -> bool:
    """Return True if the table exists, and a statement is resizing or rewriting it or one of its partitions."""
    table = state.tables.get(table_uuid)
    entries = [] if table is None else _with_partitions(state, table.definition)
    return any(entry.running_resize and not has_automatic_resize(state, entry) for entry in entries)


def _check_replaceable(source: TableDefinition, subject: str) -> None:
    """Raise OperationOnInaccessibleRelation if the rows of a table or partition come from elsewhere."""
    if source.restored_from is not None or source.subscription:
        why = "it is included in a logical replication subscription" if source.subscription else "it is being restored"
        raise OperationOnInaccessibleRelation(f"{subject}: {why}")


def _with_partitions(state: ClusterState, table: TableDefinition) -> list[TableDefinition]:
    """Return the definition of a table, followed by those of its partitions."""
    return [table, *(state.tables[uuid].definition for uuid in partitions_of(state, table.uuid).by_oid.values())]


def find_leader(state: ClusterState, entry: TableDefinition) -> TableDefinition:
    """Return the table of a partition that is being rewritten, and otherwise the given table or partition itself."""
    table = entry if entry.partition is None else state.tables[entry.partition.table_uuid].definition
    return entry if table.rewrite is None else table


def _list_sources(state: ClusterState, leader: TableDefinition) -> list[tuple[TableDefinition, Resize]]:
    """Return the table and partitions whose resizes take their steps together with the leader's, each
    with its resize.
    """
    entries = [leader] if leader.rewrite is None else _with_partitions(state, leader)
    return [(entry, entry.running_resize) for entry in entries if entry.running_resize is not None]


def _add_mirrors(state: ClusterState, sources: Sequence[TableDefinition], avoided: Collection[str]) -> ClusterState:
    """Store definitions that have a new resize, and add and allocate the mirrors of those resizes."""
    mirrors = [_build_mirror_definition(source, oid=oid) for oid, source in enumerate(sources, state.next_oid)]
    terms = {}
    for source, mirror in zip(sources, mirrors, strict=True):
        term = max((routing.primary_term for routing in state.tables[source.uuid].routing), default=0)
        terms[mirror.uuid] = [term + RESIZE_TERM_GAP] * mirror.shards
    placed = allocation.allocate_new_tables(state, mirrors, avoided, terms=terms)
    state = with_definitions(state, sources)
    tables = {**state.tables, **{table.definition.uuid: table for table in placed}}
    return replace(state, tables=tables, next_oid=state.next_oid + len(mirrors))


def choose_routing_shards(source: TableDefinition, shards: int) -> int:
    """Return the routing modulus that a table or partition has after a resize to this number of shards.

    With the same modulus, a new shard reads only a few of the old shards; with another it must scan them all.
    """
    return source.routing_shards if source.routing_shards % shards == 0 else routing_shards_of(shards)


def _build_mirror_definition(source: TableDefinition, *, oid: int) -> TableDefinition:
    """Build the definition of the hidden table that a resize copies the rows to."""
    assert source.resize is not None
    shards = source.resize.shards
    # The mirror must accept writes, and must have the rows on disk by the time the source is deleted.
    omitted = ("blocks.", "translog.durability", "retention.")
    return TableDefinition(
        name=source.name,
        uuid=source.resize.mirror_uuid,
        oid=oid,
        columns=(),
        shards=shards,
        routing_shards=choose_routing_shards(source, shards),
        replicas=source.replicas,
        partitioned_by=source.partitioned_by,
        settings={name: value for name, value in source.settings.items() if not name.startswith(omitted)},
        mirror_of=MirrorSource(source.uuid, source.shards, source.routing_shards),
    )


def advance_resize(state: ClusterState, command: AdvanceResize) -> ClusterState:
    """Move a resize to its next step, or abandon it and drop the new shards if the command reports a failure.

    The steps alternate between copying rows and being sealed for the last changes to be copied. A command without a
    failure is ignored unless the resize is still at the step that it names.
    """
    leader = _source_of(state, command.mirror_uuid)
    if leader is None or leader.resize is None:
        return state
    if command.failure:
        return _abandon(state, leader, command.failure)
    if leader.resize.step != command.step:
        return state
    if command.holds_writes is None:
        step, holds_writes = command.step + 1, leader.resize.holds_writes and not leader.is_sealed
    else:
        # Giving up counts as an attempt to seal the table.
        step, holds_writes = command.step + (0 if command.holds_writes else 2), command.holds_writes
    changed = (
        replace(entry, resize=replace(resize, step=step, holds_writes=holds_writes))
        for entry, resize in _list_sources(state, leader)
    )
    return _finish_if_due(with_definitions(state, changed), command.mirror_uuid)


def _abandon(
    state: ClusterState, leader: TableDefinition, failure: str, error: tuple[str, str] | None = None
) -> ClusterState:
    """Drop the mirrors of a running resize or rewrite, and record why it has failed."""
    sources = _list_sources(state, leader)
    was_rewrite = leader.rewrite is not None
    failed = (
        replace(
            entry,
            rewrite=None,
            resize=replace(resize, failure=failure, error=error, holds_writes=False, was_rewrite=was_rewrite),
        )
        for entry, resize in sources
    )
    return with_definitions(drop_tables(state, [resize.mirror_uuid for _, resize in sources]), failed)


def record_mirror_checkpoints(state: ClusterState, reports: Iterable[MirrorReport]) -> ClusterState:
    """Record how far the shards of mirrors have copied their source tables, as their current primaries report.

    A mirror is the target table of a resize or a subscription. Finish each sealed resize whose mirror has caught up,
    which replaces the table's old shards with the mirror's.
    """
    routings: dict[str, list[ShardRouting]] = {}
    for report in reports:
        table = state.tables.get(report.table_uuid)
        if table is None or table.definition.mirror_of is None or table.definition.mirror_of.is_outdated:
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
        errors = (routing.mirrored.error for routing in mirror.routing if routing.mirrored is not None)
        if (error := next(filter(None, errors), None)) is None:
            state = _finish_if_due(state, uuid)
        elif (source := _source_of(state, uuid)) is not None:
            leader = find_leader(state, source)
            # After a change of a column that the conversion uses, the error is not the row's fault.
            cause = _find_rewrite_failure(state, leader)
            state = _abandon(state, leader, cause or "a row does not fit the new definition", None if cause else error)
    return state


def finish_due_resizes(state: ClusterState, copies: Iterable[StartedCopy]) -> ClusterState:
    """Finish each sealed resize that was only waiting for one of these shard copies to start.

    The mirror has already reported that it has caught up, and will not report that again.
    """
    for table_uuid in dict.fromkeys(copy.table_uuid for copy in copies):
        state = _finish_if_due(state, table_uuid)
    return state


def _finish_if_due(state: ClusterState, mirror_uuid: str) -> ClusterState:
    """Replace the table that is copied into this mirror, if it is sealed and nothing is left to wait for."""
    source = _source_of(state, mirror_uuid)
    if source is None or not source.is_sealed:
        return state
    leader = find_leader(state, source)
    if describe_resize_wait(state, leader) or (leader.rewrite is not None and _find_rewrite_failure(state, leader)):
        return state
    return notify_broken_views(state, _switch_to_mirrors(state, leader))


def _source_of(state: ClusterState, mirror_uuid: str) -> TableDefinition | None:
    """Return the definition of the table that is being resized into this hidden mirror, or None."""
    mirror = state.tables.get(mirror_uuid)
    if mirror is None or mirror.definition.mirror_of is None or mirror.definition.subscription:
        return None
    return state.tables[mirror.definition.mirror_of.uuid].definition


def describe_resize_wait(state: ClusterState, leader: TableDefinition) -> str:
    """Describe what keeps a running resize from its next step. Return an empty string if nothing does."""
    return next(filter(None, (_describe_wait(state, source) for source, _ in _list_sources(state, leader))), "")


def is_rewrite_blocked(state: ClusterState, table: TableDefinition) -> bool:
    """Return True if a rewrite would change rows of a table or partition that is closed or read-only."""
    return any(_has_protected_rows(state, source) for source, _ in _list_sources(state, table))


def _has_protected_rows(state: ClusterState, source: TableDefinition) -> bool:
    rewrite = find_leader(state, source).rewrite
    return rewrite is not None and rewrite.changes_values and is_write_protected(source)


def _describe_wait(state: ClusterState, source: TableDefinition) -> str:
    """Describe what the resize of one table or partition waits for, or return an empty string."""
    assert source.resize is not None
    wait = describe_switch_wait(state, source.uuid, source.resize.mirror_uuid, step=source.resize.step)
    return wait or (BLOCKED_WRITES if _has_protected_rows(state, source) else "")


def describe_switch_wait(state: ClusterState, old_uuid: str, mirror_uuid: str, *, step: int) -> str:
    """Describe why a hidden mirror cannot replace a table or partition yet, or return an empty string if it can.

    The mirror has to have caught up in ``step``, and to have as many started copies as the old shards.
    """
    copies = min(map(_count_started_copies, state.tables[old_uuid].routing), default=0)
    for routing in state.tables[mirror_uuid].routing:
        checkpoint = routing.mirrored
        if routing.primary is None:
            return f"new shard {routing.shard} has no started primary"
        if checkpoint is not None and checkpoint.problem:
            return f"new shard {routing.shard}: {checkpoint.problem}"
        if checkpoint is None or checkpoint.caught_up != step:
            return f"new shard {routing.shard} copies rows"
        if _count_started_copies(routing) < min(copies, sum(not copy.is_extra for copy in routing.copies)):
            return f"new shard {routing.shard} has fewer started copies than the old ones"
    for snapshot in state.snapshots.values():
        if snapshot.is_running and (old_uuid in snapshot.entries or old_uuid in snapshot.relations):
            return f"snapshot {snapshot.repository}.{snapshot.name} reads the old shards"
    return ""


def find_resize_failure(state: ClusterState, leader: TableDefinition, *, blocked_s: float) -> str:
    """Return the reason why a running resize must be abandoned, with advice, or an empty string if it can continue.

    ``blocked_s`` is the time for which :func:`is_rewrite_blocked` has been true.
    """
    assert leader.resize is not None
    if leader.resize.step >= 2 * RESIZE_SEALS_MAX:
        return (
            f"the last changes were not copied within {limits.RESIZE_SEAL_S:g}s in any of {RESIZE_SEALS_MAX} "
            "attempts; try again when the cluster has less to do"
        )
    if leader.rewrite is not None and (failure := _find_rewrite_failure(state, leader)):
        return failure
    if is_rewrite_blocked(state, leader) and not _may_be_expiring(state, leader, blocked_s):
        return "the table or one of its partitions was closed or made read-only, and the statement would change rows"
    mirrors = (state.tables[resize.mirror_uuid] for _, resize in _list_sources(state, leader))
    for routing in (routing for mirror in mirrors for routing in mirror.routing):
        if not routing.in_sync and routing.copies[0].node_id is None:
            return (
                f"no node may have new shard {routing.shard}; look at the disk watermarks and the routing.allocation "
                "settings, then try again"
            )
        if routing.mirrored is not None and routing.mirrored.lacks_space:
            return "a disk is full; make room for a second copy of the rows, then try again"
    return ""


def _find_rewrite_failure(state: ClusterState, table: TableDefinition) -> str:
    """Describe a change to the table that its running rewrite cannot follow, or return an empty string."""
    if (name := find_disturbed_column(table)) is not None:
        return f'another statement has changed the definition of column "{name}"; try again'
    for _, name in find_broken_views(state, table, apply_rewrite(table)):
        return f'a new materialized view reads column "{name}"'
    if any(entry.running_resize is None for entry in _with_partitions(state, table)):
        return "a partition was restored into the table; try again"
    return ""


def _may_be_expiring(state: ClusterState, table: TableDefinition, blocked_s: float) -> bool:
    """Return True if a block may come from retention, which blocks the partitions that it is about to drop.

    It claims the table's rollups for as long as it hands the rows over. Without rollups, it needs only a few seconds.
    """
    if not table.partitioned_by or not removes_rows(table.settings):
        return False
    rollups = (view.materialized for view in find_rollups_above(state, table.name))
    return blocked_s < REWRITE_BLOCKED_S or any(rollup is not None and rollup.claim is not None for rollup in rollups)


def _count_started_copies(routing: ShardRouting) -> int:
    return sum(copy.state == "started" for copy in routing.copies)


def _switch_to_mirrors(state: ClusterState, leader: TableDefinition) -> ClusterState:
    """Finish a resize or rewrite: replace the shards of its table or partitions with those of the mirrors."""
    sources, switched = _list_sources(state, leader), {}
    for source, resize in sources:
        mirror = state.tables[resize.mirror_uuid]
        definition = _take_over_shards(source, mirror.definition)
        if leader.rewrite is not None:
            definition = _take_over_schema(definition, leader)
        routing = tuple(replace(routing, mirrored=None) for routing in mirror.routing)
        switched[definition.uuid] = TableState(definition, routing)
    old = [source.uuid for source, _ in sources]
    tables = {**state.tables, **switched}
    for uuid in old:
        del tables[uuid]
    dropped = (*state.dropped, *old)[-limits.DROPPED_TABLES_MAX :]
    return allocation.reroute(replace(state, tables=tables, dropped=dropped), table_uuids=tuple(switched))


def _take_over_shards(source: TableDefinition, target: TableDefinition) -> TableDefinition:
    """Return the definition of a table or partition with the identity and the shards of its mirror, ``target``."""
    definition = replace(
        source,
        uuid=target.uuid,
        # Clients identify a table by its oid. A partition's oid is part of its shard keys, which now stand for other
        # rows.
        oid=source.oid if source.partition is None else target.oid,
        resize=None,
        formerly=(*source.formerly, FormerIdentity(source.uuid, source.oid))[-limits.FORMER_IDENTITIES_KEPT :],
        # The version must exceed that of the full definition which the mirror's shards hold.
        version=source.version + target.version + 1,
    )
    if source.partitioned_by:
        return definition  # Its number of shards is a setting for new partitions, which may have changed meanwhile.
    settings = {k: target.routing_shards if k == "number_of_routing_shards" else v for k, v in source.settings.items()}
    return replace(definition, shards=target.shards, routing_shards=target.routing_shards, settings=settings)


def _take_over_schema(entry: TableDefinition, table: TableDefinition) -> TableDefinition:
    """Return a table or partition that has taken over its new shards, as it is once the rewrite of ``table`` is done.

    It forgets its former identities, so that no statement that was planned for the old schema can reach it.
    """
    assert table.rewrite is not None
    assert table.resize is not None
    if entry.partition is not None:
        return replace(entry, formerly=(), partition=Partition(table.resize.mirror_uuid, entry.partition.values))
    earlier = (*entry.rewritten_from, *entry.uuids[1:])[-limits.FORMER_IDENTITIES_KEPT :]
    changed = extend_ordinals(table.rewrite.target, apply_rewrite(entry))
    return replace(changed, rewrite=None, formerly=(), rewritten_from=earlier)

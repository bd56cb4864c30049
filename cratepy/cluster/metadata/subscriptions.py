"""Applies commands about subscriptions to the cluster state, keeping their mirrors in step with the publisher's tables.

A *mirror* is the local table or partition that receives the rows of a published one. New tables and partitions get a
mirror, column changes are copied, and a dropped partition is dropped here too. A table that is dropped or no longer
published stays here as an ordinary table, so that a mistake in one cluster does not delete it in both. Once a mirror
exists, its name, shards and settings are managed by this cluster. A mirror that has to start anew is replaced by a
staging table (:mod:`cratepy.cluster.metadata.replacements`).

Start at ``_sync_subscription``. Throughout, ``remote`` is the publisher's definition and ``known`` the local one.
``may_stage`` is true once all nodes support staging tables, and new shards avoid the nodes in ``avoided``.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Sequence
from typing import Final, assert_never

import msgspec

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata.analyzer_versions import limit_versions
from cratepy.cluster.metadata.expiry import follow_publisher
from cratepy.cluster.metadata.replacements import (
    can_follow,
    drop_replacement,
    find_partition,
    is_outdated,
    mark_outdated,
    switch_complete,
)
from cratepy.cluster.metadata.schema_limits import check_growth
from cratepy.cluster.metadata.table_commands import (
    check_shard_limit,
    drop_tables,
    list_partitions,
    relation_exists,
    with_definitions,
)
from cratepy.errors import (
    CrateError,
    PublicationUnknown,
    RelationAlreadyExists,
    SubscriptionAlreadyExists,
    SubscriptionRefused,
    SubscriptionUnknown,
)
from cratepy.model.catalog.foreign_keys import stop_enforcing
from cratepy.model.catalog.mirrors import MirrorSource
from cratepy.model.catalog.names import check_relation_name
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import FULL_DISK_BLOCK, OLDEST_SEGMENT_FORMAT, Partition, TableDefinition
from cratepy.model.catalog.sort_keys import carry_sort_key
from cratepy.model.catalog.unique_placement import find_single_shard_index, is_implied_by_key, list_scattered_indexes
from cratepy.model.cluster.commands import (
    CreateSubscription,
    DropSubscription,
    EnableSubscription,
    SubscriptionCommand,
    SyncSubscription,
)
from cratepy.model.cluster.partitions import partitions_of
from cratepy.model.cluster.publications import PublishedTables, Subscription, is_publishable
from cratepy.model.cluster.state import ClusterState, ShardRouting, TableState
from cratepy.model.plan.authorization import refuse_denied_name
from cratepy.protocols.node.capabilities import Capability

replace = msgspec.structs.replace
#: Prefixes of the settings that are not copied, because they concern the publisher's nodes or its handling of its own
#: rows.
_UNCOPIED_SETTING_PREFIXES: Final = ("blocks.", "routing.allocation.", "retention.")
#: Prefixes of the settings that a staging table does not take from the table that it replaces. It must accept writes,
#: and must have its rows on disk by the time the old ones are deleted.
_UNSTAGED_SETTING_PREFIXES: Final = ("blocks.", "translog.durability", "retention.")


def change_subscriptions(state: ClusterState, command: SubscriptionCommand, avoided: Collection[str]) -> ClusterState:
    """Create, enable, disable, synchronize or drop a subscription, and return the new state.

    Raise a CrateError if that is invalid.
    """
    match command:
        case CreateSubscription(subscription=subscription, published=published):
            if subscription.name in state.subscriptions:
                raise SubscriptionAlreadyExists(f"Subscription '{subscription.name}' already exists")
            if published is None:
                return _with_subscription(state, subscription)
            state, problems = _sync_subscription(state, subscription, published, avoided, may_stage=False)
            if problems:
                raise problems[0]
            return state
        case EnableSubscription():
            return _set_enabled(state, command)
        case SyncSubscription(name=name, published=published):
            known = state.subscriptions.get(name)
            if known is None or known.id != command.id or not known.is_enabled:
                return state
            if published is None:
                return _with_subscription(state, replace(known, problem=command.problem))
            return _sync_subscription(state, known, published, avoided, may_stage=command.may_stage)[0]
        case DropSubscription(name):
            state = _detach_mirrors(state, _find_mirrors(state, name).values())
            return replace(
                state,
                subscriptions={
                    key: other_subscription for key, other_subscription in state.subscriptions.items() if key != name
                },
            )
        case _:
            assert_never(command)


def _set_enabled(state: ClusterState, command: EnableSubscription) -> ClusterState:
    """Enable or disable a subscription. Once it is enabled again, its shards lag since it was disabled."""
    known = state.subscriptions.get(command.name)
    if known is None:
        raise SubscriptionUnknown(f"Subscription '{command.name}' unknown")
    if known.is_enabled == command.is_enabled:
        return state
    if not command.is_enabled:
        return _with_subscription(state, replace(known, is_enabled=False, disabled_ms=command.now_ms))

    def mark_behind(routing: ShardRouting) -> ShardRouting:
        if routing.mirrored is None or routing.mirrored.behind_since_ms is not None:
            return routing
        return replace(routing, mirrored=replace(routing.mirrored, behind_since_ms=known.disabled_ms))

    behind = {
        table_uuid: replace(table, routing=tuple(map(mark_behind, table.routing)))
        for table_uuid, table in state.tables.items()
        if table.definition.subscription == known.name
    }
    state = replace(state, tables={**state.tables, **behind})
    return _with_subscription(state, replace(known, is_enabled=True, disabled_ms=None))


def _with_subscription(state: ClusterState, subscription: Subscription) -> ClusterState:
    """Return the state with the subscription added or replaced."""
    if state.subscriptions.get(subscription.name) == subscription:
        return state
    return replace(state, subscriptions={**state.subscriptions, subscription.name: subscription})


def _sync_subscription(
    state: ClusterState,
    subscription: Subscription,
    published: PublishedTables,
    avoided: Collection[str],
    *,
    may_stage: bool,
) -> tuple[ClusterState, list[CrateError]]:
    """Create, update and detach the subscription's mirrors (its local tables) to match the published tables.

    Return the new state and the errors for the tables and publications that could not be mirrored. A list of tables
    older than the one last applied is ignored. Raise SubscriptionRefused if the publisher is this cluster, or is not
    the one that was subscribed to.
    """
    if published.cluster_uuid == state.coordination.cluster_uuid:
        raise SubscriptionRefused(f"{subscription.address} is this cluster itself")
    if subscription.cluster_uuid not in ("", published.cluster_uuid):
        raise SubscriptionRefused(f"{subscription.address} is another cluster than the one that was subscribed to")
    if published.version < subscription.version:
        return state, []
    if not state.all_nodes_have(Capability.AUTO_SHARDS):
        # The choices of an upgraded publisher would keep this cluster's older nodes from joining after a restart.
        published = replace(published, tables=tuple(replace(remote, growth=None) for remote in published.tables))
    if not state.all_nodes_have(Capability.SORTED_INDEXES):
        published = replace(published, tables=tuple(replace(remote, sorted_indexes=()) for remote in published.tables))
    elif not state.all_nodes_have(Capability.UNIQUE_CONSTRAINTS):
        published = replace(published, tables=tuple(map(_without_unique_indexes, published.tables)))
    before = state
    problems: list[CrateError] = [PublicationUnknown(f"Publication '{name}' unknown") for name in published.unknown]
    mirrors = _find_mirrors(state, subscription.name)
    partitions: dict[str, list[TableDefinition]] = {}
    for remote in published.tables:
        if remote.partition is not None:
            partitions.setdefault(remote.partition.table_uuid, []).append(remote)
    for remote in published.tables:
        # Publishers of earlier versions list their BLOB tables, too.
        if remote.partition is None and is_publishable(remote.make_standalone()):
            try:
                known, remotes = _pop_mirror(mirrors, remote), partitions.get(remote.uuid, ())
                synced = _sync_mirror(state, subscription, known, remote, remotes, avoided, may_stage=may_stage)
                check_growth(state, synced)
                state = synced
            except CrateError as error:
                problems.append(error)
    state = _detach_mirrors(state, (table for source, table in mirrors.items() if source not in published.withheld))
    if state is not before:
        subscription = replace(subscription, version=published.version)
    problem = problems[0].message if problems else ""
    state = _with_subscription(state, replace(subscription, cluster_uuid=published.cluster_uuid, problem=problem))
    return state, problems


def _without_unique_indexes(table: TableDefinition) -> TableDefinition:
    return replace(table, sorted_indexes=tuple(index for index in table.sorted_indexes if not index.is_unique))


def _has_too_many_shards(local: TableDefinition, remote: TableDefinition) -> bool:
    """Return True if a local copy could not enforce the unique indexes of the published table after a failover."""
    if remote.partitioned_by or list_scattered_indexes(remote):
        return False  # The copy checks its keys across its shards, as the published table does.
    return local.shards > 1 and find_single_shard_index(remote.make_standalone()) is not None


def _find_mirrors(state: ClusterState, subscription: str) -> dict[str, TableDefinition]:
    """Return the subscription's local tables, keyed by the uuid of their source table."""
    tables = (table.definition for table in state.tables.values())
    return _by_source(table for table in tables if table.subscription == subscription and table.is_relation)


def _by_source(mirrors: Iterable[TableDefinition]) -> dict[str, TableDefinition]:
    """Index mirror tables by the uuid of the table that each one copies."""
    return {mirror.mirror_of.uuid: mirror for mirror in mirrors if mirror.mirror_of is not None}


def _pop_mirror(mirrors: dict[str, TableDefinition], remote: TableDefinition) -> TableDefinition | None:
    """Remove from ``mirrors`` and return the local copy of a remote table, or None if it has none.

    The copy is also found under an earlier uuid of the remote table, which may have been resized or rewritten since.
    """
    return next((mirrors.pop(source) for source in (*remote.uuids, *remote.rewritten_from) if source in mirrors), None)


def _build_mirror_source(subscription: Subscription, remote: TableDefinition) -> MirrorSource:
    """Return the `MirrorSource` for a published table. Raise SubscriptionRefused if its number of shards is invalid."""
    if (
        not 0 < remote.shards <= min(limits.TABLE_SHARDS_MAX, remote.routing_shards)
        or remote.routing_shards % remote.shards
    ):
        raise SubscriptionRefused(f"The publisher's table '{remote.name}' has an invalid number of shards")
    return MirrorSource(remote.uuid, remote.shards, remote.routing_shards, subscription.name)


def _sync_mirror(
    state: ClusterState,
    subscription: Subscription,
    known: TableDefinition | None,
    remote: TableDefinition,
    remotes: Sequence[TableDefinition],
    avoided: Collection[str],
    *,
    may_stage: bool,
) -> ClusterState:
    """Create or update the local copy ``known`` of a published table and of its partitions, ``remotes``.

    Without ``may_stage``, a resized table is copied again in place, and a rewritten one raises SubscriptionRefused.
    """
    remote = limit_versions(state, remote)
    source = _build_mirror_source(subscription, remote)
    if known is not None and may_stage:
        state, known = follow_publisher(state, known, remote, remotes)
    if known is not None and (not can_follow(state, known, source) or _has_too_many_shards(known, remote)):
        if may_stage or is_outdated(known) or _has_too_many_shards(known, remote):
            partitions = list_partitions(state, state.tables[known.uuid])
            stopped = [
                (partition.uuid, partition.mirror_of) for partition in partitions if partition.mirror_of is not None
            ]
            state = mark_outdated(state, [(known.uuid, source), *stopped])
            return _sync_replacement(state, subscription, known.uuid, remote, remotes, avoided)
        if known.mirror_of is not None and known.mirror_of.uuid not in remote.uuids:
            raise SubscriptionRefused(
                f"The publisher has rewritten '{remote.name}'. It is copied again once all nodes here are upgraded"
            )
    state, table = _sync_table(state, subscription, remote, known, avoided)
    state, outdated = _sync_partitions(state, subscription, table, remotes, avoided, may_stage=may_stage)
    if not outdated:
        return drop_replacement(state, table.uuid)
    return _sync_replacement(state, subscription, table.uuid, remote, outdated, avoided)


def _sync_table(
    state: ClusterState,
    subscription: Subscription,
    remote: TableDefinition,
    known: TableDefinition | None,
    avoided: Collection[str],
) -> tuple[ClusterState, TableDefinition]:
    """Create the local copy of a published table, or update the existing copy ``known``.

    Return the new state and the copy's definition. An existing copy keeps its own name, shards, replicas and settings.
    """
    if known is None:
        wanted = _build_copy(remote, subscription)
        check_relation_name(remote.name)
        refuse_denied_name(Access(state.roles, subscription.owner), remote.name)
        if relation_exists(state, remote.name):
            raise RelationAlreadyExists(
                f"Subscription '{subscription.name}' cannot be created as included relation '{remote.name}' "
                "already exists"
            )
        settings = {
            name: value for name, value in remote.settings.items() if not name.startswith(_UNCOPIED_SETTING_PREFIXES)
        }
        state, (made,) = _create_mirrors(state, subscription, [replace(wanted, settings=settings)], avoided)
        return state, made
    wanted = _adopt_schema(known, remote, subscription)
    return (state if wanted == known else with_definitions(state, (wanted,))), wanted


def _build_copy(remote: TableDefinition, subscription: Subscription) -> TableDefinition:
    """Return the definition of a published table as that of a mirror of it."""
    source = _build_mirror_source(subscription, remote)
    # The publisher's segment format says nothing about the nodes of this cluster.
    # Shards are copied independently, so a child can arrive before its parent.
    copy = remote.make_standalone().change_foreign_keys(stop_enforcing)
    return replace(copy, is_closed=False, mirror_of=source, segment_format=OLDEST_SEGMENT_FORMAT)


def _adopt_schema(known: TableDefinition, remote: TableDefinition, subscription: Subscription) -> TableDefinition:
    """Return the local copy ``known`` with the schema of the published table."""
    return replace(
        _build_copy(remote, subscription),
        name=known.name,
        uuid=known.uuid,
        oid=known.oid,
        shards=known.shards,
        routing_shards=known.routing_shards,
        replicas=known.replicas,
        settings=known.settings,
        sort_key=carry_sort_key(known, remote),
        is_published=known.is_published,
        rewritten_from=known.rewritten_from,
        is_staging=known.is_staging,
        replacement_uuid=known.replacement_uuid,
        expiry=known.expiry,
        segment_format=known.segment_format,
        version=known.version,
    )


def _sync_partitions(
    state: ClusterState,
    subscription: Subscription,
    table: TableDefinition,
    remotes: Sequence[TableDefinition],
    avoided: Collection[str],
    *,
    may_stage: bool,
) -> tuple[ClusterState, list[TableDefinition]]:
    """Create, update and drop the partitions of the mirror ``table`` to match the publisher's partitions.

    Return the new state, and the publisher's partitions whose local copies have to be replaced.
    """
    mirrors = dict(partitions_of(state, table.uuid).by_values)
    new, resized, outdated, stopped = [], [], [], []
    # The rollups have yet to take over these partitions.
    due = {values for values, mirror in mirrors.items() if table.expiry and mirror in table.expiry.due_partitions}
    mirrors = {values: mirror for values, mirror in mirrors.items() if values not in due}
    for remote in remotes:
        assert remote.partition is not None
        if remote.partition.values in due:
            continue
        known_uuid, source = mirrors.pop(remote.partition.values, None), _build_mirror_source(subscription, remote)
        if known_uuid is None:
            new.append(_build_partition(remote, subscription, table))
        elif can_follow(state, known := state.tables[known_uuid].definition, source):
            continue
        elif may_stage or is_outdated(known):
            outdated.append(remote)
            stopped.append((known_uuid, source))
        elif known.mirror_of != source:
            resized.append(replace(known, mirror_of=source))
    if mirrors:
        state = drop_tables(state, list(mirrors.values()))
    if resized:
        state = with_definitions(state, resized)
    state = mark_outdated(state, stopped)
    return _create_mirrors(state, subscription, new, avoided)[0] if new else state, outdated


def _build_partition(remote: TableDefinition, subscription: Subscription, table: TableDefinition) -> TableDefinition:
    """Return the definition of a published partition as that of a mirror of it in the local ``table``."""
    assert remote.partition is not None
    return replace(
        _build_copy(remote, subscription),
        name=table.name,
        replicas=table.replicas,
        settings=table.settings,
        partition=Partition(table.uuid, remote.partition.values),
    )


def _sync_replacement(
    state: ClusterState,
    subscription: Subscription,
    table_uuid: str,
    remote: TableDefinition,
    remotes: Sequence[TableDefinition],
    avoided: Collection[str],
) -> ClusterState:
    """Create or update the staging table of a mirror, with the partitions ``remotes``, and switch to it when it is due.

    Whatever it has copied from a source that the publisher has replaced again is dropped.
    """
    table, source = state.tables[table_uuid].definition, _build_mirror_source(subscription, remote)
    begun = state.tables[table.replacement_uuid].definition if table.replacement_uuid else None
    if begun is not None and (not can_follow(state, begun, source) or _has_too_many_shards(begun, remote)):
        state = drop_replacement(state, table_uuid)
        table = state.tables[table_uuid].definition
    if table.replacement_uuid:
        known = state.tables[table.replacement_uuid].definition
        staging = _stage(_adopt_schema(known, remote, subscription), table)
        if not table.partitioned_by:
            staging = replace(staging, shards=known.shards)
        state = state if staging == known else with_definitions(state, (staging,))
    else:
        wanted = _stage(replace(_build_copy(remote, subscription), settings={}), table)
        if _has_too_many_shards(wanted, remote):
            wanted = replace(wanted, shards=1)
        state, (staging,) = _create_mirrors(state, subscription, [wanted], avoided)
        state = with_definitions(state, (replace(table, replacement_uuid=staging.uuid),))
    staged = _by_source(list_partitions(state, state.tables[staging.uuid]))
    new, changed = [], []
    for remote_table in remotes:
        assert remote_table.partition is not None
        fresh = _build_partition(remote_table, subscription, staging)
        old = find_partition(state, table_uuid, remote_table.partition.values) or fresh
        if (present := staged.pop(remote_table.uuid, None)) is None:
            new.append(_stage(fresh, old))
        elif (updated := _stage(present, old)) != present:
            changed.append(updated)
    if staged:
        state = drop_tables(state, [gone.uuid for gone in staged.values()])
    if changed:
        state = with_definitions(state, changed)
    if new:
        old_shards = sum(partition.shards for partition in list_partitions(state, state.tables[table_uuid]))
        kept_shards = sum(partition.shards for partition in list_partitions(state, state.tables[staging.uuid]))
        if (added := kept_shards + sum(definition.shards for definition in new) - old_shards) > 0:
            check_shard_limit(state, added)
        state = _create_mirrors(state, subscription, new, avoided)[0]
    return switch_complete(state, table_uuid)


def _stage(new: TableDefinition, old: TableDefinition) -> TableDefinition:
    """Return a table or partition as a staged one, with the shards, replicas and settings of the one it replaces."""
    settings = {name: value for name, value in old.settings.items() if not name.startswith(_UNSTAGED_SETTING_PREFIXES)}
    if FULL_DISK_BLOCK in new.settings:
        settings[FULL_DISK_BLOCK] = new.settings[FULL_DISK_BLOCK]
    return replace(
        new,
        is_staging=True,
        name=old.name,
        shards=old.shards,
        routing_shards=old.routing_shards,
        replicas=old.replicas,
        settings=settings,
        sort_key=carry_sort_key(old, new),
    )


def _create_mirrors(
    state: ClusterState, subscription: Subscription, wanted: Sequence[TableDefinition], avoided: Collection[str]
) -> tuple[ClusterState, list[TableDefinition]]:
    """Add and allocate these tables or partitions with new local uuids and oids.

    Return the new state and their definitions.
    """
    # Staged shards take the place of others.
    if added := sum(
        definition.shards for definition in wanted if not definition.partitioned_by and not definition.is_staging
    ):
        check_shard_limit(state, added)
    made = [
        replace(
            definition,
            oid=oid,
            version=1,
            uuid=str(uuid.uuid5(uuid.NAMESPACE_OID, f"{subscription.id} {definition.uuid} {oid}")),
        )
        for oid, definition in enumerate(wanted, state.next_oid)
    ]
    placed = {table.definition.uuid: table for table in allocation.allocate_new_tables(state, made, avoided)}
    return replace(state, tables={**state.tables, **placed}, next_oid=state.next_oid + len(made)), made


def _detach_mirrors(state: ClusterState, tables: Iterable[TableDefinition]) -> ClusterState:
    """Turn these mirrors and their partitions into ordinary tables that no longer replicate.

    A staging table replaces its table if it is complete, and is dropped otherwise.
    """
    changed = {}
    for table in tables:
        state = switch_complete(state, table.uuid)
        table_uuid = table.uuid if table.uuid in state.tables else table.replacement_uuid
        state = drop_replacement(state, table_uuid)
        for entry_uuid in (table_uuid, *partitions_of(state, table_uuid).by_oid.values()):
            entry = state.tables[entry_uuid]
            # A subscriber that is behind may have the row that took over a key, and the row that had it.
            detached = replace(entry.definition, mirror_of=None, version=entry.definition.version + 1)
            doubted = [index.number for index in detached.unique_indexes if not is_implied_by_key(detached, index)]
            changed[entry_uuid] = TableState(
                detached.mark_duplicates(doubted, are_possible=True),
                tuple(replace(routing, mirrored=None) for routing in entry.routing),
            )
    return replace(state, tables={**state.tables, **changed}) if changed else state

"""Applies commands about subscriptions to the cluster state, keeping their mirrors in step with the publisher's tables.

A *mirror* is the local table or partition that receives the rows of a published one. New tables and partitions get a
mirror, column changes are copied, and a dropped partition is dropped here too. A table that is dropped or no longer
published stays here as an ordinary table, so that a mistake in one cluster does not delete it in both. Once a mirror
exists, its name, shards and settings are managed by this cluster.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Sequence
from typing import Final, assert_never

import msgspec

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata.table_commands import check_shard_limit, drop_tables, relation_exists, with_definitions
from cratepy.errors import (
    CrateError,
    PublicationUnknown,
    RelationAlreadyExists,
    SubscriptionAlreadyExists,
    SubscriptionRefused,
    SubscriptionUnknown,
)
from cratepy.model.catalog.mirrors import MirrorSource
from cratepy.model.catalog.names import check_relation_name
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import Partition, TableDefinition
from cratepy.model.cluster.commands import (
    CreateSubscription,
    DropSubscription,
    EnableSubscription,
    SubscriptionCommand,
    SyncSubscription,
)
from cratepy.model.cluster.partitions import partitions_of
from cratepy.model.cluster.publications import PublishedTables, Subscription, is_publishable
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.plan.authorization import refuse_denied_name

replace = msgspec.structs.replace
#: Prefixes of the settings that are not copied, because they concern the publisher's nodes or its handling of its own
#: rows.
_UNCOPIED_SETTING_PREFIXES: Final = ("blocks.", "routing.allocation.", "retention.")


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
            state, problems = _sync_subscription(state, subscription, published, avoided)
            if problems:
                raise problems[0]
            return state
        case EnableSubscription(name=name, is_enabled=is_enabled):
            if name not in state.subscriptions:
                raise SubscriptionUnknown(f"Subscription '{name}' unknown")
            return _with_subscription(state, replace(state.subscriptions[name], is_enabled=is_enabled))
        case SyncSubscription(name=name, published=published):
            known = state.subscriptions.get(name)
            if known is None or known.id != command.id or not known.is_enabled:
                return state
            if published is None:
                return _with_subscription(state, replace(known, problem=command.problem))
            return _sync_subscription(state, known, published, avoided)[0]
        case DropSubscription(name):
            state = _detach_mirrors(state, _find_mirrors(state, name).values())
            return replace(state, subscriptions={key: one for key, one in state.subscriptions.items() if key != name})
        case _:
            assert_never(command)


def _with_subscription(state: ClusterState, subscription: Subscription) -> ClusterState:
    """Return the state with the subscription added or replaced."""
    if state.subscriptions.get(subscription.name) == subscription:
        return state
    return replace(state, subscriptions={**state.subscriptions, subscription.name: subscription})


def _sync_subscription(
    state: ClusterState, subscription: Subscription, published: PublishedTables, avoided: Collection[str]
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
                known = _pop_mirror(mirrors, remote)
                if outdated := next((mirrors.pop(old) for old in remote.rewritten_from if old in mirrors), None):
                    state, known = _replace_rewritten(state, subscription, outdated, remote, avoided)
                state, table = _sync_table(state, subscription, remote, known, avoided)
                state = _sync_partitions(state, subscription, table, partitions.get(remote.uuid, ()), avoided)
            except CrateError as error:
                problems.append(error)
    state = _detach_mirrors(state, (table for source, table in mirrors.items() if source not in published.withheld))
    if state is not before:
        subscription = replace(subscription, version=published.version)
    problem = problems[0].message if problems else ""
    state = _with_subscription(state, replace(subscription, cluster_uuid=published.cluster_uuid, problem=problem))
    return state, problems


def _find_mirrors(state: ClusterState, subscription: str) -> dict[str, TableDefinition]:
    """Return the subscription's local tables, keyed by the uuid of their source table."""
    tables = (table.definition for table in state.tables.values())
    return _by_source(table for table in tables if table.subscription == subscription and table.is_relation)


def _by_source(mirrors: Iterable[TableDefinition]) -> dict[str, TableDefinition]:
    """Index mirror tables by the uuid of the table that each one copies."""
    return {mirror.mirror_of.uuid: mirror for mirror in mirrors if mirror.mirror_of is not None}


def _pop_mirror(mirrors: dict[str, TableDefinition], remote: TableDefinition) -> TableDefinition | None:
    """Remove from ``mirrors`` and return the local copy of a remote table or partition, or None if it has none.

    The copy is also found under an earlier uuid of the remote table, which may have been resized since.
    """
    return next((mirrors.pop(source) for source in remote.uuids if source in mirrors), None)


def _build_mirror_source(subscription: Subscription, remote: TableDefinition) -> MirrorSource:
    """Return the `MirrorSource` for a published table. Raise SubscriptionRefused if its number of shards is invalid."""
    if (
        not 0 < remote.shards <= min(limits.TABLE_SHARDS_MAX, remote.routing_shards)
        or remote.routing_shards % remote.shards
    ):
        raise SubscriptionRefused(f"The publisher's table '{remote.name}' has an invalid number of shards")
    return MirrorSource(remote.uuid, remote.shards, remote.routing_shards, subscription.name)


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
    return replace(remote.make_standalone(), is_closed=False, mirror_of=_build_mirror_source(subscription, remote))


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
        is_published=known.is_published,
        rewritten_from=known.rewritten_from,
        version=known.version,
    )


def _replace_rewritten(
    state: ClusterState,
    subscription: Subscription,
    outdated: TableDefinition,
    remote: TableDefinition,
    avoided: Collection[str],
) -> tuple[ClusterState, TableDefinition]:
    """Replace the local copy of a table that the publisher has rewritten with an empty one of the new schema.

    The copy keeps its name, oid, shards, settings and privileges. Return the new state and the copy's definition.
    """
    wanted = replace(
        _adopt_schema(outdated, remote, subscription),
        rewritten_from=(*outdated.rewritten_from, outdated.uuid)[-limits.FORMER_IDENTITIES_KEPT :],
    )
    state = replace(drop_tables(state, (outdated.uuid,)), roles=state.roles)
    state, (made,) = _create_mirrors(state, subscription, [wanted], avoided)
    state = with_definitions(state, (replace(made, oid=outdated.oid),))
    return state, state.tables[made.uuid].definition


def _sync_partitions(
    state: ClusterState,
    subscription: Subscription,
    table: TableDefinition,
    remotes: Sequence[TableDefinition],
    avoided: Collection[str],
) -> ClusterState:
    """Create, update and drop the partitions of the mirror ``table`` to match the publisher's partitions."""
    mirrors = _by_source(state.tables[one].definition for one in partitions_of(state, table.uuid).by_oid.values())
    new, resized = [], []
    for remote in remotes:
        assert remote.partition is not None
        known, source = _pop_mirror(mirrors, remote), _build_mirror_source(subscription, remote)
        if known is None:
            new.append(
                replace(
                    remote.make_standalone(),
                    name=table.name,
                    replicas=table.replicas,
                    settings=table.settings,
                    is_closed=False,
                    partition=Partition(table.uuid, remote.partition.values),
                    mirror_of=source,
                )
            )
        elif known.mirror_of != source:
            resized.append(replace(known, mirror_of=source))
    if mirrors:
        state = drop_tables(state, [gone.uuid for gone in mirrors.values()])
    if resized:
        state = with_definitions(state, resized)
    return _create_mirrors(state, subscription, new, avoided)[0] if new else state


def _create_mirrors(
    state: ClusterState, subscription: Subscription, wanted: Sequence[TableDefinition], avoided: Collection[str]
) -> tuple[ClusterState, list[TableDefinition]]:
    """Add and allocate these tables or partitions with new local uuids and oids.

    Return the new state and their definitions.
    """
    check_shard_limit(state, sum(one.shards for one in wanted if not one.partitioned_by))
    made = [
        replace(
            one, oid=oid, version=1, uuid=str(uuid.uuid5(uuid.NAMESPACE_OID, f"{subscription.id} {one.uuid} {oid}"))
        )
        for oid, one in enumerate(wanted, state.next_oid)
    ]
    placed = {table.definition.uuid: table for table in allocation.allocate_new_tables(state, made, avoided)}
    return replace(state, tables={**state.tables, **placed}, next_oid=state.next_oid + len(made)), made


def _detach_mirrors(state: ClusterState, tables: Iterable[TableDefinition]) -> ClusterState:
    """Turn these mirrors and their partitions into ordinary tables that no longer replicate."""
    changed = {}
    for table in tables:
        for one in (table.uuid, *partitions_of(state, table.uuid).by_oid.values()):
            entry = state.tables[one]
            changed[one] = TableState(
                replace(entry.definition, mirror_of=None, version=entry.definition.version + 1),
                tuple(replace(routing, mirrored=None) for routing in entry.routing),
            )
    return replace(state, tables={**state.tables, **changed}) if changed else state

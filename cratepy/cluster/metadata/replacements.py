"""Replaces a subscribed table, or some of its partitions, with a staging table that has copied the rows anew.

A table or partition is *outdated* once it cannot follow its source: the publisher has rewritten or resized it, or a
shard has missed changes. It then stops copying and keeps its rows, so that a failover finds them. A hidden staging
table copies from the beginning, and one state change puts it in place::

    outdated table                         the staging table replaces it, with all partitions at once
    table with outdated partitions         the staging table has only those, and each moves over when it is complete

:mod:`cratepy.cluster.metadata.subscriptions` creates the staging tables and keeps them in step with the publisher.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata.resizes import describe_switch_wait
from cratepy.cluster.metadata.table_commands import drop_tables, list_partitions, with_definitions
from cratepy.model.catalog.mirrors import FormerIdentity, MirrorSource
from cratepy.model.catalog.schema import Partition, TableDefinition
from cratepy.model.catalog.sort_keys import carry_sort_key
from cratepy.model.cluster.partitions import PartitionValues, partitions_of, tables_with_shards
from cratepy.model.cluster.state import ClusterState, TableState


def is_outdated(entry: TableDefinition) -> bool:
    """Return True if a subscribed table or partition waits for its replacement."""
    return entry.mirror_of is not None and entry.mirror_of.is_outdated


def can_follow(state: ClusterState, entry: TableDefinition, source: MirrorSource) -> bool:
    """Return True if a subscribed table or partition can go on copying the changes of this source."""
    assert entry.mirror_of is not None
    return entry.mirror_of.uuid == source.uuid and not _needs_replacement(state.tables[entry.uuid])


def has_replacements(state: ClusterState, subscription: str) -> bool:
    """Return True if a table or partition of the subscription is being replaced, or has to be."""
    return any(
        _needs_replacement(table) for table in state.tables.values() if table.definition.subscription == subscription
    )


def _needs_replacement(table: TableState) -> bool:
    checkpoints = (routing.mirrored for routing in table.routing)
    return is_outdated(table.definition) or any(
        checkpoint is not None and checkpoint.needs_replacement for checkpoint in checkpoints
    )


def mark_outdated(state: ClusterState, sources: Iterable[tuple[str, MirrorSource]]) -> ClusterState:
    """Stop the copying into tables or partitions, which are given by uuid with the source of their replacement.

    Their shards no longer count as caught up.
    """
    changed = {}
    for uuid, source in sources:
        entry, stopped = state.tables[uuid], replace(source, is_outdated=True)
        if entry.definition.mirror_of != stopped:
            definition = replace(entry.definition, mirror_of=stopped, version=entry.definition.version + 1)
            changed[uuid] = TableState(definition, tuple(replace(routing, mirrored=None) for routing in entry.routing))
    return replace(state, tables={**state.tables, **changed}) if changed else state


def find_partition(state: ClusterState, table_uuid: str, values: PartitionValues) -> TableDefinition | None:
    """Return the table's partition with these values, or None."""
    uuid = partitions_of(state, table_uuid).by_values.get(values)
    return None if uuid is None else state.tables[uuid].definition


def switch_complete(state: ClusterState, table_uuid: str) -> ClusterState:
    """Replace an outdated table, or its outdated partitions, with whatever is complete in its staging table."""
    table = state.tables[table_uuid].definition
    if not table.replacement_uuid:
        return state
    pairs = [
        (_find_replaced(state, table, staged), staged)
        for staged in (state.tables[uuid].definition for uuid in tables_with_shards(state, table.replacement_uuid))
    ]
    complete = [(old, new) for old, new in pairs if not describe_switch_wait(state, old.uuid, new.uuid, step=0)]
    if is_outdated(table):
        is_expiring = table.expiry is not None and table.expiry.due is not None
        is_complete = len(complete) == len(pairs) and not state.is_being_saved(table.uuid) and not is_expiring
        return _switch_table(state, table) if is_complete else state
    if complete:
        state = _switch_partitions(state, table, complete)
    return drop_replacement(state, table.uuid) if len(complete) == len(pairs) else state


def drop_replacement(state: ClusterState, table_uuid: str) -> ClusterState:
    """Drop the staging table of a subscribed table, if it has one."""
    table = state.tables[table_uuid].definition
    if not table.replacement_uuid:
        return state
    return with_definitions(drop_tables(state, (table.replacement_uuid,)), (replace(table, replacement_uuid=""),))


def _find_replaced(state: ClusterState, table: TableDefinition, staged: TableDefinition) -> TableDefinition:
    """Return the partition that a staged partition replaces, or else the table."""
    old = None if staged.partition is None else find_partition(state, table.uuid, staged.partition.values)
    return old or table


def _reveal(staged: TableDefinition, old: TableDefinition) -> TableDefinition:
    """Return a staged table or partition as a visible one, with what this cluster has set for the old one."""
    return replace(
        staged,
        is_staging=False,
        name=old.name,
        replicas=old.replicas,
        settings=old.settings,
        version=staged.version + 1,
    )


def _switch_table(state: ClusterState, table: TableDefinition) -> ClusterState:
    """Put the staging table in the place of a table. It keeps its oid, and with it its privileges and publications."""
    staging = state.tables[table.replacement_uuid]
    new = replace(
        _reveal(staging.definition, table),
        oid=table.oid,
        is_published=table.is_published,
        expiry=table.expiry,
        sort_key=carry_sort_key(table, staging.definition),
        rewritten_from=(*table.rewritten_from, *table.uuids)[-limits.FORMER_IDENTITIES_KEPT :],
    )
    partitions = [_reveal(staged, _find_replaced(state, table, staged)) for staged in list_partitions(state, staging)]
    return _exchange(state, [table, *list_partitions(state, state.tables[table.uuid])], [new, *partitions])


def _switch_partitions(
    state: ClusterState, table: TableDefinition, pairs: list[tuple[TableDefinition, TableDefinition]]
) -> ClusterState:
    """Move staged partitions into a table. Each pair has the old partition and the staged one."""
    staging = state.tables[table.replacement_uuid].definition
    moved = []
    for old, staged in pairs:
        assert old.partition is not None
        moved.append(
            replace(
                _reveal(staged, old),
                partition=Partition(table.uuid, old.partition.values),
                formerly=(*old.formerly, FormerIdentity(old.uuid, old.oid))[-limits.FORMER_IDENTITIES_KEPT :],
                # The version must exceed that of the full definition which the shards hold.
                version=staging.version + staged.version + 1,
            )
        )
    return _exchange(state, [old for old, _ in pairs], moved)


def _exchange(state: ClusterState, old: list[TableDefinition], new: list[TableDefinition]) -> ClusterState:
    """Drop the old tables and partitions but not their privileges, and store the new definitions of staged ones."""
    tables = {
        **state.tables,
        **{definition.uuid: replace(state.tables[definition.uuid], definition=definition) for definition in new},
    }
    for entry in old:
        del tables[entry.uuid]
    dropped = (*state.dropped, *(entry.uuid for entry in old))[-limits.DROPPED_TABLES_MAX :]
    state = replace(state, tables=tables, dropped=dropped)
    return allocation.reroute(state, table_uuids=tuple(definition.uuid for definition in new))

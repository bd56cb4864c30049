"""Keeps the rules of a restored copy from notifying the people who watch the original.

A snapshot has no receivers, so a restore into an empty cluster notifies nobody. A cluster for drills may have receivers
already, for example because the script that set up the live cluster has set it up too.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import CatalogObject, RuleGroup
from cratepy.model.cluster.commands import BeginRestore
from cratepy.model.cluster.rule_states import index_receivers
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.snapshots.omissions import join_names


def pause_notifying_groups(command: BeginRestore, state: ClusterState) -> tuple[BeginRestore, list[str]]:
    """Return the restore with those groups paused that would begin to notify a receiver, and a warning about them.

    A cluster's own snapshot is no copy, unless its tables get other names.
    """
    is_renamed = any(table.saved_name not in (None, table.definition.name) for table in command.tables)
    if command.is_of_this_cluster and not is_renamed:
        return command, []
    receivers = index_receivers(state)
    objects: list[CatalogObject] = []
    paused = []
    for saved in command.objects:
        if isinstance(saved, RuleGroup) and _begins_to_notify(saved, state, receivers.get(saved.name.schema, {})):
            objects.append(saved.pause_for_restore())
            paused.append(str(saved.name))
        else:
            objects.append(saved)
    if not paused:
        return command, []
    warning = (
        f"These rules were restored paused, because they would notify this cluster's receivers: {join_names(paused)}. "
        "Unless this is a drill, run ALTER RULE GROUP … RESUME"
    )
    return replace(command, objects=tuple(objects)), [warning]


def _begins_to_notify(group: RuleGroup, state: ClusterState, receivers_of_schema: Collection[str]) -> bool:
    replaced = state.objects.get(group.key)
    if isinstance(replaced, RuleGroup) and _notifies(replaced, receivers_of_schema):
        return False  # A pause would silence alerts on which this cluster relies.
    return _notifies(group, receivers_of_schema)


def _notifies(group: RuleGroup, receivers_of_schema: Collection[str]) -> bool:
    if not group.options.enabled or all(rule.kind == "recording" for rule in group.rules):
        return False
    named = group.options.receivers
    return any(named is None or name in named for name in receivers_of_schema)

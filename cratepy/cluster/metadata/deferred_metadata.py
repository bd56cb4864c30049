"""Holds the rules and cluster settings of a restore back until it has succeeded.

Both act by themselves. For example, a recording rule would create the table of samples after a failure, and that table
would then block the next attempt.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.cluster.commands import BeginRestore
from cratepy.model.cluster.snapshots import DeferredMetadata, RunningRestore
from cratepy.model.cluster.state import ClusterState


def defer_metadata(state: ClusterState, command: BeginRestore) -> DeferredMetadata | None:
    """Return what the restore holds back, or None. The state has the restored users already."""
    returned_owners = {role.dropped_name: role.name for role in state.roles.values() if command.is_of_this_cluster}
    groups = tuple(
        replace(saved, owner=returned_owners.get(saved.owner, saved.owner))
        for saved in command.objects
        if isinstance(saved, RuleGroup)
    )
    if not groups and not command.settings:
        return None
    before = {name: state.settings_persistent.get(name) for name in command.settings}
    return DeferredMetadata(rule_groups=groups, settings=command.settings, settings_before=before)


def install_metadata(state: ClusterState, restore: RunningRestore) -> tuple[ClusterState, RunningRestore]:
    """Return the state with what the restore has held back, and the restore without it. This cannot fail."""
    deferred = restore.deferred
    if deferred is None:
        return state, restore
    groups = {group.key: group for group in deferred.rule_groups}
    new_keys = [key for key in groups if key not in state.objects]
    if new_keys and any(uuid not in state.tables for uuid in restore.relations):
        # A restore is cancelled by dropping its tables one by one, and the remaining ones may be complete already.
        for key in new_keys:
            groups[key] = replace(groups[key], options=replace(groups[key].options, enabled=False))
        reason = "Tables were dropped during the restore, so its rules are paused. Run ALTER RULE GROUP … RESUME"
        restore = replace(restore, reason=reason)
    settings = {
        name: value
        for name, value in deferred.settings.items()
        if state.settings_persistent.get(name) == deferred.settings_before[name]
    }
    state = replace(
        state, objects={**state.objects, **groups}, settings_persistent={**state.settings_persistent, **settings}
    )
    return state, replace(restore, deferred=None)

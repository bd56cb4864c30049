"""Holds the rules, the cluster settings and the new logins of a restore back until it has succeeded.

After a failure, a recording rule or an agent with a restored token would otherwise create the table of samples, and
that table would block the next attempt.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.roles import Role
from cratepy.model.cluster.commands import BeginRestore
from cratepy.model.cluster.snapshots import DeferredMetadata, RunningRestore
from cratepy.model.cluster.state import ClusterState


def defer_metadata(
    before: ClusterState, state: ClusterState, command: BeginRestore
) -> tuple[ClusterState, DeferredMetadata | None]:
    """Return the state without the deferred metadata, and the metadata for ``install_metadata`` to add later.

    ``before`` is the state before the restore. ``state`` has the restored users already.
    """
    returned_owners = {role.dropped_name: role.name for role in state.roles.values() if command.is_of_this_cluster}
    groups = tuple(
        replace(saved, owner=returned_owners.get(saved.owner, saved.owner))
        for saved in command.objects
        if isinstance(saved, RuleGroup)
    )
    # A user who can log in already keeps that ability, because it may be the operator.
    newcomers = [
        role
        for name, role in state.roles.items()
        if _has_credentials(role) and not _has_credentials(before.roles.get(name))
    ]
    if not groups and not command.settings and not newcomers:
        return state, None
    deferred = DeferredMetadata(
        rule_groups=groups,
        settings=command.settings,
        settings_before={name: state.settings_persistent.get(name) for name in command.settings},
        logins=tuple(replace(role, privileges=(), granted=()) for role in newcomers),
    )
    locked_out = {role.name: replace(role, password=None, jwt=None, tokens={}) for role in newcomers}
    return replace(state, roles={**state.roles, **locked_out}), deferred


def _has_credentials(role: Role | None) -> bool:
    return role is not None and bool(role.password or role.jwt or role.tokens)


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
            groups[key] = groups[key].pause_for_restore()
        reason = "Tables were dropped during the restore, so its rules are paused. Run ALTER RULE GROUP … RESUME"
        restore = replace(restore, reason=reason)
    # A setting that was changed during the restore keeps its new value.
    settings = {
        name: value
        for name, value in deferred.settings.items()
        if state.settings_persistent.get(name) == deferred.settings_before[name]
    }
    state = replace(
        state, objects={**state.objects, **groups}, settings_persistent={**state.settings_persistent, **settings}
    )
    return _install_logins(state, deferred.logins), replace(restore, deferred=None)


def _install_logins(state: ClusterState, logins: Iterable[Role]) -> ClusterState:
    """Give the restored users their credentials. Those that a statement has given them meanwhile take precedence."""
    roles = dict(state.roles)
    for saved in logins:
        role = roles.get(saved.name)
        if role is not None and role.id == saved.id:
            tokens = {**saved.tokens, **role.tokens}
            roles[role.name] = replace(
                role, password=role.password or saved.password, jwt=role.jwt or saved.jwt, tokens=tokens
            )
    return replace(state, roles=roles)

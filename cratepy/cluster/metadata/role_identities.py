"""Keeps users of the same name apart while roles are created, dropped and restored.

Objects name their owners. That is safe because a user who is dropped owns nothing under their name afterwards: DROP
USER is refused for most kinds of object, and the others get the user's :attr:`Role.dropped_name` as their owner.

See docs/architecture/clients.md#dropped-users.

For example, after ``DROP USER ann`` and ``CREATE USER ann``, the new user has another id and does not own the old one's
views. Dropped tokens, and the *denials* (DENY) on dropped relations, are remembered in ``state.revocations``, so that a
restore neither revives a token nor exposes a table.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata import roles
from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import DependentObjects
from cratepy.model.catalog.catalog_objects import ForeignServer, Receiver, RuleGroup, UserMapping
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Privilege, Role, Securable
from cratepy.model.cluster.commands import BeginRestore, ChangePrivileges, CreateRole, DropRole, DropToken
from cratepy.model.cluster.revocations import DroppedDenial
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import list_materialized_views
from cratepy.protocols.node.capabilities import Capability


def create_role(state: ClusterState, command: CreateRole) -> ClusterState:
    """Return the state with the new role, which has an id that no earlier role of its name had."""
    identified = CreateRole(replace(command.role, id=_choose_id(state)))
    return replace(state, roles=roles.change_roles(state.roles, identified))


def _choose_id(state: ClusterState) -> int:
    """Return the version of the next state, or 0 while an older node would drop the id."""
    is_upgraded = state.all_nodes_have(Capability.ROLE_IDS)
    return state.version + 1 if is_upgraded else 0


def drop_role(state: ClusterState, command: DropRole) -> ClusterState:
    """Return the state without the role. Raises DependentObjects if it owns an object that acts with its privileges."""
    role = state.roles.get(command.name)
    views = (
        f"Materialized view '{view_table.name}'"
        for view_table, view in list_materialized_views(state)
        if view.owner == command.name
    )
    for owned in itertools.chain(_describe_owned(state, command.name), views):
        raise DependentObjects(f"User '{command.name}' cannot be dropped. {owned} needs to be dropped first.")
    remaining = roles.change_roles(state.roles, command)
    return state if role is None else _retire(replace(state, roles=remaining), role)


def _describe_owned(state: ClusterState, user: str) -> Iterator[str]:
    """Yield the user's objects of the kinds that cannot get another owner."""
    yield from (
        f"Publication '{publication.name}'" for publication in state.publications.values() if publication.owner == user
    )
    yield from (
        f"Subscription '{subscription.name}'"
        for subscription in state.subscriptions.values()
        if subscription.owner == user
    )
    yield from (
        f"Snapshot policy '{policy.name}'" for policy in state.snapshot_policies.values() if policy.owner == user
    )
    yield from (f"The {mapping.key}" for mapping in state.objects_of_kind(UserMapping) if mapping.name.name == user)
    for key, known in state.objects.items():
        if isinstance(known, RuleGroup | Receiver) and known.owner == user:
            yield f"The {key}"
    for restore in state.restores.values():
        for group in () if restore.deferred is None else restore.deferred.rule_groups:
            if group.owner == user:
                yield f"The {group.key}, which is being restored,"


def _retire(state: ClusterState, role: Role) -> ClusterState:
    """Record that a role's tokens are dropped, and take its name off everything else that it leaves behind."""
    denials = tuple(denial for denial in state.revocations.denials if denial.role != role.name)
    revocations = replace(state.revocations.add_tokens(role.tokens.values()), denials=denials)
    return _rename_owners(replace(state, revocations=revocations), {role.name: role.dropped_name})


def _rename_owners(state: ClusterState, names: Mapping[str, str]) -> ClusterState:
    """Return the state in which the views of both kinds, servers and rules of these owners have their new names."""
    views = {key: replace(view, owner=names[view.owner]) for key, view in state.views.items() if view.owner in names}
    servers = {
        server.key: replace(server, owner=names[server.owner])
        for server in state.objects.values()
        if isinstance(server, ForeignServer | RuleGroup) and server.owner in names
    }
    tables = [
        replace(table, materialized=replace(view, owner=names[view.owner]))
        for table, view in list_materialized_views(state)
        if view.owner in names
    ]
    if views or servers:
        state = replace(state, views={**state.views, **views}, objects={**state.objects, **servers})
    return with_definitions(state, tables) if tables else state


def drop_token(state: ClusterState, command: DropToken) -> ClusterState:
    """Return the state without the token, and with a record that it was dropped."""
    remaining = roles.change_roles(state.roles, command)
    if remaining is state.roles:
        return state
    token = state.roles[command.user].tokens.get(command.name)
    if token is None:
        # It was a login of the console, which no restore brings back.
        return replace(state, roles=remaining)
    return replace(state, roles=remaining, revocations=state.revocations.add_tokens((token,)))


# --- restores --------------------------------------------------------------------------------------------------------


def restore_roles(state: ClusterState, command: BeginRestore) -> ClusterState:
    """Return the state with the roles of a snapshot. This must come before the snapshot's views are added.

    A role of another cluster is taken to be the role of its name here. A role of this cluster is recognized by its id,
    and displaces a later one of its name, unless that owns something which cannot get another owner.
    """
    restored: dict[str, Role] = {}
    for saved in command.roles:
        known = state.roles.get(saved.name)
        if known is not None and command.is_of_this_cluster and known.id != saved.id:
            if any(_describe_owned(state, known.name)):
                continue
            state, known = _retire(state, known), None
        role_id = saved.id if command.is_of_this_cluster else _choose_id(state) if known is None else known.id
        tokens = {} if known is None else dict(known.tokens)
        for token in list_restorable_tokens(state, saved, is_of_this_cluster=command.is_of_this_cluster):
            if len(tokens) < limits.TOKENS_PER_USER_MAX:
                tokens.setdefault(token.name, token)
        restored[saved.name] = replace(saved, id=role_id, tokens=tokens, console_logins={})
    return replace(state, roles={**state.roles, **restored}) if restored else state


def list_restorable_tokens(state: ClusterState, saved: Role, *, is_of_this_cluster: bool) -> list[NamedToken]:
    """Return the tokens of a role in a snapshot that have not been dropped in this cluster.

    This cluster had all tokens of its own snapshots, so those that it lacks now were dropped, however long ago.
    """
    if saved.tokens and not is_of_this_cluster:
        return state.revocations.exclude_dropped(saved.tokens.values())
    known = state.roles.get(saved.name)
    return [token for token in saved.tokens.values() if known is not None and known.tokens.get(token.name) == token]


def return_views(state: ClusterState) -> ClusterState:
    """Give the users who were dropped and have been restored their views and servers back."""
    return _rename_owners(state, {role.dropped_name: role.name for role in state.roles.values()})


def remember_denials(before: ClusterState, after: ClusterState) -> ClusterState:
    """Return the state after a command that drops relations, with a record of the denials that went with them."""
    if after.roles is before.roles:
        return after
    dropped = []
    for name, role in before.roles.items():
        if (later := after.roles[name]) is not role:
            kept = set(later.privileges)
            dropped += [
                DroppedDenial(name, privilege)
                for privilege in role.privileges
                if privilege.is_denied and privilege not in kept
            ]
    return replace(after, revocations=after.revocations.add_denials(dropped)) if dropped else after


def restore_denials(before: ClusterState, state: ClusterState, command: BeginRestore) -> ClusterState:
    """Give the relations that a restore has added to ``before`` the denials of their originals.

    An original may have been dropped or renamed. A copy that stands beside it under another name is only denied DQL,
    because writing the copy harms nothing.
    """
    added = {view.name for view in command.views if str(view.name) not in before.views}
    changed = state.roles
    for table in command.tables:
        name = table.definition.name
        if table.definition.partition is not None or before.table(name) is not None:
            continue
        added.add(name)
        saved_name = table.saved_name or name
        original = before.current(table.saved_uuid) or before.table(saved_name)
        for role, denial in _list_denials(state, saved_name if original is None else original.definition.name):
            if original is None or name == saved_name or denial.permission == "DQL":
                moved = replace(denial, on=Securable(name.schema, name.name))
                changed = roles.change_roles(changed, ChangePrivileges(roles=(role,), privileges=(moved,)))
    return _put_denials_back(state if changed is state.roles else replace(state, roles=changed), added)


def _list_denials(state: ClusterState, name: RelationName) -> Iterator[tuple[str, Privilege]]:
    """Yield each role with its denials on the table of this name, or those that it had when the table was dropped."""
    if state.table(name) is None:
        dropped = (
            denial for denial in state.revocations.denials if denial.relation == name and denial.role in state.roles
        )
        yield from ((denial.role, denial.privilege) for denial in dropped)
    for role in state.roles.values():
        for privilege in role.privileges:
            if privilege.is_denied and (privilege.on.schema, privilege.on.relation) == (name.schema, name.name):
                yield role.name, privilege


def _put_denials_back(state: ClusterState, relations: Collection[RelationName]) -> ClusterState:
    """Put the denials back that the relations of these names had when they were dropped."""
    changed, kept = state.roles, []
    for denial in state.revocations.denials:
        if denial.relation not in relations:
            kept.append(denial)
        elif denial.role in changed:
            changed = roles.change_roles(
                changed, ChangePrivileges(roles=(denial.role,), privileges=(denial.privilege,))
            )
    if len(kept) == len(state.revocations.denials):
        return state
    return replace(state, roles=changed, revocations=replace(state.revocations, denials=tuple(kept)))

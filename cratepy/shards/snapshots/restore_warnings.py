"""Compares a snapshot with the state in which its restore has begun, and describes what has not come back."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cratepy.model.catalog.foreign_keys import list_enforced_keys, list_foreign_keys
from cratepy.model.catalog.roles import Access, Role
from cratepy.model.cluster.commands import BeginRestore
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import list_ownerless_views
from cratepy.model.plan.plans import RestoreSnapshotPlan
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.snapshots.restore_selection import select_sequences
from cratepy.storage.repository.layout import SnapshotContents


def describe_lost_sequences(
    plan: RestoreSnapshotPlan, contents: SnapshotContents, command: BeginRestore, after: ClusterState, access: Access
) -> Iterator[str]:
    """Yield a warning for each sequence that the statement asks for, and that does not continue where it was."""
    wanted = select_sequences(plan, contents, command.tables)
    if not after.all_nodes_have(Capability.COMPLETE_RESTORES):
        if wanted or command.schemas or any(table.saved_uuid in contents.counters for table in command.tables):
            yield (
                "Sequences, their counters and empty schemas are not restored until all nodes have been upgraded. "
                "Create those that are missing, and set the counters with setval()"
            )
        return
    if len(command.sequences) < len(wanted):
        yield f"The sequences on which '{access.user}' is denied DDL were not restored"
    existing = {sequence.name: sequence for sequence in after.all_sequences()} if command.sequences else {}
    for saved in command.sequences:
        if saved.name not in existing or not saved.is_continued_by(existing[saved.name]):
            yield (
                f"Sequence '{saved.name}' was not restored, because a table, a view or a sequence of the opposite "
                "direction has that name. Drop that, and restore METADATA"
            )


def describe_unenforced_keys(contents: SnapshotContents, command: BeginRestore) -> Iterator[str]:
    """Yield a warning for each foreign key that the snapshot has as enforced, and that is restored as recorded."""
    enforced = {(table.uuid, key.name) for table in contents.tables for key in list_enforced_keys(table)}
    for table in command.tables:
        for key in list_foreign_keys(table.definition):
            if not key.is_enforced and (table.saved_uuid, key.name) in enforced:
                yield (
                    f"Foreign key '{key.name}' of '{table.definition.name}' is not enforced, because its parent was "
                    "not restored with it. Enforce it with ALTER TABLE … VALIDATE CONSTRAINT"
                )


def describe_lost_users(command: BeginRestore, saved_roles: Sequence[Role], after: ClusterState) -> Iterator[str]:
    """Yield a warning for the users and tokens that a restore has left out, and for each view that lacks its owner."""
    restore = after.restores.get(command.restore.id)
    roles = dict(after.roles)
    if restore is not None and restore.deferred is not None:
        roles.update((login.name, login) for login in restore.deferred.logins)
    for saved in saved_roles:
        if (role := roles.get(saved.name)) is None:
            continue
        if command.is_of_this_cluster and role.id not in (saved.id, 0):
            yield f"User '{saved.name}' was not restored: a later user has that name, and owns objects"
        elif lost := [name for name, token in saved.tokens.items() if role.tokens.get(name) != token]:
            yield f"Tokens of user '{saved.name}' were not restored, because they were dropped: {', '.join(lost)}"
    restored = {*command.restore.names, *(view.name for view in command.views)}
    for name, owner in list_ownerless_views(after, after.roles):
        if name in restored:
            yield f"The owner '{owner}' of view '{name}' does not exist, so its query cannot run; see sys.checks"

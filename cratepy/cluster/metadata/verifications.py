"""Applies a verification, the check of a table's rows against a new constraint, to the cluster state.

Several statements may verify one NOT NULL constraint at the same time. It stays if any of them succeeds. A table that
shrinks for a unique index begins to do so in the state that adds the index, and grows back if the index is removed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from uuid import NAMESPACE_OID, uuid5

from msgspec.structs import replace

from cratepy.cluster.metadata.resizes import begin_resize
from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import CrateError, VersionConflict
from cratepy.model.catalog.schema import TableDefinition, Verification
from cratepy.model.catalog.unique_placement import check_enforceable
from cratepy.model.cluster.commands import BeginResize, EndVerification
from cratepy.model.cluster.state import ClusterState


def begin_shrinking(
    before: ClusterState, after: ClusterState, table_uuid: str, avoided: Collection[str]
) -> ClusterState:
    """Start the resize to one shard that a new verification of a table asks for, if it has one.

    If the change drops an index that was still being verified, give the table its former number of shards instead.
    """
    uuid = after.current_uuid(table_uuid)
    table = after.tables[uuid].definition
    for verification in table.unverified:
        if verification.former_shards and verification not in before.tables[uuid].definition.unverified:
            # With a record of growth, the resize would count as an automatic one, which gives way to statements.
            after = with_definitions(after, (replace(table, growth=None),))
            return begin_resize(after, _plan_resize(table, verification, shards=1), avoided)
    for verification in before.tables[uuid].definition.unverified:
        if verification not in table.unverified:
            after = grow_back(after, table, verification, avoided)
    return after


def end_verification(state: ClusterState, command: EndVerification, avoided: Collection[str]) -> ClusterState:
    """Return the state with the constraint verified or removed.

    Raise VersionConflict if a constraint was removed before it was reported as verified, because rows may have been
    written without it.
    """
    ended, definitions = command.verification, (table.definition for table in state.tables.values())
    table = next(
        (definition for definition in definitions if definition.oid == command.table_oid and definition.is_relation),
        None,
    )
    if table is None:
        return state
    concurrent = [
        verification
        for verification in table.unverified
        if verification.constraint == ended.constraint and verification != ended
    ]
    if ended not in table.unverified:
        if command.is_verified and (concurrent or not _is_validated(table, ended)):
            raise VersionConflict(f"The new constraint of '{table.name}' was removed while its rows were checked")
        return state
    removed = [ended, *concurrent] if command.is_verified else [ended]
    table = replace(
        table, unverified=tuple(verification for verification in table.unverified if verification not in removed)
    )
    if command.is_verified or not concurrent:
        end = TableDefinition.after_success if command.is_verified else TableDefinition.after_failure
        rewrite = table.rewrite and replace(table.rewrite, target=end(table.rewrite.target, ended))
        table = replace(end(table, ended), rewrite=rewrite)
    state = with_definitions(state, (table,))
    if command.is_verified:
        check_enforceable(table, before=table)
        return state
    return grow_back(state, table, ended, avoided)


def _is_validated(table: TableDefinition, verification: Verification) -> bool:
    return table.has_constraint(verification.constraint) and table.after_success(verification) == table


def grow_back(
    state: ClusterState, table: TableDefinition, ended: Verification, avoided: Collection[str]
) -> ClusterState:
    """Give a table the shards that it had before it shrank for an index which has been removed."""
    if ended.former_shards:
        # The index has to go even if the table cannot grow, for example because another index needs one shard by now.
        with contextlib.suppress(CrateError):
            return begin_resize(state, _plan_resize(table, ended, shards=ended.former_shards), avoided)
    return state


def _plan_resize(table: TableDefinition, verification: Verification, *, shards: int) -> BeginResize:
    mirror_uuid = str(uuid5(NAMESPACE_OID, f"{verification.id} {shards}"))
    return BeginResize(
        table_uuid=table.uuid, shards=shards, mirror_uuid=mirror_uuid, started_ms=verification.started_ms
    )

"""Applies the end of a verification, the check of a table's rows against a new constraint, to the cluster state.

Several statements may verify one NOT NULL constraint at the same time. It stays if any of them succeeds.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import VersionConflict
from cratepy.model.cluster.commands import EndVerification
from cratepy.model.cluster.state import ClusterState


def end_verification(state: ClusterState, command: EndVerification) -> ClusterState:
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
        if command.is_verified and (concurrent or not table.has_constraint(ended.constraint)):
            raise VersionConflict(f"The new constraint of '{table.name}' was removed while its rows were checked")
        return state
    removed = [ended, *concurrent] if command.is_verified else [ended]
    table = replace(
        table, unverified=tuple(verification for verification in table.unverified if verification not in removed)
    )
    if not command.is_verified and not concurrent:
        rewrite = table.rewrite
        if rewrite is not None:
            rewrite = replace(rewrite, target=rewrite.target.without_constraint(ended.constraint))
        table = replace(table.without_constraint(ended.constraint), rewrite=rewrite)
    return with_definitions(state, (table,))

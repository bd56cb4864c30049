"""Applies commands about logical replication publications to the cluster state."""

from __future__ import annotations

from typing import assert_never

import msgspec

from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import PublicationAlreadyExists, PublicationUnknown, SQLParseError
from cratepy.model.cluster.commands import AlterPublication, CreatePublication, DropPublication, PublicationCommand
from cratepy.model.cluster.publications import Publication
from cratepy.model.cluster.state import ClusterState

replace = msgspec.structs.replace


def change_publications(state: ClusterState, command: PublicationCommand) -> ClusterState:
    """Create, alter or drop a publication and return the new state. Raise a CrateError if the command is invalid."""
    publications = dict(state.publications)
    match command:
        case CreatePublication(publication):
            if publication.name in publications:
                raise PublicationAlreadyExists(f"Publication '{publication.name}' already exists")
            publications[publication.name] = publication
        case AlterPublication(name=name):
            publications[name] = _alter_publication(publications.get(name), command)
        case DropPublication(name):
            publications.pop(name, None)
        case _:
            assert_never(command)
    return (
        state
        if publications == state.publications
        else _update_published_flags(replace(state, publications=publications))
    )


def _alter_publication(publication: Publication | None, command: AlterPublication) -> Publication:
    """Return the publication with tables added, dropped or set. Raise PublicationUnknown if it is None."""
    if publication is None:
        raise PublicationUnknown(f"Publication '{command.name}' unknown")
    if publication.tables is None:
        raise SQLParseError(
            f"Publication '{command.name}' is defined as FOR ALL TABLES, adding or dropping tables is not supported"
        )
    known, given = set(publication.tables), set(command.tables)
    tables = {"add": known | given, "drop": known - given, "set": given}[command.action]
    return replace(publication, tables=tuple(sorted(tables)))


def publish_new_tables(state: ClusterState) -> ClusterState:
    """Mark newly created tables as published if a FOR ALL TABLES publication exists."""
    return (
        _update_published_flags(state)
        if any(publication.tables is None for publication in state.publications.values())
        else state
    )


def _update_published_flags(state: ClusterState) -> ClusterState:
    """Update each table's ``is_published`` flag to match the publications.

    The shards of a published table retain their deletes.
    """
    changed = [
        replace(table.definition, is_published=not table.definition.is_published)
        for table in state.tables.values()
        if table.definition.is_published
        != any(publication.includes(table.definition) for publication in state.publications.values())
    ]
    return with_definitions(state, changed) if changed else state

"""Tells the user of pg_dump what the cluster has that no dump contains, such as users and custom analyzers."""

from __future__ import annotations

from cratepy.model.catalog.catalog_objects import ForeignServer, ForeignTable, Receiver
from cratepy.model.catalog.names import BLOB_SCHEMA, RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState


def warn_of_omissions(state: ClusterState, user: str) -> list[str]:
    """Return a warning that lists the kinds of things which a dump would lose, or none if the cluster has none.

    It reveals nothing about relations that the user may not see. Only an administrator learns of the cluster's objects.
    """
    access = Access(state.roles, user)

    def sees(name: RelationName) -> bool:
        return access.sees(name.schema, name.name)

    entries = (entry.definition for entry in state.tables.values())
    tables = [table for table in entries if not table.is_hidden and sees(table.name)]
    settings = {table.name: table.settings for table in tables if table.is_relation}
    found: dict[str, object] = {
        "users and privileges": state.roles,
        "custom analyzers": state.analyzers or any(table.analyzers for table in tables),
        "blob tables": any(table.name.schema == BLOB_SCHEMA for table in tables),
        "foreign tables": any(sees(table.name) for table in state.objects_of_kind(ForeignTable)),
        "any credentials in views that read files": any(
            "://" in view.sql and sees(view.name) for view in state.views.values()
        ),
        "blocks of tables": any(
            name.startswith("blocks.") and value for given in settings.values() for name, value in given.items()
        ),
        "settings of single partitions": any(
            table.settings != settings.get(table.name) for table in tables if table.partition is not None
        ),
    }
    if access.may("AL"):
        found |= {
            "cluster settings": state.settings_persistent or state.settings_transient,
            "repositories": state.repositories,
            "snapshot policies": state.snapshot_policies,
            "publications": state.publications,
            "subscriptions": state.subscriptions,
            "foreign servers": any(state.objects_of_kind(ForeignServer)),
            "receivers of alerts": any(state.objects_of_kind(Receiver)),
        }
    kinds = [kind for kind, present in found.items() if present]
    return [f"A dump leaves out these parts of the cluster: {', '.join(kinds)}"] if kinds else []

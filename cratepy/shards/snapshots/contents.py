"""Assembles the contents of a snapshot, whose tables may be altered, renamed and dropped while it is being created.

Names, views, users and settings are those of the moment when the snapshot began. Columns are the newest, because the
files may have any of them. A table or partition that was dropped meanwhile is kept if all its shards had been uploaded.
Anything else that existed at the start and is missing at the end is a failure, and makes the snapshot PARTIAL.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field

import msgspec

from cratepy.model.catalog.catalog_objects import RuleGroup, UserFunction, UserType
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.partitions import ident_of
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.records import dataclass
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.layout import SnapshotContents

replace = msgspec.structs.replace


@dataclass(frozen=True, slots=True)
class SnapshotHistory:
    """The changes to a running snapshot's tables that this node has seen.

    Every node keeps one, since any node may become the master.
    """

    #: The first cluster state with the snapshot that this node has applied.
    first: ClusterState
    #: The last definitions of the snapshot's tables and partitions that have been dropped, by uuid.
    dropped: dict[str, TableDefinition] = field(default_factory=dict)

    def record_drops(self, snapshot: RunningSnapshot, old: ClusterState, new: ClusterState) -> None:
        """Remember the definitions of the snapshot's tables that were dropped between ``old`` and ``new``."""
        if new.tables is not old.tables:
            for uuid in (old.tables.keys() - new.tables.keys()).intersection((*snapshot.relations, *snapshot.entries)):
                self.dropped[uuid] = old.tables[uuid].definition

    def find_definition(self, uuid: str, state: ClusterState) -> TableDefinition | None:
        """Return a table's newest definition, under the name that it had when the snapshot began.

        Return None if it was dropped before this node saw the snapshot.
        """
        first, table = self.first.tables.get(uuid), state.tables.get(uuid)
        newest = self.dropped.get(uuid) if table is None else table.definition
        if first is None or newest is None:
            return None
        return replace(newest.make_standalone(), name=first.definition.name)

    def describe(self, uuid: str) -> str:
        """Return the label of a table or partition for the list of failures."""
        table = self.first.tables.get(uuid)
        if table is None:
            return f"[{uuid}]"
        ident = ident_of(table.definition)
        return f"[{table.definition.name}]" + ("" if ident is None else f"[partition {ident}]")


def gather_contents(
    snapshot: RunningSnapshot, history: SnapshotHistory, state: ClusterState, manifests: Sequence[Manifest]
) -> tuple[SnapshotContents, list[str]]:
    """Return the contents of a snapshot whose shards are uploaded, and a message for each lost table or column.

    A table is lost if it was dropped before all its shards were uploaded. A snapshot with global state also gets the
    views, roles, analyzers, types, functions and persistent settings.
    """
    sent = {(manifest.table_uuid, manifest.shard) for manifest in manifests}
    kept: dict[str, TableDefinition] = {}
    failures: list[str] = []
    # A master of release 0.1.0 records no columns.
    first_columns = snapshot.columns or {
        uuid: {column.oid: column.name for column in history.first.tables[uuid].definition.columns}
        for uuid in history.first.tables.keys() & snapshot.relations
    }
    for uuid in dict.fromkeys((*snapshot.relations, *snapshot.entries)):
        definition = history.find_definition(uuid, state)
        if definition is None or (uuid not in state.tables and not _is_complete(definition, sent)):
            failures.append(f"{history.describe(uuid)}: dropped before the snapshot had its rows")
            continue
        kept[uuid] = definition
        oids = {column.oid for column in definition.columns}
        failures += [
            f"{history.describe(uuid)}: column {name} was dropped while the snapshot was made"
            for oid, name in first_columns.get(uuid, {}).items()
            if oid not in oids
        ]
    owners = {table.materialized.owner for table in kept.values() if table.materialized is not None}
    owners.update(view.owner for view in history.first.views.values() if snapshot.has_global_state)
    groups = history.first.objects_of_kind(RuleGroup) if snapshot.has_global_state else []
    owners.update(group.owner for group in groups)
    roles = {**state.roles, **history.first.roles}
    contents = SnapshotContents(
        tables=tuple(kept.values()),
        shards=tuple(manifest for manifest in manifests if manifest.table_uuid in kept),
        owner_ids={name: roles[name].id for name in sorted(owners) if name in roles},
    )
    if not snapshot.has_global_state:
        return contents, failures
    # A column that was added meanwhile may need a new type or function.
    first = replace(history.first, objects={**state.objects, **history.first.objects})
    contents = replace(
        contents,
        views=tuple(view for view in first.views.values() if not is_temporary(view.name.schema)),
        roles=tuple(first.roles.values()),
        analyzers=tuple(first.analyzers.values()),
        objects=(*first.objects_of_kind(UserType), *first.objects_of_kind(UserFunction)),
        rule_groups=tuple(groups),
        settings=first.settings_persistent,
    )
    return contents, failures


def _is_complete(definition: TableDefinition, sent: set[tuple[str, int]]) -> bool:
    """Return True if every shard of the table is in ``sent``. A partitioned table has none of its own."""
    shards = 0 if definition.partitioned_by else definition.shards
    return all((definition.uuid, shard) in sent for shard in range(shards))

"""Provides ``sys.repositories``, ``sys.snapshots`` and ``sys.snapshot_restore``.

Snapshots are read from their repositories on every query, because other clusters may create snapshots there too. A user
sees only those tables of a snapshot that the user may know of. Without DDL on the cluster, a user sees only snapshots
that contain such a table.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from cratepy.errors import StoreUnavailable
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import DEFAULT_SCHEMA, RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.partitions import ident_of, partition_ident
from cratepy.model.cluster.repositories import REPOSITORY_TYPES, RepositorySetting
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.model.cluster.state import ShardRouting
from cratepy.storage.repository.layout import SnapshotHead, SnapshotPart, Verification, snapshot_id_of, snapshot_name_of

#: Units, largest first.
_SIZES: Final = {"gb": 1 << 30, "mb": 1 << 20, "kb": 1 << 10, "b": 1}
_TIMES: Final = {"m": 60_000, "s": 1_000, "ms": 1}


def _repositories(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.repositories``."""
    for repository in view.state.repositories.values():
        known = REPOSITORY_TYPES[repository.type]
        settings = {name: _setting_text(known[name], value) for name, value in repository.shown_settings.items()}
        yield {"name": repository.name, "type": repository.type, "settings": settings}


def _setting_text(setting: RepositorySetting, value: object) -> str:
    """Format a repository setting's value as a user would write it: ``true``, ``40mb``, ``30s``."""
    if isinstance(value, bool):
        return str(value).lower()
    units = {"size": _SIZES, "time": _TIMES}.get(str(setting.kind))
    if units is None or not isinstance(value, int) or not value:
        return str(value)
    return next(f"{value // size}{unit}" for unit, size in units.items() if value % size == 0)


def _snapshots(view: SystemView) -> Iterator[Row]:
    """Yield the ``sys.snapshots`` rows of the stored, running and failed snapshots that the user may see."""
    access = Access(view.state.roles, view.context.user)
    found = set[str]()
    for repository in view.state.repositories:
        try:
            heads = list(view.local.snapshot_heads(repository))
            verifications = view.local.snapshot_verifications(repository) if heads else {}
        except StoreUnavailable:
            if any(
                running.is_running and running.repository == repository
                for running in view.whole_state.snapshots.values()
            ):
                continue  # The row of the snapshot that waits for the repository must stay visible.
            raise
        for key, head in heads:
            verification = _verification_columns(verifications.get(snapshot_id_of(key)))
            if isinstance(head, SnapshotHead):
                found.add(head.id)
                if access.may("DDL") or any(access.sees(name.schema, name.name) for name in head.relations):
                    yield {**_stored_snapshot_row(repository, head, access), **verification}
            elif access.may("DDL"):
                yield {
                    "id": snapshot_id_of(key),
                    "name": snapshot_name_of(key),
                    "repository": repository,
                    "state": "FAILED",
                    "reason": head.message,
                    "failures": [],
                    **verification,
                }
    for snapshot in view.state.snapshots.values():
        is_shown = snapshot.is_running or snapshot.state == "FAILED"
        if is_shown and snapshot.id not in found and access.may("DDL"):
            yield _running_snapshot_row(view, snapshot)


def _verification_columns(result: Verification | None) -> Row:
    """Return the columns of sys.snapshots about a snapshot's latest verification, or none if it has had none."""
    if result is None:
        return {}
    return {
        "verified": result.ended_ms,
        "verification": "FAILED" if result.failures else "SUCCESS",
        "verification_failures": list(result.failures),
    }


def _stored_snapshot_row(repository: str, head: SnapshotHead, access: Access) -> Row:
    """Return the sys.snapshots row for a snapshot stored in a repository, without the tables that the
    user may not see.
    """

    def is_seen(name: RelationName) -> bool:
        return access.sees(name.schema, name.name)

    relations = [name for name in head.relations if is_seen(name)]
    parts = [part for part in head.parts if is_seen(part.name)]
    return {
        "id": head.id,
        "name": head.name,
        "repository": repository,
        "concrete_indices": [_index_name(part) for part in parts],
        "tables": [str(name) for name in relations],
        "relations": [_relation(name) for name in relations],
        "table_partitions": [
            {**_relation(part.name), "values": list(part.values)} for part in parts if part.values is not None
        ],
        "started": head.started_ms,
        "finished": head.ended_ms,
        "version": head.version,
        "state": head.state,
        "failures": list(head.failures) if len(relations) == len(head.relations) else [],  # They name tables.
        "reason": None,
        "total_shards": head.total_shards,
        "include_global_state": head.has_global_state,
    }


def _running_snapshot_row(view: SystemView, snapshot: RunningSnapshot) -> Row:
    """Return the sys.snapshots row for a running or failed snapshot that exists only in the cluster state."""
    tables = view.state.tables
    relations = [tables[uuid].definition.name for uuid in snapshot.relations if uuid in tables]
    has_hidden_tables = any(uuid in view.whole_state.tables and uuid not in tables for uuid in snapshot.relations)
    return {
        "id": snapshot.id,
        "name": snapshot.name,
        "repository": snapshot.repository,
        "tables": [str(name) for name in relations],
        "relations": [_relation(name) for name in relations],
        "started": snapshot.started_ms,
        "finished": snapshot.ended_ms,
        "state": snapshot.state,
        "failures": [],
        "reason": None if has_hidden_tables else snapshot.reason or None,  # It names tables.
        "total_shards": sum(len(tables[uuid].routing) for uuid in snapshot.entries if uuid in tables),
        "include_global_state": snapshot.has_global_state,
    }


def _relation(name: RelationName) -> dict[str, Any]:
    """Return the ``table_schema`` and ``table_name`` fields for a relation."""
    return {"table_schema": name.schema, "table_name": name.name}


def _index_name(part: SnapshotPart) -> str:
    """Return the name that CrateDB gives to the index of a table or partition."""
    schema = "" if part.name.schema == DEFAULT_SCHEMA else f"{part.name.schema}."
    if part.values is None:
        return f"{schema}{part.name.name}"
    return f"{schema}.partitioned.{part.name.name}.{partition_ident(part.values)}"


def _restores(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.snapshot_restore``."""
    may_know = Access(view.state.roles, view.context.user).may("AL")  # A reason may name any table.
    for restore in view.state.restores.values():
        tables = [view.state.tables[uuid] for uuid in restore.entries if uuid in view.state.tables]
        yield {
            "id": restore.id,
            "name": restore.snapshot,
            "repository": restore.repository,
            "state": restore.state,
            "reason": (restore.reason or None) if may_know else None,
            "shards": [
                {
                    **_relation(table.definition.name),
                    "partition_ident": ident_of(table.definition) or "",
                    "shard_id": routing.shard,
                    "state": _shard_state(routing),
                }
                for table in tables
                for routing in table.routing
            ],
        }


def _shard_state(routing: ShardRouting) -> str:
    """Return the restore state of a shard: INIT, STARTED or SUCCESS."""
    if routing.in_sync:
        return "SUCCESS"
    return "INIT" if routing.opening is None else "STARTED"


PROVIDERS: Final[Mapping[str, Provider]] = {
    "repositories": _repositories,
    "snapshots": _snapshots,
    "snapshot_restore": _restores,
}

"""Defines how the cluster state records running snapshots and restores.

A completed snapshot exists only in its repository (:mod:`cratepy.storage.repository`). The cluster state has the
running ones, so that a new master can continue them, and the outcomes of the most recent ones, for statements that wait
for them.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Role
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.sequences import Counter

#: ``ABORTED`` means that DROP SNAPSHOT has stopped the snapshot and its files are being removed.
SnapshotState = Literal["IN_PROGRESS", "ABORTED", "SUCCESS", "PARTIAL", "FAILED"]
RestoreState = Literal["STARTED", "SUCCESS", "FAILURE"]
#: The sections of a snapshot that RESTORE can name.
SECTIONS: Final = ("TABLES", "VIEWS", "USERMANAGEMENT", "ANALYZERS", "UDFS")


class RunningSnapshot(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A snapshot that is in progress or has recently ended."""

    id: str
    name: str
    repository: str
    started_ms: int
    #: The uuids of the unpartitioned tables and the partitions. ``relations`` are the uuids of the tables they belong
    #: to.
    entries: tuple[str, ...]
    relations: tuple[str, ...]
    #: True if views, users, analyzers and settings are included.
    has_global_state: bool
    #: For each of ``relations``, its columns' names by oid when the snapshot began. It is emptied at the end.
    columns: dict[str, dict[int, str]] = {}
    #: The partitioned tables that are saved whole. A new partition joins ``entries`` if a transaction writes it.
    whole_tables: tuple[str, ...] = ()
    state: SnapshotState = "IN_PROGRESS"
    ended_ms: int | None = None
    #: Why it failed, or why it waits while it is in progress.
    reason: str = ""

    @property
    def is_running(self) -> bool:
        """Return True if the snapshot is in progress, or was aborted and has not ended yet."""
        return self.state in ("IN_PROGRESS", "ABORTED")


class DeferredMetadata(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The parts of a snapshot that act by themselves, and therefore take effect only if their restore succeeds."""

    rule_groups: tuple[RuleGroup, ...]
    settings: dict[str, SettingValue]
    #: The persistent values of these settings when the restore began. One that is changed meanwhile is not restored.
    settings_before: dict[str, SettingValue]
    #: The credentials of the users who had none in this cluster. These records have no privileges.
    logins: tuple[Role, ...] = ()


class RunningRestore(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A restore that is in progress or has recently ended."""

    id: str
    repository: str
    snapshot: str
    #: The key of the repository object that lists the snapshot's contents.
    snapshot_key: str
    started_ms: int
    #: The uuids of the restored tables and partitions that have shards, and of the tables that the restore created for
    #: them.
    entries: tuple[str, ...]
    relations: tuple[str, ...]
    names: tuple[RelationName, ...]
    state: RestoreState = "STARTED"
    #: Why it failed, or why it waits while it is running.
    reason: str = ""
    deferred: DeferredMetadata | None = None
    #: The schemas that it has created, and the sequences by key with their restored counters, until a CREATE statement
    #: names them. See :mod:`cratepy.model.cluster.recreation`.
    new_schemas: tuple[str, ...] = ()
    new_sequences: dict[str, Counter | None] = {}

    @property
    def is_running(self) -> bool:
        return self.state == "STARTED"

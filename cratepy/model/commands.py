"""Commands that change the cluster state: what a node asks the master for.

``cluster.commands.apply(state, command)`` is pure: everything that needs time or chance (uuids) is in the command.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from cratepy.model.catalog_objects import CatalogObject
from cratepy.model.mirrors import MirrorCheckpoint
from cratepy.model.names import RelationName
from cratepy.model.publications import Publication, PublishedTables, Subscription
from cratepy.model.repositories import Repository
from cratepy.model.roles import JwtIdentity, Privilege, Role
from cratepy.model.schema import (
    CheckConstraint,
    ColumnDefinition,
    SequenceOptions,
    SettingValue,
    TableDefinition,
    ViewDefinition,
)
from cratepy.model.search import AnalyzerDefinition, IndexDefinition
from cratepy.model.sequences import Counter
from cratepy.model.snapshots import RunningRestore, RunningSnapshot, SnapshotState


class CreateTable(msgspec.Struct, frozen=True, tag_field="$", tag="create_table", kw_only=True):
    """``definition.oid`` is 0; the master sets it. Fails with RelationAlreadyExists unless ``if_not_exists``."""

    definition: TableDefinition
    if_not_exists: bool = False


class DropTable(msgspec.Struct, frozen=True, tag_field="$", tag="drop_table", kw_only=True):
    name: RelationName
    if_exists: bool = False


class NewPartition(msgspec.Struct, frozen=True, array_like=True):
    """A partition that may come to be: its uuid, and the key texts of its values."""

    uuid: str
    values: tuple[str | None, ...]


class CreatePartitions(msgspec.Struct, frozen=True, tag_field="$", tag="create_partitions", kw_only=True):
    """Make those that are not there yet, all or none: rows wait for them."""

    table_uuid: str
    partitions: tuple[NewPartition, ...]


class DropPartitions(msgspec.Struct, frozen=True, tag_field="$", tag="drop_partitions", kw_only=True):
    """Drop partitions with their rows; those that are gone already are fine."""

    table_uuid: str
    partitions: tuple[str, ...]


class AddColumns(msgspec.Struct, frozen=True, tag_field="$", tag="add_columns", kw_only=True):
    """Add top-level columns, and parts of object columns (``object_fields``: column name → new type of the column).

    Columns that are there already with the same type are fine (two writers saw the same new key); with another type it
    is a ColumnValidation. Oids of the columns are 0; the master sets them.
    """

    table_uuid: str
    columns: tuple[ColumnDefinition, ...] = ()
    object_fields: tuple[ColumnDefinition, ...] = ()
    #: Indexes of new parts of objects, and the custom analyzers that new columns and indexes use.
    indexes: tuple[IndexDefinition, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    #: CHECK constraints of the new columns.
    checks: tuple[CheckConstraint, ...] = ()
    #: The new types were guessed by a write, and not declared by ALTER TABLE.
    is_guessed: bool = False
    #: The guessed integers that become double precision, and those that are about to get a value beyond 2**53.
    widened: tuple[tuple[str, tuple[str, ...]], ...] = ()
    large_integers: tuple[tuple[str, tuple[str, ...]], ...] = ()


class ChangeTable(msgspec.Struct, frozen=True, tag_field="$", tag="change_table", kw_only=True):
    """A new definition instead of the one with ``definition.version``: columns dropped or renamed, constraints, defaults.

    Made of a whole definition because texts of expressions change with the names in them, and only ``sql`` reads those.
    Fails with VersionConflict if the table has changed since; the statement is then compiled again.
    """

    definition: TableDefinition


class CreateView(msgspec.Struct, frozen=True, tag_field="$", tag="create_view", kw_only=True):
    view: ViewDefinition
    or_replace: bool = False


class DropView(msgspec.Struct, frozen=True, tag_field="$", tag="drop_view", kw_only=True):
    names: tuple[RelationName, ...]
    if_exists: bool = False


class CreateSchema(msgspec.Struct, frozen=True, tag_field="$", tag="create_schema", kw_only=True):
    name: str
    if_not_exists: bool = False


class DropSchema(msgspec.Struct, frozen=True, tag_field="$", tag="drop_schema", kw_only=True):
    names: tuple[str, ...]
    if_exists: bool = False
    cascade: bool = False


class AlterTableSettings(msgspec.Struct, frozen=True, tag_field="$", tag="alter_settings", kw_only=True):
    """New values of table settings; None removes one.

    Of a partitioned table they hold for all partitions, those to come, too; ``number_of_shards`` for those to come only.
    """

    name: RelationName
    settings: dict[str, SettingValue]
    #: The uuid of the only partition that is meant.
    partition: str = ""
    #: ONLY: partitions that are there stay as they are.
    is_for_new: bool = False


class RenameTable(msgspec.Struct, frozen=True, tag_field="$", tag="rename_table", kw_only=True):
    """A table or a view."""

    name: RelationName
    new_name: str


class SwapTables(msgspec.Struct, frozen=True, tag_field="$", tag="swap_tables", kw_only=True):
    """The two tables exchange their names at once; with ``drops_source`` the one that is called ``source`` then goes."""

    source: RelationName
    target: RelationName
    drops_source: bool = False
    #: Copies of each shard that must be there first: a number or ``all``; empty: the primaries.
    active_shards: str = ""


class CreateAnalyzer(msgspec.Struct, frozen=True, tag_field="$", tag="create_analyzer"):
    """Make an analyzer, or make it anew; tables keep the one they were made with."""

    analyzer: AnalyzerDefinition


class DropAnalyzer(msgspec.Struct, frozen=True, tag_field="$", tag="drop_analyzer"):
    """Fails with AnalyzerUnknown."""

    name: str


class SetClusterSettings(msgspec.Struct, frozen=True, tag_field="$", tag="set_settings", kw_only=True):
    """None resets a setting."""

    settings: dict[str, SettingValue]
    is_persistent: bool = False


class RetireNodes(msgspec.Struct, frozen=True, tag_field="$", tag="retire_nodes"):
    """These nodes, and no others, shall not vote and not be master: they are being taken out of service."""

    node_ids: tuple[str, ...]


class RetryFailedShards(msgspec.Struct, frozen=True, tag_field="$", tag="retry_failed"):
    """Forget how often copies could not be opened: they are tried again."""


class StartedCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A copy that a node has open, under the primary term it was opened for."""

    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    #: Of a replica: the :attr:`ShardCopy.attempt` in which it became complete.
    attempt: int | None = None


class ShardsStarted(msgspec.Struct, frozen=True, tag_field="$", tag="shards_started"):
    """A node has opened or recovered its copies."""

    copies: tuple[StartedCopy, ...]


class ShardFailed(msgspec.Struct, frozen=True, tag_field="$", tag="shard_failed", kw_only=True):
    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    reason: str


class CopyStale(msgspec.Struct, frozen=True, tag_field="$", tag="copy_stale", kw_only=True):
    """A primary asks to go on without a copy that does not take its writes."""

    table_uuid: str
    shard: int
    allocation_id: str
    primary_allocation_id: str
    primary_term: int
    reason: str


class CopyMove(msgspec.Struct, frozen=True, array_like=True):
    """A copy that shall be on another node."""

    table_uuid: str
    shard: int
    allocation_id: str
    node_id: str


class MoveCopies(msgspec.Struct, frozen=True, tag_field="$", tag="move_copies"):
    """Begin these moves; one that is not possible any more is left out."""

    moves: tuple[CopyMove, ...]


class DiskFilled(msgspec.Struct, frozen=True, tag_field="$", tag="disk_filled"):
    """How full the disk of a node is: the highest watermark below it, empty if there is none."""

    node_id: str
    level: str


class RerouteShard(msgspec.Struct, frozen=True, tag_field="$", tag="reroute", kw_only=True):
    """ALTER TABLE … REROUTE. ``action``: move, allocate_replica, promote_replica, allocate_stale_primary, allocate_empty_primary, cancel."""

    table_uuid: str
    shard: int
    action: str
    #: Names or ids. ``target`` only of a move.
    node: str
    target: str = ""
    accepts_data_loss: bool = False
    allows_primary: bool = False


class FoundCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A shard copy on the disk of a node."""

    table_uuid: str
    shard: int
    allocation_id: str


class CopiesFound(msgspec.Struct, frozen=True, tag_field="$", tag="copies_found"):
    """A node has these copies of shards without a primary, and the cluster state does not say so."""

    node_id: str
    copies: tuple[FoundCopy, ...]


class AllocateDelayed(msgspec.Struct, frozen=True, tag_field="$", tag="allocate_delayed"):
    """Nodes that left are not waited for any more: their replicas are made elsewhere. ``tables``: of these; empty: of all."""

    node_ids: tuple[str, ...]
    tables: tuple[str, ...] = ()


class CreateRole(msgspec.Struct, frozen=True, tag_field="$", tag="create_role"):
    role: Role


class AlterRole(msgspec.Struct, frozen=True, tag_field="$", tag="alter_role", kw_only=True):
    """``password``: a verifier, empty for none, None for no change; a setting that is None is removed."""

    name: str
    password: str | None = None
    jwt: JwtIdentity | None = None
    drops_jwt: bool = False
    settings: dict[str, SettingValue] = {}
    resets_settings: bool = False


class DropRole(msgspec.Struct, frozen=True, tag_field="$", tag="drop_role", kw_only=True):
    name: str
    if_exists: bool = False


class ChangePrivileges(msgspec.Struct, frozen=True, tag_field="$", tag="change_privileges", kw_only=True):
    """GRANT, DENY (privileges say so themselves) or REVOKE of privileges."""

    privileges: tuple[Privilege, ...]
    roles: tuple[str, ...]
    is_revoked: bool = False


class GrantRoles(msgspec.Struct, frozen=True, tag_field="$", tag="grant_roles", kw_only=True):
    """GRANT or REVOKE of roles."""

    granted: tuple[str, ...]
    roles: tuple[str, ...]
    grantor: str
    is_revoked: bool = False


class PutRepository(msgspec.Struct, frozen=True, tag_field="$", tag="put_repository", kw_only=True):
    """A new repository, or one with other settings instead of ``replaced``; fails with VersionConflict if that is not the present one."""

    repository: Repository
    replaced: Repository | None = None


class DropRepository(msgspec.Struct, frozen=True, tag_field="$", tag="drop_repository"):
    """Forget it; what is in it stays."""

    name: str


class BeginSnapshot(msgspec.Struct, frozen=True, tag_field="$", tag="begin_snapshot"):
    snapshot: RunningSnapshot
    #: Uuids of the tables of which the snapshot gets every partition that the master knows.
    whole_tables: tuple[str, ...] = ()


class AbortSnapshot(msgspec.Struct, frozen=True, tag_field="$", tag="abort_snapshot"):
    """Stop it; the master removes what there is of it, and then ends it."""

    id: str


class EndSnapshot(msgspec.Struct, frozen=True, tag_field="$", tag="end_snapshot", kw_only=True):
    """It runs no more. ``state`` ABORTED: there is nothing left to remember."""

    id: str
    state: SnapshotState
    ended_ms: int
    reason: str = ""


class RestoredTable(msgspec.Struct, frozen=True, kw_only=True):
    """A table or partition of a snapshot, with a new uuid. ``definition.oid`` is 0; the master sets it."""

    definition: TableDefinition
    #: Of each shard: the primary term that its rows were written under at most.
    primary_terms: tuple[int, ...] = ()
    #: Its partitions may become those of a table that is there under its name.
    may_join: bool = False
    #: The uuid that the table had when the snapshot was made.
    saved_uuid: str = ""


class BeginRestore(msgspec.Struct, frozen=True, tag_field="$", tag="begin_restore", kw_only=True):
    """Make all of it or nothing. Tables must not exist; the rest takes the place of what has the same name."""

    restore: RunningRestore
    #: Tables before their partitions.
    tables: tuple[RestoredTable, ...] = ()
    views: tuple[ViewDefinition, ...] = ()
    roles: tuple[Role, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    objects: tuple[CatalogObject, ...] = ()
    settings: dict[str, SettingValue] = {}


class EndRestore(msgspec.Struct, frozen=True, tag_field="$", tag="end_restore", kw_only=True):
    """All its tables are there; or, if there is a ``reason``, it has failed, and they go."""

    id: str
    reason: str = ""


class BeginResize(msgspec.Struct, frozen=True, tag_field="$", tag="begin_resize", kw_only=True):
    """Give a table or partition so many shards. A resize to another number that is running is given up."""

    table_uuid: str
    shards: int
    mirror_uuid: str
    started_ms: int


class AdvanceResize(msgspec.Struct, frozen=True, tag_field="$", tag="advance_resize", kw_only=True):
    """If the resize is still in this step: seal the table, open it again, or with a ``failure`` give up."""

    mirror_uuid: str
    step: int
    failure: str = ""


class MirrorReport(msgspec.Struct, frozen=True, array_like=True):
    table_uuid: str
    shard: int
    primary_term: int
    checkpoint: MirrorCheckpoint


class ReportMirrors(msgspec.Struct, frozen=True, tag_field="$", tag="report_mirrors"):
    """How far shards of mirrors have come. A mirror that has all rows of a sealed table takes its place."""

    reports: tuple[MirrorReport, ...]


class CreatePublication(msgspec.Struct, frozen=True, tag_field="$", tag="create_publication"):
    publication: Publication


class AlterPublication(msgspec.Struct, frozen=True, tag_field="$", tag="alter_publication", kw_only=True):
    """Add these tables (oids), take them out, or have only these."""

    name: str
    action: Literal["add", "drop", "set"]
    tables: tuple[int, ...]


class DropPublication(msgspec.Struct, frozen=True, tag_field="$", tag="drop_publication"):
    name: str


class CreateSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="create_subscription", kw_only=True):
    """The subscription with a mirror of each table that is ``published``, or nothing."""

    subscription: Subscription
    published: PublishedTables | None = None


class EnableSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="enable_subscription", kw_only=True):
    name: str
    is_enabled: bool


class SyncSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="sync_subscription", kw_only=True):
    """Follow the publisher's tables, partitions and columns; or note the ``problem`` why they are not known."""

    name: str
    id: str
    published: PublishedTables | None = None
    problem: str = ""


class DropSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="drop_subscription"):
    """Its tables stay, and can be written."""

    name: str


class CreateSequence(msgspec.Struct, frozen=True, tag_field="$", tag="create_sequence", kw_only=True):
    name: RelationName
    options: SequenceOptions
    if_not_exists: bool = False


class DropSequences(msgspec.Struct, frozen=True, tag_field="$", tag="drop_sequences", kw_only=True):
    """With ``cascade`` the defaults that use them go, too."""

    keys: tuple[str, ...]
    cascade: bool = False


class ReserveNumbers(msgspec.Struct, frozen=True, tag_field="$", tag="reserve_numbers", kw_only=True):
    """Move a counter on to ``last``. Fails with VersionConflict unless it is as ``seen``."""

    key: str
    seen: Counter | None
    last: int


class SetCounter(msgspec.Struct, frozen=True, tag_field="$", tag="set_counter", kw_only=True):
    """``setval`` and RESTART."""

    key: str
    last: int
    is_taken: bool


class PutObjects(msgspec.Struct, frozen=True, tag_field="$", tag="put_objects", kw_only=True):
    """``if_exists`` is ``fail``, ``skip`` or ``replace``."""

    objects: tuple[CatalogObject, ...]
    if_exists: str = "fail"


class DropObjects(msgspec.Struct, frozen=True, tag_field="$", tag="drop_objects", kw_only=True):
    """Fails if anything else uses one of them."""

    objects: tuple[CatalogObject, ...]


SequenceCommand = CreateSequence | DropSequences | ReserveNumbers | SetCounter
PublicationCommand = CreatePublication | AlterPublication | DropPublication
SubscriptionCommand = CreateSubscription | EnableSubscription | SyncSubscription | DropSubscription
Command = (
    CreateTable
    | DropTable
    | CreatePartitions
    | DropPartitions
    | AddColumns
    | ChangeTable
    | CreateView
    | DropView
    | CreateSchema
    | DropSchema
    | AlterTableSettings
    | RenameTable
    | SwapTables
    | CreateAnalyzer
    | DropAnalyzer
    | SetClusterSettings
    | ShardsStarted
    | RetireNodes
    | RetryFailedShards
    | ShardFailed
    | CopyStale
    | AllocateDelayed
    | CopiesFound
    | MoveCopies
    | DiskFilled
    | RerouteShard
    | CreateRole
    | AlterRole
    | DropRole
    | ChangePrivileges
    | GrantRoles
    | PutRepository
    | DropRepository
    | BeginSnapshot
    | AbortSnapshot
    | EndSnapshot
    | BeginRestore
    | EndRestore
    | BeginResize
    | AdvanceResize
    | ReportMirrors
    | PublicationCommand
    | SubscriptionCommand
    | SequenceCommand
    | PutObjects
    | DropObjects
)

"""Defines the commands that nodes send to the master to change the cluster state.

``cluster.commands.apply(state, command)`` is a pure function, so timestamps and random values (uuids) are part of the
command.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from cratepy.model.catalog.catalog_objects import CatalogObject
from cratepy.model.catalog.cold_tier import ColdOwner
from cratepy.model.catalog.expiry import Boundary, Removal, Seal
from cratepy.model.catalog.full_text import AnalyzerDefinition, IndexDefinition
from cratepy.model.catalog.materialized_views import RefreshClaim
from cratepy.model.catalog.mirrors import MirrorCheckpoint
from cratepy.model.catalog.named_tokens import ConsoleLogin, NamedToken
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import JwtIdentity, Privilege, Role
from cratepy.model.catalog.rollups import RollupProgress
from cratepy.model.catalog.schema import (
    CheckConstraint,
    ColumnDefinition,
    Rewrite,
    SequenceOptions,
    SettingValue,
    TableDefinition,
    Verification,
    ViewDefinition,
)
from cratepy.model.catalog.sequences import Counter, SavedSequence
from cratepy.model.catalog.shard_growth import ShardGrowth
from cratepy.model.cluster.publications import Publication, PublishedTables, Subscription
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.retention_progress import DumpHold, RetentionProgress
from cratepy.model.cluster.snapshot_policies import GoodSnapshot, PolicyOptions, SnapshotPolicy, Upkeep
from cratepy.model.cluster.snapshots import RunningRestore, RunningSnapshot, SnapshotState
from cratepy.model.cluster.undo_logs import Subject, UndoStamp
from cratepy.types.data_types import DataType


class CreateTable(msgspec.Struct, frozen=True, tag_field="$", tag="create_table", kw_only=True):
    """Creates a table. Fails with RelationAlreadyExists unless ``if_not_exists`` is set.

    ``definition.oid`` is 0; the master assigns it.
    """

    definition: TableDefinition
    if_not_exists: bool = False
    #: True for CREATE TABLE AS, whose table can be dropped by :class:`DropUnfilledTable` until :class:`KeepTable`.
    is_unfilled: bool = False


class DropTable(msgspec.Struct, frozen=True, tag_field="$", tag="drop_table", kw_only=True):
    """Drops a table. With ``cascade``, the materialized views that depend on it are dropped too."""

    name: RelationName
    if_exists: bool = False
    cascade: bool = False


class DropUnfilledTable(msgspec.Struct, frozen=True, tag_field="$", tag="drop_unfilled_table", kw_only=True):
    """Drops the table of a failed CREATE TABLE AS if it has not been kept, and this name still belongs to this uuid.

    If the table does not exist yet, it can no longer be created.
    """

    name: RelationName
    table_uuid: str


class KeepTable(msgspec.Struct, frozen=True, tag_field="$", tag="keep_table"):
    """Says that the table of a CREATE TABLE AS has been filled, or that another statement is about to write to it."""

    table_uuid: str


class MarkTransactional(msgspec.Struct, frozen=True, tag_field="$", tag="mark_transactional", kw_only=True):
    """Adds to ``ClusterState.transactional_tables``, and creates the commit table unless it exists."""

    table_uuids: tuple[str, ...]
    commit_table_uuid: str


class NewPartition(msgspec.Struct, frozen=True, array_like=True):
    """A partition to create: its uuid, and its partition values as key strings."""

    uuid: str
    values: tuple[str | None, ...]


class CreatePartitions(msgspec.Struct, frozen=True, tag_field="$", tag="create_partitions", kw_only=True):
    """Atomically creates those of the partitions that do not exist yet. A write is waiting for them."""

    table_uuid: str
    partitions: tuple[NewPartition, ...]
    #: The commands for the other tables of the same request. All are applied, or none.
    others: tuple[CreatePartitions, ...] = ()


class DropPartitions(msgspec.Struct, frozen=True, tag_field="$", tag="drop_partitions", kw_only=True):
    """Drops partitions with their rows. Partitions that no longer exist are ignored."""

    table_uuid: str
    partitions: tuple[str, ...]


class AddColumns(
    msgspec.Struct, frozen=True, tag_field="$", tag="add_columns", kw_only=True, rename={"is_inferred": "is_guessed"}
):
    """Adds top-level columns, and sub-columns of object columns (``object_fields`` has each such column with its new
    type).

    A column that already exists with the same type is ignored, since two writers may have seen the same new key. With
    another type the command fails with ColumnValidation. The oids of the columns are 0; the master assigns them.
    """

    table_uuid: str
    columns: tuple[ColumnDefinition, ...] = ()
    object_fields: tuple[ColumnDefinition, ...] = ()
    #: The indexes of new sub-columns, and the custom analyzers that new columns and indexes use.
    indexes: tuple[IndexDefinition, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    #: CHECK constraints of the new columns.
    checks: tuple[CheckConstraint, ...] = ()
    #: The new types were inferred by a write, and not declared by ALTER TABLE.
    is_inferred: bool = False
    #: The inferred integers that become double precision, and those that are about to get a value beyond 2**53.
    widened: tuple[tuple[str, tuple[str, ...]], ...] = ()
    large_integers: tuple[tuple[str, tuple[str, ...]], ...] = ()

    @property
    def needs_empty_table(self) -> bool:
        """True if a column is generated or has a sequence of its own, so that existing rows would have no value."""
        return any(column.generated_sql or column.identity for column in self.columns)


class ChangeTable(msgspec.Struct, frozen=True, tag_field="$", tag="change_table", kw_only=True):
    """Replaces a table's definition, to drop or rename columns or to change constraints or defaults.

    The command carries a whole definition because stored expressions change with the names in them, and only ``sql``
    can parse them. It fails with VersionConflict if the table's version is no longer ``definition.version``; the
    statement is then compiled again.
    """

    definition: TableDefinition


class EndVerification(msgspec.Struct, frozen=True, tag_field="$", tag="end_verification", kw_only=True):
    """Ends the check of the rows against a new constraint. Unless ``is_verified``, the constraint is removed."""

    table_oid: int
    verification: Verification
    is_verified: bool


class CreateView(msgspec.Struct, frozen=True, tag_field="$", tag="create_view", kw_only=True):
    view: ViewDefinition
    or_replace: bool = False


class DropView(msgspec.Struct, frozen=True, tag_field="$", tag="drop_view", kw_only=True):
    """Drops views. With ``cascade``, the materialized views that depend on them are dropped too."""

    names: tuple[RelationName, ...]
    if_exists: bool = False
    cascade: bool = False


class DropMaterializedViews(msgspec.Struct, frozen=True, tag_field="$", tag="drop_materialized_views", kw_only=True):
    """Drops materialized views and, with ``cascade``, those that depend on them. Missing ones are ignored."""

    names: tuple[RelationName, ...]
    cascade: bool = False


class BeginRefresh(msgspec.Struct, frozen=True, tag_field="$", tag="begin_refresh", kw_only=True):
    """Claims a materialized view for one refresh, and creates the staging table that the claim names, if any."""

    view_oid: int
    claim: RefreshClaim
    #: The types of the staging table's columns. If there are none, it has those of the view.
    column_types: tuple[DataType, ...] = ()
    #: The new columns of a rollup, if the types in its query have changed.
    columns: tuple[ColumnDefinition, ...] = ()
    #: True if the expired rows of a rollup are going to be changed, so that the rollups above must read them again.
    revises: bool = False


class EndRefresh(msgspec.Struct, frozen=True, tag_field="$", tag="end_refresh", kw_only=True):
    """Ends the refresh that has this claim. Unless ``error`` is set, its staging table replaces the view's rows."""

    view_oid: int
    claim_id: str
    ended_ms: int
    is_populated: bool = True
    error: str = ""
    #: For a rollup, the progress with the generation that the refresh has written.
    progress: RollupProgress | None = None
    #: For a rollup whose expired rows were deleted, a time after all that remain, if that may be before its boundary.
    expired_before_us: int | None = None
    #: True if the error is no fault of the view, which then does not record it. An older master records it anyway.
    is_withdrawn: bool = False


class RestoreHistory(msgspec.Struct, frozen=True, tag_field="$", tag="restore_history", kw_only=True):
    """Ends a refresh that has copied a rollup's expired rows from the table of a dump, and drops that table."""

    end: EndRefresh
    table_uuid: str
    #: The rollup's boundary in the dump, and whether it skipped the rows of its table before that.
    expired: Boundary | None
    skips: bool


class ExpireRows(msgspec.Struct, frozen=True, tag_field="$", tag="expire_rows", kw_only=True):
    """Ends the refreshes of all rollups above a relation, which have taken over its old rows."""

    source_oid: int
    ends: tuple[EndRefresh, ...]
    #: The expired partitions of a table. A rollup's own progress, among ``ends``, leaves its rows out.
    drop: DropPartitions | None
    #: The time of the expiry, or 0 if no boundary is to be recorded.
    at_ms: int = 0
    #: All rows that were taken over are before this. With None, each rollup has taken those before its own boundary.
    boundary: Boundary | None = None
    #: The table's seal, if the rows are still in the table. The rollups skip them from now on.
    seal_id: str = ""
    #: What retention removes from a table.
    removal: Removal | None = None


class SealRows(msgspec.Struct, frozen=True, tag_field="$", tag="seal_rows", kw_only=True):
    """Replaces the seal of a table, if it has the expected one."""

    table_oid: int
    expected: Seal | None
    seal: Seal | None
    #: True if the table no longer has rows that its rollups have counted as expired.
    ends_skipping: bool = False


class CreateSchema(msgspec.Struct, frozen=True, tag_field="$", tag="create_schema", kw_only=True):
    name: str
    if_not_exists: bool = False
    is_database: bool = False


class DropSchema(msgspec.Struct, frozen=True, tag_field="$", tag="drop_schema", kw_only=True):
    names: tuple[str, ...]
    if_exists: bool = False
    cascade: bool = False
    #: True for DROP DATABASE, which refuses an ordinary schema and changes nothing in other schemas.
    is_database: bool = False


class AlterTableSettings(msgspec.Struct, frozen=True, tag_field="$", tag="alter_settings", kw_only=True):
    """Changes table settings. A value of None removes the setting.

    For a partitioned table the settings apply to all existing and future partitions, except that ``number_of_shards``
    applies only to future ones.
    """

    name: RelationName
    settings: dict[str, SettingValue]
    #: The uuid of the only partition to change, if any.
    partition: str = ""
    #: ALTER TABLE ONLY: existing partitions are not changed.
    is_for_new: bool = False


class RenameTable(msgspec.Struct, frozen=True, tag_field="$", tag="rename_table", kw_only=True, omit_defaults=True):
    """Renames a table or a view."""

    name: RelationName
    new_name: str
    #: True if an unnamed primary key is still called ``<former name>_pkey`` afterwards, as in PostgreSQL.
    keeps_key_name: bool = False


class SwapTables(msgspec.Struct, frozen=True, tag_field="$", tag="swap_tables", kw_only=True):
    """Atomically swaps the names of two tables.

    With ``drops_source``, the table that is then named ``source`` is dropped.
    """

    source: RelationName
    target: RelationName
    drops_source: bool = False
    #: How many copies of each shard must be active first: a number or ``all``. Empty means the primaries.
    active_shards: str = ""


class CreateAnalyzer(msgspec.Struct, frozen=True, tag_field="$", tag="create_analyzer"):
    """Creates or replaces an analyzer. Existing tables keep the definition that they were created with."""

    analyzer: AnalyzerDefinition


class DropAnalyzer(msgspec.Struct, frozen=True, tag_field="$", tag="drop_analyzer"):
    """Drops a custom analyzer. Fails with AnalyzerUnknown if it does not exist."""

    name: str


class SetClusterSettings(msgspec.Struct, frozen=True, tag_field="$", tag="set_settings", kw_only=True):
    """Changes cluster settings. A value of None resets the setting."""

    settings: dict[str, SettingValue]
    is_persistent: bool = False


class RetireNodes(msgspec.Struct, frozen=True, tag_field="$", tag="retire_nodes"):
    """Sets the complete list of nodes that are being decommissioned. They may neither vote nor become master."""

    node_ids: tuple[str, ...]


class RetryFailedShards(msgspec.Struct, frozen=True, tag_field="$", tag="retry_failed"):
    """Resets the failure counts of shard copies that could not be opened, so that they are tried again."""


class StartedCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A shard copy that a node has opened, with the primary term that it was opened for."""

    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    #: For a replica, the :attr:`ShardCopy.attempt` in which it became in-sync.
    attempt: int | None = None
    #: True for a new primary without rows. Its node promises that writes will wait for the shard's initial replicas.
    is_empty: bool = False
    #: True for a primary that has waited in vain for the other in-sync copies. An earlier master ignores this.
    is_uncompared: bool = False


class ShardsStarted(msgspec.Struct, frozen=True, tag_field="$", tag="shards_started"):
    """Reports that a node has opened or recovered these shard copies."""

    copies: tuple[StartedCopy, ...]


class ShardFailed(msgspec.Struct, frozen=True, tag_field="$", tag="shard_failed", kw_only=True):
    """A report to the master that the shard copy with this allocation id has failed."""

    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    reason: str


class CopyStale(msgspec.Struct, frozen=True, tag_field="$", tag="copy_stale", kw_only=True):
    """A primary's request to remove from the in-sync set a shard copy that fails to apply its writes."""

    table_uuid: str
    shard: int
    allocation_id: str
    primary_allocation_id: str
    primary_term: int
    reason: str


class OutdatedPrimary(msgspec.Struct, frozen=True, kw_only=True):
    """The primary of a term, which serves no requests, and a copy that has later operations."""

    table_uuid: str
    shard: int
    primary_term: int
    newer_allocation_id: str
    newer_node_id: str
    #: True if some of those operations are known to have been replicated.
    has_lost_writes: bool


class PrimariesOutdated(msgspec.Struct, frozen=True, tag_field="$", tag="primaries_outdated"):
    """A node's request to replace some of its primaries with newer copies."""

    primaries: tuple[OutdatedPrimary, ...]


class CopyMove(msgspec.Struct, frozen=True, array_like=True):
    """A shard copy to relocate, and the node to move it to."""

    table_uuid: str
    shard: int
    allocation_id: str
    node_id: str


class MoveCopies(msgspec.Struct, frozen=True, tag_field="$", tag="move_copies"):
    """Starts relocating shard copies. Moves that are no longer possible are skipped."""

    moves: tuple[CopyMove, ...]


class DiskFilled(msgspec.Struct, frozen=True, tag_field="$", tag="disk_filled"):
    """Reports a node's disk usage. ``level`` is the highest watermark that it exceeds, or empty for none."""

    node_id: str
    level: str


class RerouteShard(msgspec.Struct, frozen=True, tag_field="$", tag="reroute", kw_only=True):
    """Executes ALTER TABLE … REROUTE.

    ``action`` is move, allocate_replica, promote_replica, allocate_stale_primary, allocate_empty_primary or cancel.
    """

    table_uuid: str
    shard: int
    action: str
    #: Node names or ids. Only a move has a ``target``.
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
    """Reports copies on a node's disk that the cluster state does not list, for shards that have no primary."""

    node_id: str
    copies: tuple[FoundCopy, ...]


class AllocateDelayed(msgspec.Struct, frozen=True, tag_field="$", tag="allocate_delayed"):
    """Ends the wait for nodes that left, so that their replicas are allocated elsewhere.

    ``tables`` limits this to certain tables; empty means all.
    """

    node_ids: tuple[str, ...]
    tables: tuple[str, ...] = ()


class CreateRole(msgspec.Struct, frozen=True, tag_field="$", tag="create_role"):
    role: Role


class AlterRole(msgspec.Struct, frozen=True, tag_field="$", tag="alter_role", kw_only=True):
    """Changes a user or role.

    ``password`` is a verifier; empty removes the password, and None leaves it unchanged. A setting whose value is None
    is removed. ``limits`` holds new values for fields of :class:`UserLimits`. Unlocking a role makes it a user.
    """

    name: str
    password: str | None = None
    jwt: JwtIdentity | None = None
    drops_jwt: bool = False
    settings: dict[str, SettingValue] = {}
    resets_settings: bool = False
    limits: dict[str, bool | int | None] = {}


class CreateToken(msgspec.Struct, frozen=True, tag_field="$", tag="create_token", kw_only=True):
    user: str
    token: NamedToken


class StoreConsoleLogin(msgspec.Struct, frozen=True, tag_field="$", tag="store_console_login", kw_only=True):
    """Adds a login, if the password or token that the user has entered still has this ``verifier``."""

    user: str
    login: ConsoleLogin
    verifier: str


class DropToken(msgspec.Struct, frozen=True, tag_field="$", tag="drop_token", kw_only=True):
    user: str
    name: str
    if_exists: bool = False


class DropRole(msgspec.Struct, frozen=True, tag_field="$", tag="drop_role", kw_only=True):
    name: str
    if_exists: bool = False


class ChangePrivileges(msgspec.Struct, frozen=True, tag_field="$", tag="change_privileges", kw_only=True):
    """Grants, denies or revokes privileges. Each privilege says whether it is a grant or a denial."""

    privileges: tuple[Privilege, ...]
    roles: tuple[str, ...]
    is_revoked: bool = False


class GrantRoles(msgspec.Struct, frozen=True, tag_field="$", tag="grant_roles", kw_only=True):
    """Grants roles to other roles, or revokes them."""

    granted: tuple[str, ...]
    roles: tuple[str, ...]
    grantor: str
    is_revoked: bool = False


class PutRepository(msgspec.Struct, frozen=True, tag_field="$", tag="put_repository", kw_only=True):
    """Creates a repository, or changes the settings of ``replaced``.

    Fails with VersionConflict if ``replaced`` is not the current definition. If the current one has no identity yet,
    it gets that of ``replaced``.
    """

    repository: Repository
    replaced: Repository | None = None


class DropRepository(msgspec.Struct, frozen=True, tag_field="$", tag="drop_repository"):
    """Unregisters a repository. Its contents are not deleted."""

    name: str


class ForgetDeletions(msgspec.Struct, frozen=True, tag_field="$", tag="forget_deletions"):
    """Gives up deleting the files of dropped cold partitions in a current or former repository."""

    name: str


class BeginSnapshot(msgspec.Struct, frozen=True, tag_field="$", tag="begin_snapshot"):
    """A command that records a new running snapshot in the cluster state."""

    snapshot: RunningSnapshot
    #: The uuids of the tables for which the snapshot includes every partition that the master knows.
    whole_tables: tuple[str, ...] = ()


class AbortSnapshot(msgspec.Struct, frozen=True, tag_field="$", tag="abort_snapshot"):
    """Aborts a running snapshot. The master deletes what has been written and then ends the snapshot."""

    id: str


class ReportRepositoryWait(msgspec.Struct, frozen=True, tag_field="$", tag="report_repository_wait"):
    """Records why a running snapshot or restore waits for its repository, or with an empty reason that it continues."""

    id: str
    reason: str


class EndSnapshot(msgspec.Struct, frozen=True, tag_field="$", tag="end_snapshot", kw_only=True):
    """Records that a snapshot is no longer running. No record is kept of one whose ``state`` is ABORTED."""

    id: str
    state: SnapshotState
    ended_ms: int
    reason: str = ""


class CreateSnapshotPolicy(msgspec.Struct, frozen=True, tag_field="$", tag="create_snapshot_policy", kw_only=True):
    policy: SnapshotPolicy
    if_not_exists: bool = False


class AlterSnapshotPolicy(msgspec.Struct, frozen=True, tag_field="$", tag="alter_snapshot_policy", kw_only=True):
    """Gives the options that are named in ``changed`` their values in ``options``, or requests an execution."""

    name: str
    options: PolicyOptions
    changed: tuple[str, ...]
    requests_run: bool


class DropSnapshotPolicy(msgspec.Struct, frozen=True, tag_field="$", tag="drop_snapshot_policy", kw_only=True):
    """Drops a policy. Its snapshots stay."""

    name: str
    if_exists: bool = False


class BeginPolicyRun(msgspec.Struct, frozen=True, tag_field="$", tag="begin_policy_run", kw_only=True):
    """Begins the snapshot of a policy, or records the error that prevents it, if the policy has had ``runs`` runs."""

    policy_id: str
    runs: int
    now_ms: int
    begin: BeginSnapshot | None = None
    error: str = ""


class RecordUpkeep(msgspec.Struct, frozen=True, tag_field="$", tag="record_upkeep", kw_only=True):
    """Records the outcomes of verifying a policy's snapshots and of dropping old ones."""

    policy_id: str
    upkeep: Upkeep
    #: The highest number of an execution that has a snapshot in the repository, if the policy has counted fewer.
    found_runs: int = 0


class RecordDataAge(msgspec.Struct, frozen=True, tag_field="$", tag="record_data_age"):
    """Records since when the cluster has had data, or with None that it has none."""

    since_ms: int | None


class CorrectLastGood(msgspec.Struct, frozen=True, tag_field="$", tag="correct_last_good", kw_only=True):
    """Replaces the recorded last good snapshot of a repository, or of a policy, with the one that was found there."""

    repository: str
    policy_id: str | None = None
    recorded: GoodSnapshot | None
    found: GoodSnapshot | None


class RecordRetention(msgspec.Struct, frozen=True, tag_field="$", tag="record_retention"):
    """Replaces the progress of retention for all tables, which is keyed by their oids."""

    progress: dict[str, RetentionProgress]


class SetDumpHolds(msgspec.Struct, frozen=True, tag_field="$", tag="set_dump_holds", kw_only=True):
    """Replaces the holds of the dumps that run in one process."""

    process_id: str
    holds: tuple[DumpHold, ...]


class RestoredTable(msgspec.Struct, frozen=True, kw_only=True):
    """A table or partition to restore from a snapshot, with a new uuid.

    ``definition.oid`` is 0; the master assigns it.
    """

    definition: TableDefinition
    #: For each shard, the highest primary term under which its rows were written.
    primary_terms: tuple[int, ...] = ()
    #: True if its partitions may be added to an existing table of the same name.
    may_join: bool = False
    #: The uuid that the table had when the snapshot was made.
    saved_uuid: str = ""
    #: The name that it had then. An older node leaves it out.
    saved_name: RelationName | None = None
    #: The counters of its serial and identity columns, by the oid of the column.
    counters: dict[int, Counter] = {}


class BeginRestore(msgspec.Struct, frozen=True, tag_field="$", tag="begin_restore", kw_only=True):
    """Starts a restore by atomically creating its objects. Its rules and settings follow when it has succeeded.

    The tables must not exist. Other objects replace those of the same name.
    """

    restore: RunningRestore
    #: Each table precedes its partitions.
    tables: tuple[RestoredTable, ...] = ()
    views: tuple[ViewDefinition, ...] = ()
    roles: tuple[Role, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    objects: tuple[CatalogObject, ...] = ()
    settings: dict[str, SettingValue] = {}
    schemas: tuple[str, ...] = ()
    sequences: tuple[SavedSequence, ...] = ()
    #: True if this cluster made the snapshot, so that the ids of its roles mean something here.
    is_of_this_cluster: bool = False


class EndRestore(msgspec.Struct, frozen=True, tag_field="$", tag="end_restore", kw_only=True):
    """Ends a restore. If ``reason`` is set, the restore has failed and its tables are dropped."""

    id: str
    reason: str = ""


class BeginResize(msgspec.Struct, frozen=True, tag_field="$", tag="begin_resize", kw_only=True):
    """Starts changing the number of shards of a table or partition. A running resize to another number is abandoned."""

    table_uuid: str
    shards: int
    mirror_uuid: str
    started_ms: int


class AdjustShards(msgspec.Struct, frozen=True, tag_field="$", tag="adjust_shards", kw_only=True):
    """Records the master's decision for a table or partition with ``auto_shards``, and perhaps begins its resize.

    It is ignored unless the definition still has this version, so it never overrules a user's statement.
    """

    table_uuid: str
    version: int
    growth: ShardGrowth
    resize: BeginResize | None = None


class BeginRewrite(msgspec.Struct, frozen=True, tag_field="$", tag="begin_rewrite", kw_only=True):
    """Starts rewriting the rows of a table to another definition. ``mirror_uuid`` becomes the table's uuid.

    It fails with VersionConflict if the table's version is no longer that of the rewrite's target.
    """

    rewrite: Rewrite
    mirror_uuid: str
    started_ms: int


class AdvanceResize(msgspec.Struct, frozen=True, tag_field="$", tag="advance_resize", kw_only=True):
    """Advances a resize that is still in ``step``: seals or unseals the table, or abandons the resize
    with ``failure``.
    """

    mirror_uuid: str
    step: int
    failure: str = ""
    #: If given, the table is not sealed yet. Instead a rewrite starts to hold back new writes, or gives that up.
    holds_writes: bool | None = None


class MovePartition(msgspec.Struct, frozen=True, tag_field="$", tag="move_partition", kw_only=True):
    """Starts moving a partition to a repository, or back to local disks if ``repository`` is None.

    A move in the other direction is cancelled. The node that submits the command gives it an ``id`` and the time.
    """

    table_uuid: str
    repository: str | None
    id: str = ""
    now_ms: int = 0
    #: True if the table's policy asks for it. It is then ignored for a partition that is not plainly local.
    is_policy: bool = False


class ReportShardMove(msgspec.Struct, frozen=True, tag_field="$", tag="report_shard_move", kw_only=True):
    """Reports that a primary has uploaded or downloaded its shard, or the ``problem`` that keeps it from doing so."""

    table_uuid: str
    cold_id: str
    shard: int
    allocation_id: str
    #: After an upload, the encoded manifest and the size of its files.
    manifest: bytes = b""
    size_bytes: int = 0
    problem: str = ""


class AdvanceMoves(msgspec.Struct, frozen=True, tag_field="$", tag="advance_moves", kw_only=True):
    """Takes the moves of these partitions to their next phase if it is due, and forgets the finished releases."""

    table_uuids: tuple[str, ...] = ()
    #: The holders whose files are deleted, and those for which that has failed.
    released: tuple[str, ...] = ()
    stalled: tuple[str, ...] = ()


class RecordColdFiles(msgspec.Struct, frozen=True, tag_field="$", tag="record_cold_files", kw_only=True):
    """Records what reading the cold files with this id has shown, for all partitions that use them."""

    repository: str
    cold_id: str
    damaged: tuple[str, ...] = ()
    intact: tuple[str, ...] = ()
    #: The time at which a scrub has finished reading all of the files, or 0.
    scrubbed_ms: int = 0


class UpdateColdOwner(msgspec.Struct, frozen=True, tag_field="$", tag="update_cold_owner", kw_only=True):
    """Replaces a repository's record if it is the expected one. Another id gives its partitions new holders."""

    repository: str
    expected: ColdOwner | None
    changed: ColdOwner | None


class MirrorReport(msgspec.Struct, frozen=True, array_like=True):
    """A report of the checkpoint that one shard of a mirror has reached in copying its source."""

    table_uuid: str
    shard: int
    primary_term: int
    checkpoint: MirrorCheckpoint


class ReportMirrors(msgspec.Struct, frozen=True, tag_field="$", tag="report_mirrors"):
    """Reports the progress of mirror shards. A mirror that has all rows of a sealed table replaces that table."""

    reports: tuple[MirrorReport, ...]


class CreatePublication(msgspec.Struct, frozen=True, tag_field="$", tag="create_publication"):
    publication: Publication


class AlterPublication(msgspec.Struct, frozen=True, tag_field="$", tag="alter_publication", kw_only=True):
    """Adds tables (given by oid) to a publication, removes them, or replaces its list of tables."""

    name: str
    action: Literal["add", "drop", "set"]
    tables: tuple[int, ...]


class DropPublication(msgspec.Struct, frozen=True, tag_field="$", tag="drop_publication"):
    name: str


class CreateSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="create_subscription", kw_only=True):
    """Atomically creates a subscription and a mirror of each table in ``published``."""

    subscription: Subscription
    published: PublishedTables | None = None


class EnableSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="enable_subscription", kw_only=True):
    """A command that enables or disables a subscription."""

    name: str
    is_enabled: bool
    #: When the statement ran. Earlier versions do not send it.
    now_ms: int | None = None


class SyncSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="sync_subscription", kw_only=True):
    """Applies the publisher's current tables, partitions and columns, or records the ``problem`` in fetching them."""

    name: str
    id: str
    published: PublishedTables | None = None
    problem: str = ""
    #: True if all nodes know the staging tables that replace subscribed ones.
    may_stage: bool = False


class DropSubscription(msgspec.Struct, frozen=True, tag_field="$", tag="drop_subscription"):
    """Drops a subscription. Its tables remain and become writable."""

    name: str


class CreateSequence(msgspec.Struct, frozen=True, tag_field="$", tag="create_sequence", kw_only=True):
    name: RelationName
    options: SequenceOptions
    if_not_exists: bool = False


class DropSequences(msgspec.Struct, frozen=True, tag_field="$", tag="drop_sequences", kw_only=True):
    """Drops sequences. With ``cascade``, the column defaults that use them are removed too."""

    keys: tuple[str, ...]
    cascade: bool = False


class ReserveNumbers(msgspec.Struct, frozen=True, tag_field="$", tag="reserve_numbers", kw_only=True):
    """Reserves sequence values by advancing the counter to ``last``.

    Fails with VersionConflict unless it equals ``seen``.
    """

    key: str
    seen: Counter | None
    last: int


class SetCounter(msgspec.Struct, frozen=True, tag_field="$", tag="set_counter", kw_only=True):
    """Sets the counter of a sequence, for ``setval`` and RESTART."""

    key: str
    last: int
    is_taken: bool


class PutObjects(msgspec.Struct, frozen=True, tag_field="$", tag="put_objects", kw_only=True):
    """Creates catalog objects. ``if_exists`` is ``fail``, ``skip`` or ``replace``."""

    objects: tuple[CatalogObject, ...]
    if_exists: str = "fail"
    #: The object from which ALTER has made the new one. The command fails if that has changed meanwhile.
    expected: CatalogObject | None = None


class RenameType(msgspec.Struct, frozen=True, tag_field="$", tag="rename_type", kw_only=True):
    """Renames an enum or a composite type within its schema. By its oid, a repeated command finds its work done."""

    name: RelationName
    oid: int
    new_name: str


class DropObjects(msgspec.Struct, frozen=True, tag_field="$", tag="drop_objects", kw_only=True):
    """Drops catalog objects. Fails if any other object uses one of them."""

    objects: tuple[CatalogObject, ...]


class RecordedCommand(msgspec.Struct, frozen=True, tag_field="$", tag="recorded", kw_only=True):
    """Applies a command, and adds its inverse to the undo log of a transaction in the same change."""

    stamp: UndoStamp
    command: Command


class RecordIntent(msgspec.Struct, frozen=True, tag_field="$", tag="record_intent", kw_only=True):
    """As a recorded command, tells the undo log what its transaction is about to do."""

    #: The tables and columns whose writes it commits early.
    committed: tuple[Subject, ...] = ()
    #: The number of the last savepoint before those writes. A rollback to a later one would keep them anyway.
    savepoint: int = 0
    #: The tables that lose a key, and have to be guarded before that.
    guarded: tuple[Subject, ...] = ()


class RollBackSteps(msgspec.Struct, frozen=True, tag_field="$", tag="roll_back_steps", kw_only=True):
    """Undoes the statements of a log from ``first_statement`` up to that of the stamp."""

    stamp: UndoStamp
    first_statement: int


class ChangeUndoLog(msgspec.Struct, frozen=True, tag_field="$", tag="change_undo_log", kw_only=True):
    """Takes a log to its next phase, as :mod:`cratepy.cluster.metadata.undo.logs` describes."""

    log_id: str
    action: UndoAction


class AnnounceWrite(msgspec.Struct, frozen=True, tag_field="$", tag="announce_write", kw_only=True):
    """Says that a statement is about to write what the undo logs guard. Its own log, if any, is not concerned."""

    table: RelationName
    subjects: tuple[Subject, ...]
    log_id: str = ""


UndoAction = Literal["prepare", "commit", "close", "undo", "forget"]
UndoCommand = RecordedCommand | RecordIntent | RollBackSteps | ChangeUndoLog | AnnounceWrite
SequenceCommand = CreateSequence | DropSequences | ReserveNumbers | SetCounter
PublicationCommand = CreatePublication | AlterPublication | DropPublication
SubscriptionCommand = CreateSubscription | EnableSubscription | SyncSubscription | DropSubscription
Command = (
    CreateTable
    | DropTable
    | CreatePartitions
    | DropUnfilledTable
    | KeepTable
    | MarkTransactional
    | DropPartitions
    | AddColumns
    | ChangeTable
    | EndVerification
    | CreateView
    | DropView
    | DropMaterializedViews
    | BeginRefresh
    | EndRefresh
    | ExpireRows
    | SealRows
    | RestoreHistory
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
    | PrimariesOutdated
    | MoveCopies
    | DiskFilled
    | RerouteShard
    | CreateRole
    | AlterRole
    | CreateToken
    | DropToken
    | StoreConsoleLogin
    | DropRole
    | ChangePrivileges
    | GrantRoles
    | PutRepository
    | DropRepository
    | ForgetDeletions
    | BeginSnapshot
    | AbortSnapshot
    | ReportRepositoryWait
    | EndSnapshot
    | CreateSnapshotPolicy
    | AlterSnapshotPolicy
    | DropSnapshotPolicy
    | BeginPolicyRun
    | RecordUpkeep
    | CorrectLastGood
    | RecordDataAge
    | RecordRetention
    | SetDumpHolds
    | BeginRestore
    | EndRestore
    | BeginResize
    | AdjustShards
    | BeginRewrite
    | AdvanceResize
    | MovePartition
    | ReportShardMove
    | AdvanceMoves
    | UpdateColdOwner
    | RecordColdFiles
    | ReportMirrors
    | PublicationCommand
    | SubscriptionCommand
    | SequenceCommand
    | UndoCommand
    | PutObjects
    | DropObjects
    | RenameType
)

"""Defines `LocalView`, the node-local data from which the sys tables are built.

The view draws on the node's job registry, shard store and cluster state. ``SystemTables.read_table`` turns it into the
rows of sys.jobs, sys.operations, sys.shards, sys.nodes and similar tables. It is a separate module so that system
tables and jobs do not import each other. Data that is expensive to collect (logs of 10,000 entries, statistics of a
thousand shards) is provided by callables, so a table fetches only what it needs. Every callable may be called from any
thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from cratepy.execution.ingest_counts import IngestCount
from cratepy.execution.job_metrics import PathOutcomes
from cratepy.execution.statement_totals import NodeTotals
from cratepy.model.cluster.node_health import NodeHealth
from cratepy.model.cluster.rule_states import GroupState
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.model.plan.plans import PreparePlan
from cratepy.resources.memory import MemoryUse
from cratepy.resources.scheduler import Usage
from cratepy.runtime.background import Task, TaskStatus
from cratepy.shards.replication.replicas import RecoveryProgress
from cratepy.storage.io.tracked_files import DeletedFiles
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.clocks.cluster_time import ClockProblems
    from cratepy.cluster.missing_nodes import MissingNode
    from cratepy.errors import CrateError
    from cratepy.shards.lifecycle.build_problems import CopyProblem
    from cratepy.storage.cold.reader import ColdReader
    from cratepy.storage.repository.layout import SnapshotHead, Verification
    from cratepy.storage.shard import Shard


@dataclass(frozen=True, slots=True, kw_only=True)
class JobEntry:
    """A running statement whose handler is this node, or a cancelled one for which this node still works.

    ``classification`` uses CrateDB's values: SELECT, INSERT, DDL, …
    """

    id: str
    username: str
    statement: str
    started_ms: int
    session_id: int
    classification: str
    user_id: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class JobLogEntry:
    """A finished statement. ``error`` is None if it succeeded or its client stopped reading."""

    job: JobEntry
    ended_ms: int
    error: str | None
    #: Measured on the monotonic clock.
    duration_ms: float
    #: Rows returned or affected; negative if unknown.
    rowcount: int
    paths: PathOutcomes = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationEntry:
    """A phase that runs on this node. ``id`` is unique on the node; ``name`` is collect, merge, join, …"""

    id: str
    job_id: str
    name: str
    started_ms: int
    used_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationLogEntry:
    """A finished node operation. ``error`` is None if it succeeded."""

    operation: OperationEntry
    ended_ms: int
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class CursorEntry:
    """A cursor that a session has declared; ``statement`` is the DECLARE as it was written."""

    name: str
    statement: str
    created_ms: int
    is_holdable: bool
    is_scrollable: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionEntry:
    """A client session on this node, as reported by the server."""

    id: int
    username: str
    protocol: str
    client_address: str
    started_ms: int
    last_statement: str
    is_ssl: bool
    last_job_id: str | None = None
    #: The role that the user has taken with SET ROLE.
    role: str | None = None
    #: The database of CREATE DATABASE to which the session has connected, if there is one.
    database: str = ""
    settings: tuple[tuple[str, str], ...] = ()
    cursors: tuple[CursorEntry, ...] = ()
    backend_pid: int = -1
    #: One of the values of pg_stat_activity's ``state`` column.
    state: str = "idle"
    transaction_started_ms: int | None = None
    prepared: tuple[PreparePlan, ...] = ()
    #: Lists the statements that were prepared through the protocol, of which a session may have many.
    list_parsed: Callable[[], Iterable[PreparePlan]] = field(default_factory=lambda: tuple)


class TransactionEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A session that may hold a lock or wait for one. It has an open transaction if it has a ``started_ms``."""

    #: The id of its node, and its number there.
    session: tuple[str, int]
    pid: int | None
    username: str
    state: str
    statement: str
    job_id: str | None
    id: str | None
    started_ms: int | None


class LockEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An advisory lock with a ``key``, the locks of one mode on ``rows`` of a ``shard``, or a wait for either."""

    session: tuple[str, int]
    mode: str
    #: The id of the transaction or of the advisory claim, if the lock is granted.
    id: str | None = None
    key: tuple[int, ...] = ()
    shard: tuple[str, int] | None = None
    rows: int | None = None
    waiting_since_ms: int | None = None
    blockers: tuple[tuple[str, int], ...] = ()


class LockReport(msgspec.Struct, frozen=True):
    """The sessions of one node, and the locks that it keeps for the sessions of any node."""

    sessions: list[TransactionEntry]
    locks: list[LockEntry]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConflictEntry:
    """The number of conflicting values that this node has kept, for one reason, at or inside one key of an object
    column.
    """

    table_uuid: str
    column_oid: int
    keys: tuple[str, ...]
    reason: str
    count: int
    last_seen_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class JobProgress:
    """The progress of a COPY FROM."""

    bytes_done: int
    bytes_total: int
    rows: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalView:
    """A node's own state at the time a statement reads a sys table."""

    node_id: str
    state: ClusterState
    jobs: Callable[[], Sequence[JobEntry]]
    jobs_log: Callable[[], Sequence[JobLogEntry]]
    operations: Callable[[], Sequence[OperationEntry]]
    operations_log: Callable[[], Sequence[OperationLogEntry]]
    #: The open shard copies of this node. ``shard.stats()`` has their metrics, and ``state`` has their routing.
    shards: Callable[[], Sequence[Shard]]
    sessions: Callable[[], Sequence[SessionEntry]]
    load_samples: Callable[[], Sequence[Mapping[str, float]]]
    task_statuses: Callable[[], Mapping[Task, TaskStatus]]
    clock_problems: Callable[[], ClockProblems]
    missing_nodes: Callable[[], Sequence[MissingNode]]
    ingest_counts: Callable[[], Sequence[IngestCount]]
    scheduler: Callable[[], Sequence[Usage]]
    #: The memory of the services that keep their own count, outside the ledger.
    memory_uses: Callable[[], Sequence[MemoryUse]]
    conflicts: Callable[[], Sequence[ConflictEntry]]
    #: The directory of the node's shards, used for disk metrics.
    data_path: str
    #: Maps a job id to its progress, for statements that report it.
    progress: Callable[[str], JobProgress | None]
    #: Maps (table uuid, shard) to the progress of a current or past file-based recovery.
    recoveries: Callable[[], Mapping[tuple[str, int], RecoveryProgress]]
    #: Describes the problem with the node's disk, if there is one.
    disk_problem: Callable[[], str | None]
    health: Callable[[], NodeHealth]
    #: The uuids of tables that have files on this node but are not in the cluster state.
    dangling_tables: Callable[[], Sequence[str]]
    #: The names of the shard copies and cluster states that this node keeps because the cluster has lost them.
    kept_names: Callable[[], Sequence[str]]
    #: The number of cluster state changes queued on this node as master.
    pending_changes: Callable[[], int]
    #: The number of open connections to and from other nodes.
    transport_connections: Callable[[], int]
    #: The disk space reserved for future cluster states.
    state_reserve_bytes: Callable[[], int]
    #: Lists the snapshots of a repository as pairs of a key and either the head or the error from reading it.
    snapshot_heads: Callable[[str], Iterable[tuple[str, SnapshotHead | CrateError]]]
    #: Returns the latest verification of each snapshot of a repository, by snapshot id.
    snapshot_verifications: Callable[[str], dict[str, Verification]]
    #: The shard copies of the whole cluster that cannot build segments.
    build_problems: Callable[[], Sequence[CopyProblem]] = field(default_factory=lambda: tuple)
    #: The latest finished statements, whether or not ``jobs_log`` has them. They may lack their texts.
    recent_jobs: Callable[[], Sequence[JobLogEntry]] = field(default_factory=lambda: tuple)
    #: The ids of the jobs whose work on this node has outlasted their cancellation.
    overdue_jobs: Callable[[], Sequence[str]] = field(default_factory=lambda: tuple)
    #: The names of the cluster settings that parse, but that this node cannot use.
    ignored_settings: Callable[[], Sequence[str]] = field(default_factory=lambda: tuple)
    #: Describes the problems that the nodes of the whole cluster have with the audit log.
    audit_problems: Callable[[], Sequence[str]] = field(default_factory=lambda: tuple)
    #: The state of each group of rules by its id. It changes, so it must not be iterated.
    rule_states: Mapping[str, GroupState] = field(default_factory=dict)
    #: The reader of cold partitions, for its counters and its cache.
    cold_reader: ColdReader | None = None
    #: The files of shards that are deleted, but still open or mapped.
    deleted_files: Callable[[], DeletedFiles] = field(default_factory=lambda: partial(DeletedFiles, (), 0))
    #: The totals of all nodes that the user may see. They are fetched only for a scan of ``pg_stat_statements``.
    statement_totals: Sequence[NodeTotals] = ()
    #: The reports of all nodes, for all users. They are fetched only for a scan of the tables of locks.
    lock_reports: Sequence[LockReport] = ()
    #: Maps a job id to PostgreSQL's name for the lock that the job waits for, if any.
    find_wait_event: Callable[[str], str | None] = field(default_factory=lambda: lambda _: None)
    #: True if the statement queries no other node, so this node answers for the whole cluster.
    is_only_node_queried: bool = False

    @property
    def node(self) -> NodeInfo | None:
        """Return this node's entry in the cluster state, or None before it has joined."""
        return self.state.nodes.get(self.node_id)

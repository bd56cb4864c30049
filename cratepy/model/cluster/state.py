"""Defines the cluster state: nodes, tables, routing and settings. It is immutable, and only the master creates a new
version.

A change is ``cluster.commands.apply(state, command)``, and every node applies the committed states in order. ``sql``
uses the state as its catalog and ``execution`` reads the routing from it, so it is defined here and not in ``cluster``.

Structs that exist in thousands have ``gc=False``. Immutable values form no cycles, so the garbage collector, which can
run on any thread including the event loop's, does not have to traverse them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final

import msgspec

from cratepy.errors import ResourceUnknown
from cratepy.model.catalog.catalog_objects import CatalogObject, ForeignServer, ForeignTable, UserType, user_types_in
from cratepy.model.catalog.cold_tier import ColdOwner, ColdRelease, FormerRepository
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.catalog.mirrors import MirrorCheckpoint
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.oids import system_relation_oids
from cratepy.model.catalog.roles import Role
from cratepy.model.catalog.schema import SettingValue, TableDefinition, ViewDefinition
from cratepy.model.catalog.sequences import Counter, SequenceDefinition, own_sequences
from cratepy.model.cluster.publications import Publication, Subscription
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.retention_progress import DumpHold, RetentionProgress
from cratepy.model.cluster.revocations import Revocations
from cratepy.model.cluster.snapshot_policies import BackupOutcomes, SnapshotPolicy
from cratepy.model.cluster.snapshots import RunningRestore, RunningSnapshot
from cratepy.model.cluster.undo_logs import UndoLog, UndoStep
from cratepy.model.settings.cluster_values import read_cluster_value
from cratepy.types.data_types import DataType
from cratepy.types.registry import type_oid


class NodeInfo(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A member of the cluster. ``ephemeral_id`` is new with every start of the process."""

    id: str
    name: str
    ephemeral_id: str
    host: str
    transport_port: int
    http_port: int
    psql_port: int
    is_master_eligible: bool = True
    is_data: bool = True
    version: str = ""
    attributes: dict[str, str] = {}
    #: The protocol level that the node announces in handshakes. Earlier versions leave it out, and drop it as masters.
    protocol_level: int = 0
    #: The fingerprint of the place of its data directory (:mod:`cratepy.cluster.state.location`).
    location: str = ""


def format_address(host: str, port: int) -> str:
    """Return ``host:port`` as in a URL, where an IPv6 address stands in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


#: The ``reason`` of a copy whose relocation only evens out the nodes, and so is in no hurry.
REBALANCING: Final = "rebalancing"


class ShardCopy(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """One copy of a shard on a node. ``allocation_id`` identifies it permanently; a new copy gets a new id."""

    allocation_id: str
    #: None while unassigned.
    node_id: str | None
    is_primary: bool
    #: ``unassigned``, ``initializing``, ``started`` or ``leaving``. A leaving copy is a former primary that has been
    #: replaced, and whose node has not yet acknowledged that.
    state: str
    #: A readable reason why the copy is unassigned: ``node left``, ``table created``, or the cause of a failure.
    #: The target of a relocation may have `REBALANCING`.
    reason: str = ""
    #: While unassigned: the node whose disk holds this copy; only it can bring the copy back.
    last_node_id: str | None = None
    #: The number of consecutive failures. Above the limit, allocation is not retried until the node restarts.
    failed_attempts: int = 0
    #: How often the copy has lost its node. Reports from an earlier attempt are stale.
    attempt: int = 0
    #: For the target of a relocation, the copy that it replaces once it is in sync.
    replaces: str = ""

    @property
    def is_extra(self) -> bool:
        """True if the copy exists only because of a relocation, in addition to the table's configured copies."""
        return bool(self.replaces) or self.state == "leaving"


class ShardRouting(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The copies of one shard. ``in_sync`` has the allocation ids of those that hold every acknowledged write."""

    shard: int
    primary_term: int
    in_sync: tuple[str, ...]
    copies: tuple[ShardCopy, ...]
    #: For a shard of a mirror, its progress.
    mirrored: MirrorCheckpoint | None = None

    @property
    def primary(self) -> ShardCopy | None:
        """The started primary, or None."""
        for copy in self.copies:
            if copy.is_primary and copy.state == "started":
                return copy
        return None

    @property
    def opening(self) -> ShardCopy | None:
        """The primary that is assigned to a node and still initializing there, or None."""
        for copy in self.copies:
            if copy.is_primary and copy.state == "initializing" and copy.node_id is not None:
                return copy
        return None


class TableState(msgspec.Struct, frozen=True, gc=False):
    """A table's definition and where its shards are; ``routing[i].shard == i``."""

    definition: TableDefinition
    routing: tuple[ShardRouting, ...]


class Election(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A hash of a term and the process that won it, and the first version that this master published."""

    id: int
    first_version: int


class Coordination(msgspec.Struct, frozen=True, kw_only=True):
    """The election term, voting configurations and cluster uuid, which the two-phase publication keeps in the state."""

    term: int = 0
    #: Sorted node ids.
    committed_config: tuple[str, ...] = ()
    accepted_config: tuple[str, ...] = ()
    cluster_uuid: str = ""
    is_cluster_uuid_committed: bool = False
    #: The nodes that no longer vote because they are being decommissioned.
    retired: tuple[str, ...] = ()
    #: The latest elections that led to this state, oldest first. A master of an earlier version drops them.
    elections: tuple[Election, ...] = ()
    #: The former members that may still have held a lease when this state was published. The next master needs them.
    departed: tuple[str, ...] = ()


class AppliedChange(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The request id of an applied change, and the version of the first state that contains it."""

    id: str
    version: int


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """The complete cluster state.

    ``tables`` is keyed by uuid and includes partitions; :meth:`table` looks up by name.
    """

    cluster_name: str = "crate"
    version: int = 0
    coordination: Coordination = Coordination()
    master_id: str | None = None
    nodes: dict[str, NodeInfo] = {}
    tables: dict[str, TableState] = {}
    views: dict[str, ViewDefinition] = {}
    #: Schemas made by CREATE SCHEMA; ``doc`` and the system schemas always exist.
    schemas: tuple[str, ...] = ()
    #: The schemas that CREATE DATABASE has made.
    databases: tuple[str, ...] = ()
    settings_persistent: dict[str, SettingValue] = {}
    settings_transient: dict[str, SettingValue] = {}
    #: The analyzers of CREATE ANALYZER, by name.
    analyzers: dict[str, AnalyzerDefinition] = {}
    #: The uuids of recently dropped tables, newest last. A node that rejoins may delete their data.
    dropped: tuple[str, ...] = ()
    #: The most recent changes, newest last. They make a request idempotent when it is retried after a lost reply.
    done: tuple[AppliedChange, ...] = ()
    #: The watermark (``low``, ``high`` or ``flood_stage``) that each full node's disk exceeds, as the node reported it.
    full_disks: dict[str, str] = {}
    #: Users and roles by name, except the superuser.
    roles: dict[str, Role] = {}
    revocations: Revocations = Revocations()
    #: The snapshot repositories, by name.
    repositories: dict[str, Repository] = {}
    #: Running and recently ended snapshots by id, newest last.
    snapshots: dict[str, RunningSnapshot] = {}
    restores: dict[str, RunningRestore] = {}
    snapshot_policies: dict[str, SnapshotPolicy] = {}
    #: The outcomes of this cluster's snapshots, by the name of the repository.
    backups: dict[str, BackupOutcomes] = {}
    #: Since when the cluster has had data on several machines (:mod:`cratepy.model.cluster.data_age`).
    data_since_ms: int | None = None
    #: The progress of retention, by the oid of the table.
    retention: dict[str, RetentionProgress] = {}
    #: The cold files that partitions have stopped using, by the holder that each partition was.
    cold_releases: dict[str, ColdRelease] = {}
    #: By the name of each repository that has cold files of this cluster.
    cold_owners: dict[str, ColdOwner] = {}
    #: The repositories that are gone but still have releases, by the key that takes the place of their name above.
    former_repositories: dict[str, FormerRepository] = {}
    #: The uuids of the tables that CREATE TABLE AS is filling, and to which no other statement has written.
    unfilled_tables: tuple[str, ...] = ()
    #: The uuids of the tables and partitions that may have parts in the commit table, which their new primaries ask.
    transactional_tables: tuple[str, ...] = ()
    #: The undo logs of transactions by id, and the steps of all of them by key.
    undo_logs: dict[str, UndoLog] = {}
    undo_steps: dict[str, UndoStep] = {}
    #: The running dumps, by the ephemeral id of their process.
    dump_holds: dict[str, tuple[DumpHold, ...]] = {}
    #: Logical replication, by name.
    publications: dict[str, Publication] = {}
    subscriptions: dict[str, Subscription] = {}
    #: The sequences of CREATE SEQUENCE by oid, and the counters of all sequences that have been used, by key.
    sequences: dict[str, SequenceDefinition] = {}
    counters: dict[str, Counter] = {}
    objects: dict[str, CatalogObject] = {}
    #: The next oid for a table or view. Oids are never reused.
    next_oid: int = 16_384

    def look_up[T](self, question: Callable[..., T], *arguments: Hashable) -> T:
        """Call a pure function with this state and the arguments, and return its answer.

        A plan then depends on the answer, and not on all that was read to find it
        (:mod:`cratepy.model.cluster.state_reads`).
        """
        return question(self, *arguments)

    def all_nodes_have(self, capability: int) -> bool:
        """Return True if the protocol level of every member is at least that of the capability."""
        return all(node.protocol_level >= capability for node in self.nodes.values())

    def setting(self, name: str) -> SettingValue:
        """Return the value of a cluster setting, preferring transient over persistent, or None if it is not set.

        An invalid value, which an earlier version may have stored, is ignored.
        """
        value = read_cluster_value(name, self.settings_transient.get(name))
        return read_cluster_value(name, self.settings_persistent.get(name)) if value is None else value

    def collect_settings(self) -> dict[str, SettingValue]:
        """Return the value of every cluster setting that is set, as :meth:`setting` gives it."""
        names = self.settings_persistent | self.settings_transient
        return {name: value for name in names if (value := self.setting(name)) is not None}

    def table(self, name: RelationName) -> TableState | None:
        """Return the table with this name (never a partition), or None.

        This is linear in the number of tables; ``sql`` keeps an index for each state version.
        """
        for table in self.tables.values():
            if table.definition.name == name and table.definition.is_relation:
                return table
        return None

    def list_relation_names(self, schema: str) -> list[RelationName]:
        """Return the names of the tables, views and foreign tables in a schema."""
        names = [table.definition.name for table in self.tables.values() if table.definition.is_relation]
        names += (view.name for view in self.views.values())
        names += (table.name for table in self.objects_of_kind(ForeignTable))
        return [name for name in names if name.schema == schema]

    def objects_of_kind[Object: CatalogObject](self, kind: type[Object]) -> list[Object]:
        """Return all catalog objects of the given class, such as UserType or ForeignTable."""
        return [known for known in self.objects.values() if isinstance(known, kind)]

    def server(self, name: str) -> ForeignServer:
        """Return the foreign server with this name. Raises ResourceUnknown."""
        found = next((known for known in self.objects_of_kind(ForeignServer) if known.name.name == name), None)
        if found is None:
            raise ResourceUnknown(f"Server `{name}` not found")
        return found

    def user_types(self) -> list[DataType]:
        """Return all user-defined types: those of CREATE TYPE, and those that came with restored or
        subscribed tables.
        """
        found = {type_oid(known.type): known.type for known in self.objects_of_kind(UserType)}
        for table in self.tables.values():
            for column in table.definition.columns if table.definition.is_relation else ():
                for kind in user_types_in(column.type):
                    found.setdefault(type_oid(kind), kind)
        return list(found.values())

    def all_sequences(self) -> list[SequenceDefinition]:
        """Return all sequences, including those that belong to columns. This is linear in the number of columns."""
        return [*self.sequences.values(), *own_sequences(table.definition for table in self.tables.values())]

    def current(self, uuid: str) -> TableState | None:
        """Return the table or partition with this uuid, or the one that replaced it in a resize, or None.

        The second case is linear in the number of tables.
        """
        found = self.tables.get(uuid)
        if found is not None:
            return found
        for table in self.tables.values():
            for former in table.definition.formerly:
                if former.uuid == uuid:
                    return table
        return None

    def is_being_saved(self, table_uuid: str) -> bool:
        """Return True if a running snapshot includes the table or one of its partitions."""
        return any(snapshot.is_running and table_uuid in snapshot.relations for snapshot in self.snapshots.values())

    def is_being_restored(self, table_uuid: str) -> bool:
        """Return True if a running restore has created the table."""
        return any(restore.is_running and table_uuid in restore.relations for restore in self.restores.values())

    def find_policy(self, policy_id: str) -> SnapshotPolicy | None:
        """Return the snapshot policy with this id, or None if it has been dropped."""
        return next((policy for policy in self.snapshot_policies.values() if policy.id == policy_id), None)

    def find_rewritten(self, uuid: str) -> TableState | None:
        """Return the table that had this uuid before a rewrite changed its schema, or None. This takes linear time."""
        return next((table for table in self.tables.values() if uuid in table.definition.rewritten_from), None)

    def current_uuid(self, uuid: str) -> str:
        """Return the uuid that a table or partition has now, after any resizes.

        For a dropped table, return the given uuid.
        """
        table = self.current(uuid)
        return uuid if table is None else table.definition.uuid


def relation_oid(state: ClusterState, name: RelationName) -> int | None:
    """Return the oid of the table, view, foreign table or system table with this name, or None if there is none."""
    system = system_relation_oids().get(name)
    if system is not None:
        return system
    table = state.table(name)
    if table is not None:
        return table.definition.oid
    view = state.views.get(str(name)) or next(
        (candidate for candidate in state.objects_of_kind(ForeignTable) if candidate.name == name), None
    )
    return None if view is None else view.oid

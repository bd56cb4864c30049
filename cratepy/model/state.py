"""The cluster state: nodes, tables, routing, settings. Frozen and versioned; only the master makes a new one.

A change is ``cluster.commands.apply(state, command)``; every node applies the committed states in order. ``sql`` reads
it as its catalog, ``execution`` reads routing from it, so it lives here and not in ``cluster``.

What there are thousands of is made with ``gc=False``: frozen values hold no cycles, and the collector, which runs on
whichever thread it likes, the event loop's included, need not look through them for any.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

from cratepy.errors import ResourceUnknown
from cratepy.model.catalog_objects import CatalogObject, ForeignServer, UserType, user_types_in
from cratepy.model.mirrors import MirrorCheckpoint
from cratepy.model.names import RelationName
from cratepy.model.publications import Publication, Subscription
from cratepy.model.repositories import Repository
from cratepy.model.roles import Role
from cratepy.model.schema import SettingValue, TableDefinition, ViewDefinition
from cratepy.model.search import AnalyzerDefinition
from cratepy.model.sequences import Counter, SequenceDefinition, own_sequences
from cratepy.model.snapshots import RunningRestore, RunningSnapshot
from cratepy.model.types import DataType, type_oid

_Object = TypeVar("_Object", bound=CatalogObject)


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


class ShardCopy(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """One copy of a shard on a node. ``allocation_id`` names this copy for ever; a new copy gets a new one."""

    allocation_id: str
    #: None while unassigned.
    node_id: str | None
    is_primary: bool
    #: ``unassigned``, ``initializing`` or ``started``; ``leaving``: it was the primary, another copy has taken its place, and its
    #: node has not said yet that it knows.
    state: str
    #: Why it is unassigned, for people: ``node left``, ``table created``, the reason of a failure.
    reason: str = ""
    #: While unassigned: the node whose disk holds this copy; only it can bring the copy back.
    last_node_id: str | None = None
    #: Failures in a row; above the bound nobody tries again until the node starts anew.
    failed_attempts: int = 0
    #: How often it has lost its node: news of it from before says nothing of it now.
    attempt: int = 0
    #: Of a copy on its way to another node: the copy whose place it takes once it is complete.
    replaces: str = ""

    @property
    def is_extra(self) -> bool:
        """Whether the table did not ask for it: it is there because a copy moves."""
        return bool(self.replaces) or self.state == "leaving"


class ShardRouting(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The copies of one shard. ``in_sync`` are the allocation ids that hold every acknowledged write."""

    shard: int
    primary_term: int
    in_sync: tuple[str, ...]
    copies: tuple[ShardCopy, ...]
    #: Of a shard of a mirror.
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
        """The primary that its node is opening, or None."""
        for copy in self.copies:
            if copy.is_primary and copy.state == "initializing" and copy.node_id is not None:
                return copy
        return None


class TableState(msgspec.Struct, frozen=True, gc=False):
    """A table's definition and where its shards are; ``routing[i].shard == i``."""

    definition: TableDefinition
    routing: tuple[ShardRouting, ...]


class Coordination(msgspec.Struct, frozen=True, kw_only=True):
    """What the coordination core keeps inside the state: see reliability of the two-phase publication."""

    term: int = 0
    #: Sorted node ids.
    committed_config: tuple[str, ...] = ()
    accepted_config: tuple[str, ...] = ()
    cluster_uuid: str = ""
    is_cluster_uuid_committed: bool = False
    #: Nodes that shall not vote any more, because they are being taken out of service.
    retired: tuple[str, ...] = ()


class DoneChange(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A change that was asked for under ``id``, and the version of the first state that contains it."""

    id: str
    version: int


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """The whole state. ``tables`` is keyed by uuid and holds partitions, too; :meth:`table` finds by name."""

    cluster_name: str = "crate"
    version: int = 0
    coordination: Coordination = Coordination()
    master_id: str | None = None
    nodes: dict[str, NodeInfo] = {}
    tables: dict[str, TableState] = {}
    views: dict[str, ViewDefinition] = {}
    #: Schemas made by CREATE SCHEMA; ``doc`` and the system schemas always exist.
    schemas: tuple[str, ...] = ()
    settings_persistent: dict[str, SettingValue] = {}
    settings_transient: dict[str, SettingValue] = {}
    #: Made by CREATE ANALYZER, by name.
    analyzers: dict[str, AnalyzerDefinition] = {}
    #: Uuids of the tables dropped last, the newest at the end: what a node that was away may delete.
    dropped: tuple[str, ...] = ()
    #: The changes made last, the newest at the end: who asks again because the answer was lost is told that it is done.
    done: tuple[DoneChange, ...] = ()
    #: Nodes whose disks are fuller than a watermark: ``low``, ``high`` or ``flood_stage``. They say so themselves.
    full_disks: dict[str, str] = {}
    #: Users and roles by name, but the superuser.
    roles: dict[str, Role] = {}
    #: Where snapshots are kept, by name.
    repositories: dict[str, Repository] = {}
    #: By id, those that run and the last that have ended, the newest at the end.
    snapshots: dict[str, RunningSnapshot] = {}
    restores: dict[str, RunningRestore] = {}
    #: Logical replication, by name.
    publications: dict[str, Publication] = {}
    subscriptions: dict[str, Subscription] = {}
    #: Made by CREATE SEQUENCE, by oid; and the counters of all sequences that were used, by their keys.
    sequences: dict[str, SequenceDefinition] = {}
    counters: dict[str, Counter] = {}
    objects: dict[str, CatalogObject] = {}
    #: The next oid for a table or view; oids are never used again.
    next_oid: int = 16_384

    def setting(self, name: str) -> SettingValue:
        """The value of a cluster setting, transient before persistent; None if it has its default."""
        value = self.settings_transient.get(name)
        return self.settings_persistent.get(name) if value is None else value

    def table(self, name: RelationName) -> TableState | None:
        """The table of that name, no partition (linear in tables; ``sql`` keeps an index per state version)."""
        for table in self.tables.values():
            if table.definition.name == name and table.definition.is_relation:
                return table
        return None

    def defined(self, kind: type[_Object]) -> list[_Object]:
        return [known for known in self.objects.values() if isinstance(known, kind)]

    def server(self, name: str) -> ForeignServer:
        """Raises ResourceUnknown."""
        found = next((known for known in self.defined(ForeignServer) if known.name.name == name), None)
        if found is None:
            raise ResourceUnknown(f"Server `{name}` not found")
        return found

    def user_types(self) -> list[DataType]:
        """Those of CREATE TYPE, and those that came with restored or subscribed tables."""
        found = {type_oid(known.type): known.type for known in self.defined(UserType)}
        for table in self.tables.values():
            for column in table.definition.columns if table.definition.is_relation else ():
                for kind in user_types_in(column.type):
                    found.setdefault(type_oid(kind), kind)
        return list(found.values())

    def all_sequences(self) -> list[SequenceDefinition]:
        """Those of columns, too (linear in columns)."""
        return [*self.sequences.values(), *own_sequences(table.definition for table in self.tables.values())]

    def current(self, uuid: str) -> TableState | None:
        """The table or partition with this uuid, or the one that a resize has put in its place (linear in tables then)."""
        found = self.tables.get(uuid)
        if found is not None:
            return found
        for table in self.tables.values():
            for former in table.definition.formerly:
                if former.uuid == uuid:
                    return table
        return None

    def current_uuid(self, uuid: str) -> str:
        """The uuid of :meth:`current`; the given one if that was dropped."""
        table = self.current(uuid)
        return uuid if table is None else table.definition.uuid

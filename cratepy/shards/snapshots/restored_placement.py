"""Leaves those settings out of a restore under which this cluster's nodes could not take the restored shards.

For example, a table with ``routing.allocation.require.zone = 'a'`` would stay unassigned if no node is in that zone.
Such a setting is a *misfit*: ``fit_to_nodes`` removes it and returns a warning.

The settings are tried one at a time with the allocation deciders, first the cluster's and then each table's. One is
left out if a new shard's primary could not be placed under it. For a snapshot of another cluster, losing a replica is
enough. See docs/architecture/lifecycle.md#restores.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.new_shards import NEW_TABLE, count_placeable_copies, list_eligible_nodes
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.cluster.commands import BeginRestore
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_health import wanted_replicas
from cratepy.model.cluster.watermarks import LEVELS, to_free_bytes
from cratepy.model.settings.cluster_values import read_cluster_value
from cratepy.model.settings.table_values import read_table_setting
from cratepy.shards.snapshots.omissions import join_names

_CLUSTER_PREFIX: Final = "cluster.routing.allocation."
_TABLE_PREFIX: Final = "routing.allocation."
_ENABLE: Final = "cluster.routing.allocation.enable"
_THRESHOLDS: Final = "cluster.routing.allocation.disk.threshold_enabled"
_COPIES_PER_NODE: Final = "cluster.routing.allocation.total_shards_per_node"
_SHARDS_PER_NODE: Final = "cluster.max_shards_per_node"
_ACTIVE_COPIES: Final = "write.wait_for_active_shards"
_WATERMARKS: Final = tuple(name for name, _, _ in LEVELS.values())

_Settings = Mapping[str, SettingValue]


class DiskSpace(NamedTuple):
    """The disk of the node that runs the statement, which stands for the disks of all nodes."""

    free_bytes: int
    total_bytes: int


def fit_to_nodes(command: BeginRestore, state: ClusterState, disk: DiskSpace | None) -> tuple[BeginRestore, list[str]]:
    """Return the restore without the settings that do not fit the cluster's nodes, and a warning for each."""
    trial = _Trial(state, needs_replicas=not command.is_of_this_cluster)
    definitions = [table.definition for table in command.tables]
    changed = {name: value for name, value in command.settings.items() if state.settings_persistent.get(name) != value}
    misfits = trial.adopt_cluster_settings(changed, definitions)
    misfits += trial.list_tight_limits(changed, definitions)
    if disk is not None and command.settings.get(_THRESHOLDS, state.setting(_THRESHOLDS)) is not False:
        misfits += _list_exceeded_watermarks(changed, disk)
    warnings = [
        f"The setting \"{name}\" = '{changed[name]}' was not restored, because this cluster's nodes could not take all "
        "shard copies under it. Give it a value that fits with SET GLOBAL PERSISTENT"
        for name in misfits
    ]

    tables = []
    names_by_setting: dict[str, set[str]] = {}
    for table in command.tables:
        definition = table.definition
        for name in trial.list_table_misfits(definition):
            names_by_setting.setdefault(f"\"{name}\" = '{definition.settings[name]}'", set()).add(str(definition.name))
            definition = replace(definition, settings=_without(definition.settings, [name]))
        tables.append(replace(table, definition=definition))
    warnings += [
        f"The setting {setting} of {join_names(names)} was not restored, because this cluster's nodes cannot satisfy "
        "it. Give it a value that fits with ALTER TABLE"
        for setting, names in names_by_setting.items()
    ]

    lacking = {str(table.name) for table in definitions if trial.lacks_machines(table)}
    if lacking and not command.is_of_this_cluster:
        warnings.append(
            f"This cluster has too few nodes for the number_of_replicas of {join_names(lacking)}. Add nodes, or lower "
            "it with ALTER TABLE"
        )
    return replace(command, settings=_without(command.settings, misfits), tables=tuple(tables)), warnings


class _Trial:
    """The cluster's nodes under its own settings, and under those of the snapshot that have been adopted so far."""

    def __init__(self, state: ClusterState, *, needs_replicas: bool) -> None:
        # Ignore full disks and paused allocation, which are temporary. With no copy placeable, no setting would matter.
        self._state = replace(state, full_disks={}, settings_transient={})
        self._settings = _without(state.collect_settings(), [_ENABLE, _COPIES_PER_NODE])
        self._deciders = self._build_deciders(self._settings)
        self._needs_replicas = needs_replicas
        #: The partitions of a table are usually alike, so each combination of settings is tried once.
        self._table_misfits: dict[Hashable, list[str]] = {}

    def adopt_cluster_settings(self, settings: _Settings, tables: Sequence[TableDefinition]) -> list[str]:
        """Adopt the settings of allocation that fit, and return the names of the others."""
        replica_counts = {table.replicas for table in tables or [NEW_TABLE]}
        samples = [replace(NEW_TABLE, replicas=replicas) for replicas in sorted(replica_counts)]
        misfits = []
        # In this order, the attributes of awareness come before their forced values, which mean nothing without them.
        for name in sorted(settings):
            if not name.startswith(_CLUSTER_PREFIX) or name == _COPIES_PER_NODE:
                continue
            tried = self._build_deciders({**self._settings, name: settings[name]})
            if any(self._count_copies(tried, table) < self._count_copies(self._deciders, table) for table in samples):
                misfits.append(name)
            else:
                self._settings[name] = settings[name]
                self._deciders = tried
        return misfits

    def list_tight_limits(self, settings: _Settings, restored: Sequence[TableDefinition]) -> list[str]:
        """Return the limits on the shards of a node that leave no room for a new table and the next partitions."""
        deciders = self._deciders
        misfits = []
        for name in (_COPIES_PER_NODE, _SHARDS_PER_NODE):
            limit = read_cluster_value(name, settings.get(name))
            if limit is None or int(limit) < 0:
                continue
            # The shards in the definition of a partitioned table are those of its next partition.
            tables = [NEW_TABLE, *restored, *(table.definition for table in self._state.tables.values())]
            if name == _SHARDS_PER_NODE:
                nodes = len(deciders.data_nodes)
                needed = sum(table.shards for table in tables)
            else:
                nodes = len(list_eligible_nodes(deciders, NEW_TABLE))
                machines = deciders.data_machines
                needed = sum(table.shards * min(nodes, 1 + wanted_replicas(table, machines)) for table in tables)
            if needed > int(limit) * nodes:
                misfits.append(name)
        return misfits

    def list_table_misfits(self, table: TableDefinition) -> list[str]:
        """Return the names of the settings of a table or partition that do not fit."""
        key = (table.shards, table.replicas, table.is_remote, *table.settings.items())
        if key not in self._table_misfits:
            self._table_misfits[key] = self._try_table_settings(table)
        return self._table_misfits[key]

    def lacks_machines(self, table: TableDefinition) -> bool:
        machines = self._deciders.data_machines
        return wanted_replicas(table, machines) >= machines

    def _try_table_settings(self, table: TableDefinition) -> list[str]:
        deciders = self._deciders
        adopted = replace(table, settings={})
        misfits = []
        for name in sorted(name for name in table.settings if name.startswith(_TABLE_PREFIX)):
            tried = replace(adopted, settings={**adopted.settings, name: table.settings[name]})
            if self._count_copies(deciders, tried) < self._count_copies(deciders, adopted):
                misfits.append(name)
            else:
                adopted = tried
        awaited = read_table_setting(table.settings, _ACTIVE_COPIES)
        if awaited is not None and self._needs_replicas:
            writable = replace(adopted, cold=None)  # A cold partition gets its replicas back before it takes writes.
            if awaited == "all":
                awaited = 1 + wanted_replicas(writable, deciders.data_machines)
            if int(awaited) > max(1, count_placeable_copies(deciders, writable)):
                misfits.append(_ACTIVE_COPIES)
        return misfits

    def _count_copies(self, deciders: Deciders, table: TableDefinition) -> int:
        """Count those copies of a new shard that a setting must not take away."""
        copies = count_placeable_copies(deciders, table)
        return copies if self._needs_replicas else min(copies, 1)

    def _build_deciders(self, settings: _Settings) -> Deciders:
        empty_nodes = {node.id: 0 for node in self._state.nodes.values() if node.is_data}
        return Deciders(replace(self._state, settings_persistent=dict(settings)), empty_nodes)


def _list_exceeded_watermarks(settings: _Settings, disk: DiskSpace) -> list[str]:
    """Return all watermarks among the settings if the disk exceeds one, because they make sense only together."""
    values = {name: read_cluster_value(name, settings.get(name)) for name in _WATERMARKS}
    names = [name for name, value in values.items() if value is not None]
    is_exceeded = any(disk.free_bytes < to_free_bytes(str(values[name]), total=disk.total_bytes) for name in names)
    return names if is_exceeded else []


def _without(settings: _Settings, names: Sequence[str]) -> dict[str, SettingValue]:
    return {name: value for name, value in settings.items() if name not in names}

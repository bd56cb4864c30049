"""Maps each setting that has an effect to the module that reads it.

All of CrateDB's settings are accepted, so that scripts written for it run. Giving a non-default value to a setting that
nothing reads produces a warning: see :func:`find_no_effect_warnings`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.model.catalog.schema import SettingValue
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS

CLUSTER_READERS: Final[Mapping[str, str]] = {
    "cluster.auto_shrink_voting_configuration": "cratepy.cluster.coordination.leadership",
    "cluster.graceful_stop.force": "cratepy.execution.commands.alter_cluster",
    "cluster.graceful_stop.min_availability": "cratepy.cluster.allocation.deciders",
    "cluster.graceful_stop.timeout": "cratepy.execution.commands.alter_cluster",
    "cluster.max_partitions_per_table": "cratepy.cluster.metadata.table_commands",
    "cluster.max_shards_per_node": "cratepy.cluster.metadata.table_commands",
    "cluster.no_master_block": "cratepy.cluster.service",
    "cluster.retention.interval": "cratepy.server.retention_schedule",
    "cluster.routing.allocation.allow_rebalance": "cratepy.cluster.allocation.balance",
    "cluster.routing.allocation.awareness.attributes": "cratepy.cluster.allocation.deciders",
    "cluster.routing.allocation.balance.index": "cratepy.cluster.allocation.balance",
    "cluster.routing.allocation.balance.shard": "cratepy.cluster.allocation.balance",
    "cluster.routing.allocation.balance.threshold": "cratepy.cluster.allocation.balance",
    "cluster.routing.allocation.cluster_concurrent_rebalance": "cratepy.cluster.allocation.balance",
    "cluster.routing.allocation.disk.threshold_enabled": "cratepy.model.cluster.watermarks",
    "cluster.routing.allocation.disk.watermark.flood_stage": "cratepy.model.cluster.watermarks",
    "cluster.routing.allocation.disk.watermark.high": "cratepy.model.cluster.watermarks",
    "cluster.routing.allocation.disk.watermark.low": "cratepy.model.cluster.watermarks",
    "cluster.routing.allocation.enable": "cratepy.cluster.allocation.deciders",
    "cluster.routing.allocation.total_shards_per_node": "cratepy.cluster.allocation.deciders",
    "cluster.routing.allocation.node_concurrent_recoveries": "cratepy.shards.replication.recovery_throttle",
    "cluster.routing.rebalance.enable": "cratepy.cluster.allocation.balance",
    "indices.recovery.max_bytes_per_sec": "cratepy.shards.replication.recovery_throttle",
    "memory.operation_limit": "cratepy.server.statement_services",
}
#: Prefixes of settings with a user-chosen suffix: allocation filters, and forced values of awareness attributes.
CLUSTER_READER_PREFIXES: Final[Mapping[str, str]] = {
    "cluster.routing.allocation.awareness.force.": "cratepy.cluster.allocation.deciders",
    "cluster.routing.allocation.exclude.": "cratepy.cluster.allocation.deciders",
    "cluster.routing.allocation.include.": "cratepy.cluster.allocation.deciders",
    "cluster.routing.allocation.require.": "cratepy.cluster.allocation.deciders",
}
TABLE_READER_PREFIXES: Final[Mapping[str, str]] = {
    "routing.allocation.exclude.": "cratepy.cluster.allocation.deciders",
    "routing.allocation.include.": "cratepy.cluster.allocation.deciders",
    "routing.allocation.require.": "cratepy.cluster.allocation.deciders",
}
TABLE_READERS: Final[Mapping[str, str]] = {
    "allocation.max_retries": "cratepy.cluster.allocation.allocation",
    "blocks.metadata": "cratepy.model.catalog.table_blocks",
    "blocks.read": "cratepy.model.catalog.table_blocks",
    "blocks.read_only": "cratepy.model.catalog.table_blocks",
    "blocks.read_only_allow_delete": "cratepy.model.catalog.table_blocks",
    "blocks.write": "cratepy.model.catalog.table_blocks",
    "codec": "cratepy.storage.segment.blocks",
    "column_policy": "cratepy.cluster.metadata.table_commands",
    "mapping.keep_conflicts": "cratepy.model.catalog.kept_conflicts",
    "mapping.total_fields.limit": "cratepy.model.catalog.schema",
    "merge.compact_read_only": "cratepy.storage.segment.blocks",
    "merge.scheduler.max_thread_count": "cratepy.storage.maintenance.merger",
    "number_of_replicas": "cratepy.cluster.metadata.table_commands",
    "number_of_routing_shards": "cratepy.sql.analyze.ddl.table_definitions",
    "number_of_shards": "cratepy.sql.analyze.ddl.table_definitions",
    "refresh_interval": "cratepy.shards.lifecycle.refresh",
    "retention.column": "cratepy.model.catalog.retention",
    "retention.period": "cratepy.model.catalog.retention",
    "retention.read_only_after": "cratepy.model.catalog.retention",
    "routing.allocation.enable": "cratepy.cluster.allocation.deciders",
    "routing.allocation.total_shards_per_node": "cratepy.cluster.allocation.deciders",
    "translog.durability": "cratepy.storage.segment.blocks",
    "translog.flush_threshold_size": "cratepy.storage.maintenance.maintainer",
    "translog.sync_interval": "cratepy.shards.lifecycle.refresh",
    "unassigned.node_left.delayed_timeout": "cratepy.shards.replication.delayed_allocation",
    "write.wait_for_active_shards": "cratepy.execution.writes.routing.attempts",
}
SESSION_READERS: Final[Mapping[str, str]] = {
    "application_name": "cratepy.execution.system.pg_session",
    "catalog_types": "cratepy.sql.compiler",
    "client_encoding": "cratepy.server.session.session_settings",
    "closed_access_paths": "cratepy.model.settings.access_paths",
    "datestyle": "cratepy.server.session.session_settings",
    "error_on_unknown_object_key": "cratepy.sql.session_view",
    "intervalstyle": "cratepy.server.session.session_settings",
    "memory.operation_limit": "cratepy.execution.engine.engine",
    "read_own_writes": "cratepy.server.session.session",
    "search_path": "cratepy.sql.analyze.catalog",
    "sql_dialect": "cratepy.server.session.session",
    "statement_timeout": "cratepy.server.session.session_settings",
    "unenforced": "cratepy.sql.analyze.context",
}
#: CrateDB's defaults of the table settings that nothing reads.
TABLE_DEFAULTS: Final[Mapping[str, SettingValue]] = {
    "mapping.depth.limit": 100,
    "max_ngram_diff": 1,
    "max_shingle_diff": 3,
    "merge.scheduler.max_merge_count": 6,
    "soft_deletes.enabled": True,
    "soft_deletes.retention_lease.period": 43_200_000,
    "store.type": "fs",
}


def find_no_effect_warnings(given: Mapping[str, SettingValue], *, of_cluster: bool) -> tuple[str, ...]:
    """Return a warning for each given setting that has no effect and is set to a value other than its default."""
    readers = CLUSTER_READERS if of_cluster else TABLE_READERS
    prefixes = tuple(CLUSTER_READER_PREFIXES if of_cluster else TABLE_READER_PREFIXES)
    return tuple(
        f'Setting "{name}" has no effect in this version'
        for name, value in given.items()
        if name not in readers
        and not name.startswith(prefixes)
        and value is not None
        and value != _default(name, of_cluster=of_cluster)
    )


def _default(name: str, *, of_cluster: bool) -> SettingValue:
    if not of_cluster:
        return TABLE_DEFAULTS.get(name)
    known = CLUSTER_SETTINGS.get(name)
    return None if known is None else known.default

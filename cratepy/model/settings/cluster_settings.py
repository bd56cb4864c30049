"""Declares the cluster settings, which SET GLOBAL changes and ``sys.cluster`` shows.

The names and most defaults are CrateDB's (docs: config/cluster). The read-only ones can only be set for a node.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from cratepy.limits import JOBS_LOG_MAX, TABLE_SHARDS_MAX
from cratepy.model.settings.declarations import (
    JOBS_LOG_EXPIRATION,
    JOBS_LOG_FILTER,
    JOBS_LOG_PERSISTENT_FILTER,
    JOBS_LOG_SIZE,
    STATEMENTS_ENABLED,
    STATS_ENABLED,
    Setting,
    SettingScope,
)
from cratepy.model.settings.session_settings import COMPATIBILITY, CRATEDB, POSTGRES

AUTO_SHARDS_INTERVAL: Final = "cluster.auto_shards.interval"
AUTO_SHARDS_RATE: Final = "cluster.auto_shards.rows_per_second"
SHARDS_PER_SCHEMA: Final = "cluster.max_shards_per_schema"
#: The name of a schema follows.
SHARDS_OF_SCHEMA: Final = "cluster.max_shards_of_schema."
INGEST_MAX_SIZE: Final = "ingest.retention_max_size"
INGEST_MAX_LOCAL_SIZE: Final = "ingest.max_local_size"
TIME_AHEAD: Final = "ingest.max_time_ahead"
RECOGNIZE_RETRIES: Final = "ingest.recognize_retries"
READ_LOG_BODIES: Final = "ingest.read_log_bodies"
EXTERNAL_LABELS: Final = "alerts.external_labels"
EXTERNAL_URL: Final = "alerts.external_url"
SENDER_WAIT: Final = "alerts.max_sender_wait"
SCHEMA_ORDER: Final = "promql.schema_order"
REPLICA_LABEL: Final = "promql.replica_label"
GROUPED_TARGETS: Final = "ingest.grouped_targets"
PROMOTED_ATTRIBUTES: Final = "promql.promote_resource_attributes"
CONFIRMED_DATE: Final = "cluster.clock.confirmed_date"
BACKUP_WARN_AFTER: Final = "cluster.backups.warn_after"
AUDIT_ENABLED: Final = "audit.enabled"
AUDIT_SLOW_THRESHOLD: Final = "audit.slow_statement_threshold"
#: Only the superuser may change these, and they are always persistent.
AUDIT_SETTINGS: Final = frozenset({AUDIT_ENABLED, AUDIT_SLOW_THRESHOLD})

_declare: Final = partial(Setting, SettingScope.CLUSTER)
_declare_without_effect: Final = partial(_declare, has_effect=False)

_DECLARATIONS: Final = (
    _declare(
        AUDIT_ENABLED, "boolean", "false",
        "Whether logins, refusals, changes and slow statements are kept in sys.audit_log. Only the superuser can "
        "change it, and it is always persistent.",
    ),
    _declare(
        AUDIT_SLOW_THRESHOLD, "time", "10s",
        "The duration from which the audit log keeps any statement. 0 keeps none for being slow. Only the superuser "
        "can change it, and it is always persistent.", minimum=0,
    ),
    _declare(
        AUTO_SHARDS_INTERVAL, "time", "10s",
        "How often the master measures the load of tables with auto_shards. It judges six intervals together. With 0, "
        "no table begins to grow.", minimum=0,
    ),
    _declare(
        AUTO_SHARDS_RATE, "integer", "2500",
        "The written rows a second for each shard above which a table with auto_shards spreads to more nodes.",
        minimum=1,
    ),
    _declare(
        "cluster.auto_shrink_voting_configuration", "boolean", "true",
        "Whether nodes that leave lose their vote, as long as three voters remain.",
    ),
    _declare(
        BACKUP_WARN_AFTER, "time", "2d",
        "How long a cluster of several machines may have data and no snapshot before sys.checks reports it. 0 says "
        "that the cluster needs no snapshots.", minimum=0,
    ),
    _declare(
        "cluster.graceful_stop.force", "boolean", "false",
        "Whether a decommissioned node stops even if its shards could not be moved in time.",
    ),
    _declare(
        "cluster.graceful_stop.min_availability", ("none", "primaries", "full"), "PRIMARIES",
        "What must be on other nodes before a decommissioned node stops: nothing, its primaries, or all of its "
        "copies.",
    ),
    _declare(
        "cluster.graceful_stop.timeout", "time", "7200000ms",
        "How long the decommissioning of a node waits for its shards to move.", minimum=0,
    ),
    _declare(
        "cluster.max_partitions_per_table", "integer", "2000",
        "The largest number of partitions of one table. A write that would create more fails.", minimum=1,
    ),
    _declare(
        f"{SHARDS_OF_SCHEMA}*", "integer", None,
        f"Replaces {SHARDS_PER_SCHEMA} for the schema with this name.", minimum=-1,
    ),
    _declare(
        "cluster.max_shards_per_node", "integer", "10000",
        "The largest number of shard copies for each data node. Creating a table or partition beyond that fails.",
        minimum=1,
    ),
    _declare(
        SHARDS_PER_SCHEMA, "integer", "-1",
        "The largest number of shard copies, primaries and replicas, of each schema. -1 is no limit.", minimum=-1,
    ),
    _declare(
        "cluster.no_master_block", ("write", "all"), "all",
        "What a node refuses while it has no master: all statements on tables, or only writes. With write, it answers "
        "queries from its own copies, whose rows may be out of date.",
    ),
    _declare(
        "cluster.materialized_views.refresh_timeout", "time", "1h",
        "How long a refresh of a materialized view may take if a schedule or retention has started it. 0 is no limit.",
    ),
    _declare(
        CONFIRMED_DATE, "text", "",
        "Today's date in UTC, such as '2027-03-15'. A clock that has jumped to this date is trusted without a wait.",
    ),
    _declare(
        "cluster.cold.cache_size", "size", "10gb",
        "The disk space on each node for what it has read of cold partitions. It is at most a tenth of the disk, "
        "and at most half of the space that is left below the watermarks.",
    ),
    _declare(
        "cluster.cold.copy_check_interval", "time", "1m",
        "How often the master checks that no copy of the cluster uses its cold files. After a start, deleting them "
        "waits for three intervals.", minimum=10,
    ),
    _declare(
        "cluster.cold.scrub_interval", "time", "7d",
        "How often every file of a cold partition is read and checked against its checksum. 0 only checks the sizes.",
        minimum=0,
    ),
    _declare(
        "cluster.retention.interval", "time", "1m",
        "How often the master applies the retention policies of tables.",
    ),
    _declare(
        "cluster.retention.max_dump_wait", "time", "6h",
        "How long a dump may hold back the retention of a table that has rollups.", minimum=0,
    ),
    _declare(
        "cluster.routing.allocation.allow_rebalance",
        ("always", "indices_primaries_active", "indices_all_active"), "indices_all_active",
        "When balancing may move shards: always, once all primaries are active, or once all copies are.",
    ),
    _declare(
        "cluster.routing.allocation.awareness.attributes", "text", "",
        "The node attributes, such as a zone, over whose values the copies of each shard are spread.",
    ),
    _declare(
        "cluster.routing.allocation.awareness.force.*", "text", None,
        "All values of an awareness attribute. Copies for a value without nodes stay unassigned.",
    ),
    _declare(
        "cluster.routing.allocation.balance.index", "number", "0.55",
        "The weight that balancing gives to spreading each table evenly over the nodes.",
    ),
    _declare(
        "cluster.routing.allocation.balance.shard", "number", "0.45",
        "The weight that balancing gives to an equal total number of shards on each node.",
    ),
    _declare(
        "cluster.routing.allocation.balance.threshold", "number", "1.0",
        "The imbalance between two nodes above which shards are moved. A higher value causes fewer moves.",
    ),
    _declare(
        "cluster.routing.allocation.cluster_concurrent_rebalance", "integer", "2",
        "The number of shard copies that may be moving at the same time to balance the cluster.", minimum=0,
    ),
    _declare(
        "cluster.routing.allocation.disk.threshold_enabled", "boolean", "true",
        "Whether the disk watermarks apply.",
    ),
    _declare(
        "cluster.routing.allocation.disk.watermark.flood_stage", "share", "95%",
        "The disk usage, or remaining space, at which the tables on a node stop accepting rows.",
    ),
    _declare(
        "cluster.routing.allocation.disk.watermark.high", "share", "90%",
        "The disk usage, or remaining space, at which shards are moved off a node.",
    ),
    _declare(
        "cluster.routing.allocation.disk.watermark.low", "share", "85%",
        "The disk usage, or remaining space, at which a node gets no further shard copies.",
    ),
    _declare(
        "cluster.routing.allocation.enable", ("all", "none", "primaries", "new_primaries"), "all",
        "Which shard copies may be allocated to nodes. It is usually restricted during a rolling restart.",
    ),
    _declare(
        "cluster.routing.allocation.exclude.*", "text", None,
        "Keeps shards off nodes whose attribute has any of these values.",
    ),
    _declare(
        "cluster.routing.allocation.include.*", "text", None,
        "Allocates shards only to nodes whose attribute has one of these values.",
    ),
    _declare(
        "cluster.routing.allocation.node_concurrent_recoveries", "integer", "2",
        "The number of shard copies that a node sends at the same time.", minimum=0,
    ),
    _declare(
        "cluster.routing.allocation.require.*", "text", None,
        "Allocates shards only to nodes whose attribute matches all of these values.",
    ),
    _declare(
        "cluster.routing.allocation.total_shards_per_node", "integer", "-1",
        "The largest number of shard copies that are allocated to one node. -1 means no limit.", minimum=-1,
    ),
    _declare(
        "cluster.routing.rebalance.enable", ("all", "none", "primaries", "replicas"), "all",
        "Which shard copies may be moved to balance the cluster.",
    ),
    _declare(
        "cluster.use_client_time_zone", "boolean", "false",
        "Whether the start-up parameter TimeZone, which pgjdbc always sends, sets the time zone of a session.",
    ),
    _declare(
        COMPATIBILITY, (CRATEDB, POSTGRES), CRATEDB,
        "The session setting of this name for new sessions, unless their user or their connection sets it.",
    ),
    _declare(
        "fdw.allow_local", "boolean", "false",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare(
        "gateway.expected_data_nodes", "integer", "-1",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare(
        "gateway.expected_nodes", "integer", "-1",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare(
        "gateway.recover_after_data_nodes", "integer", "-1",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare(
        "gateway.recover_after_nodes", "integer", "-1",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare(
        "gateway.recover_after_time", "time", "0ms",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare(
        "indices.recovery.max_bytes_per_sec", "size", "400mb",
        "The bytes per second at which a node sends shard copies to other nodes. 0 means no limit.",
    ),
    _declare(
        "ingest.cold_after", "age", None,
        "The retention.cold_after, such as '7 days', of the tables that data from agents creates. It needs "
        "ingest.cold_repository.",
    ),
    _declare(
        "ingest.cold_repository", "text", None,
        "The retention.cold_repository of the tables that data from agents creates.",
    ),
    _declare(
        GROUPED_TARGETS, "text", None,
        "Patterns for the label instance, such as '*:9100'. In the tables that remote write creates, all series of a "
        "matching target share one shard.",
    ),
    _declare(
        "ingest.logs_text_index", "boolean", "true",
        "Whether the tables of logs that data from agents creates get a full-text index on body. Without it they are "
        "smaller and cheaper to write, and can be searched, but have no MATCH by words and no scores.",
    ),
    _declare(
        INGEST_MAX_LOCAL_SIZE, "size with unit", None,
        "The retention.max_local_size, such as '10gb', of each table that data from agents creates. It needs "
        "ingest.cold_repository.",
    ),
    _declare(
        "ingest.max_tables_per_schema", "integer", "1000",
        "Data from agents creates no table in a schema that has this many. With 0, agents create no tables.", minimum=0,
    ),
    _declare(
        TIME_AHEAD, "age", None,
        "How far in the future, such as '1 hour', the time of a row from an agent may lie. Unset, any time is taken.",
    ),
    _declare(
        "ingest.number_of_replicas", "replicas", "0-1",
        "The number_of_replicas of the tables that data from agents creates.",
    ),
    _declare(
        "ingest.number_of_shards", "integer", None,
        "The shards of each partition of the tables that data from agents creates. 0 means one for each data node. "
        "Unset, the tables get auto_shards.",
        minimum=0, maximum=TABLE_SHARDS_MAX,
    ),
    _declare(
        "ingest.partition_interval", ("hour", "day", "week", "month", "quarter", "year"), "month",
        "The time that one partition covers in the tables that data from agents creates.",
    ),
    _declare(
        READ_LOG_BODIES, "boolean", "true",
        "Whether the body of an agent's log record gives it attributes, and the time and severity that it lacks.",
    ),
    _declare(
        RECOGNIZE_RETRIES, "boolean", "true",
        "Whether log records that a sender repeats are stored only once, if their ids or times show that.",
    ),
    _declare(
        INGEST_MAX_SIZE, "size with unit", None,
        "The retention.max_size, such as '50gb', of each table that data from agents creates.",
    ),
    _declare(
        "ingest.retention_period", "age", None,
        "The retention.period, such as '30 days', of the tables that data from agents creates. Unset, rows are kept.",
    ),
    _declare(
        "memory.operation_limit", "size", "0",
        "The memory that one part of a query may use on a node, unless the session sets it. 0 leaves it to the node.",
    ),
    _declare(
        PROMOTED_ATTRIBUTES, "text", None,
        "The attributes of an OTLP resource that are labels of all its series in PromQL, separated by commas, or * for "
        "all.",
    ),
    _declare(
        REPLICA_LABEL, "text", None,
        "The label in which the series of a pair of Prometheus servers differ, or several separated by commas. PromQL "
        "joins such series into one, without the label.",
    ),
    _declare(
        EXTERNAL_LABELS, "text", None,
        "The labels that are added to alerts when they are sent, such as `cluster=eu,env=prod`.",
    ),
    _declare(EXTERNAL_URL, "text", None, "The address of this cluster to which alerts link."),
    _declare(
        SENDER_WAIT, "time", "10m",
        "How long rules wait for an agent whose metrics are late. With 0, they neither wait for one nor report it.",
        minimum=0,
    ),
    _declare(
        SCHEMA_ORDER, "text", "prometheus,otel,telegraf",
        "The schemas that come first when several have a metric and a PromQL query names none. Those of the default "
        "follow if they are omitted.",
    ),
    _declare(
        "statement_max_length", "integer", "262144",
        "Shows the node setting of this name.", is_read_only=True,
    ),
    _declare_without_effect(
        "bulk.request_timeout", "time", "1m",
        "CrateDB's timeout for the shard requests of a bulk write.",
    ),
    _declare_without_effect(
        "cluster.info.update.interval", "time", "30s",
        "CrateDB's interval for collecting the disk usage of nodes.",
    ),
    _declare_without_effect(
        "cluster.routing.allocation.node_initial_primaries_recoveries", "integer", "4",
        "CrateDB's limit on the primaries that a node opens at the same time.", minimum=0,
    ),
    _declare_without_effect(
        "indices.breaker.policy", "text", "CURRENT",
        "CrateDB's choice of the query to cancel when memory runs out.",
    ),
    _declare_without_effect(
        "indices.breaker.query.limit", "share", "60%",
        "CrateDB's memory limit for queries.",
    ),
    _declare_without_effect(
        "indices.breaker.request.limit", "share", "60%",
        "CrateDB's memory limit for requests.",
    ),
    _declare_without_effect(
        "indices.breaker.total.limit", "share", "95%",
        "CrateDB's memory limit for all circuit breakers together.",
    ),
    _declare_without_effect(
        "indices.recovery.internal_action_long_timeout", "time", "1800000ms",
        "CrateDB's timeout for the long steps of a recovery.",
    ),
    _declare_without_effect(
        "indices.recovery.internal_action_timeout", "time", "15m",
        "CrateDB's timeout for the short steps of a recovery.",
    ),
    _declare_without_effect(
        "indices.recovery.max_concurrent_file_chunks", "integer", "2",
        "CrateDB's limit on the file chunks in flight during a recovery.", minimum=1,
    ),
    _declare_without_effect(
        "indices.recovery.recovery_activity_timeout", "time", "1800000ms",
        "CrateDB's timeout for a recovery without progress.",
    ),
    _declare_without_effect(
        "indices.recovery.retry_delay_network", "time", "5s",
        "CrateDB's delay before it retries a recovery after a network error.",
    ),
    _declare_without_effect(
        "indices.recovery.retry_delay_state_sync", "time", "500ms",
        "CrateDB's delay before it retries a recovery that awaits a cluster state.",
    ),
    _declare_without_effect(
        "indices.replication.retry_timeout", "time", "60s",
        "CrateDB's time limit for retrying a write on a replica.",
    ),
    _declare_without_effect(
        "memory.allocation.type", ("on-heap", "off-heap"), "on-heap",
        "CrateDB's choice of memory inside or outside the Java heap.",
    ),
    _declare_without_effect(
        "overload_protection.dml.initial_concurrency", "integer", "5",
        "CrateDB's initial number of concurrent write requests to a node.", minimum=0,
    ),
    _declare_without_effect(
        "overload_protection.dml.max_concurrency", "integer", "100",
        "CrateDB's upper limit on concurrent write requests to a node.", minimum=0,
    ),
    _declare_without_effect(
        "overload_protection.dml.min_concurrency", "integer", "1",
        "CrateDB's lower limit on concurrent write requests to a node.", minimum=0,
    ),
    _declare_without_effect(
        "overload_protection.dml.queue_size", "integer", "25",
        "CrateDB's limit on the write requests that wait for a node.", minimum=0,
    ),
    _declare_without_effect(
        "replication.logical.ops_batch_size", "integer", "50000",
        "CrateDB's number of changes in one request of a subscriber.", minimum=16,
    ),
    _declare_without_effect(
        "replication.logical.reads_poll_duration", "time", "50ms",
        "CrateDB's interval at which a subscriber asks for changes.",
    ),
    _declare_without_effect(
        "replication.logical.recovery.chunk_size", "size", "1mb",
        "CrateDB's size of the file chunks sent to a subscriber.",
    ),
    _declare_without_effect(
        "replication.logical.recovery.max_concurrent_file_chunks", "integer", "2",
        "CrateDB's limit on the file chunks in flight to a subscriber.", minimum=1,
    ),
    _declare_without_effect(
        "statement_timeout", "time", "0ms",
        "CrateDB's default for the session setting of this name.",
    ),
    _declare_without_effect(
        "stats.breaker.log.jobs.limit", "share", "5%",
        "CrateDB's memory limit for sys.jobs_log.",
    ),
    _declare_without_effect(
        "stats.breaker.log.operations.limit", "share", "5%",
        "CrateDB's memory limit for sys.operations_log.",
    ),
    _declare(
        STATS_ENABLED, "boolean", "true",
        "Whether sys.jobs, sys.operations, their logs and sys.jobs_metrics have rows, and the persistent filter "
        "applies.",
    ),
    _declare(
        STATEMENTS_ENABLED, "boolean", "true",
        f"Whether statements are counted in pg_stat_statements. That also needs {STATS_ENABLED}.",
    ),
    _declare(
        JOBS_LOG_EXPIRATION, "time", "0s",
        f"The age at which entries leave sys.jobs_log. Unless it is 0, it applies instead of {JOBS_LOG_SIZE}.",
    ),
    _declare(
        JOBS_LOG_FILTER, "text", "true",
        "The condition on the columns of sys.jobs_log that a statement must meet to be kept there.",
    ),
    _declare(
        JOBS_LOG_PERSISTENT_FILTER, "text", "false",
        "The condition on the columns of sys.jobs_log under which a statement is written to the node's log.",
    ),
    _declare(
        JOBS_LOG_SIZE, "integer", "10000",
        f"The number of entries that each node keeps in sys.jobs_log. More than {JOBS_LOG_MAX} are never kept.",
        minimum=0,
    ),
    _declare_without_effect(
        "stats.operations_log_expiration", "time", "0s",
        "CrateDB's age limit for entries of sys.operations_log.",
    ),
    _declare_without_effect(
        "stats.operations_log_size", "integer", "10000",
        "CrateDB's number of entries in sys.operations_log.", minimum=0,
    ),
    _declare_without_effect(
        "stats.service.interval", "time", "24h",
        "CrateDB's interval for refreshing table statistics.",
    ),
    _declare_without_effect(
        "stats.service.max_bytes_per_sec", "size", "40mb",
        "CrateDB's limit on the read rate of ANALYZE.",
    ),
    _declare_without_effect(
        "udc.enabled", "boolean", "true",
        "CrateDB's switch for sending usage data. This server never sends any.", is_read_only=True,
    ),
    _declare_without_effect(
        "udc.initial_delay", "time", "10m",
        "CrateDB's delay before it first sends usage data.", is_read_only=True,
    ),
    _declare_without_effect(
        "udc.interval", "time", "24h",
        "CrateDB's interval for sending usage data.", is_read_only=True,
    ),
    _declare_without_effect(
        "udc.url", "text", "https://udc.crate.io/",
        "CrateDB's address for usage data.", is_read_only=True,
    ),
)  # fmt: skip
CLUSTER_SETTINGS: Final[Mapping[str, Setting]] = {
    declaration.name: declaration for declaration in _DECLARATIONS if not declaration.name.endswith("*")
}
#: The settings whose names end in a suffix that the user chooses, by prefix.
CLUSTER_PREFIXES: Final[Mapping[str, Setting]] = {
    declaration.name[:-1]: declaration for declaration in _DECLARATIONS if declaration.name.endswith("*")
}

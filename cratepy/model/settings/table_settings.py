"""Declares the table settings, which CREATE TABLE … WITH and ALTER TABLE … SET take.

The names are CrateDB's (docs: sql/statements/create-table). The read-only ones are fixed when the table is created.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from cratepy.model.settings.declarations import Setting, SettingScope

_declare: Final = partial(Setting, SettingScope.TABLE)
_declare_without_effect: Final = partial(_declare, has_effect=False)

_DECLARATIONS: Final = (
    _declare(
        "allocation.max_retries", "integer", "5",
        "How often the allocation of a shard copy is tried before it waits for ALTER CLUSTER REROUTE RETRY FAILED. "
        "0 counts as 1.",
        minimum=0,
    ),
    _declare(
        "auto_shards", "boolean", "false",
        "Whether the table begins with one shard, and gains shards as its load needs them. Setting number_of_shards "
        "turns it off.",
    ),
    _declare(
        "blocks.metadata", "boolean", "false",
        "Refuses changes of the table's definition.",
    ),
    _declare(
        "blocks.read", "boolean", "false",
        "Refuses reads of the table.",
    ),
    _declare(
        "blocks.read_only", "boolean", "false",
        "Refuses writes to the table and changes of its definition.",
    ),
    _declare(
        "blocks.read_only_allow_delete", "boolean", "false",
        "Refuses new rows but allows deletion. The cluster sets it while a disk is above the flood stage watermark.",
    ),
    _declare(
        "blocks.write", "boolean", "false",
        "Refuses writes to the table.",
    ),
    _declare(
        "codec", ("default", "best_compression", "uncompressed"), "default",
        "The compression of new segments. By default, merges compress them. best_compression takes less space and "
        "more CPU time. uncompressed suits random reads by key from a table that is larger than the caches.",
    ),
    _declare(
        "column_policy", ("strict", "dynamic"), "strict",
        "Whether a write that names an unknown column fails (strict) or adds the column (dynamic).",
    ),
    _declare(
        "mapping.keep_conflicts", "boolean", "false",
        "Keeps a row in which a key of a dynamic object has a value of the wrong type, instead of refusing it.",
    ),
    _declare(
        "mapping.total_fields.limit", "integer", "1000",
        "The largest number of columns of the table, counting the sub-columns of objects.", minimum=0,
    ),
    _declare(
        "merge.compact_read_only", "boolean", "false",
        "Merges each shard into as few segments as possible, with best_compression, once writes to it are blocked.",
    ),
    _declare(
        "merge.scheduler.max_thread_count", "integer", "2",
        "The number of segment merges that one shard may run at the same time.", minimum=1,
    ),
    _declare(
        "number_of_replicas", "replicas", "0-1",
        "The number of copies of each shard besides the primary. A range such as 0-1 adapts to the number of data "
        "nodes.",
    ),
    _declare(
        "number_of_routing_shards", "integer", None,
        "The largest number of shards into which the table can be split later. By default it follows from the shard "
        "count.", minimum=1, is_read_only=True,
    ),
    _declare(
        "number_of_shards", "integer", None,
        "The number of shards of the table or of each partition. It is set by CLUSTERED INTO and changed by ALTER "
        "TABLE.", minimum=1,
    ),
    _declare(
        "refresh.every", "text", None,
        "How often a materialized view is refreshed in the background, such as '5 minutes', or 'never'.",
    ),
    _declare(
        "refresh_interval", "time", None,
        "If a table sets this, queries that do not read by primary key see its last refresh, which runs this often. 0 "
        "turns those refreshes off. Otherwise every query sees every acknowledged write.",
    ),
    _declare(
        "retention.cold_after", "text", None,
        "The age, such as '7 days', after which partitions move to retention.cold_repository and become read-only.",
    ),
    _declare(
        "retention.cold_repository", "text", None,
        "The name of the repository that keeps the table's cold partitions.",
    ),
    _declare(
        "retention.column", "text", None,
        "The timestamp column that gives a row's age for the retention policy.",
    ),
    _declare(
        "retention.max_local_size", "text", None,
        "The size, such as '10gb', above which the oldest local partitions move to retention.cold_repository.",
    ),
    _declare(
        "retention.max_size", "text", None,
        "The size of the primaries, such as '50gb', above which the oldest partitions are dropped. Cold ones count.",
    ),
    _declare(
        "retention.period", "text", None,
        "The age, such as '13 months', after which rows are removed.",
    ),
    _declare(
        "retention.read_only_after", "text", None,
        "The age, such as '7 days', after which partitions refuse writes.",
    ),
    _declare(
        "routing.allocation.enable", ("all", "none", "primaries", "new_primaries"), "all",
        "Which copies of this table's shards may be allocated. If it is not set, the cluster's setting applies.",
    ),
    _declare(
        "routing.allocation.exclude.*", "text", None,
        "Keeps the table's shards off nodes whose attribute has any of these values.",
    ),
    _declare(
        "routing.allocation.include.*", "text", None,
        "Allocates the table's shards only to nodes whose attribute has one of these values.",
    ),
    _declare(
        "routing.allocation.require.*", "text", None,
        "Allocates the table's shards only to nodes whose attribute matches all of these values.",
    ),
    _declare(
        "routing.allocation.total_shards_per_node", "integer", "-1",
        "The largest number of this table's shard copies on one node. -1 means no limit.", minimum=-1,
    ),
    _declare(
        "sort_key", "text", None,
        "The columns, such as 'device, time', by which merges sort rows. The default is the primary key, and an empty "
        "text keeps the order of writing.",
    ),
    _declare(
        "translog.durability", ("REQUEST", "ASYNC"), "REQUEST",
        "REQUEST syncs the log before a write is acknowledged. With ASYNC, a power failure can lose the latest "
        "writes.",
    ),
    _declare(
        "translog.flush_threshold_size", "size", "536870912",
        "The size of a shard's write-ahead log at which its rows are flushed to segments.",
    ),
    _declare(
        "translog.sync_interval", "time", "5000ms",
        "How often the write-ahead log is synced to disk if translog.durability is ASYNC.",
    ),
    _declare(
        "unassigned.node_left.delayed_timeout", "time", "60000ms",
        "How long the cluster waits for a node that has left before it rebuilds that node's replicas elsewhere.",
    ),
    _declare(
        "write.wait_for_active_shards", "active shards", "1",
        "The number of copies of a shard, or all, that must be active before a write to it starts.",
    ),
    _declare_without_effect(
        "mapping.depth.limit", "integer", "100",
        "CrateDB's limit on the nesting of objects.", minimum=1,
    ),
    _declare_without_effect(
        "max_ngram_diff", "integer", "1",
        "CrateDB's limit on the range of n-gram lengths.", minimum=0,
    ),
    _declare_without_effect(
        "max_shingle_diff", "integer", "3",
        "CrateDB's limit on the range of shingle sizes.", minimum=0,
    ),
    _declare_without_effect(
        "merge.scheduler.max_merge_count", "integer", "6",
        "CrateDB's limit on the pending merges of a shard.", minimum=1,
    ),
    _declare_without_effect(
        "soft_deletes.enabled", "boolean", "true",
        "CrateDB's switch for keeping deleted rows for recoveries.", is_read_only=True,
    ),
    _declare_without_effect(
        "soft_deletes.retention_lease.period", "time", "43200000ms",
        "CrateDB's time for which it keeps the history for an absent replica.",
    ),
    _declare_without_effect(
        "store.type", ("fs", "niofs", "mmapfs", "hybridfs"), "fs",
        "CrateDB's way of reading the files of a shard.", is_read_only=True,
    ),
)  # fmt: skip
TABLE_SETTINGS: Final[Mapping[str, Setting]] = {
    declaration.name: declaration for declaration in _DECLARATIONS if not declaration.name.endswith("*")
}
#: The settings whose names end in a suffix that the user chooses, by prefix.
TABLE_PREFIXES: Final[Mapping[str, Setting]] = {
    declaration.name[:-1]: declaration for declaration in _DECLARATIONS if declaration.name.endswith("*")
}

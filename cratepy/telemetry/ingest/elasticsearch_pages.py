"""Builds the replies to the requests with which a sender for Elasticsearch prepares itself.

Each has all members that the specification of Elasticsearch's API requires, because typed clients throw without them.
They describe a healthy server of one node, on which whatever is asked for exists and is empty.
"""

from __future__ import annotations

from typing import Any, Final

_DATE: Final = "1970-01-01T00:00:00.000Z"
#: The clients of version 7 check this text.
_TAGLINE: Final = "You Know, for Search"
_VERSION: Final = {
    # Senders choose their dialect by this number, and Beats refuse a server that is older than they are.
    "number": "8.19.0",
    "build_flavor": "default",
    "build_type": "tar",
    "build_hash": "cratepy",
    "build_date": _DATE,
    "build_snapshot": False,
    "lucene_version": "9.12.2",
    "minimum_wire_compatibility_version": "7.17.0",
    "minimum_index_compatibility_version": "7.0.0",
}
_LICENSE: Final = {"uid": "cratepy", "type": "basic", "mode": "basic", "status": "active"}
_ISSUE: Final = {
    "issue_date": _DATE,
    "issue_date_in_millis": 0,
    "issued_to": "cratepy",
    "issuer": "cratepy",
    "max_nodes": 1000,
    "start_date_in_millis": -1,
}
#: The year 2200, which still fits in a client's nanoseconds.
_EXPIRY_MS: Final = 7_258_118_400_000
_FEATURES: Final = (
    *("aggregate_metric", "analytics", "archive", "ccr", "data_streams", "data_tiers", "enrich", "enterprise_search"),
    *("eql", "esql", "frozen_indices", "graph", "ilm", "logsdb", "logstash", "ml", "monitoring", "rollup"),
    *("searchable_snapshots", "security", "slm", "spatial", "sql", "transform", "universal_profiling", "voting_only"),
    "watcher",
)
_HEALTH: Final = {
    "status": "green",
    "timed_out": False,
    "active_shards_percent_as_number": 100.0,
    **dict.fromkeys(("number_of_nodes", "number_of_data_nodes", "active_primary_shards", "active_shards"), 1),
    **dict.fromkeys(("relocating_shards", "initializing_shards", "unassigned_shards", "unassigned_primary_shards"), 0),
    **dict.fromkeys(("delayed_unassigned_shards", "number_of_pending_tasks", "number_of_in_flight_fetch"), 0),
    "task_max_waiting_in_queue_millis": 0,
}
_INDEX: Final[dict[str, Any]] = {"aliases": {}, "mappings": {}, "settings": {}}
_DATA_STREAM: Final = {
    "timestamp_field": {"name": "@timestamp"},
    "indices": [],
    "generation": 1,
    "status": "GREEN",
    "next_generation_managed_by": "Unmanaged",
    "settings": {},
    **dict.fromkeys(("hidden", "prefer_ilm", "rollover_on_write"), False),
}


def describe_server(path: str, cluster_name: str) -> Any:
    """Return the page about the server at a path, or None if there is none."""
    match path.split("/"):
        case [""]:
            names = {"name": "cratepy", "cluster_name": cluster_name, "cluster_uuid": cluster_name}
            return {**names, "version": _VERSION, "tagline": _TAGLINE}
        case ["_license"]:
            return {"license": {**_LICENSE, **_ISSUE}}
        case ["_xpack"]:
            return {
                "build": {"hash": "cratepy", "date": _DATE},
                "license": {**_LICENSE, "expiry_date_in_millis": _EXPIRY_MS},
                "features": {name: {"available": False, "enabled": False} for name in _FEATURES},
                "tagline": _TAGLINE,
            }
        case ["_cluster", "health"] | ["_cluster", "health", _]:
            return {"cluster_name": cluster_name, **_HEALTH}
        case ["_cat", "health"]:
            return [{"cluster": cluster_name, "status": "green"}]
    return None


def describe_installed(kind: str | None, name: str) -> Any:
    """Return the page about a template, a policy or the like. ``kind`` begins its path, or is None for an index."""
    match kind:
        case "_index_template":
            template = {"index_patterns": [name], "composed_of": []}
            return {"index_templates": [{"name": name, "index_template": template}]}
        case "_component_template":
            return {"component_templates": [{"name": name, "component_template": {"template": {}}}]}
        case "_data_stream":
            return {"data_streams": [{"name": name, "template": name, **_DATA_STREAM}]}
        case "_template":
            return {name: {"order": 0, "index_patterns": [name], **_INDEX}}
        case "_ilm/policy":
            return {name: {"version": 1, "modified_date": _DATE, "policy": {"phases": {}}}}
        case "_ingest/pipeline":
            return {name: {"processors": []}}
        case "_alias":
            return {name: {"aliases": {name: {}}}}
    return {name: _INDEX}

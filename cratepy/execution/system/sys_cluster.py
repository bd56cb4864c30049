"""Provides the sys tables that are derived from the cluster state: cluster, cluster_health, health and allocations."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from cratepy.execution.system.allocations import allocations
from cratepy.execution.system.information_schema import entries_with_shards
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.partitions import ident_of
from cratepy.model.cluster.state import ClusterState, format_address
from cratepy.model.cluster.table_health import table_health, tolerated_node_failures
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.session_settings import OPERATION_LIMIT

#: The severity of each health colour, as in CrateDB.
SEVERITY: Final = {"GREEN": 1, "YELLOW": 2, "RED": 3}
_AWARENESS: Final = "cluster.routing.allocation.awareness.attributes"
_DEFAULTS: Final = {setting.name: setting.default_value for setting in CLUSTER_SETTINGS.values()}


def _cluster(view: SystemView) -> Iterable[Row]:
    """Return the single row of ``sys.cluster``."""
    state = view.state
    return (
        {
            "id": state.coordination.cluster_uuid,
            "name": state.cluster_name,
            "cluster_state_version": state.version,
            "master_node": state.master_id,
            "state": None,
            "license": None,
            "settings": _settings_object(state),
        },
    )


def _settings_object(state: ClusterState) -> dict[str, Any]:
    """Return all cluster settings, including defaults, as the nested object for sys.cluster."""
    given = state.collect_settings()
    loggers = {name: level for name, level in given.items() if name.partition(".")[0] == "logger"}
    plain = {**_DEFAULTS, **{name: value for name, value in given.items() if name not in loggers}}
    shown = nest_settings({name: _format_setting(name, value) for name, value in plain.items()})
    shown["logger"] = [{"name": name, "level": str(level).upper()} for name, level in sorted(loggers.items())]
    return shown


def _format_setting(name: str, value: SettingValue) -> Any:
    """Convert a setting's value to its form in sys.cluster, adding the unit to times and sizes."""
    known = CLUSTER_SETTINGS.get(name)
    if name == _AWARENESS:
        return str(value).split(",") if value else []
    # The operation memory limit is a size that CrateDB shows as a number.
    if known is None or not isinstance(value, int) or isinstance(value, bool) or name == OPERATION_LIMIT:
        return value
    return f"{value}ms" if known.type == "time" else f"{value}b" if known.type == "size" else value


def nest_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Turn dotted setting names into nested dicts: ``{'a.b': 1}`` becomes ``{'a': {'b': 1}}``."""
    nested: dict[str, Any] = {}
    for name, value in sorted(settings.items()):
        *path, last = name.split(".")
        target = nested
        while path and isinstance(child := target.setdefault(path[0], {}), dict):
            target, path = child, path[1:]
        # If ``a`` has a value of its own, ``a.b`` stays a dotted name beside it.
        target[".".join((*path, last))] = value
    return nested


def _health(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.health``, one for each unpartitioned table and each partition.

    An unhealthy node cannot vouch for any table, so all are RED there.
    """
    is_healthy = view.local.health().impairment is None
    for definition in entries_with_shards(view.state):
        health = table_health(view.state, definition.uuid)
        color = health.color if is_healthy else "RED"
        yield {
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "partition_ident": ident_of(definition),
            "health": color,
            "severity": SEVERITY[color],
            "missing_shards": health.missing_primaries,
            "underreplicated_shards": health.missing_replicas,
        }


def _cluster_health(view: SystemView) -> Iterable[Row]:
    """Return the single row of ``sys.cluster_health``. It has the worst table health, if this node can tell."""
    healths = [table_health(view.state, definition.uuid) for definition in entries_with_shards(view.state)]
    worst = max((health.color for health in healths), key=lambda color: SEVERITY[color], default="GREEN")
    description = ""
    node = view.local.health()
    if node.problem is not None and (node.is_outside or view.state.master_id is not None):
        worst, description = "RED", f"This node is unhealthy: {node.problem}"
    elif view.state.master_id is None:
        worst, description = "RED", "No master: writes and schema changes are refused until one is elected"
    elif worst == "RED":
        description = "One or more tables are missing shards"
    elif worst == "YELLOW":
        description = "One or more tables have underreplicated shards"
    return (
        {
            "health": worst,
            "severity": SEVERITY[worst],
            "description": description,
            "missing_shards": sum(health.missing_primaries for health in healths),
            "underreplicated_shards": sum(health.missing_replicas for health in healths),
            "pending_tasks": view.local.pending_changes(),
            "tolerated_node_failures": tolerated_node_failures(view.whole_state),
        },
    )


def _missing_nodes(view: SystemView) -> Iterator[Row]:
    """Yield a row for each node that is missing from the cluster."""
    for node in view.local.missing_nodes():
        info = node.info
        details = {} if info is None else {"name": info.name, "rest_url": format_address(info.host, info.http_port)}
        yield {"id": node.id, "since": node.since_ms, **details}


PROVIDERS: Final[Mapping[str, Provider]] = {
    "allocations": allocations,
    "cluster": _cluster,
    "cluster_health": _cluster_health,
    "health": _health,
    "missing_nodes": _missing_nodes,
}

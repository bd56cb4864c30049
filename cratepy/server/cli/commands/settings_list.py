"""Lists every setting for ``cratepy config``, from the tables that validate settings."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from cratepy.cluster.allocation.gateway import GatewayOptions
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.config import NodeConfig, PortRange, node_settings
from cratepy.execution.system.information_schema import table_settings
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.session_settings import SETTINGS, SILENT_SETTINGS
from cratepy.model.settings.setting_readers import (
    CLUSTER_READER_PREFIXES,
    CLUSTER_READERS,
    SESSION_READERS,
    TABLE_DEFAULTS,
    TABLE_READER_PREFIXES,
    TABLE_READERS,
)
from cratepy.sql.analyze.admin.settings import TABLE_SETTINGS

_UNITS: Final = {
    "time": "ms, s, m, h, d",
    "interval": "ms, s, min, h",
    "size": "b, kb, mb, gb",
    "share": "%, or a size",
}
_NODE_PREFIXES: Final = {
    "node.attr.": "cratepy.cluster.allocation.deciders",
    "auth.host_based.": "cratepy.server.auth.host_based",
    "discovery.ec2.": "cratepy.cluster.discovery.ec2",
}
#: The defaults of table options that are not stored in a table's ``settings``.
_TABLE_DEFAULTS: Final = {"number_of_replicas": "0-1", "column_policy": "strict", "merge.compact_read_only": False}


class Setting(NamedTuple):
    scope: str
    name: str
    type: str
    default: str
    unit: str
    read_by: str


def all_settings() -> list[Setting]:
    found = [*_list_node_settings(), *_list_table_settings()]
    found += (
        _make_setting("cluster", one.name, one.kind or one.words, one.default, CLUSTER_READERS.get(one.name))
        for one in CLUSTER_SETTINGS.values()
        if one.is_dynamic
    )
    session = {one.name: (one.type, one.default) for one in SETTINGS if not one.is_read_only}
    session |= {name: ("text", default) for name, default in SILENT_SETTINGS.items() if name in SESSION_READERS}
    found += (_make_setting("session", name, *known, SESSION_READERS.get(name)) for name, known in session.items())
    for scope, prefixes in {
        "node": _NODE_PREFIXES,
        "cluster": CLUSTER_READER_PREFIXES,
        "table": TABLE_READER_PREFIXES,
    }.items():
        found += (_make_setting(scope, f"{prefix}*", "text", None, reader) for prefix, reader in prefixes.items())
    return sorted(found)


def _list_node_settings() -> Iterator[Setting]:
    sources = {
        f"cratepy.server.{path.stem}": path.read_text(encoding="utf-8")
        for path in sorted(Path(__file__).parents[2].glob("*.py"))
    }
    for name, kind, field in node_settings():
        holder = next(one for one in (NodeConfig(), CoordinationSettings(), GatewayOptions()) if hasattr(one, field))
        reader = next(
            (
                module
                for module, text in sorted(sources.items(), key=lambda pair: not pair[0].endswith(".node"))
                if f"config.{field}" in text
            ),
            holder.__module__,
        )
        default = getattr(holder, field)
        yield _make_setting(
            "node", name, kind, f"{default:g}s" if kind == "time" and default is not None else default, reader
        )


def _list_table_settings() -> Iterator[Setting]:
    for name, kind in TABLE_SETTINGS.items():
        default: Any = table_settings({**TABLE_DEFAULTS, **_TABLE_DEFAULTS})
        for part in name.split("."):
            default = default and default.get(part)
        yield _make_setting("table", name, kind, f"{default}ms" if kind == "time" else default, TABLE_READERS.get(name))


def _make_setting(scope: str, name: str, kind: str | tuple[str, ...], default: Any, reader: str | None) -> Setting:
    kind = kind if isinstance(kind, str) else ", ".join(kind)
    match default:
        case None | ():
            default = ""
        case bool():
            default = str(default).lower()
        case PortRange():
            default = f"{default.first}-{default.last}"
    return Setting(
        scope, name, kind, str(default), _UNITS.get(kind, ""), (reader or "no effect").removeprefix("cratepy.")
    )

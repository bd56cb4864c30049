"""Loads and validates the node settings, which are read once at startup and never change.

Names and defaults are CrateDB's (docs: config/node, config/cluster). ``-C key=value`` overrides ``crate.yml``, which
overrides the default. Keys in ``crate.yml`` may be nested (``cluster: {name: x}``) or dotted (``cluster.name: x``), and
``${NAME}`` in a value is replaced by the environment variable.

An unknown setting is an error, so that a mistyped name is not silently ignored. A CrateDB setting that this server does
not use yet is accepted and listed in a warning at startup.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final

from cratepy import limits
from cratepy.errors import CrateError, suggest_name
from cratepy.model.settings.declarations import JOBS_LOG_SETTINGS, Setting, SettingScope
from cratepy.support.records import dataclass


class ConfigError(CrateError):
    """A setting is unknown or has an invalid value. The node does not start."""

    code, sqlstate, label = 4000, "22023", "SettingsException"


@dataclass(frozen=True, slots=True)
class PortRange:
    """A range of ports that are tried in order. The node listens on the first free one."""

    first: int
    last: int

    def __post_init__(self) -> None:
        if not (0 <= self.first <= self.last <= 65_535):
            raise ConfigError(f"ports must be a number or a range within 0-65535, got {self.first}-{self.last}")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The settings of a node. Each field is named after its setting, with ``_`` for ``.``."""

    cluster_name: str = "crate"
    node_name: str = ""
    path_data: Path = Path("data")
    network_host: str = "127.0.0.1"
    #: Bind and publish addresses for each protocol. If empty or 0, ``network_host`` and the bound port are used.
    network_bind_host: str = ""
    http_bind_host: str = ""
    transport_bind_host: str = ""
    network_publish_host: str = ""
    http_publish_port: int = 0
    psql_publish_port: int = 0
    transport_publish_port: int = 0
    http_port: PortRange = PortRange(4200, 4300)
    psql_port: PortRange = PortRange(5432, 5532)
    psql_enabled: bool = True
    #: Lets several nodes on one machine listen on the same client ports. The kernel spreads the connections over them.
    network_tcp_reuse_port: bool = False
    transport_port: PortRange = PortRange(4300, 4400)
    discovery_seed_hosts: tuple[str, ...] = ()
    discovery_type: str = "zen"
    discovery_seed_providers: tuple[str, ...] = ()
    discovery_srv_query: str = ""
    discovery_srv_resolver: str = ""
    #: All ``discovery.ec2.*`` settings, without the prefix.
    discovery_ec2: Mapping[str, Any] = field(default_factory=dict)
    discovery_find_peers_interval_s: float = 1.0
    discovery_request_peers_timeout_s: float = 3.0
    #: How nodes authenticate to each other: with a shared secret, with certificates (PEM files), or not at all.
    cluster_secret: str = ""
    ssl_transport_mode: str = ""
    ssl_certificate: Path | None = None
    ssl_key: Path | None = None
    ssl_authority: Path | None = None
    #: TLS for clients, with the certificate above or one in a PKCS12 file.
    ssl_http_enabled: bool = False
    ssl_psql_enabled: bool = False
    ssl_keystore: Path | None = None
    ssl_keystore_password: str = ""
    ssl_resource_poll_interval_s: float = 300.0
    #: Allows unencrypted traffic between nodes even though other machines can reach the port.
    transport_insecure: bool = False
    #: The directory that holds ``unicast_hosts.txt``. Defaults to the directory of the settings file.
    path_conf: Path | None = None
    #: The directories allowed for ``fs`` repositories, and the servers allowed for ``url`` repositories.
    path_repo: tuple[Path, ...] = ()
    repositories_allowed_urls: tuple[str, ...] = ()
    files_allowed_networks: tuple[str, ...] = ()
    fdw_allow_local: bool = False
    cluster_initial_master_nodes: tuple[str, ...] = ()
    node_master: bool = True
    node_data: bool = True
    node_attributes: Mapping[str, str] = field(default_factory=dict)
    #: The coordination timings that were set, keyed by field of ``CoordinationSettings``.
    coordination: Mapping[str, float] = field(default_factory=dict)
    #: All ``auth.host_based.*`` settings, which decide who may connect and how. ``server.auth.host_based`` reads them.
    auth: Mapping[str, Any] = field(default_factory=dict)
    auth_console_login_lifetime_s: float = 12 * 3600.0
    #: The user for an HTTP request that has no credentials.
    auth_trust_http_default_user: str = "crate"
    #: Additional host names under which a browser is trusted. ``*`` in a name matches any text.
    auth_trust_http_allowed_hosts: tuple[str, ...] = ()
    #: None applies the restriction only where trust rests on a loopback address.
    auth_trust_own_user_only: bool | None = None
    #: The ``gateway.*`` settings that were set, keyed by field of ``GatewayOptions``.
    gateway: Mapping[str, Any] = field(default_factory=dict)
    cluster_no_master_block: str = ""
    cluster_bootstrap_expect: int = 0
    cluster_bootstrap_wait_for_all: bool = False
    #: The bytes by which the node sizes its pools, caches and buffers. 0 means all memory of the machine or container.
    memory_limit: int = 0
    log_format: str = "text"
    #: 0 turns the slow statement log off.
    log_slow_statement_threshold_s: float = 0.0
    tracing_endpoint: str = ""
    #: The fraction of statements that are traced when the client sends no trace context.
    tracing_sample_ratio: float = 0.01
    statement_max_length: int = limits.STATEMENT_CHARS_MAX
    http_max_content_length: int = limits.HTTP_BODY_BYTES_MAX
    http_sessions: str = "auto"
    #: All settings as the operator wrote them, by name. Used by sys.cluster and by services that parse their own
    #: settings.
    given: Mapping[str, Any] = field(default_factory=dict)
    #: The names of settings that were set but have no effect in this version.
    without_effect: tuple[str, ...] = ()


#: CrateDB settings that are accepted although nothing reads them yet. A name that ends in ``.`` is a prefix.
KNOWN_WITHOUT_EFFECT: Final = (
    "auth.host_based.jwt.", "auth.trust.http_support_x_real_ip", "auth.timeout", "blobs.path", "bootstrap.memory_lock",
    "bulk.request_timeout", "fdw.", "http.compression", "http.cors.", "indices.", "lang.js.enabled", "legacy.",
    "license.", "memory.", "monitor.", "node.sql.read_only", "node.store.allow_mmap", "overload_protection.",
    "path.home", "path.logs",
    "plugin.", "processors", "replication.", "repositories.url.supported_protocols", "ssl.", "stats.", "thread_pool.",
    "udc.", "network.tcp.", "http.publish_host", "transport.compress", "transport.ping_schedule",
    "transport.connect_timeout", "transport.tcp.", "cluster.max_shards_per_node", "cluster.graceful_stop.",
    "cluster.routing.", "cluster.info.", "cluster.join.",
    "cluster.publish.info_timeout",
    "discovery.probe.",
    "discovery.unconfigured_bootstrap_timeout", "logger.", "statement_timeout",
)  # fmt: skip


def load_config(
    overrides: Sequence[str] = (),
    *,
    file: Path | None = None,
    data: Path | None = None,
    environment: Mapping[str, str] | None = None,
) -> NodeConfig:
    """Return the node settings from a YAML file and ``key=value`` overrides, which take precedence.

    ``data`` overrides ``path.data``. ``environment`` replaces ``os.environ`` for the ``${NAME}`` variables in the file.
    Raise ConfigError, with the name of the setting, if one is unknown or invalid.
    """
    given: dict[str, Any] = {}
    if file is not None:
        given |= _read_file(file, os.environ if environment is None else environment)
    for override in overrides:
        key, separator, value = override.partition("=")
        if not separator or not key.strip():
            raise ConfigError(f"-C expects key=value, got '{override}'")
        given[key.strip()] = value.strip()
    if data is not None:
        given["path.data"] = str(data)
    if file is not None:
        given.setdefault("path.conf", str(file.parent))
    return _build_config(given)


def _read_file(path: Path, environment: Mapping[str, str]) -> dict[str, Any]:
    """Return the settings of a YAML file by dotted name, with environment variables substituted."""
    import yaml  # most nodes have no file

    try:
        text = path.read_text(encoding="utf-8")
        tree = yaml.safe_load(text)
    except (OSError, UnicodeDecodeError, yaml.YAMLError) as error:
        raise ConfigError(f"cannot read {path}: {error}") from error
    if tree is None:
        return {}
    if not isinstance(tree, dict):
        raise ConfigError(f"{path} must hold settings as 'name: value' lines")
    return {key: _substitute_variables(value, environment) for key, value in _flatten(tree)}


def _flatten(tree: Mapping[Any, Any], prefix: str = "") -> list[tuple[str, Any]]:
    """Return the leaves of a nested mapping as (dotted name, value) pairs."""
    flat: list[tuple[str, Any]] = []
    for key, value in tree.items():
        name = f"{prefix}{key}"
        if isinstance(value, dict):
            flat.extend(_flatten(value, f"{name}."))
        else:
            flat.append((name, value))
    return flat


def _substitute_variables(value: Any, environment: Mapping[str, str]) -> Any:
    """Replace each ``${NAME}`` in a string by the environment variable. Raise ConfigError if it is not set."""

    def variable(match: re.Match[str]) -> str:
        if match[1] not in environment:
            raise ConfigError(f"environment variable {match[1]} is not set")
        return environment[match[1]]

    return re.sub(r"\$\{(\w+)\}", variable, value) if isinstance(value, str) else value


def _build_config(given: Mapping[str, Any]) -> NodeConfig:
    """Parse raw settings into a NodeConfig. Raise ConfigError for an unknown name or an invalid value."""
    values: dict[str, Any] = {"given": dict(given)}
    mappings: dict[str, dict[str, Any]] = defaultdict(dict)
    unused: list[str] = []
    for name, value in given.items():
        if (setting := NODE_SETTINGS.get(name)) is not None and not name.endswith("*"):
            mapping, _, key = setting.target.rpartition(".")
            (mappings[mapping] if mapping else values)[key] = setting.parse(name, value)
        elif name == "auth.host_based.enabled" or name.startswith("auth.host_based.config."):
            mappings["auth"][name] = value
        elif name.startswith("discovery.ec2."):
            mappings["discovery_ec2"][name.removeprefix("discovery.ec2.")] = value
        elif name.startswith("node.attr."):
            mappings["node_attributes"][name.removeprefix("node.attr.")] = str(value)
        elif name in JOBS_LOG_SETTINGS:
            pass  # The jobs log reads these from ``given``, and ignores an invalid value.
        elif any(name == known or (known.endswith(".") and name.startswith(known)) for known in KNOWN_WITHOUT_EFFECT):
            unused.append(name)
        else:
            raise ConfigError(f"unknown setting [{name}]{suggest_name(name, NODE_SETTINGS)}")
    _validate_coordination(mappings["coordination"])
    values |= mappings
    return NodeConfig(**values, without_effect=tuple(sorted(unused)))


def _validate_coordination(given: Mapping[str, float]) -> None:
    """Raise ConfigError if the coordination timings contradict each other.

    The check is done here because the message needs the names of the settings.
    """
    publish_s, lag_s = given.get("publish_timeout_s", 5.0), given.get("lag_timeout_s", 15.0)
    if not 0.5 < publish_s < lag_s:
        raise ConfigError(
            f"[cluster.publish.timeout] must be more than 0.5s and less than [cluster.follower_lag.timeout], "
            f"got {publish_s:g}s and {lag_s:g}s"
        )
    initial_s, longest_s = given.get("election_initial_timeout_s", 0.1), given.get("election_max_timeout_s", 10.0)
    if initial_s > longest_s:
        raise ConfigError(
            f"[cluster.election.initial_timeout] is {initial_s:g}s, "
            f"which is above [cluster.election.max_timeout], {longest_s:g}s"
        )


def _parse_text(name: str, value: Any) -> str:
    """Return the value as a string. Raise ConfigError if it is None or empty."""
    if value is None or str(value) == "":
        raise ConfigError(f"setting [{name}] must not be empty")
    return str(value)


def _parse_boolean(name: str, value: Any) -> bool:
    if isinstance(value, bool):
        return value
    if str(value).lower() in ("true", "false"):
        return str(value).lower() == "true"
    raise ConfigError(f"failed to parse value [{value}] of setting [{name}]: only true and false are allowed")


def _parse_networks(name: str, value: Any) -> tuple[str, ...]:
    """Parse a list of IP networks into their canonical CIDR strings."""
    try:
        return tuple(str(ip_network(network, strict=False)) for network in _parse_list(name, value))
    except ValueError as error:
        raise ConfigError(f"{name} takes networks like 10.0.0.0/8: {error}") from error


def _parse_list(name: str, value: Any) -> tuple[str, ...]:
    """Parse a YAML list or a comma-separated string into a tuple of strings."""
    parts = value if isinstance(value, list) else str(value).strip("[]").split(",")
    return tuple(text for text in (str(part).strip().strip("\"'") for part in parts) if text)


def _parse_port_range(name: str, value: Any) -> PortRange:
    match = re.fullmatch(r"(\d+)(?:-(\d+))?", str(value).strip())
    if match is None:
        raise ConfigError(f"setting [{name}] must be a port or a range like 4200-4300, got [{value}]")
    return PortRange(int(match[1]), int(match[2] or match[1]))


def _parse_path(name: str, value: Any) -> Path:
    return Path(_parse_text(name, value)).expanduser()


def _parse_paths(name: str, value: Any) -> tuple[Path, ...]:
    return tuple(Path(text).expanduser().absolute() for text in _parse_list(name, value))


def _parse_host(name: str, value: Any) -> str:
    """Parse a bind address, translating ``_local_`` to 127.0.0.1, and ``_site_`` and ``_global_`` to 0.0.0.0."""
    host = _parse_text(name, value)
    return {"_local_": "127.0.0.1", "_site_": "0.0.0.0", "_global_": "0.0.0.0"}.get(host, host)


def _parse_discovery_type(name: str, value: Any) -> str:
    if value not in ("zen", "single-node"):
        raise ConfigError(f"setting [{name}] must be zen or single-node, got [{value}]")
    return str(value)


_UNITS: Final = {"": 1, "b": 1, "kb": 1024, "mb": 1024**2, "gb": 1024**3}


def _parse_size(name: str, value: Any) -> int:
    """Parse a size such as ``100mb`` into bytes."""
    match = re.fullmatch(r"([0-9]{1,18})\s*([a-z]*)", str(value).strip().lower())
    if match is None or match[2] not in _UNITS:
        raise ConfigError(f"setting [{name}] must be a size like 100mb, got [{value}]")
    return int(match[1]) * _UNITS[match[2]]


def _parse_memory_limit(name: str, value: Any) -> int:
    """Parse a node memory limit in bytes. Raise ConfigError if it is positive but below the minimum."""
    size = _parse_size(name, value)
    if 0 < size < limits.NODE_MEMORY_BYTES_MIN:
        raise ConfigError(
            f"setting [{name}] must be at least {limits.NODE_MEMORY_BYTES_MIN // limits.MIB}mb, got [{value}]"
        )
    return size


def _parse_body_limit(name: str, value: Any) -> int:
    """Parse the size limit of a request body in bytes, which must be positive and below 2 GiB."""
    size = _parse_size(name, value)
    if not 0 < size < 2**31:
        raise ConfigError(f"setting [{name}] must be from 1b to 2gb, got [{value}]")
    return size


_DURATIONS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}


def _parse_duration(name: str, value: Any) -> float:
    """Parse a positive duration such as ``500ms`` into seconds."""
    match = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d)", str(value).strip().lower())
    if match is None or float(match[1]) <= 0:
        raise ConfigError(f"setting [{name}] must be a duration above zero like 500ms or 10s, got [{value}]")
    return float(match[1]) * _DURATIONS[match[2]]


def _parse_seed_providers(name: str, value: Any) -> tuple[str, ...]:
    names = _parse_list(name, value)
    for provider in names:
        if provider not in ("file", "srv", "ec2"):
            raise ConfigError(f"setting [{name}] must name file, srv or ec2, got [{provider}]")
    return names


def _parse_transport_mode(name: str, value: Any) -> str:
    """Parse the transport's TLS mode: ``on``, ``off`` or ``legacy``."""
    text = "on" if value is True else "off" if value is False else str(value).lower()
    if text not in ("on", "off", "legacy"):
        raise ConfigError(f"setting [{name}] must be on, off or legacy, got [{value}]")
    return text


def _parse_no_master_block(name: str, value: Any) -> str:
    """Parse which operations are blocked while there is no master: ``write`` or ``all``."""
    if value not in ("write", "all"):
        raise ConfigError(f"setting [{name}] must be write or all, got [{value}]")
    return str(value)


def _parse_log_format(name: str, value: Any) -> str:
    if value not in ("text", "json"):
        raise ConfigError(f"setting [{name}] must be text or json, got [{value}]")
    return str(value)


def _parse_http_sessions(name: str, value: Any) -> str:
    if value not in ("auto", "connection", "request"):
        raise ConfigError(f"setting [{name}] must be auto, connection or request, got [{value}]")
    return str(value)


def _parse_url(name: str, value: Any) -> str:
    if not str(value).startswith(("http://", "https://")):
        raise ConfigError(f"setting [{name}] must begin with http:// or https://")
    return str(value)


def _parse_ratio(name: str, value: Any) -> float:
    """Parse a number from 0 to 1."""
    if not re.fullmatch(r"[0-9]+(\.[0-9]+)?(e-[0-9]+)?", str(value)) or float(value) > 1:
        raise ConfigError(f"setting [{name}] must be a number from 0 to 1, got [{value}]")
    return float(value)


def _parse_count(name: str, value: Any) -> int:
    """Parse a non-negative integer of at most nine digits."""
    if not re.fullmatch(r"[0-9]{1,9}", str(value).strip()):
        raise ConfigError(f"setting [{name}] must be a whole number of at most nine digits, got [{value}]")
    return int(value)


def _parse_node_count(name: str, value: Any) -> int | None:
    """Parse a number of nodes. Return None for -1, the default, which means "not set"."""
    return None if str(value).strip() == "-1" else _parse_count(name, value)


def _parse_duration_or_zero(name: str, value: Any) -> float:
    """Parse a duration in seconds, allowing zero."""
    return 0.0 if re.fullmatch(r"0+\s*[a-z]*", str(value).strip().lower()) else _parse_duration(name, value)


def _parse_positive_count(name: str, value: Any) -> int:
    """Parse an integer that must be at least 1."""
    count = _parse_count(name, value)
    if not count:
        raise ConfigError(f"setting [{name}] must be at least 1, got [{value}]")
    return count


def _parse_port(name: str, value: Any) -> int:
    ports = _parse_port_range(name, value)
    if ports.first != ports.last:
        raise ConfigError(f"setting [{name}] must be one port, got [{value}]")
    return ports.first


#: A human-readable description of the values that each parser accepts.
_TYPES: Final[dict[Any, str]] = {
    _parse_text: "text", _parse_boolean: "boolean", _parse_networks: "networks", _parse_list: "list",
    _parse_port_range: "ports", _parse_port: "port", _parse_path: "path", _parse_paths: "paths", _parse_host: "host",
    _parse_discovery_type: "zen, single-node", _parse_memory_limit: "size", _parse_body_limit: "size",
    _parse_duration: "time", _parse_duration_or_zero: "time", _parse_count: "integer",
    _parse_node_count: "integer", _parse_positive_count: "integer", _parse_seed_providers: "file, srv, ec2",
    _parse_transport_mode: "on, off, legacy", _parse_no_master_block: "write, all", _parse_log_format: "text, json",
    _parse_url: "URL", _parse_ratio: "0 to 1", _parse_http_sessions: "auto, connection, request",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class NodeSetting:
    """The declaration of a node setting, with its parser and the place of its value."""

    declaration: Setting
    #: The field of NodeConfig, or ``field.key`` for an entry of one of its mappings.
    target: str
    parse: Callable[[str, Any], Any]


def _declare(
    name: str, target: str, parse: Callable[[str, Any], Any], default: str | None, description: str
) -> NodeSetting:
    """Declare a node setting whose parsed value is stored in the configuration field ``target``."""
    return NodeSetting(Setting(SettingScope.NODE, name, _TYPES[parse], default, description), target, parse)


_DECLARATIONS: Final = (
    _declare(
        "cluster.name", "cluster_name", _parse_text, "crate",
        "The name of the cluster. A node joins only nodes that have the same cluster name.",
    ),
    _declare(
        "node.name", "node_name", _parse_text, None,
        "The name of this node in logs, system tables and allocation filters. Without one, a name is chosen for it.",
    ),
    _declare(
        "path.data", "path_data", _parse_path, "data",
        "The directory in which the node keeps its shards and its copy of the cluster state.",
    ),
    _declare(
        "network.host", "network_host", _parse_host, "127.0.0.1",
        "The address on which the node listens, and which it announces to others, unless a more specific setting "
        "applies.",
    ),
    _declare(
        "network.bind_host", "network_bind_host", _parse_host, None,
        "The address on which the node listens, if that differs from network.host.",
    ),
    _declare(
        "network.publish_host", "network_publish_host", _parse_text, None,
        "The address under which other nodes reach this node, if that differs from the one it listens on.",
    ),
    _declare(
        "http.bind_host", "http_bind_host", _parse_host, None,
        "The address on which the HTTP port listens, if that differs from the other ports.",
    ),
    _declare(
        "http.publish_port", "http_publish_port", _parse_port, "0",
        "The HTTP port that the node announces, for example behind port forwarding. 0 means the port it listens on.",
    ),
    _declare(
        "psql.publish_port", "psql_publish_port", _parse_port, "0",
        "The PostgreSQL port that the node announces. 0 means the port it listens on.",
    ),
    _declare(
        "transport.bind_host", "transport_bind_host", _parse_host, None,
        "The address on which the port for other nodes listens, if that differs from the other ports.",
    ),
    _declare(
        "transport.publish_host", "network_publish_host", _parse_text, None,
        "Another name for network.publish_host.",
    ),
    _declare(
        "transport.publish_port", "transport_publish_port", _parse_port, "0",
        "The port under which other nodes reach this node. 0 means the port it listens on.",
    ),
    _declare(
        "http.port", "http_port", _parse_port_range, "4200-4300",
        "The port for HTTP clients. Of a range, the node takes the first free port.",
    ),
    _declare(
        "psql.port", "psql_port", _parse_port_range, "5432-5532",
        "The port for PostgreSQL clients. Of a range, the node takes the first free port.",
    ),
    _declare(
        "psql.enabled", "psql_enabled", _parse_boolean, "true",
        "Whether the node accepts clients of the PostgreSQL protocol.",
    ),
    _declare(
        "network.tcp.reuse_port", "network_tcp_reuse_port", _parse_boolean, "false",
        "Lets several nodes on one machine share their client ports. The kernel spreads the connections over them.",
    ),
    _declare(
        "transport.port", "transport_port", _parse_port_range, "4300-4400",
        "The port for traffic between nodes. Of a range, the node takes the first free port.",
    ),
    _declare(
        "transport.tcp.port", "transport_port", _parse_port_range, "4300-4400",
        "Another name for transport.port.",
    ),
    _declare(
        "discovery.seed_hosts", "discovery_seed_hosts", _parse_list, None,
        "The addresses (host or host:port) that the node contacts to find its cluster.",
    ),
    _declare(
        "discovery.seed_providers", "discovery_seed_providers", _parse_seed_providers, None,
        "Further sources of seed addresses: the file unicast_hosts.txt, DNS SRV records or the EC2 API.",
    ),
    _declare(
        "discovery.srv.query", "discovery_srv_query", _parse_text, None,
        "The DNS name whose SRV records list the seed addresses, for the srv provider.",
    ),
    _declare(
        "discovery.srv.resolver", "discovery_srv_resolver", _parse_text, None,
        "The DNS server that the srv provider asks instead of the system's resolver.",
    ),
    _declare(
        "discovery.find_peers_interval", "discovery_find_peers_interval_s", _parse_duration, "1s",
        "How often a node without a master contacts its seed addresses.",
    ),
    _declare(
        "discovery.request_peers_timeout", "discovery_request_peers_timeout_s", _parse_duration, "3s",
        "How long a node waits for a seed address to answer.",
    ),
    _declare(
        "path.conf", "path_conf", _parse_path, None,
        "The directory that holds unicast_hosts.txt. By default it is the directory of the settings file.",
    ),
    _declare(
        "path.repo", "path_repo", _parse_paths, None,
        "The directories in which snapshot repositories of type fs may be created.",
    ),
    _declare(
        "repositories.url.allowed_urls", "repositories_allowed_urls", _parse_list, None,
        "The URLs from which snapshot repositories of type url may read. An asterisk matches any text.",
    ),
    _declare(
        "files.allowed_networks", "files_allowed_networks", _parse_networks, None,
        "The non-public networks, such as 10.1.0.0/16, that all users may reach for files and repositories.",
    ),
    _declare(
        "fdw.allow_local", "fdw_allow_local", _parse_boolean, "false",
        "Lets all users connect foreign servers and subscriptions to addresses on this machine.",
    ),
    _declare(
        "cluster.secret", "cluster_secret", _parse_text, None,
        "A secret shared by all nodes, with which they authenticate each other and encrypt their traffic.",
    ),
    _declare(
        "ssl.transport.mode", "ssl_transport_mode", _parse_transport_mode, None,
        "With on, nodes authenticate each other with certificates and encrypt their traffic with TLS.",
    ),
    _declare(
        "ssl.certificate_filepath", "ssl_certificate", _parse_path, None,
        "The PEM file with this node's TLS certificate.",
    ),
    _declare(
        "ssl.key_filepath", "ssl_key", _parse_path, None,
        "The PEM file with the private key of this node's certificate.",
    ),
    _declare(
        "ssl.authority_filepath", "ssl_authority", _parse_path, None,
        "The PEM file with the certificate authorities that this node trusts.",
    ),
    _declare(
        "ssl.http.enabled", "ssl_http_enabled", _parse_boolean, "false",
        "Whether the HTTP port uses TLS.",
    ),
    _declare(
        "ssl.psql.enabled", "ssl_psql_enabled", _parse_boolean, "false",
        "Whether the PostgreSQL port offers TLS.",
    ),
    _declare(
        "ssl.keystore_filepath", "ssl_keystore", _parse_path, None,
        "A PKCS12 file with the certificate and key for clients, as an alternative to PEM files.",
    ),
    _declare(
        "ssl.keystore_password", "ssl_keystore_password", _parse_text, None,
        "The password of the PKCS12 file.",
    ),
    _declare(
        "ssl.resource_poll_interval", "ssl_resource_poll_interval_s", _parse_duration, "300s",
        "How often the node checks whether its certificate files have changed, and reloads them.",
    ),
    _declare(
        "transport.insecure", "transport_insecure", _parse_boolean, "false",
        "Allows unauthenticated, unencrypted traffic between nodes even though other machines can reach the port.",
    ),
    _declare(
        "discovery.type", "discovery_type", _parse_discovery_type, "zen",
        "With single-node, the node forms a cluster of its own and looks for no other nodes.",
    ),
    _declare(
        "cluster.initial_master_nodes", "cluster_initial_master_nodes", _parse_list, None,
        "The names of the master-eligible nodes that elect the first master. It is ignored once the cluster has "
        "formed.",
    ),
    _declare(
        "node.master", "node_master", _parse_boolean, "true",
        "Whether this node votes in elections and may become the master.",
    ),
    _declare(
        "node.data", "node_data", _parse_boolean, "true",
        "Whether this node holds shards.",
    ),
    _declare(
        "auth.console.login_lifetime", "auth_console_login_lifetime_s", _parse_duration_or_zero, "12h",
        "How long the console remembers a login that was made at this node. With 0, it asks after every reload.",
    ),
    _declare(
        "auth.trust.http_default_user", "auth_trust_http_default_user", _parse_text, "crate",
        "The user as whom an HTTP request without credentials runs, where such requests are trusted.",
    ),
    _declare(
        "auth.trust.http_allowed_hosts", "auth_trust_http_allowed_hosts", _parse_list, None,
        "Further host names under which a browser without credentials is trusted. An asterisk matches any text.",
    ),
    _declare(
        "auth.trust.own_user_only", "auth_trust_own_user_only", _parse_boolean, None,
        "Whether only programs of the node's system user and of root, on its machine, are trusted as clients and "
        "nodes. Unset, this holds for rules that trust a loopback address, and for nodes without a secret or "
        "certificates.",
    ),
    _declare(
        "cluster.no_master_block", "cluster_no_master_block", _parse_no_master_block, None,
        "What the node refuses while it has no master: all statements on tables, which is the default, or only "
        "writes. SET GLOBAL overrides it.",
    ),
    _declare(
        "discovery.zen.no_master_block", "cluster_no_master_block", _parse_no_master_block, None,
        "Another name for cluster.no_master_block.",
    ),
    _declare(
        "cluster.bootstrap_expect", "cluster_bootstrap_expect", _parse_count, "0",
        "Forms a new cluster once this many master-eligible nodes have met, instead of naming them. 0 turns this off.",
    ),
    _declare(
        "cluster.bootstrap_wait_for_all", "cluster_bootstrap_wait_for_all", _parse_boolean, "false",
        "Whether a new cluster needs all of cluster.initial_master_nodes, instead of a majority of them.",
    ),
    _declare(
        "memory.limit", "memory_limit", _parse_memory_limit, "0",
        "The memory by which the node sizes its pools, caches and buffers. 0 means all of the machine or container.",
    ),
    _declare(
        "log.format", "log_format", _parse_log_format, "text",
        "Whether log entries are lines of text or JSON objects.",
    ),
    _declare(
        "log.slow_statement_threshold", "log_slow_statement_threshold_s", _parse_duration_or_zero, "0s",
        "Statements that take longer than this are logged. 0 turns the slow statement log off.",
    ),
    _declare(
        "tracing.endpoint", "tracing_endpoint", _parse_url, None,
        "The OpenTelemetry collector to which the node sends traces of statements. Without one, nothing is traced.",
    ),
    _declare(
        "tracing.sample_ratio", "tracing_sample_ratio", _parse_ratio, "0.01",
        "The fraction of statements that are traced when the client sends no trace context.",
    ),
    _declare(
        "statement_max_length", "statement_max_length", _parse_positive_count, "262144",
        "The largest number of characters in the text of a statement. With the default, an INSERT … VALUES may have "
        "20,971,520.",
    ),
    _declare(
        "http.max_content_length", "http_max_content_length", _parse_body_limit, "104857600",
        "The largest size of the body of an HTTP request.",
    ),
    _declare(
        "http.sessions", "http_sessions", _parse_http_sessions, "auto",
        "Whether a session lasts for a `connection` or a `request` if no header shows a proxy. `auto` decides by the "
        "port in the header Host.",
    ),
    _declare(
        "cluster.election.initial_timeout", "coordination.election_initial_timeout_s", _parse_duration, "0.1s",
        "A node without a master starts its first election after a random fraction of this time.",
    ),
    _declare(
        "cluster.election.back_off_time", "coordination.election_back_off_s", _parse_duration, "0.1s",
        "The amount by which each failed election extends the random wait before the next one.",
    ),
    _declare(
        "cluster.election.max_timeout", "coordination.election_max_timeout_s", _parse_duration, "10s",
        "The upper limit of the random wait before an election.",
    ),
    _declare(
        "cluster.election.duration", "coordination.election_duration_s", _parse_duration, "0.5s",
        "How long an election may take before the node schedules the next one.",
    ),
    _declare(
        "cluster.fault_detection.follower_check.interval",
        "coordination.follower_check_interval_s", _parse_duration, "0.5s",
        "How often the master checks that each other node is alive.",
    ),
    _declare(
        "cluster.fault_detection.follower_check.timeout",
        "coordination.follower_check_timeout_s", _parse_duration, "1s",
        "How long the master waits for a node to answer a check.",
    ),
    _declare(
        "cluster.fault_detection.follower_check.retry_count",
        "coordination.follower_check_retries", _parse_positive_count, "3",
        "The number of failed checks in a row after which the master removes a node.",
    ),
    _declare(
        "cluster.fault_detection.leader_check.interval",
        "coordination.leader_check_interval_s", _parse_duration, "0.5s",
        "How often a node checks that its master is alive.",
    ),
    _declare(
        "cluster.fault_detection.leader_check.timeout", "coordination.leader_check_timeout_s", _parse_duration, "1s",
        "How long a node waits for its master to answer a check.",
    ),
    _declare(
        "cluster.fault_detection.leader_check.retry_count",
        "coordination.leader_check_retries", _parse_positive_count, "3",
        "The number of failed checks in a row after which a node looks for a new master.",
    ),
    _declare(
        "cluster.publish.timeout", "coordination.publish_timeout_s", _parse_duration, "5s",
        "A master that cannot commit a new cluster state within this time steps down.",
    ),
    _declare(
        "cluster.follower_lag.timeout", "coordination.lag_timeout_s", _parse_duration, "15s",
        "A node that has not applied a cluster state within this time is removed from the cluster.",
    ),
    _declare(
        "cluster.auto_shrink_voting_configuration", "coordination.auto_shrink", _parse_boolean, "true",
        "Whether nodes that leave lose their vote, as long as three voters remain. SET GLOBAL overrides it.",
    ),
    _declare(
        "gateway.expected_data_nodes", "gateway.expected_data_nodes", _parse_node_count, None,
        "After a full restart, the copies of absent nodes are rebuilt as soon as this many data nodes have joined.",
    ),
    _declare(
        "gateway.expected_nodes", "gateway.expected_nodes", _parse_node_count, None,
        "Like gateway.expected_data_nodes, but counts all nodes.",
    ),
    _declare(
        "gateway.recover_after_data_nodes", "gateway.recover_after_data_nodes", _parse_node_count, None,
        "After a full restart, the copies of absent nodes are not rebuilt before this many data nodes have joined.",
    ),
    _declare(
        "gateway.recover_after_nodes", "gateway.recover_after_nodes", _parse_node_count, None,
        "Like gateway.recover_after_data_nodes, but counts all nodes.",
    ),
    _declare(
        "gateway.recover_after_time", "gateway.recover_after_time_s", _parse_duration_or_zero, None,
        "After a full restart, how long the cluster waits for the expected nodes before it rebuilds their copies.",
    ),
    _declare(
        "node.attr.*", "node_attributes", _parse_text, None,
        "A custom attribute of this node, such as its zone, for allocation awareness and allocation filters.",
    ),
    _declare(
        "auth.host_based.*", "auth", _parse_text, None,
        "The rules that decide which users may connect from which addresses, and how they authenticate.",
    ),
    _declare(
        "discovery.ec2.*", "discovery_ec2", _parse_text, None,
        "The credentials, groups and tags with which the ec2 provider finds seed addresses.",
    ),
)  # fmt: skip
NODE_SETTINGS: Final[Mapping[str, NodeSetting]] = {
    declaration.declaration.name: declaration for declaration in _DECLARATIONS
}

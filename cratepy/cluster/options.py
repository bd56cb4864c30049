"""Defines a node's cluster options, which the server builds from the configuration."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field
from pathlib import Path
from typing import Any

from cratepy.cluster.allocation.gateway import GatewayOptions
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.cluster.transport.security import TransportSecurity
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SeedOptions:
    """The settings that configure seed discovery."""

    #: discovery.seed_hosts
    hosts: tuple[str, ...] = ()
    #: discovery.seed_providers: ``file``, ``srv``, ``ec2``.
    providers: tuple[str, ...] = ()
    #: path.conf: the directory of ``unicast_hosts.txt``.
    config_path: Path | None = None
    #: discovery.srv.query and discovery.srv.resolver (``host`` or ``host:port``; empty for the system resolver).
    srv_query: str = ""
    srv_resolver: str = ""
    #: discovery.ec2.*, without the prefix.
    ec2: Mapping[str, Any] = field(default_factory=dict)

    @property
    def is_empty(self) -> bool:
        """Return True if neither seed hosts nor seed providers are configured."""
        return not (self.hosts or self.providers)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """A node's cluster options, named after CrateDB's settings.

    With the defaults, the node forms a cluster of its own.
    """

    data_path: Path
    cluster_name: str = "crate"
    node_name: str = ""
    bind_host: str = "127.0.0.1"
    #: The address at which other nodes reach this one.
    publish_host: str = "127.0.0.1"
    #: 0 means the port that the node listens on.
    publish_port: int = 0
    transport_ports: Sequence[int] = range(4300, 4401)
    http_port: int = 0
    psql_port: int = 0
    seed_hosts: tuple[str, ...] = ()
    #: The seed sources besides ``seed_hosts``: discovery.seed_providers and their settings.
    seeds: SeedOptions = field(default_factory=SeedOptions)
    #: None means plaintext.
    security: TransportSecurity | None = None
    #: cluster.no_master_block: what is refused while there is no master, ``write`` or ``all``. Empty means ``all``.
    no_master_block: str = ""
    #: discovery.find_peers_interval, discovery.request_peers_timeout.
    find_peers_interval_s: float = 1.0
    request_peers_timeout_s: float = 3.0
    #: cluster.bootstrap_expect: exactly this many master-eligible nodes form a new cluster on their own.
    bootstrap_expect: int = 0
    initial_master_nodes: tuple[str, ...] = ()
    #: cluster.bootstrap_wait_for_all: a majority of the initial master nodes is not enough to form a new cluster.
    bootstrap_wait_for_all: bool = False
    is_single_node: bool = False
    is_master_eligible: bool = True
    is_data: bool = True
    attributes: Mapping[str, str] = field(default_factory=dict)
    version: str = ""
    coordination: CoordinationSettings = field(default_factory=CoordinationSettings)
    gateway: GatewayOptions = field(default_factory=GatewayOptions)

    @property
    def forms_own_cluster(self) -> bool:
        """True if discovery.type is single-node, or no option refers to other nodes."""
        says_nothing = not (
            self.seed_hosts or not self.seeds.is_empty or self.initial_master_nodes or self.bootstrap_expect
        )
        return self.is_single_node or says_nothing

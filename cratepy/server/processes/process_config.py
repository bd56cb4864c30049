"""Derives the configuration of one process from the configuration of its machine."""

from __future__ import annotations

from dataclasses import replace

from cratepy.model.cluster.machines import MACHINE_ATTRIBUTE, SURPLUS_ATTRIBUTE
from cratepy.model.cluster.state import format_address
from cratepy.model.settings.node_settings import NodeConfig, PortRange
from cratepy.server.processes.layout import get_process_path
from cratepy.server.processes.supervisor import Assignment, FirstProcess

_ANY_PORT = PortRange(0, 0)


def configure_process(config: NodeConfig, assignment: Assignment) -> NodeConfig:
    """Return the configuration of a process.

    All use the client ports that process 0 has chosen. Only process 0 keeps the machine's vote and transport port.
    """
    first = assignment.first
    if first is None:
        return config
    config = replace(
        config,
        network_tcp_reuse_port=True,
        http_port=PortRange(first.http_port, first.http_port),
        psql_port=PortRange(first.psql_port, first.psql_port),
        transport_bind_host=first.transport_host,
        network_publish_host=first.publish_host,
    )
    if assignment.number == 0:
        return replace(config, transport_port=PortRange(first.transport_port, first.transport_port))
    seed = format_address(first.publish_host, config.transport_publish_port or first.transport_port)
    config = replace(
        config,
        path_data=get_process_path(config.path_data, assignment.number),
        node_master=False,
        node_attributes={**config.node_attributes, MACHINE_ATTRIBUTE: first.node_id},
        discovery_seed_hosts=(seed, *config.discovery_seed_hosts),
        transport_port=_choose_transport_ports(config, first, assignment.number),
        transport_publish_port=config.transport_publish_port and config.transport_publish_port + assignment.number,
    )
    if not assignment.is_surplus:
        return config
    # A client of a surplus process would soon lose its connection, so the process stays off the shared ports.
    return replace(
        config,
        node_attributes={**config.node_attributes, SURPLUS_ATTRIBUTE: "true"},
        http_bind_host="127.0.0.1",
        http_port=_ANY_PORT,
        http_publish_port=config.http_publish_port or first.http_port,
        psql_enabled=False,
    )


def _choose_transport_ports(config: NodeConfig, first: FirstProcess, number: int) -> PortRange:
    """Return the transport ports that a further process may use.

    They are the rest of the configured range, or any port if that is too short. A forwarded port must be exact.
    """
    port = first.transport_port + number
    if config.transport_publish_port:
        return PortRange(port, port)
    return PortRange(port, config.transport_port.last) if port <= config.transport_port.last else _ANY_PORT

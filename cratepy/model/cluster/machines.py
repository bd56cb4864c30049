"""Groups the nodes of a cluster into machines.

A machine is what one ``cratepy start`` runs: a single node, or with ``--processes`` several nodes that share a disk and
fail together. It has the id and the name of its first process. The further processes declare their machine in node
attributes, which masters of every version keep in the cluster state.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cratepy.model.cluster.state import ClusterState, NodeInfo

#: The attribute in which a further process names the id of its machine.
MACHINE_ATTRIBUTE: Final = "_machine"
#: The attribute of a process that runs only to hand over its shards, because its machine now has fewer processes.
SURPLUS_ATTRIBUTE: Final = "_surplus"

#: The shards of a table that names no number, in a small cluster.
DEFAULT_SHARDS_MIN: Final = 4


def get_machine_id(node: NodeInfo) -> str:
    """Return the id of the node's machine."""
    return node.attributes.get(MACHINE_ATTRIBUTE, node.id)


def get_machine_name(node: NodeInfo) -> str:
    """Return the name of the node's machine, which is its setting ``node.name``."""
    return node.name.rpartition("/")[0] if MACHINE_ATTRIBUTE in node.attributes else node.name


def format_process_name(machine_name: str, number: int) -> str:
    """Return the node name of a machine's process: ``n1`` for process 0, and then ``n1/1``, ``n1/2`` and so on."""
    return f"{machine_name}/{number}" if number else machine_name


def is_surplus(node: NodeInfo) -> bool:
    """Return True if the node runs only to hand over its shards."""
    return SURPLUS_ATTRIBUTE in node.attributes


def count_machines(nodes: Iterable[NodeInfo]) -> int:
    """Return the number of machines that these nodes run on."""
    return len({get_machine_id(node) for node in nodes})


def count_data_machines(state: ClusterState) -> int:
    """Return the number of machines that hold shards, which is the most copies that a shard can have."""
    return count_machines(node for node in state.nodes.values() if node.is_data)


def find_machine_nodes(state: ClusterState, machine_id: str) -> list[NodeInfo]:
    """Return the members of the cluster that run on a machine."""
    return [node for node in state.nodes.values() if get_machine_id(node) == machine_id]


def choose_default_shards(nodes: Iterable[NodeInfo]) -> int:
    """Return the shards of a table that names no number: two for each machine, and at least one for each process."""
    data_nodes = [info for info in nodes if info.is_data and not is_surplus(info)]
    return max(DEFAULT_SHARDS_MIN, 2 * count_machines(data_nodes), len(data_nodes))

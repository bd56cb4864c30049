"""Decides where and when a group is evaluated. Every node comes to the same answers without asking another."""

from __future__ import annotations

import hashlib

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.cluster.state import ClusterState


def choose_node(state: ClusterState, group: RuleGroup) -> str | None:
    """Return the id of the data node for a group. A node that joins or leaves moves only its own share of groups."""
    nodes = [node.id for node in state.nodes.values() if node.is_data] or list(state.nodes)
    return max(nodes, key=lambda node_id: _hash(f"{group.id} {node_id}"), default=None)


def find_next_slot(group: RuleGroup, after_ms: int) -> int:
    """Return the first time of a group's schedule after the given one. Groups are spread over their interval."""
    interval_ms = group.options.interval_ms
    return after_ms + interval_ms - (after_ms - _hash(group.id)) % interval_ms


def _hash(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest())

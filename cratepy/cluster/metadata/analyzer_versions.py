"""Decides which version of its analyzer a new full-text index gets."""

from __future__ import annotations

from cratepy.cluster.metadata.segment_formats import has_all_members
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, NEWEST_ANALYZER_VERSION
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability


def choose_analyzer_version(state: ClusterState) -> int:
    """Return the newest version that every node has. An absent node counts as an old one, unless those are shut out."""
    if state.all_nodes_have(Capability.ANALYZER_VERSION_2) and (has_all_members(state) or has_newest_analyzers(state)):
        return NEWEST_ANALYZER_VERSION
    return FIRST_ANALYZER_VERSION


def has_newest_analyzers(state: ClusterState) -> bool:
    """Return True if an index has the newest version, or is being rebuilt with it."""
    tables = [table.definition for table in state.tables.values()]
    tables += [table.rewrite.target for table in tables if table.rewrite is not None]
    return any(index.analyzer_version == NEWEST_ANALYZER_VERSION for table in tables for index in table.text_indexes)

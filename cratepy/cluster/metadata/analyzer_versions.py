"""Decides which version of its analyzer a new full-text index gets.

The first index of the newest version keeps older nodes from joining (:mod:`cratepy.cluster.state.features`). An agent
may create one at any moment, so the master waits with that version while such a node may only be restarting.

An *analyzer* splits text into the terms of an index, and its versions may split the same text differently. An *agent*
is a program that writes to the cluster and creates its tables by itself.
"""

from __future__ import annotations

from collections.abc import Collection

from cratepy.cluster.metadata.segment_formats import has_all_members
from cratepy.errors import upgrade_needed
from cratepy.functions.analysis.versions import has_first_version
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, NEWEST_ANALYZER_VERSION
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability


def version_new_indexes(state: ClusterState, table: TableDefinition, before: TableDefinition | None) -> TableDefinition:
    """Give the newest version that the cluster has to the full-text indexes that the table did not have ``before``."""
    known = set() if before is None else {(index.oid, index.analyzer) for index in before.text_indexes}
    new = [index.oid for index in table.text_indexes if (index.oid, index.analyzer) not in known]
    return _choose_version(state, table, new)


def limit_versions(state: ClusterState, published: TableDefinition) -> TableDefinition:
    """Return a table that another cluster publishes, without the analyzer versions that this one lacks."""
    later = [index.oid for index in published.text_indexes if index.analyzer_version > FIRST_ANALYZER_VERSION]
    return _choose_version(state, published, later)


def _choose_version(state: ClusterState, table: TableDefinition, oids: Collection[int]) -> TableDefinition:
    """Set the version of the indexes ``oids``. Raise UnsupportedFeature if one needs a version that a node lacks."""
    if not oids:
        return table
    is_upgraded = state.all_nodes_have(Capability.ANALYZER_VERSION_2)
    if not is_upgraded or _may_await_older_node(state):
        names = (index.analyzer for index in table.text_indexes if index.oid in oids)
        lacking = next((name for name in names if not has_first_version(name, table.analyzers)), None)
        if lacking is None:
            return table.with_analyzer_version(oids, FIRST_ANALYZER_VERSION)
        # This analyzer exists only in the newest version, so an absent node is not waited for.
        if not is_upgraded:
            raise upgrade_needed(f"The analyzer {lacking}")
    return table.with_analyzer_version(oids, NEWEST_ANALYZER_VERSION)


def _may_await_older_node(state: ClusterState) -> bool:
    """Return True if a node is absent from a cluster that an earlier release has run, and could still join.

    It could not if some index has the newest version already.
    """
    tables = (table.definition for table in state.tables.values() if table.definition.is_relation)
    has_older_table = any(table.has_named_shards is None for table in tables)  # Earlier releases leave it unset.
    return has_older_table and not has_all_members(state) and not has_newest_analyzers(state)


def has_newest_analyzers(state: ClusterState) -> bool:
    """Return True if an index has the newest version, or will have it after a running rewrite."""
    tables = [table.definition for table in state.tables.values()]
    tables += [table.rewrite.target for table in tables if table.rewrite is not None]
    return any(table.has_newest_analyzers for table in tables)

"""Finds the tables whose full-text indexes an operator should rebuild, and those whose rebuild is not done."""

from __future__ import annotations

from cratepy.execution.system.view import SystemView
from cratepy.functions.analysis.analyzers import DEFAULT_ANALYZER, LOGS_ANALYZER
from cratepy.functions.analysis.versions import list_outdated_indexes
from cratepy.model.catalog.names import quoted_name
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.storage.segment.word_filter_writing import holds_logs


def list_reindex_statements(state: ClusterState) -> tuple[list[str], list[str]]:
    """Return the statements that are advised, and those for logs, where the tokens of ASCII text would stay the same.

    There are none until the cluster can run them. A subscribed table has none, because it follows its publisher.

    The first list has a REINDEX for each table with an index from an older version of its analyzer. A table of logs
    with only the usual analyzers goes into the second list instead, since it needs one only for other text than ASCII.
    """
    needed: list[str] = []
    optional: list[str] = []
    if state.all_nodes_have(Capability.ANALYZER_VERSION_2):
        for table in (table.definition for table in state.tables.values()):
            if table.is_relation and not table.subscription and (outdated := list_outdated_indexes(table)):
                is_plain = all(index.analyzer in (LOGS_ANALYZER, DEFAULT_ANALYZER) for index in outdated)
                statements = optional if is_plain and holds_logs(table) else needed
                statements.append(f"REINDEX TABLE {quoted_name(table.name.schema, table.name.name)}")
    return sorted(needed), sorted(optional)


def list_unfinished_rebuilds(view: SystemView) -> list[str]:
    """Name the visible tables and cold partitions whose copies on this node lack the analyzers of their definition."""
    names = set()
    for shard in view.local.shards():
        table = shard.definition
        if table.uuid in view.state.tables and table.text_indexes and shard.has_outdated_texts:
            values = ", ".join(map(str, table.partition.values)) if table.partition else ""
            names.add(f"{table.name} (cold partition {values})" if table.cold else str(table.name))
    return sorted(names)

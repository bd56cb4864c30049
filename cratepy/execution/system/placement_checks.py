"""Finds the tables whose next shards could be placed nowhere, for ``sys.checks``."""

from __future__ import annotations

from cratepy.cluster.allocation.new_shards import NEW_TABLE, list_unplaceable_tables
from cratepy.cluster.metadata.table_commands import check_shard_limit
from cratepy.errors import BadRequest
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState


def list_blocked_shards(state: ClusterState, visible: ClusterState, access: Access) -> list[str]:
    """Describe a new table, and the next partition of each visible table, if it would get no node.

    A reason quotes settings, so only administrators see it.
    """
    definitions = (table.definition for table in visible.tables.values())
    tables = [NEW_TABLE, *(table for table in definitions if table.is_relation and table.partitioned_by)]
    reasons = {table.uuid: reason for table, reason in list_unplaceable_tables(state, tables)}
    refused_sizes = {shards for shards in {table.shards for table in tables} if _exceeds_shard_limit(state, shards)}
    described = []
    for table in tables:
        reason = reasons.get(table.uuid)
        if reason is None and table.shards in refused_sizes:
            reason = "[cluster.max_shards_per_node] is reached"
        if reason is not None:
            subject = "new tables" if table is NEW_TABLE else f"new partitions of {table.name}"
            described.append(f"{subject} ({reason})" if access.may("AL") else subject)
    return described


def _exceeds_shard_limit(state: ClusterState, added: int) -> bool:
    try:
        check_shard_limit(state, added)
    except BadRequest:
        return True
    return False

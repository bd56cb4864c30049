"""Finds the reasons why a query that has succeeded may lack rows, so that their absence must not resolve an alert."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.table_blocks import is_read_protected
from cratepy.model.cluster.rule_states import GroupState, ShownGroup
from cratepy.model.cluster.state import ClusterState
from cratepy.sql.promql.precedence import list_untrusted


def is_disk_full(cluster: ClusterState, tables: Collection[RelationName]) -> bool:
    """Return True if a full disk keeps new rows out of one of the tables."""
    full = {node_id for node_id, level in cluster.full_disks.items() if level == "flood_stage"}
    return bool(full) and any(
        copy.node_id in full
        for table in cluster.tables.values()
        if table.definition.name in tables
        for shard in table.routing
        for copy in shard.copies
    )


def is_withheld(cluster: ClusterState, group: RuleGroup, name: RelationName) -> bool:
    """Return True if a table exists, and PromQL leaves it out because of a block or of somebody's privileges."""
    if (table := cluster.table(name)) is None:
        return False
    if is_read_protected(table.definition) or not Access(cluster.roles, group.owner).may("DQL", name.schema, name.name):
        return True
    return not group.sources and bool(list_untrusted(cluster, (name,), group.name.schema))


def list_failed_recordings(cluster: ClusterState, states: Mapping[str, GroupState], reader: RuleGroup) -> Iterator[str]:
    """Yield the metrics that the other groups of a group's schema have failed to record."""
    for group in cluster.objects_of_kind(RuleGroup):
        state = states.get(group.id)
        if state is None or group.id == reader.id or group.name.schema != reader.name.schema:
            continue
        if any(rule.failures for rule in state.rules.values()):
            rules = ShownGroup(group, state).list_rules()
            yield from (rule.name for rule, outcome in rules if outcome.failures and rule.kind == "recording")

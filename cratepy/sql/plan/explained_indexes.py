"""Names, for EXPLAIN, the indexes that the scans of a phase will ask.

Whether an index is then used depends on how many rows it finds, which only EXPLAIN ANALYZE can show.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.relations import Relation, Scan, children
from cratepy.plan_analysis.index_conditions import IndexMatcher, list_keys
from cratepy.storage.index.specs import list_declared
from cratepy.storage.segment.blocks import Layout


def describe_indexes(relation: Relation, state: ClusterState, parents: Sequence[Relation] = ()) -> Iterator[str]:
    """Yield a line such as ``searches doc.orders by the index orders_state_idx`` for each use of an index."""
    for child in children(relation):
        yield from describe_indexes(child, state, (relation, *parents))
    if not isinstance(relation, Scan) or relation.matches:
        return
    table = state.tables.get(relation.table_uuid)
    if table is None or not table.definition.sorted_indexes:
        return
    declared = list_declared(Layout(table.definition))
    names = [f"the index {name}" if name else "its primary key" for name in declared]
    matcher = IndexMatcher(relation, [spec.parts for spec in declared.values()])
    # Each match is one way to answer the filter from indexes. ``key.number`` is an index's position in ``declared``.
    # The dicts serve as sets that keep their order.
    searches = (
        dict.fromkeys(names[key.number] for key in list_keys(match)) for match in matcher.match_filter().matches
    )
    # Each search is one alternative. That for an OR needs several indexes together.
    alternatives = dict.fromkeys(" and ".join(search) for search in searches)
    if choices := " or ".join(alternatives):
        yield f"searches {relation.table} by {choices}"
    for order in matcher.match_order(parents)[:1]:
        yield f"may read {relation.table} in the order of {names[order.key.number]}"

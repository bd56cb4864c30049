"""Chooses the nodes that read the shards of a scan or the rows of a system table, from one cluster state's routing.

A query reads one copy of every shard (:mod:`cratepy.model.cluster.copy_selection`). A copy that is still being opened
can be chosen, and execution waits for it. If a shard has neither on a live node, the whole query fails, because a
result without its rows would be wrong.

Tables that are joined or grouped by their routing columns read equal shard numbers on the same node, if their copies
allow it (:mod:`cratepy.sql.plan.distribute.locality`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence, Set
from functools import cached_property
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import RelationUnknown
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.system_tables import PER_NODE_TABLES
from cratepy.model.cluster.copy_selection import choose_copies_to_read
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.plan.expressions import Window
from cratepy.model.plan.plans import ShardSource
from cratepy.model.plan.promql import list_selectors
from cratepy.model.plan.relations import (
    OTLP_POINTS,
    Aggregation,
    Join,
    Relation,
    Scan,
    SeriesEvaluation,
    WindowCalculation,
)
from cratepy.model.plan.rollup_reads import as_placeholder
from cratepy.model.plan.walk import column_ids, expressions_of, operators, output_ids, subexpressions
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, is_closed, may_try, note_path, take_path
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources.caches import Cache, CacheName
from cratepy.sql.plan.cost.cardinality import is_lookup
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.routing_columns import find_series_routing


class Placement:
    """Chooses the shard copies for the scans of one query. All scans of a table read the same copies."""

    def __init__(
        self,
        relation: Relation,
        state: ClusterState,
        handler_id: str,
        estimates: Estimates,
        paths: PlanningScope,
        changed_id: int | None = None,
    ) -> None:
        self.paths = paths
        self._state, self._handler_id, self._busy = state, handler_id, estimates.busy_nodes
        steps = list(operators(relation)) if len(state.nodes) > 1 else []
        scans = [step for step in steps if isinstance(step, Scan) and step.table_uuid in state.tables]
        self._steps = steps
        self._primaries_only = bool(scans) and not may_try(AccessPath.REPLICA_READS, paths)
        read = [step for step in operators(relation) if isinstance(step, Scan)]
        if scans or len(read) > 1:  # On one node, sizes decide only the order of joins.
            are_known = all(scan.table_uuid in estimates.table_rows for scan in read)
            take_path(AccessPath.TABLE_SIZES, paths, unless="" if are_known else "the size of a table is not known yet")
        # A plan that asks for no size or statistics need not be compiled again when those arrive or change.
        narrow = {id(scan) for step in steps if isinstance(step, SeriesEvaluation) for scan in _list_narrow_scans(step)}
        others = [scan for scan in scans if id(scan) not in narrow]
        #: The tables that are read on as many nodes as possible.
        self._spread = {s.table_uuid for s in others if estimates.should_spread(s) and not is_lookup(s, estimates)}
        #: True if the query reads small tables, or looks up few rows of large ones, and nothing else.
        self.reads_few_rows = bool(scans) and not self._spread
        is_placed = state.all_nodes_have(Capability.PLACED_WRITES) and not is_closed(AccessPath.PLACED_WRITES, paths)
        self._changed_id = changed_id if is_placed else None
        #: The large table that a write changes. It is read on its primaries, which then write their own rows.
        self._changed = self._spread & {scan.table_uuid for scan in scans if self._finds_changed_rows(scan)}
        #: For each column id, the number of operators that join, group or partition their rows by it.
        self.key_uses = Counter(column for step in steps for column in _find_key_ids(step))
        #: For the tables whose copies were chosen together, the numbers of the shards that each node reads.
        self._aligned: dict[str, dict[str, list[int]]] = {}
        if self.key_uses and may_try(AccessPath.COLOCATION, paths):
            scans.sort(key=lambda scan: 0 if id(scan) in narrow else -(estimates.rows(scan) or 0))
            self._align_copies([scan for scan in scans if _is_routed_by(scan, self.key_uses.keys(), state)], scans)

    def choose_sources(self, scan: Scan) -> tuple[ShardSource, ...]:
        """Return the shards that a scan reads, like :func:`shard_sources`."""
        if (chosen := self._aligned.get(scan.table_uuid)) is not None:
            part_of = scan.table_uuid if scan.partition_columns else ""
            uuids = self._list_read_tables(scan)
            sources = tuple(ShardSource(node, uuid, tuple(chosen[node]), part_of) for node in chosen for uuid in uuids)
        else:
            sources = shard_sources(
                self._state,
                scan,
                handler_id=self._handler_id,
                is_large=scan.table_uuid in self._spread,
                busy=self._busy,
                primaries_only=self._primaries_only or scan.table_uuid in self._changed,
            )
        if len(self._state.nodes) > 1 and any(map(self._reads_replica, sources)):
            note_path(AccessPath.REPLICA_READS, self.paths)
        return sources

    @cached_property
    def reads_rollups(self) -> bool:
        """True if the query combines a rollup with its table. It then pins one copy of each shard, for one plan."""
        parts = (part for step in self._steps for top in expressions_of(step) for part in subexpressions(top))
        return any(as_placeholder(part) is not None for part in parts)

    def find_later_keys(self, relation: Relation) -> Set[int]:
        """Return the columns by which operators outside a part of the query join, group or partition their rows."""
        return (
            self.key_uses - Counter(column for step in operators(relation) for column in _find_key_ids(step))
        ).keys()

    def find_later_columns(self, relation: Relation) -> Set[int]:
        """Return the columns that operators outside a part of the query use, or that the query returns."""
        return (self._column_uses - _count_column_uses(operators(relation))).keys() | output_ids(self._steps[0])

    @cached_property
    def _column_uses(self) -> Counter[int]:
        return _count_column_uses(self._steps)

    def list_nodes_with_all_shards(self, scan: Scan) -> set[str]:
        """Return the nodes that can read all shards of the scan's table. A partitioned table has none."""
        table = self._state.tables.get(scan.table_uuid)
        if table is None or table.definition.partitioned_by or self._primaries_only:
            return set()
        holders = ({copy.node_id for copy in shard.copies if copy.state == "started"} for shard in table.routing)
        return set(self._state.nodes).intersection(*holders)

    def keeps_changed_rows(self, relation: Relation, keys: Set[int]) -> bool:
        """Return True if the keys include the id of a write's rows, and those are still on the nodes that read them."""
        scans = (step for step in operators(relation) if isinstance(step, Scan) and not step.reads_whole_table)
        return self._changed_id in keys and any(map(self._finds_changed_rows, scans))

    def _finds_changed_rows(self, scan: Scan) -> bool:
        return any(column.id == self._changed_id and column.source == "_id" for column in scan.columns)

    def _reads_replica(self, source: ShardSource) -> bool:
        routing = self._state.tables[source.table_uuid].routing
        copies = (copy for shard in source.shards for copy in routing[shard].copies)
        return any(copy.node_id == source.node_id and not copy.is_primary for copy in copies)

    def _list_read_tables(self, scan: Scan) -> list[str]:
        """Return the uuids of the partitions that a scan reads, or that of its table if it is not partitioned."""
        return remaining_partitions(self._state, scan) if scan.partition_columns else [scan.table_uuid]

    def _align_copies(self, routed: Sequence[Scan], scans: Sequence[Scan]) -> None:
        """Choose copies so that the tables and partitions of the ``routed`` scans have equal shard numbers on one node.

        If shard 0 of one table is on nodes A and B, and shard 0 of another on B and C, both are read on B. Tables with
        equal shard counts are added to a group in the given order, unless that would leave a shard without a common
        node.
        """
        groups: dict[tuple[int, int], tuple[TableState, list[str]]] = {}
        for table_uuid in dict.fromkeys(scan.table_uuid for scan in routed):
            uuids = {uuid for scan in scans if scan.table_uuid == table_uuid for uuid in self._list_read_tables(scan)}
            tables = [self._state.tables[uuid] for uuid in sorted(uuids)]
            if len(counts := {(len(table.routing), table.definition.routing_shards) for table in tables}) == 1:
                common, members = groups.get(count := counts.pop(), (tables[0], []))
                primaries_only = self._primaries_only or table_uuid in self._changed
                if (narrowed := self._intersect_copies(common, tables, primaries_only=primaries_only)) is not None:
                    groups[count] = narrowed, [*members, table_uuid]
        for common, members in groups.values():
            is_large = not self._spread.isdisjoint(members)
            chosen = choose_copies_to_read(
                common, self._state.nodes, near=self._handler_id, is_large=is_large, busy=self._busy
            )
            self._aligned.update(dict.fromkeys(members, chosen))

    def _intersect_copies(
        self, common: TableState, tables: Sequence[TableState], *, primaries_only: bool
    ) -> TableState | None:
        """Return ``common`` with only the copies whose nodes can read the same shard of all ``tables``.

        Return None if that leaves a shard without a copy.
        """
        routings = []
        for routing in common.routing:
            nodes = set(self._state.nodes)
            for table in tables:
                nodes &= {
                    copy.node_id
                    for copy in table.routing[routing.shard].copies
                    if copy.state == "started" and (copy.is_primary or not primaries_only)
                }
            copies = tuple(copy for copy in routing.copies if copy.node_id in nodes and copy.state == "started")
            if not copies:
                return None
            routings.append(replace(routing, copies=copies))
        return replace(common, routing=tuple(routings))


def _list_narrow_scans(evaluation: SeriesEvaluation) -> Iterator[Relation]:
    """Yield the inputs that read a small part of their tables, as is plain from their selectors.

    Those name a metric and a host. For OTLP the metric is enough: its name is computed, so the scan has no condition
    that statistics could judge, and every panel reads that table in case it has the metric.
    """
    selectors = {selector.number: selector for selector, _ in list_selectors(evaluation.expression)}
    for child, given in zip(evaluation.children, evaluation.inputs, strict=False):
        selector = selectors[given.selector]
        fixed_labels = {matcher.name for matcher in selector.matchers if matcher.operator == "=" and matcher.value}
        if selector.metric is not None and (given.layout == OTLP_POINTS or fixed_labels & {"instance", "host"}):
            yield child


def _find_key_ids(step: Relation) -> frozenset[int]:
    """Return the ids of the columns by which the operator joins, groups or partitions its rows."""
    match step:
        case Join(condition=condition) if condition is not None:
            return column_ids(condition)
        case Aggregation():
            return column_ids(*(item.expression for item in step.keys))
        case SeriesEvaluation():
            return column_ids(*(key for given in step.inputs for key in given.keys))
        case WindowCalculation():
            windows = [item.expression for item in step.items if isinstance(item.expression, Window)]
            return column_ids(*(key for window in windows for key in window.partition_by))
    return frozenset()


def _count_column_uses(steps: Iterable[Relation]) -> Counter[int]:
    return Counter(column for step in steps for column in column_ids(*expressions_of(step)))


def _is_routed_by(scan: Scan, ids: Set[int], state: ClusterState) -> bool:
    """Return True if the scan's rows are routed by columns among ``ids``."""
    columns = find_series_routing(scan, state.tables[scan.table_uuid].definition)
    return bool(columns) and all(column.id in ids for column in columns)


def shard_sources(
    state: ClusterState,
    scan: Scan,
    *,
    handler_id: str = "",
    is_large: bool = False,
    busy: Set[str] = frozenset(),
    primaries_only: bool = False,
) -> tuple[ShardSource, ...]:
    """Return the shards that a scan reads, grouped by node and sorted by node id.

    Raises ShardUnavailable if a shard has no copy to read, and RelationUnknown if the table no longer exists. For a
    partitioned table, only partitions that the filter allows are included. The copies of each partition are chosen
    independently of the others, so that several scans of the table agree.
    """
    table = state.tables.get(scan.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{scan.table}' unknown")
    if not table.definition.partitioned_by:
        chosen = choose_copies_to_read(
            table, state.nodes, near=handler_id, is_large=is_large, busy=busy, primaries_only=primaries_only
        )
        return tuple(ShardSource(node, scan.table_uuid, tuple(shards)) for node, shards in chosen.items())
    inputs = (tuple(state.nodes), handler_id, is_large, busy, primaries_only)
    sources = [
        source for uuid in remaining_partitions(state, scan) for source in _partition_sources(state, uuid, inputs)
    ]
    return tuple(sorted(sources, key=_node_id))


#: The inputs of the choice of copies, other than the partition: nodes, handler node, is_large, busy, primaries_only.
_ChoiceInputs = tuple[tuple[str, ...], str, bool, Set[str], bool]
_node_id: Final = attrgetter("node_id")
#: The last choice for each partition. Most partitions are unchanged when the next statement is planned.
_CHOSEN: Final = Cache[str, tuple[ShardSource, ...]](
    CacheName.PARTITIONS, limits.PARTITION_DEFINITIONS_KEPT, is_by_table=True
)


def _partition_sources(state: ClusterState, uuid: str, inputs: _ChoiceInputs) -> tuple[ShardSource, ...]:
    """Choose the shard copies to read for one partition, reusing the last choice if its inputs are unchanged."""
    partition = state.tables[uuid]
    if (known := _CHOSEN.get(uuid, (partition, inputs))) is not None:
        return known
    _, handler_id, is_large, busy, primaries_only = inputs
    definition = partition.definition
    assert definition.partition is not None
    chosen = choose_copies_to_read(
        partition,
        state.nodes,
        near=handler_id,
        is_large=is_large,
        busy=busy,
        primaries_only=primaries_only,
        turn=definition.oid,
    )
    sources = tuple(
        ShardSource(node, uuid, tuple(shards), definition.partition.table_uuid) for node, shards in chosen.items()
    )
    return _CHOSEN.put(uuid, sources, (partition, inputs))


def system_nodes(state: ClusterState, table: RelationName, handler_id: str) -> tuple[str, ...]:
    """Return the sorted nodes that read a system table: all nodes if each reports its own rows, otherwise the handler
    node.

    Without a master the cluster's membership is unknown, so only the handler node is used.
    """
    if table in PER_NODE_TABLES and state.master_id is not None:
        return tuple(sorted(state.nodes)) or (handler_id,)
    return (handler_id,)

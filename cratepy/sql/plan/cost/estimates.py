"""Estimates the number of rows of an operator from the tables' row counts, ignoring filters.

The result is an upper bound or a reasonable guess, or None if it is unknown. It affects only the choice of exchanges
(broadcast or partition) and the join order, never the result. Filters do not lower the estimate, because it has to keep
broadcasts safe.

The caller decides how to treat an unknown size. Raw rows (joins, DISTINCT, unsplit aggregations) count as many, because
broadcasting or gathering too many can exhaust a node. Partial aggregates count as few, because partitioning them costs
an extra hop.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import field, replace
from typing import Final

from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.state import TableState
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.external import FileTable
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Apply,
    ExternalScan,
    Join,
    Limit,
    MaterializedScan,
    RecursiveQuery,
    Relation,
    Scan,
    SeriesEvaluation,
    SetOperation,
    SystemScan,
    Values,
    children,
)
from cratepy.model.plan.statistics import Statistics, no_statistics
from cratepy.support.records import dataclass

#: A join side estimated below this many rows is broadcast instead of partitioned.
BROADCAST_ROWS_MAX: Final = 50_000
#: A table with up to this many rows is read on the handler node if it has shard copies there. A larger one is read on
#: several nodes.
NEAR_ROWS_MAX: Final = 100_000
#: Groups of an input with up to this many rows are merged on the handler node. A larger input may have many groups, so
#: every node merges some of them.
GATHERED_ROWS_MAX: Final = 2_000_000
#: The assumed row count of a system table. Such tables are about as large as the schema or the cluster.
SYSTEM_TABLE_ROWS: Final = 1_000


@dataclass(frozen=True, slots=True)
class Estimates:
    """The table sizes, statistics and node load that are available for planning a statement."""

    table_rows: Mapping[str, int] = field(default_factory=dict)
    #: Tables by uuid, for their keys.
    tables: Mapping[str, TableState] = field(default_factory=dict)
    #: Nodes that are much busier than the others.
    busy_nodes: Set[str] = frozenset()
    statistics: Statistics = no_statistics
    #: The upper estimate of rows for each materialized WITH query, by its number.
    materialized_rows: Mapping[int, int | None] = field(default_factory=dict)
    #: The expected length of each list of keys of a lookup join, by the slot of its value.
    key_counts: Mapping[int, float] = field(default_factory=dict)
    #: The cardinalities that were estimated so far, by the ids of their relations, which are kept alive here.
    cardinalities: dict[int, tuple[Relation, float | None]] = field(default_factory=dict, init=False, compare=False)

    def with_materialized(self, queries: Iterable[tuple[int, Relation]]) -> Estimates:
        """Return estimates that also cover the scans of these numbered queries. Each may read those before it."""
        rows: dict[int, int | None] = {}
        estimates = replace(self, materialized_rows=rows)
        for number, query in queries:
            rows[number] = estimates.rows(query)
        return estimates

    def rows(self, relation: Relation) -> int | None:
        """Estimate the number of rows that the relation returns, ignoring filters and the effect of GROUP BY.

        Return None if it is unknown. The estimate tends to be high, but it is not a bound: an inner or outer join is
        taken to be as large as its larger input.
        """
        match relation:
            case Scan():
                known = self.table_rows.get(relation.table_uuid)
                return relation.limit if known is None else known
            case ExternalScan(origin=origin):
                return origin.rows if isinstance(origin, FileTable) else None
            case MaterializedScan():
                return self.materialized_rows.get(relation.number)
            case SystemScan():
                return SYSTEM_TABLE_ROWS
            case Values():
                return len(relation.rows)
            case Aggregation(keys=()):
                return 1
            case Limit():
                return self._estimate_limit(relation)
            case Join():
                return self._estimate_join(relation)
            case Apply():
                return self.rows(relation.left)
            case SetOperation():
                return self._estimate_total(relation.children)
            case RecursiveQuery() | SeriesEvaluation():
                return None
            case _:
                below = children(relation)
                return self.rows(below[0]) if len(below) == 1 else None

    def has_key(self, scan: Scan, ids: Set[int]) -> bool:
        """Return True if the scanned table has a primary key and all its columns are among ``ids``."""
        table = self.tables.get(scan.table_uuid)
        key = [] if table is None else [get_key_column(table.definition, part) for part in table.definition.primary_key]
        return bool(key) and {part.source for part in key} <= {c.source for c in scan.columns if c.id in ids}

    def is_small(self, relation: Relation) -> bool:
        """Return True if the relation is known to be small enough to broadcast to every node or to gather on one."""
        rows = self.rows(relation)
        return rows is not None and rows <= BROADCAST_ROWS_MAX

    def should_spread(self, scan: Scan) -> bool:
        """Return True if the table is, or may be, so large that several nodes read it faster than one."""
        rows = self.table_rows.get(scan.table_uuid)
        return rows is None or rows > NEAR_ROWS_MAX

    def is_large(self, relation: Relation) -> bool:
        """Return True if the relation is known to have so many rows that one node should not merge all their groups."""
        rows = self.rows(relation)
        return rows is not None and rows > GATHERED_ROWS_MAX

    def _estimate_limit(self, limit: Limit) -> int | None:
        """Estimate the number of rows after a LIMIT, or return None if it is unknown."""
        below = self.rows(limit.child)
        if isinstance(limit.count, Literal) and isinstance(limit.count.value, int):
            return limit.count.value if below is None else min(below, limit.count.value)
        return below

    def _estimate_join(self, join: Join) -> int | None:
        """Estimate the number of rows of a join, or return None if a needed input size is unknown."""
        left, right = self.rows(join.left), self.rows(join.right)
        if join.kind in ("semi", "anti", ASOF):
            return left
        if left is None or right is None:
            return None
        # An equi-join mostly follows a key of one side.
        return left * right if join.kind == "cross" else max(left, right)

    def _estimate_total(self, relations: tuple[Relation, ...]) -> int | None:
        """Return the sum of the relations' estimated rows, or None if one is unknown."""
        total = 0
        for relation in relations:
            rows = self.rows(relation)
            if rows is None:
                return None
            total += rows
        return total


#: Estimates without any known table size.
UNKNOWN: Final = Estimates()

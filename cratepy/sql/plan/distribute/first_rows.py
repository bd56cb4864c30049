"""Gives the first rows of a table with cold partitions a plan of their own, which runs before the rest of the query.

A *cold* partition has been moved to a repository and is slow to read. ``ORDER BY time DESC LIMIT 10`` does not need it
if the newer partitions have ten rows.

Only a plan that is one LIMIT over one scan can stop before it reaches the cold partitions
(``execution.distributed.partition_rounds``). A LIMIT below a join, a union or an aggregation is therefore cut out, and
the query reads its rows like those of a materialized WITH query. ``max(time)`` needs only the row of ``ORDER BY time
DESC LIMIT 1``, and gets it in the same way.

The plan keeps the whole query too, and each execution chooses, because a parameter may ask for millions of rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.partitions import has_cold_partitions
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Aggregate, Column, Expression, Literal, SortKey
from cratepy.model.plan.relations import (
    ROW_POSITION,
    Aggregation,
    Filter,
    Item,
    Join,
    Limit,
    MaterializedScan,
    Project,
    ProjectSet,
    Relation,
    Scan,
    ScanColumn,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import operators, pass_through, reference, transform, unused_ids
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, may_try
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.partition_order import find_partition_order
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BIGINT

#: The operators that evaluate each of their inputs once.
_PLAIN: Final = (Project, ProjectSet, Filter, Sort, Limit, Aggregation, WindowCalculation, Join, SetOperation)
_ONE: Final = Literal(1, BIGINT)


class _DecidingRow(NamedTuple):
    """The first row by a sort key among those that meet the condition of a FILTER, if there is one."""

    key: SortKey
    condition: Expression | None


def split_first_rows(
    query: Relation, state: ClusterState, paths: PlanningScope, slots: Iterator[int]
) -> tuple[Relation, dict[int, Relation]]:
    """Return the query without the LIMITs that may spare it a cold partition, and each of those by its slot."""
    if not any(isinstance(step, Scan) and _has_cold_rows(step, state) for step in operators(query)):
        return query, {}
    ids = unused_ids(query)
    parts: dict[int, Relation] = {}

    def may_cut(limit: Limit) -> bool:
        return _may_stop_early(limit, state) and may_try(AccessPath.LEADING_ROWS, paths)

    def cut(limit: Limit) -> Relation:
        """Make the limit a part of its own, and return what reads that part's rows in their order."""
        slot = next(slots)
        columns = output_columns(limit)
        items = [Item(next(ids), str(index), reference(column)) for index, column in enumerate(columns)]
        # A batch without columns would lose its row count.
        parts[slot] = Project(limit, tuple(items) or (Item(next(ids), "0", Literal(0, BIGINT)),))
        scanned = [ScanColumn(column.id, column.name, column.type, str(index)) for index, column in enumerate(columns)]
        position = ScanColumn(next(ids), ROW_POSITION, BIGINT, ROW_POSITION)
        rows = MaterializedScan(table=RelationName("", "first_rows"), columns=(*scanned, position), number=slot)
        keys = (SortKey(Column(position.id, position.name, BIGINT)),)
        return Project(rows if limit.count == _ONE else Sort(rows, keys), tuple(map(pass_through, columns)))

    def cut_first_row(rows: Relation, key: SortKey, condition: Expression | None) -> Relation:
        """Reduce the rows to the first that meets the condition, or to that of each branch of a UNION ALL."""
        if isinstance(rows, SetOperation) and rows.kind == "union_all":
            branches = []
            for branch in rows.children:
                branch_key = replace(key, expression=_as_in_branch(key.expression, rows, branch))
                branch_condition = None if condition is None else _as_in_branch(condition, rows, branch)
                branches.append(cut_first_row(branch, branch_key, branch_condition))
            return with_children(rows, branches)
        first = Limit(Sort(rows if condition is None else Filter(rows, condition), (key,)), _ONE)
        return cut(first) if may_cut(first) else visit(rows, is_top=False)

    def visit(step: Relation, *, is_top: bool) -> Relation:
        """Cut the limits out of a tree. ``is_top`` says that only projections are above it."""
        if isinstance(step, Limit) and may_cut(step):
            # A limit at the top is a plan of its own already. One below a join, for example, is cut out.
            return step if is_top else cut(step)
        deciding = _find_deciding_row(step) if isinstance(step, Aggregation) else None
        if deciding is not None:
            # "SELECT max(ts) FROM t" becomes "SELECT max(ts) FROM (SELECT ts FROM t ORDER BY ts DESC LIMIT 1)".
            return with_children(step, [cut_first_row(children(step)[0], deciding.key, deciding.condition)])
        if not isinstance(step, _PLAIN):
            return step
        is_top = is_top and isinstance(step, Project)
        return with_children(step, [visit(child, is_top=is_top) for child in children(step)])

    rest = visit(query, is_top=True)
    return (rest if parts else query), parts


def _has_cold_rows(scan: Scan, state: ClusterState) -> bool:
    return bool(scan.partition_columns) and has_cold_partitions(state, scan.table_uuid)


def _as_in_branch(expression: Expression, union: SetOperation, branch: Relation) -> Expression:
    """Replace the columns of a union with those of one of its branches."""
    columns = {outer.id: reference(inner) for outer, inner in zip(union.columns, output_columns(branch), strict=True)}
    return transform(expression, lambda node: columns[node.id] if isinstance(node, Column) else node)


def _find_deciding_row(total: Aggregation) -> _DecidingRow | None:
    """Return the one row that decides all aggregates of an aggregation without groups, or None if there is none.

    The newest row decides both ``max(ts)`` and ``max_by(value, ts)``, but no row decides ``max(ts), min(ts)``.
    """
    if total.keys:
        return None
    found: list[_DecidingRow] = []
    for item in total.aggregates:
        match item.expression:
            case Aggregate("min" | "max" | "min_by" | "max_by" as name, values, filter=condition, order_by=()):
                others = values[:-1] if condition is None else (*values[:-1], condition)
                # The other rows are not read, so an error that they would raise would go unnoticed.
                if any(may_fail(value) or is_volatile(value) for value in others):
                    return None
                key = SortKey(values[-1], is_descending=name.startswith("max"), nulls_first=False)
                found.append(_DecidingRow(key, condition))
            case _:
                return None
    return found[0] if found and all(other == found[0] for other in found) else None


def _may_stop_early(limit: Limit, state: ClusterState) -> bool:
    """Return True for a LIMIT that can run alone, over a table with cold partitions, in no order or in theirs."""
    if limit.count is None or _is_known_to_be_large(limit):
        return False
    steps: list[Relation] = [limit]
    while isinstance(step := children(steps[-1])[0], Project | Filter | Aggregation | Sort):
        steps.append(step)
    if not isinstance(step, Scan) or not _has_cold_rows(step, state) or not is_self_contained(limit):
        return False
    sorts = [sort for sort in steps if isinstance(sort, Sort)]
    if not sorts:
        return not any(isinstance(other, Aggregation) and other.aggregates for other in steps)
    return find_partition_order(step, steps[: steps.index(sorts[0]) : -1], sorts[0].keys[0]) is not None


def _is_known_to_be_large(limit: Limit) -> bool:
    known = (part.value or 0 for part in (limit.count, limit.offset) if isinstance(part, Literal))
    return bool(sum(known) > limits.LOCAL_FIRST_ROWS_MAX)

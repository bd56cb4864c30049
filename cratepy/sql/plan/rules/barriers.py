"""Places the barriers of views, and removes those that no longer hold anything back.

A barrier keeps a reader's expressions away from the rows that a view hides. Filter pushdown takes the harmless
conditions through it. If nothing is left that could leak, the barrier goes, so that joins are reordered and limits
reach the scans as they would without it. See docs/architecture/clients.md#views-as-barriers.
"""

from __future__ import annotations

from collections.abc import Sequence, Set

from msgspec.structs import replace

from cratepy.model.plan.expressions import Call, Cast, Expression, conjuncts
from cratepy.model.plan.relations import (
    ALL_ROWS,
    NEAREST,
    Aggregation,
    Apply,
    Barrier,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    with_children,
)
from cratepy.model.plan.walk import column_ids, expressions_of, map_relations, operators
from cratepy.plan_analysis.leaks import find_leaking_columns, list_preconditions, may_leak
from cratepy.types.data_types import BIGINT, INTEGER


def add_barrier(rows: Relation, count: Expression | None = ALL_ROWS) -> Relation:
    """Put a barrier above the topmost operator that can drop rows. Select lists and sorts see only visible rows."""
    if isinstance(rows, Project | Sort):
        return replace(rows, child=add_barrier(rows.child, count))
    return Barrier(rows, count)


def with_preconditions(barrier: Barrier, constants: Sequence[Expression]) -> Barrier:
    """Return a barrier that computes these constants whether or not it gets a row, so that their errors tell nothing.

    They become a part of its count, which every executor computes once, and which stays too large to be reached.
    """
    if not constants:
        return barrier
    assert barrier.count is not None
    nulls = Cast(Call("num_nulls", tuple(constants), INTEGER), BIGINT)
    return replace(barrier, count=Call("op_-", (barrier.count, nulls), BIGINT))


def has_barrier(relation: Relation) -> bool:
    """Return True if the tree has a barrier."""
    return any(isinstance(operator, Barrier) for operator in operators(relation))


def without_barriers(relation: Relation) -> Relation:
    """Return the tree without any of its barriers."""
    return map_relations(relation, lambda operator: operator.child if isinstance(operator, Barrier) else operator)


def filters_only_in_scans(relation: Relation, *, view: Relation | None = None) -> bool:
    """Return True if the tree drops rows nowhere but in the filters of its table scans.

    Such a filter protects the rows by itself, because a condition that can fail is computed only for the rows that
    have passed the earlier ones. A function such as ``unnest`` drops rows too, where it returns nothing.
    ``view`` is the tree before it got the conditions of its reader.
    """
    for operator in operators(relation):
        match operator:
            case Scan(matches=matches):
                # The filter runs before a knn_match. On a node of release 0.5.0, it then runs before MATCH too.
                if len(matches) > 1 and any(match.kind == NEAREST for match in matches):
                    if view is None or _hides_rows_by_matches(view):
                        return False
            case Project() | Sort() | Aggregation() | WindowCalculation() | Barrier():
                pass
            case SetOperation(kind="union_all" | "union"):
                pass
            case _:
                return False
    return True


def _hides_rows_by_matches(view: Relation) -> bool:
    """Return True if a scan's filter reads a MATCH, a ``knn_match`` or a score. The filters must be pushed down."""
    for scan in operators(view):
        if isinstance(scan, Scan):
            sources = {"_score", *(match.source for match in scan.matches)}
            tested = column_ids(*conjuncts(scan.filter))
            is_tested = any(column.id in tested and column.source in sources for column in scan.columns)
            if is_tested or any(match.is_required for match in scan.matches):
                return True
    return False


def has_leaking_filter(relation: Relation) -> bool:
    """Return True if the condition of a Filter in the tree can fail or have an effect for some of its rows."""
    leaking_ids = find_leaking_columns(relation)
    return any(
        list_preconditions(condition, leaking_ids) is None
        for operator in operators(relation)
        if isinstance(operator, Filter)
        for condition in conjuncts(operator.predicate)
    )


def drop_needless_barriers(relation: Relation) -> Relation:
    """Remove each barrier outside of which there is nothing that could leak the rows that it hides."""
    if not has_barrier(relation):
        return relation
    return _drop_barriers(relation, find_leaking_columns(relation))


def _drop_barriers(relation: Relation, leaking_ids: Set[int]) -> Relation:
    if isinstance(relation, Project | Sort | Limit) and not isinstance(relation, Barrier):
        # No rule moves the final select list or sort below a filter or a join.
        return with_children(relation, [_drop_barriers(relation.child, leaking_ids)])
    leaking = [operator for operator in operators(relation) if _may_operator_leak(operator, leaking_ids)]

    def visit(operator: Relation) -> Relation:
        if isinstance(operator, Barrier) and not _is_needed(operator, leaking):
            return visit(operator.child)
        return with_children(operator, [visit(child) for child in children(operator)])

    return visit(relation)


def _may_operator_leak(operator: Relation, leaking_ids: Set[int]) -> bool:
    return isinstance(operator, Apply) or any(may_leak(part, leaking_ids) for part in expressions_of(operator))


def _is_needed(barrier: Barrier, leaking: Sequence[Relation]) -> bool:
    """Return True if one of the statement's ``leaking`` operators could meet hidden rows without this barrier."""
    inside = set(map(id, operators(barrier.child)))
    outside = [operator for operator in leaking if id(operator) not in inside]
    if filters_only_in_scans(barrier.child):
        # No hidden row leaves the scans, but the engine would put conditions beside their filters, in any order.
        return any(isinstance(operator, Filter | Join | Apply) for operator in outside)
    # Another order of the joins, or an aggregation before one of them, could bring any operator to the hidden rows.
    return bool(outside)

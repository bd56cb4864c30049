"""Pushes limits and sorts down the tree, so that inputs stop early and fewer rows are sorted.

With ``LIMIT n OFFSET m`` above a union or a distributed input, no branch has to return more than n + m rows; the outer
limit stays. The counts may be parameters. In that case n + m is an expression that is evaluated at run time, and NULL
(no limit) stays NULL. Follows CrateDB's ``MoveLimitBeneathEval``, ``MoveLimitBeneathRename``,
``MoveOrderBeneathUnion``, ``MoveOrderBeneathEval`` and ``OrderBy``'s redundancy rules.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal, is_null_literal
from cratepy.model.plan.relations import (
    Barrier,
    ExternalScan,
    Limit,
    Project,
    Relation,
    Scan,
    SetOperation,
    Sort,
    output_columns,
)
from cratepy.model.plan.walk import map_keys, map_relations, reference, substitute
from cratepy.sql.plan.rules.filters import empty_relation
from cratepy.types.data_types import BIGINT

_BIGINT_MAX: Final = 2**63 - 1


def max_input_rows(limit: Limit) -> Expression | None:
    """Return an expression for the most input rows that a limit reads: count + offset.

    Returns None for a barrier, if there is no count, or if the sum exceeds the range of bigint.
    """
    count, offset = limit.count, limit.offset
    if count is None or is_null_literal(count) or isinstance(limit, Barrier):
        return None
    if offset is None or (isinstance(offset, Literal) and not offset.value):
        return count
    if isinstance(count, Literal) and isinstance(offset, Literal):
        return Literal(count.value + offset.value, BIGINT) if count.value + offset.value <= _BIGINT_MAX else None
    # A NULL offset means none, so it must not make the sum NULL. The sum must not overflow either: clients send the
    # largest bigint as the count to ask for all rows.
    count, zero = _as_bigint(count), Literal(0, BIGINT)
    offset_max = Call("op_-", (Literal(_BIGINT_MAX, BIGINT), Call("greatest", (count, zero), BIGINT)), BIGINT)
    skipped = Call("least", (Call("coalesce", (_as_bigint(offset), zero), BIGINT), offset_max), BIGINT)
    return Call("op_+", (count, skipped), BIGINT)


def _as_bigint(expression: Expression) -> Expression:
    return expression if expression.type == BIGINT else Cast(expression, BIGINT, is_implicit=True)


def push_limits_down(relation: Relation) -> Relation:
    """Push limits below projections, into the branches of UNION ALL, and into scans."""
    return map_relations(relation, _push_limit)


def _push_limit(relation: Relation) -> Relation:
    """Push a LIMIT through projections into UNION ALL branches, unfiltered table scans and external scans.

    LIMIT 0 becomes an empty relation. Any other operator, and a negative count or offset, is returned unchanged.
    """
    if not isinstance(relation, Limit) or any(_is_negative_count(part) for part in (relation.count, relation.offset)):
        return relation
    if isinstance(relation.count, Literal) and relation.count.value == 0:
        return empty_relation(relation)
    child = relation.child
    match child:
        case Project():
            return msgspec.structs.replace(
                child, child=_push_limit(msgspec.structs.replace(relation, child=child.child))
            )
        case SetOperation(kind="union_all"):
            wanted = max_input_rows(relation)
            if wanted is None:
                return relation
            branches = tuple(_limit_branch(branch, wanted) for branch in child.children)
            if branches == child.children:
                return relation
            return msgspec.structs.replace(relation, child=msgspec.structs.replace(child, children=branches))
        case Scan(filter=None) | ExternalScan():
            # A shard cannot count the rows that pass a filter before it has evaluated it.
            wanted = max_input_rows(relation)
            if not isinstance(wanted, Literal) or child.limit is not None:
                return relation
            return msgspec.structs.replace(relation, child=msgspec.structs.replace(child, limit=wanted.value))
        case _:
            return relation


def _is_negative_count(expression: Expression | None) -> bool:
    """Return True if a LIMIT or OFFSET is a negative literal, for which the statement fails at run time."""
    return isinstance(expression, Literal) and isinstance(expression.value, int) and expression.value < 0


def _limit_branch(branch: Relation, wanted: Expression) -> Relation:
    """Limit a UNION ALL branch to ``wanted`` rows, unless it already has such a limit."""
    if _is_limited(branch, wanted):
        return branch
    return _push_limit(Limit(branch, wanted))


def _is_limited(branch: Relation, wanted: Expression) -> bool:
    """Return True if a branch already has a limit that reads at most ``wanted`` rows."""
    while isinstance(branch, Project):
        branch = branch.child
    if not isinstance(branch, Limit):
        return False
    branch_limit = max_input_rows(branch)
    if branch_limit == wanted:
        return True
    return isinstance(branch_limit, Literal) and isinstance(wanted, Literal) and branch_limit.value <= wanted.value


def push_sorts_down(relation: Relation) -> Relation:
    """Push a top-k (a sort with a limit) below projections that it does not need, and into the branches of UNION ALL.

    A sort directly below another sort is removed.
    """
    return map_relations(relation, _push_sort)


def _push_sort(relation: Relation) -> Relation:
    """Drop a sort directly below another, and push a top-k below a projection or into UNION ALL branches."""
    match relation:
        case Sort(child=Sort() as inner):
            return msgspec.structs.replace(relation, child=inner.child)
        case Limit(child=Sort(child=Project() as project) as sort):
            values = {item.id: item.expression for item in project.items}
            keys = map_keys(sort.keys, lambda expression: substitute(expression, values))
            if not all(isinstance(key.expression, Column) for key in keys):
                return relation
            below = _push_sort(msgspec.structs.replace(relation, child=Sort(project.child, keys)))
            return msgspec.structs.replace(project, child=below)
        case Limit(child=Sort(child=SetOperation(kind="union_all") as union) as sort):
            wanted = max_input_rows(relation)
            if wanted is None:
                return relation
            branches = tuple(_sort_and_limit_branch(union, branch, sort, wanted) for branch in union.children)
            if branches == union.children:
                return relation
            return msgspec.structs.replace(
                relation, child=Sort(msgspec.structs.replace(union, children=branches), sort.keys)
            )
        case _:
            return relation


def _sort_and_limit_branch(union: SetOperation, branch: Relation, sort: Sort, wanted: Expression) -> Relation:
    """Sort one UNION ALL branch by the union's sort keys and limit it to ``wanted`` rows, unless it is
    already limited.
    """
    if _is_limited(branch, wanted):
        return branch
    pairs = zip(union.columns, output_columns(branch), strict=True)
    values = {column.id: reference(source) for column, source in pairs}
    keys = map_keys(sort.keys, lambda expression: substitute(expression, values))
    return _push_sort(Limit(Sort(branch, keys), wanted))

"""Attaches size hints to joins and aggregations, before exchanges hide where their inputs come from."""

from __future__ import annotations

import msgspec

from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import Aggregation, Filter, Join, Limit, Project, Relation, Scan, Sort, children
from cratepy.model.plan.walk import map_relations, output_ids
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.join_keys import find_equi_join_keys

#: A cache by ``id(join)``: the join, the columns of its left side, and the columns that its condition equates.
_JoinColumns = dict[int, tuple[Join, frozenset[int], set[int]]]


def add_size_hints(relation: Relation, estimates: Estimates) -> Relation:
    """Return the relation with estimated row counts on each join and GROUP BY, and ``follows_key`` on each join."""
    joins: _JoinColumns = {}

    def change(operator: Relation) -> Relation:
        if isinstance(operator, Aggregation) and operator.keys:
            return msgspec.structs.replace(operator, likely_rows=estimate_cardinality(operator, estimates) or 0)
        if not isinstance(operator, Join):
            return operator
        left, right = estimate_cardinality(operator.left, estimates), estimate_cardinality(operator.right, estimates)
        return msgspec.structs.replace(
            operator,
            likely_rows=None if left is None or right is None else (left, right),
            follows_key=any(_is_unique(side, _join_key_ids(operator), estimates, joins) for side in children(operator)),
        )

    return map_relations(relation, change)


def _join_key_ids(join: Join) -> set[int]:
    """Return the ids of the columns, of both sides, that are equi-join keys of the join."""
    return {key.id for pair in find_equi_join_keys(join) for key in pair if isinstance(key, Column)}


def _is_unique(relation: Relation, ids: set[int], estimates: Estimates, joins: _JoinColumns) -> bool:
    """Return True if no two rows of the relation can have the same values in the columns ``ids``.

    This is a proof, not an estimate; False means only that no proof was found. ``joins`` caches the columns of the
    joins that were visited.
    """
    match relation:
        case Scan():
            return estimates.has_key(relation, ids)
        case Aggregation():
            return all(key.id in ids for key in relation.keys)
        case Project():
            below = {i.expression.id for i in relation.items if i.id in ids and isinstance(i.expression, Column)}
            return _is_unique(relation.child, below, estimates, joins)
        case Filter(child=child) | Sort(child=child) | Limit(child=child) | Join(kind="semi" | "anti", left=child):
            return _is_unique(child, ids, estimates, joins)
        case Join(kind="inner", follows_key=True, left=left, right=right):
            if id(relation) not in joins:
                joins[id(relation)] = (relation, output_ids(left), _join_key_ids(relation))
            _, left_ids, equated = joins[id(relation)]
            one, other = (left, right) if ids & left_ids else (right, left)
            return _is_unique(one, ids, estimates, joins) and _is_unique(other, equated, estimates, joins)
    return False

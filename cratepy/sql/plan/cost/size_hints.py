"""Attaches size hints to joins and aggregations, before exchanges hide where their inputs come from."""

from __future__ import annotations

import msgspec

from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import Aggregation, Join, Relation, Scan
from cratepy.model.plan.unique_keys import UniqueKeyProver
from cratepy.model.plan.walk import map_relations
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.join_keys import find_equi_join_keys


def add_size_hints(relation: Relation, estimates: Estimates) -> Relation:
    """Return the relation with estimated row counts on each join and GROUP BY, and ``follows_key`` on each join."""
    prover = UniqueKeyProver(lambda leaf, ids: isinstance(leaf, Scan) and estimates.has_key(leaf, ids), _join_key_ids)

    def change(operator: Relation) -> Relation:
        if isinstance(operator, Aggregation) and operator.keys:
            return msgspec.structs.replace(operator, likely_rows=estimate_cardinality(operator, estimates) or 0)
        if not isinstance(operator, Join):
            return operator
        left, right = estimate_cardinality(operator.left, estimates), estimate_cardinality(operator.right, estimates)
        return msgspec.structs.replace(
            operator,
            likely_rows=None if left is None or right is None else (left, right),
            follows_key=prover.follows_key(operator),
        )

    return map_relations(relation, change)


def _join_key_ids(join: Join) -> set[int]:
    """Return the ids of the columns, of both sides, that are equi-join keys of the join."""
    return {key.id for pair in find_equi_join_keys(join) for key in pair if isinstance(key, Column)}

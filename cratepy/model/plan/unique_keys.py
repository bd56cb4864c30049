"""Proves that a join follows a unique key of one side, given the columns in which the leaves below it are unique.

The planner knows that from primary keys, and a running fragment from the values that it is about to read.
"""

from __future__ import annotations

from collections.abc import Callable

from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import Aggregation, Filter, Join, Limit, Project, Relation, Sort, children
from cratepy.model.plan.walk import output_ids


class UniqueKeyProver:
    """Derives the unique keys of operators from those of their leaves. False only means that no proof was found.

    ``is_unique_leaf`` tells whether no two rows of a leaf have the same values in the columns with the given ids, which
    may include ids of other relations. ``find_equated_ids`` returns the ids of the columns that a join's condition
    requires to be equal to a value of the other side.
    """

    def __init__(
        self, is_unique_leaf: Callable[[Relation, set[int]], bool], find_equated_ids: Callable[[Join], set[int]]
    ) -> None:
        self._is_unique_leaf = is_unique_leaf
        self._find_equated_ids = find_equated_ids
        #: A cache by ``id(join)``: the join, the columns of its left side, and the columns that its condition equates.
        self._joins: dict[int, tuple[Join, frozenset[int], set[int]]] = {}

    def follows_key(self, join: Join) -> bool:
        """Return True if the join's equalities cover a unique key of one side. The build side is tried first.

        The joins below it must already have their ``follows_key``.
        """
        equated = self._find_equated_ids(join)
        sides = (join.right, join.left) if join.builds_right else (join.left, join.right)
        return any(self.is_unique(side, equated) for side in sides)

    def is_unique(self, relation: Relation, ids: set[int]) -> bool:
        """Return True if no two rows of the relation can have the same values in the columns ``ids``."""
        match relation:
            case Aggregation():
                return all(key.id in ids for key in relation.keys)
            case Project():
                below = {i.expression.id for i in relation.items if i.id in ids and isinstance(i.expression, Column)}
                return self.is_unique(relation.child, below)
            case Filter(child=child) | Sort(child=child) | Limit(child=child) | Join(kind="semi" | "anti", left=child):
                return self.is_unique(child, ids)
            case Join(kind="inner", follows_key=True, left=left, right=right):
                if id(relation) not in self._joins:
                    self._joins[id(relation)] = (relation, output_ids(left), self._find_equated_ids(relation))
                _, left_ids, equated = self._joins[id(relation)]
                first, second = (left, right) if ids & left_ids else (right, left)
                return self.is_unique(first, ids) and self.is_unique(second, equated)
        return not children(relation) and self._is_unique_leaf(relation, ids)

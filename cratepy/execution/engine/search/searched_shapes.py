"""Finds the columns of shapes that only the search of a join reads.

The engine shortens its batches if a join may copy a wide row into many pairs. A single country's outline would thus
limit each batch to a few rows. That is needless if the join is a ``SortedJoin``, which searches an index of the shapes
and returns pairs without that column.

In ``SELECT c.name, p.id FROM countries c JOIN places p ON within(p.position, c.outline)``, that column is ``outline``.
A column is *needed* if an operator above reads it, and *repeated* if a join above copies it into its pairs.
"""

from __future__ import annotations

from cratepy.execution.engine.search.sorted_join import SortedJoin
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    Sort,
    children,
)
from cratepy.model.plan.walk import column_ids, expressions_of, operators, output_ids
from cratepy.types.data_types import GEO_SHAPE


def find_unrepeated_shapes(relation: Relation) -> frozenset[int]:
    """Return the ids of the inputs' shapes that no operator repeats, if the tree searches places."""
    steps = list(operators(relation))
    if not any(isinstance(step, SortedJoin) and step.search.places for step in steps):
        return frozenset()
    # An ExchangeInput is a leaf that supplies rows to the tree.
    columns = (column for step in steps if isinstance(step, ExchangeInput) for column in step.columns)
    shapes = frozenset(column.id for column in columns if column.type == GEO_SHAPE)
    return shapes - _find_repeated(relation, needed=output_ids(relation), repeated=frozenset())


def _find_repeated(step: Relation, *, needed: frozenset[int], repeated: frozenset[int]) -> frozenset[int]:
    """Return the repeated columns of the leaves, given the outputs that the operators above need and repeat."""
    if not children(step):
        return repeated
    given = frozenset[int]().union(*map(output_ids, children(step)))
    match step:
        case Project() | Aggregation():
            items = step.items if isinstance(step, Project) else (*step.keys, *step.aggregates)
            # A projection need not compute an unused item, but an aggregation counts as reading all of its own.
            used = [item for item in items if item.id in needed or isinstance(step, Aggregation)]
            needed = column_ids(*(item.expression for item in used))
            repeated = column_ids(*(item.expression for item in items if item.id in repeated))
        case Filter() | Sort() | Limit():
            needed |= column_ids(*expressions_of(step))
        case SortedJoin():
            # The search reads any column, but copies only those that are needed above it.
            needed, repeated = given, needed
        case Join():
            # An ordinary join may copy the columns of its condition too.
            needed = repeated = needed | column_ids(*expressions_of(step))
        case _:
            # Nothing is known about other operators, so all their inputs count as repeated.
            needed = repeated = given
    return frozenset[int]().union(
        *(_find_repeated(child, needed=needed, repeated=repeated) for child in children(step))
    )

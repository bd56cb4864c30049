"""Gives every output column its own id. ``SELECT a, a`` names one column twice, but a batch needs distinct fields.

The analyzer allows repeated ids in an output, but plans that are optimized, sent and rendered never have them. Each
repetition gets a new id in an extra projection at the top, and below set operations and recursive queries, which read
columns by position.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.model.plan.relations import (
    Filter,
    Item,
    Limit,
    Project,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import map_relations, reference, unused_ids


def with_unique_columns(relation: Relation) -> Relation:
    """Return the relation with a distinct id for every output column."""
    ids = unused_ids(relation)

    def change(operator: Relation) -> Relation:
        if isinstance(operator, SetOperation | RecursiveQuery):
            return with_children(operator, [_renumber_duplicates(child, ids) for child in children(operator)])
        return operator

    return _renumber_duplicates(map_relations(relation, change), ids)


def _renumber_duplicates(relation: Relation, ids: Iterator[int]) -> Relation:
    """If the relation's output repeats a column id, add a projection that gives each repetition a new id."""
    columns = output_columns(relation)
    if len({column.id for column in columns}) == len(columns):
        return relation
    seen: set[int] = set()
    items: list[Item] = []
    for column in columns:
        items.append(Item(next(ids) if column.id in seen else column.id, column.name, reference(column)))
        seen.add(column.id)
    return Project(_without_repeats(relation), tuple(items))


def _without_repeats(relation: Relation) -> Relation:
    """Remove items with repeated ids from the topmost projection, looking through filters, sorts and limits."""
    match relation:
        case Filter() | Sort() | Limit():
            return with_children(relation, [_without_repeats(relation.child)])
        case Project():
            first = {item.id: item for item in reversed(relation.items)}
            items = tuple(item for item in relation.items if first[item.id] is item)
            return Project(relation.child, items)
        case _:
            return relation

"""Finds the input of a join or a subquery to which a LIMIT above it can be applied first.

Each row of ``orders`` gives at least one row of ``orders LEFT JOIN customers``, so the first 25 results by
``orders.created`` come from the first 25 orders. An inner join may drop some of those. Its page is complete only if it
turns out to be full, and is otherwise computed again from more orders.

The *page* is the result of the LIMIT. A *path* is the child indexes that lead from the LIMIT to an operator. An
``Apply`` evaluates a subquery for each row of its first input.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy.model.plan.expressions import Column, Expression, SortKey
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    Sort,
    children,
)
from cratepy.model.plan.unique_keys import UniqueKeyProver
from cratepy.model.plan.walk import (
    column_ids,
    count_nodes,
    item_reference,
    map_keys,
    output_ids,
    substitute,
    with_items,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.join_keys import find_equi_join_keys
from cratepy.sql.plan.lookups.tracing import TRACED_NODES_MAX, Path

#: For each kind of join, the input of which it returns every row, or the inputs of which it may drop some.
_KEPT_SIDE: Final = {"left": 0, ASOF: 0, "right": 1}
_FILTERED_SIDES: Final[dict[str, tuple[int, ...]]] = {"inner": (0, 1), "semi": (0,), "anti": (0,)}


class PageInput(NamedTuple):
    """An operator below a LIMIT, whose first rows by ``order`` give the first rows of that LIMIT."""

    path: Path
    rows: Relation
    order: tuple[SortKey, ...]
    #: Whether one of its rows may give no result, and whether it may give several.
    may_drop: bool = False
    may_repeat: bool = False
    #: True if a join or a subquery lies between it and the LIMIT. Only then does an earlier limit save work.
    is_joined: bool = False
    #: The keys of the highest GROUP BY above, if any. Its groups stay whole only if these tell all rows apart.
    group_keys: tuple[Expression, ...] = ()

    def sort_rows(self, unused_ids: Iterator[int]) -> Relation:
        """Return the rows in their order. A key such as ``lower(name)`` becomes a further column."""
        computed, keys = [], []
        for key in self.order:
            if isinstance(key.expression, Column):
                keys.append(key)
            else:
                computed.append(item := Item(next(unused_ids), "key", key.expression))
                keys.append(replace(key, expression=item_reference(item)))
        return Sort(with_items(self.rows, computed), tuple(keys)) if keys else self.rows


def list_page_inputs(limit: Limit, estimates: Estimates) -> Iterator[PageInput]:
    """Yield the inputs of joins and subqueries to which a LIMIT can be applied, from the top down."""
    top = limit.child
    if isinstance(top, Sort) and not all(isinstance(key.expression, Column) for key in top.keys):
        return  # No projection would remove the column that is added for such a key.
    found: PageInput | None
    if isinstance(top, Sort):
        found = PageInput(path=(0, 0), rows=top.child, order=top.keys)
    else:
        found = PageInput(path=(0,), rows=top, order=())
    while found is not None:
        if found.is_joined and (not found.group_keys or _is_unique(found.rows, found.group_keys, estimates)):
            yield found
        found = _step_down(found, estimates)


def _step_down(above: PageInput, estimates: Estimates) -> PageInput | None:
    """Return the input of an operator that decides the order of its rows, if there is one."""
    indexes: tuple[int, ...] = (0,)
    match step := above.rows:
        case Project(items=items) | Aggregation(keys=items) if items:
            # Express the sort keys and the group keys in the columns of the operator's input.
            values = {item.id: item.expression for item in items}
            above = above._replace(
                order=map_keys(above.order, lambda key: substitute(key, values)),
                group_keys=tuple(
                    values.get(key.id, key) if isinstance(key, Column) else key for key in above.group_keys
                ),
            )
            if isinstance(step, Aggregation):
                above = above._replace(group_keys=above.group_keys or tuple(values.values()), may_repeat=True)
        case Filter():
            above = above._replace(may_drop=True)
        case Apply():
            above = above._replace(is_joined=True)
        case Join(kind=kind) if kind in _KEPT_SIDE:
            indexes, other = (_KEPT_SIDE[kind],), 1 - _KEPT_SIDE[kind]
            # A kept row gives several results unless the join's keys are unique on the other side.
            equated = [pair[other] for pair in find_equi_join_keys(step)]
            may_repeat = above.may_repeat or not _is_unique(children(step)[other], equated, estimates)
            above = above._replace(is_joined=True, may_repeat=may_repeat)
        case Join(kind=kind) if kind in _FILTERED_SIDES:
            indexes, above = _FILTERED_SIDES[kind], above._replace(is_joined=True, may_drop=True, may_repeat=True)
        case _:
            return None
    for index in indexes:
        child = children(step)[index]
        if (order := _find_deciding_keys(above.order, child, estimates)) is not None:
            return above._replace(path=(*above.path, index), rows=child, order=order)
    return None


def _find_deciding_keys(order: tuple[SortKey, ...], rows: Relation, estimates: Estimates) -> tuple[SortKey, ...] | None:
    """Return the leading keys that need only ``rows``, or None if the other keys could reorder those rows.

    ``ORDER BY orders.id, lines.place`` is decided by the orders, because no two of them have the same id.
    """
    ids = output_ids(rows)

    def is_computable(key: SortKey) -> bool:
        is_small = count_nodes(key.expression, up_to=TRACED_NODES_MAX) < TRACED_NODES_MAX
        # The key must read at least one column, and only columns of ``rows``.
        return is_small and frozenset() < column_ids(key.expression) <= ids and not may_fail(key.expression)

    leading = tuple(takewhile(is_computable, order))
    return leading if leading == order or _is_unique(rows, [key.expression for key in leading], estimates) else None


def _is_unique(rows: Relation, keys: Iterable[Expression], estimates: Estimates) -> bool:
    """Return True if those keys that are plain columns of the rows tell them apart. ``id / 10`` would not."""
    prover = UniqueKeyProver(lambda leaf, ids: isinstance(leaf, Scan) and estimates.has_key(leaf, ids), lambda _: set())
    key_ids = {key.id for key in keys if isinstance(key, Column)}
    return prover.is_unique(rows, key_ids & output_ids(rows))

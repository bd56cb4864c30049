"""Defines the join that searches an index of its right side. It exists only inside the engine, and is never sent.

``rewrite.searched_joins`` splits a join's condition into the fields of a :class:`Search`, and :mod:`.join_index`
answers that. In ``a JOIN b ON b.k = a.k AND b.t <= a.t AND a.n > 0 AND a.x + b.x > 0``, the four terms are a key, a
bound, the guard and the residual.

A *key* is an equality, which a hash join compares. A *bound* is an inequality, which a binary search in the sorted
right rows finds. The *guard* reads only the left row, and the *residual* is tested for each pair.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from cratepy.model.plan.expressions import TRUE, Expression, SortKey
from cratepy.model.plan.relations import ASOF, Item, Join, Relation
from cratepy.model.plan.walk import conjunction
from cratepy.plan_analysis.join_bounds import Bound
from cratepy.plan_analysis.place_tests import JoinedPlaces


class Search(msgspec.Struct, frozen=True, kw_only=True):
    """Says which of the right rows with equal keys a left row gets.

    Without a limit or aggregates, it gets *candidates*, which include all its matches and have to be tested. With the
    limit 1 it gets the first match, and with a larger one candidates that include that many first matches.
    """

    bounds: tuple[Bound, ...] = ()
    #: A test of two points or shapes. With one, there are no bounds and no order.
    places: JoinedPlaces | None = None
    #: The left rows for which this is not true have no match.
    guard: Expression = TRUE
    #: What a match has to satisfy besides the bounds.
    residual: Expression = TRUE
    #: The terms as they are written. They decide if a bound cannot be computed, as when ``ends + 1`` overflows.
    written: Expression = TRUE
    #: The left and the right value of ``residual``, if that only says that they differ, and neither is NULL.
    unequal: tuple[Expression, ...] = ()
    order: tuple[SortKey, ...] = ()
    limit: int | None = None
    #: If there are any, each left row is returned once, with these aggregates of its matches. The right side has a
    #: placeholder column with the id of each.
    aggregates: tuple[Item, ...] = ()
    #: The argument of each aggregate for the row of NULLs, such as 0 for ``coalesce(x, 0)``.
    unmatched_values: tuple[Expression, ...] = ()
    #: True if a left row without a match is paired with a row of NULLs. With the limit 1, it always is.
    keeps_unmatched: bool = False


class SortedJoin(Join, frozen=True, tag="sorted", kw_only=True):
    """A join whose condition has only the equalities of its keys, between plain columns and with the left one first.

    Its kind is ASOF, a left join with at most one partner for each row, if it returns each left row once. The keys of
    the right side cannot be read above it.
    """

    search: Search


def build_sorted_join(left: Relation, right: Relation, keys: Sequence[Expression], search: Search) -> SortedJoin:
    """Return the join of two sides by equalities and a search."""
    kind = ASOF if search.limit == 1 or search.aggregates else "left"
    # The hash table has to be built from the right side, with one row for each key. The made-up estimates (2, 1) ensure
    # that, since the smaller side is chosen. `follows_key` says that a left row finds at most one of those rows.
    return SortedJoin(kind, left, right, conjunction(keys), likely_rows=(2, 1), follows_key=True, search=search)

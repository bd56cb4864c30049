"""Chooses the joins with inequalities that search a sorted side instead of testing all pairs, and chooses that side.

The plan that nodes exchange has ordinary joins, so each node decides by the rows that it really has. The rules are in
docs/architecture/queries.md#joins-on-ranges. Start at ``rewrite_range_joins``.

In ``a JOIN b ON b.t BETWEEN a.first AND a.last``, the rows of ``b`` are sorted by ``t``, which is their *index*. The
two inequalities are *bounds*, and each row of ``a`` finds its matches by a binary search for them. The index is always
that of the right side, so a join may be mirrored first. :mod:`.searched_joins` builds the operators.

An inner join indexes its smaller side. An outer, semi or anti join streams the side whose rows it keeps. If the other
side is too large, or for a full join, the pairs are found for the distinct values of one side and joined back to it.
That side is read twice, so it must have no limit and no volatile call.

``a.n < b.n AND a.t < 100 / b.n`` must not fail for a row with ``b.n = 0`` that has no partner. The index therefore does
without a bound that fails, and the written condition raises the error if a pair reaches it.

``JoinTerms`` divides a condition into the *keys* (equalities), the bounds, a test of points or shapes (``places``), and
the *residual*, which has to be tested for each pair. A search finds *candidates*. An inner join can filter those
afterwards, but other uses need a search that applies the residual itself (``can_find_matches``). A join that
``follows_key`` is on a unique key, so it has few pairs and is never searched.

The operator above a join may need less than all pairs: only aggregates, or the first matches of each row. Each
``_search_…`` method tries one such case, and returns None if it does not apply. ``find_join_below`` returns the join
under an operator, with the ``values`` of the columns that are computed in between.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cratepy.execution.engine.rewrite.join_sizes import JoinSizes
from cratepy.execution.engine.rewrite.range_aggregates import (
    aggregate_by_search,
    is_searched_order,
    is_sortable,
    merge_distinct_count,
)
from cratepy.execution.engine.rewrite.searched_joins import SearchedJoin
from cratepy.execution.engine.rewrite.volatile_conditions import block_pushdown
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.plan.expressions import TRUE, Call, Expression, SortKey, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Filter,
    Item,
    Join,
    Project,
    RecursiveQuery,
    Relation,
    SetOperation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    item_reference,
    map_expressions,
    map_keys,
    not_distinct_from,
    operators,
    output_ids,
    reference,
    substitute,
    unused_ids,
    with_items,
    with_output,
)
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path, pays
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.dependent_join import sign_items
from cratepy.plan_analysis.join_bounds import JoinTerms, bound_unequal, classify_terms
from cratepy.plan_analysis.join_readers import JoinBelow, find_first_rows, find_join_below, split_by_distance
from cratepy.plan_analysis.place_tests import find_nearest_places
from cratepy.plan_analysis.repeatability import depends_on_row_order, is_repeatable_relation
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import BOOLEAN

#: No index has this many rows, so a larger limit is as good as none.
_LIMIT_MAX: Final = 2**31


def rewrite_range_joins(relation: Relation, sizes: JoinSizes, context: StatementContext) -> Relation:
    """Return an equivalent tree whose large joins on ranges are searches. The tree must have no subqueries."""
    if not any(isinstance(node, Join) and not node.follows_key for node in operators(relation)):
        return relation
    return _Rewriter(sizes, context, unused_ids(relation)).rewrite(relation)


class _Rewriter:
    def __init__(self, sizes: JoinSizes, context: StatementContext, ids: Iterator[int]) -> None:
        self._sizes, self._context, self._ids = sizes, context, ids

    def rewrite(self, relation: Relation) -> Relation:
        """Rewrite a tree from the top, so that the operator that reads a join can say which pairs it needs."""
        found = None
        match relation:
            case RecursiveQuery():
                return relation  # An index is filled once, but the step of a recursive query runs many times.
            case Aggregation():
                found = self._search_aggregates(merge_distinct_count(relation))
            case Filter():
                found = self._search_first_rows(relation) or self._search_filtered(relation)
            case Join():
                found = self._search_pairs(relation)
        if found is not None:
            note_path(AccessPath.RANGE_JOINS, self._context)
            relation = found
        return with_children(relation, [self.rewrite(child) for child in children(relation)])

    def _search_aggregates(self, aggregation: Aggregation) -> Relation | None:
        """Let the search aggregate the pairs of the join below, or return None if it cannot."""
        if (below := find_join_below(aggregation.child)) is None:
            return None
        # A join that only tests `a.id <> b.id` gets the bound that neither is NULL, so that it can be searched too.
        join = bound_unequal(below.join)
        if not self._pays(join):
            return None
        # The same aggregation, written in terms of the join's own columns.
        direct = map_expressions(aggregation, lambda value: substitute(value, below.values))
        assert isinstance(direct, Aggregation)
        for searched in self._list_searches(join):
            if searched.can_find_matches and (found := aggregate_by_search(direct, searched, self._ids)):
                return found
        return None

    def _search_first_rows(self, relation: Filter) -> Relation | None:
        """Give a window only the first matches of each left row, among which are the first rows of each partition.

        For ``row_number() OVER (PARTITION BY a.id ORDER BY b.t) <= 3``, three matches of each row of ``a`` are enough.
        The window and the filter remain, and choose among those.
        """
        first = find_first_rows(relation)
        if first is None:
            return None
        below = find_join_below(first.numbered.child)
        if below is None or below.join.follows_key:
            return None
        count, offset = (evaluate_expression(value, NO_COLUMNS, self._context) for value in (first.limit, first.offset))
        if count is None or offset is None or count + offset > _LIMIT_MAX:
            return None
        partition = column_ids(*(substitute(key, below.values) for key in first.window.partition_by))
        keys = map_keys(first.window.order_by, lambda key: substitute(key, below.values))
        for join in self._list_directions(below.join):
            left, limit = output_ids(join.left), max(1, count + offset)
            # A key of the left side is the same for all matches of one row.
            order = tuple(key for key in keys if not column_ids(key.expression) <= left)
            if not partition <= left:
                continue
            pairs = (
                self._search_in_order(bound_unequal(join), order, limit)
                or self._search_by_distance(join, order, limit)
                or self._search_nearest_points(join, order, limit)
            )
            if pairs:
                rows = _project(pairs, below, first.numbered.child)
                return replace(relation, child=replace(first.numbered, child=rows))
        return None

    def _search_in_order(
        self, join: Join, order: tuple[SortKey, ...], limit: int, *, is_part: bool = False
    ) -> Relation | None:
        """Find the first ``limit`` matches of each left row in an order.

        The index must lead to them quickly. ``is_part`` waives that test for the parts of ``_search_by_distance``.
        """
        searched = SearchedJoin(join, self._ids)
        if (order and searched.terms.places) or not all(is_sortable(key.expression, searched) for key in order):
            return None
        is_quick = is_part or not order or is_searched_order(order[0].expression, searched)
        is_chosen = is_quick and self._can_index(searched) and searched.can_find_matches and self._pays(join)
        return searched.build_pairs(order, limit) if is_chosen else None

    def _search_by_distance(self, join: Join, order: tuple[SortKey, ...], limit: int) -> Relation | None:
        """Find the first matches in the order of ``abs(a.t - b.t)``, as a union of several searches.

        One finds the nearest earlier rows, one the nearest later rows, and one the pairs with a NULL.
        """
        parts = split_by_distance(order, output_ids(join.left))
        if not parts or join.kind != "inner" or not _can_read_twice(join):
            return None
        branches = []
        for term, keys in parts:
            part = replace(join, condition=conjunction([term, *conjuncts(join.condition)]))
            if (pairs := self._search_in_order(part, keys, limit, is_part=True)) is None:
                return None
            branches.append(pairs)
        return SetOperation(kind="union_all", children=tuple(branches), columns=output_columns(join))

    def _search_nearest_points(self, join: Join, order: tuple[SortKey, ...], limit: int) -> Relation | None:
        """Find the nearest points to each left point.

        This is not done if the condition has a radius, or several bounds, which leave few pairs anyway.
        """
        left = output_ids(join.left)
        nearest, terms = find_nearest_places(order, left, limit), classify_terms(join.condition, left)
        if nearest is None or terms.places or len(terms.bounds) > 1:
            return None
        searched = SearchedJoin(join, self._ids, nearest)
        is_chosen = self._can_index(searched) and searched.can_find_matches and self._pays(join, searched.terms)
        return searched.build_pairs() if is_chosen else None

    def _search_filtered(self, relation: Filter) -> Relation | None:
        """Search by the conditions above a product, which is how a correlated subquery arrives."""
        child = relation.child
        if isinstance(child, Join) and child.kind == "anti" and may_fail(relation.predicate):
            # The engine would push the filter below the join, where it could fail for a row that the join drops.
            rows = self._search_pairs(child)
            return rows and Filter(block_pushdown(rows), relation.predicate)
        while isinstance(child, Filter | Project):
            child = child.child
        # Only filters and projections may lie above the join. `find_join_below` also skips sorts, whose order would be
        # lost.
        if not isinstance(child, Join) or (below := find_join_below(relation)) is None:
            return None
        rows = self._search_pairs(below.join)
        return rows and _project(rows, below, relation)

    def _search_pairs(self, join: Join) -> Relation | None:
        """Return a search for all rows of the join, or None if that is impossible or does not pay."""
        if join.kind in ("semi", "anti"):
            join = self._bound_existence(join)
        if not self._pays(join):
            return None
        rows = self._search_directly(join)
        for direction in self._list_directions(join):
            rows = rows or self._join_back(direction)
        if rows is None:
            note_path(AccessPath.RANGE_JOINS, self._context, "no side can be indexed in memory")
        return rows and with_output(rows, output_columns(join))

    def _bound_existence(self, join: Join) -> Join:
        """Give a bound to a semi or anti join on ``<>``, as in ``EXISTS (… WHERE b.k = a.k AND b.id <> a.id)``.

        A search stops at the first match, whereas the engine tests all pairs. Return the join itself if that gains
        nothing.
        """
        if (bounded := bound_unequal(join, allows_several=True)) is join:
            return join
        terms = classify_terms(join.condition, output_ids(join.left))
        # With a single such test, a search is worth it only if some key has many rows.
        if len(terms.residual) == 1 and not self._sizes.has_frequent_key(join, terms.keys):
            return join
        searched = SearchedJoin(bounded, self._ids)
        return bounded if self._can_index(searched) and searched.can_find_matches else join

    def _search_directly(self, join: Join) -> Relation | None:
        """Return the join's rows from one search, in the first direction that is possible, or None."""
        for searched in self._list_searches(join):
            if searched.join.kind == "inner" or searched.can_find_matches:
                return searched.build_pairs()
        return None

    def _join_back(self, join: Join) -> Relation | None:
        """Find the pairs for the distinct left values, and join the left rows with those by equality.

        That lets either side be indexed whatever the kind of the join, but it reads the left side twice.
        """
        assert join.condition is not None
        if is_volatile(join.condition) or not _can_read_twice(join.left):
            return None
        read = [column for column in output_columns(join.left) if column.id in column_ids(join.condition)]
        # Values such as -0.0 and 0.0 are equal, but a condition may tell them apart. These extra columns keep them
        # distinct.
        signs = sign_items(read, self._ids)
        left = with_items(join.left, signs)
        values = [*map(reference, read), *map(item_reference, signs)]
        keys = {value.id: Item(next(self._ids), value.name, value) for value in values}
        renamed = {number: item_reference(key) for number, key in keys.items()}
        distinct: Relation = Aggregation(left, tuple(keys.values()), ())
        equalities: list[Expression] = [not_distinct_from(value, renamed[value.id]) for value in values]
        if join.kind == "full":
            # A right row without a match gets NULL for the left values, and must not meet the left rows whose values
            # are NULL. So both sides get a column of TRUE, which is NULL in just those right rows.
            markers = [Item(next(self._ids), "", TRUE) for _ in range(2)]
            left, distinct = with_items(left, markers[:1]), with_items(distinct, markers[1:])
            equalities.append(Call("op_=", tuple(map(item_reference, markers)), BOOLEAN))
        kind = "right" if join.kind == "full" else "inner"
        condition = substitute(join.condition, renamed)
        pairs = self._search_directly(Join(kind, distinct, join.right, condition, join.likely_rows))
        # The pairs may be many. The made-up sizes (1, 2) make the engine build its hash table from the left rows.
        return pairs and Join(join.kind, left, pairs, conjunction(equalities), likely_rows=(1, 2))

    def _pays(self, join: Join, terms: JoinTerms | None = None) -> bool:
        """Return True if the join has bounds and enough pairs for a search, and the session allows one."""
        # `asof_joins` has chosen already how an ASOF join runs.
        if join.follows_key or join.kind == ASOF:
            return False
        terms = terms or classify_terms(join.condition, output_ids(join.left))
        if not (terms.bounds or terms.places) or not may_try(AccessPath.RANGE_JOINS, self._context):
            return False
        if not pays(self._context, self._sizes.has_many_pairs(join, terms.keys, terms.places)):
            note_path(AccessPath.RANGE_JOINS, self._context, "the rows have few pairs")
            return False
        return True

    def _list_searches(self, join: Join) -> Iterator[SearchedJoin]:
        """Yield a search for each side of the join that can be indexed, the one with the smaller index first."""
        for direction in reversed(self._list_directions(join)):
            searched = SearchedJoin(direction, self._ids)
            if direction.kind != "full" and self._can_index(searched):
                yield searched

    def _can_index(self, searched: SearchedJoin) -> bool:
        return searched.is_possible and self._sizes.can_index_right(searched.join, searched.terms)

    def _list_directions(self, join: Join) -> list[Join]:
        """Return the ways to write the join, the one with the smaller left side first.

        An inner or full join can be mirrored. A left, semi or anti join cannot, and a right join becomes a left one.
        """
        if join.kind in ("left", "semi", "anti"):
            return [join]
        kind = {"right": "left", "cross": "inner"}.get(join.kind, join.kind)
        rows = join.likely_rows and (join.likely_rows[1], join.likely_rows[0])
        mirrored = Join(kind, join.right, join.left, join.condition, rows)
        directions = [mirrored] if join.kind == "right" else [mirrored, replace(join, kind=kind)]
        return sorted(directions, key=self._sizes.estimate_sides)


def _can_read_twice(relation: Relation) -> bool:
    return is_repeatable_relation(relation) and not depends_on_row_order(relation)


def _project(pairs: Relation, below: JoinBelow, original: Relation) -> Relation:
    """Compute the columns of ``original`` from the pairs of the join below it."""
    columns = output_columns(original)
    return Project(pairs, tuple(Item(c.id, c.name, below.values.get(c.id, reference(c))) for c in columns))

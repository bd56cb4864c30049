"""Builds the operators that answer a join by a search in its right side: for its pairs, or for their aggregates.

:mod:`.range_joins` decides which joins to search. This module sorts the terms of their conditions::

    a JOIN b ON b.k = a.k        a key, which the engine's hash join compares
            AND b.t <= a.t       a bound, which a binary search in the sorted right rows finds
            AND a.n > 0          a left filter, which becomes the guard of the search
            AND a.x + b.x > 0    the residual, which is tested for each pair

The bounds give *candidates*, and those that pass the residual are *matches*. A plain inner join leaves that test to a
filter above the search. Any other has to know its matches within the search, to count them or to see that none exist.

The *engine* is DataFusion, and the *search* is our own code that it calls (``search.join_index``). ``classify_terms``
returns these lists, and also:

* ``right_filters``, the terms that read only the right side.
* ``pair_tests``, the original terms behind the bounds and the residual.
* ``places``, a test of two points or shapes such as ``within(a.p, b.area)``, which is searched instead of bounds.

A bound is *open* for a row if it holds whatever the partner is, as ``a.t < b.ends OR b.ends IS NULL`` does for a NULL.
A *run* is a range of the sorted right rows. An ``Item`` is a computed column: an id, a name and an expression.

Much of the code keeps an expression that *may fail*, such as ``100 / n``, from being computed for rows that the written
condition would have excluded first.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa
from msgspec.structs import replace

from cratepy.execution.engine.search.sorted_join import Search, SortedJoin, build_sorted_join
from cratepy.functions.scalar.comparison_keys import comparison_key
from cratepy.model.plan.expressions import (
    BIND,
    FALSE,
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Column,
    Expression,
    Literal,
    SortKey,
    case_when,
)
from cratepy.model.plan.relations import Filter, Item, Join, Project, Relation, output_columns
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    conjunction,
    identity_items,
    item_reference,
    map_child_expressions,
    map_keys,
    output_ids,
    replace_subexpressions,
    substitute,
    with_items,
    with_output,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.implied_comparisons import INEQUALITIES, is_mixed, to_sort_value
from cratepy.plan_analysis.join_bounds import Bound, classify_terms, is_searchable
from cratepy.plan_analysis.place_tests import JoinedPlaces
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, BOOLEAN, DataType

#: The functions that a search computes about as fast as the engine does, or that the engine has no faster way for.
_TESTED_IN_SEARCH: Final = frozenset(
    {
        *INEQUALITIES,
        *("op_=", "op_<>", "op_is_distinct_from", "op_is_not_distinct_from", "op_isnull", "op_is_true", "op_is_false"),
        *("op_and", "op_or", "op_not", "coalesce", "nullif", "least", "greatest"),
        *("op_+", "op_-", "op_*", "op_/", "op_%", "op_negate", "abs", "extract_epoch"),
    }
)


def can_collect(data_type: DataType) -> bool:
    """Return True if an index can hold values of the type."""
    kind = arrow_type(data_type)
    kind = kind.value_type if pa.types.is_list(kind) else kind
    return not (pa.types.is_nested(kind) or pa.types.is_null(kind))


def is_known(value: Expression) -> Expression:
    """Return the condition ``value IS NOT NULL``."""
    return Call("op_not", (Call("op_isnull", (value,), BOOLEAN),), BOOLEAN)


class SearchedJoin:
    """An inner, left, semi or anti join, of which one of the ``build`` methods makes a search."""

    def __init__(self, join: Join, ids: Iterator[int], nearest: JoinedPlaces | None = None) -> None:
        """``ids`` yields unused column ids. ``nearest`` is set if each left row needs only its nearest right points."""
        self.join, self._ids = join, ids
        self._left_ids = output_ids(join.left)
        self.terms = classify_terms(join.condition, self._left_ids)
        if nearest is not None:
            # The search then goes by distance alone, so every other test of a pair becomes part of the residual.
            self.terms.places, self.terms.bounds, self.terms.residual = nearest, [], self.terms.pair_tests
        #: The columns that the engine has to add to each side before the search.
        self._left_items: list[Item] = []
        self._right_items: list[Item] = []

    @property
    def is_possible(self) -> bool:
        """True if there is something to search by, the right rows can be indexed, and the keys are plain.

        Each left row has to find at most one group of right rows. The two sides of a key must therefore have the same
        Arrow type, and be neither arrays nor volatile.
        """
        keys = [key.arguments for key in self.terms.keys]
        return (
            bool(self.terms.bounds or self.terms.places)
            and all(can_collect(column.type) for column in output_columns(self.join.right))
            and all(arrow_type(a.type) == arrow_type(b.type) and a.type.element is None for a, b in keys)
            and not any(map(is_volatile, self.terms.keys))
        )

    @property
    def can_find_matches(self) -> bool:
        """True if the search itself can tell the matches among the candidates. Only an inner join can do without."""
        return all(not is_volatile(term) and self._is_fast(term) for term in self.terms.residual)

    def build_pairs(self, order: tuple[SortKey, ...] = (), limit: int | None = None) -> Relation:
        """Return the rows of the join. With a limit, a left row may lack all but that many of its first matches.

        ``order`` says which matches are the first. Three cases need different filters above the search:

        * With the limit 1, the search returns each left row once, with its first match or else with a row of NULLs.
        * Otherwise, a left join gets candidates that have to be tested, and a row of NULLs where there is no match.
        * Otherwise, an inner join gets only candidates.
        """
        kind = self.join.kind
        # A semi or an anti join only asks whether there is a match.
        limit = 1 if kind in ("semi", "anti") else limit
        is_unmatched: Expression = FALSE
        # Two kinds of join have to recognize the row of NULLs: a left join that filters candidates, to keep that row,
        # and any other join with the limit 1, to filter by it. They add a right column of TRUE, which is NULL only
        # there.
        if (kind == "left") != (limit == 1):
            is_unmatched = Call("op_isnull", (self._add_column(self._right_items, TRUE),), BOOLEAN)
        order = map_keys(order, lambda key: self._precompute(to_sort_value(key)))
        rows: Relation = self._build_search(Search(order=order, limit=limit))
        # The filter above the search tests the residual. It has to test the bounds again if candidates may lie outside
        # of them, as they do if the rows are sorted by `order`. It also does so if the residual can fail: without the
        # bounds before it, the engine would move such a test below the search, where it would see rows that have no
        # partner.
        repeats_bounds = order or not self._has_exact_runs() or any(map(may_fail, self.terms.residual))
        if self._has_shapes and limit is None:
            # The search has compared the shapes already, which is costly. That is repeated only to guard a test that
            # can fail and reads one side, since only such a test could be moved below the search.
            repeats_bounds = any(may_fail(term) and not is_mixed(term, self._left_ids) for term in self.terms.residual)
        tests = _safe_first(self.terms.pair_tests if repeats_bounds else self.terms.residual)
        if limit == 1:
            if kind == "anti":
                rows = Filter(rows, is_unmatched)
            elif kind != "left":
                rows = Filter(rows, Call("op_not", (is_unmatched,), BOOLEAN))
        elif tests and kind == "left":
            rows = Filter(rows, Case((Branch(is_unmatched, TRUE),), _short_circuit(tests), BOOLEAN))
        elif tests:
            rows = Filter(rows, conjunction(tests))
        return with_output(rows, output_columns(self.join))

    def build_aggregates(self, aggregates: Sequence[Item]) -> Relation:
        """Return each left row of the join once, with the aggregates of its pairs."""
        # An additional count(*) finds the left rows without any pair, which the join would not have returned.
        pairs = Item(next(self._ids), "", Aggregate("count", (), BIGINT))
        items = [
            replace(item, expression=map_child_expressions(item.expression, self._precompute)) for item in aggregates
        ]
        # A left join pairs an unmatched row with NULLs, for which an argument such as coalesce(x, 0) has a value.
        nulls = {column.id: Literal(None, column.type) for column in output_columns(self.join.right)}
        # An aggregate has one argument, except for count(*), for which TRUE stands in.
        arguments = (next(iter(child_expressions(item.expression)), TRUE) for item in (*aggregates, pairs))
        unmatched = tuple(substitute(argument, nulls) for argument in arguments)
        rows = self._build_search(
            Search(aggregates=(*items, pairs), unmatched_values=unmatched, unequal=self._prepare_unequal())
        )
        shown = (Item(item.id, item.name, item_reference(item)) for item in items)
        has_pairs = Call("op_>", (item_reference(pairs), Literal(0, BIGINT)), BOOLEAN)
        return Project(Filter(rows, has_pairs), (*identity_items(output_columns(self.join.left)), *shown))

    @property
    def _has_shapes(self) -> bool:
        return self.terms.places is not None and self.terms.places.has_shapes

    def _has_exact_runs(self) -> bool:
        """Return True if every candidate is within the bounds, whatever the rows are."""
        # Places are found by the rectangles around them, which only approximate the test.
        if self.terms.places is not None:
            return False
        bounds = self.terms.bounds
        first, *others = bounds
        values = [value for b in bounds for value in (*b.left, *b.right, b.left_open, b.right_open)]
        # The rows have only one order. It is exact for several bounds only if they all compare the same right value, as
        # in `b.t >= a.x AND b.t < a.y`, and none is open.
        are_plain = all(b.right == first.right[:1] and b.left_open == b.right_open == FALSE for b in bounds)
        # The search ignores a bound whose values fail, so they must also be safe to compute.
        return (are_plain or not others) and all(map(self._can_precompute, values))

    def _prepare_unequal(self) -> tuple[Expression, ...]:
        """Return the operands of a residual such as ``a.id <> b.id``, and leave out the rows where they are NULL.

        The search can then cut the equal rows out of a run, instead of testing each pair. For any other residual, the
        result is empty.
        """
        match self.terms.residual:
            case [Call("op_<>", values)] if all(self._can_precompute(v) and is_searchable(v.type) for v in values):
                left, right = values if column_ids(values[0]) <= self._left_ids else values[::-1]
                if arrow_type(left.type) == arrow_type(right.type):
                    self.terms.left_filters.append(is_known(left))
                    self.terms.right_filters.append(is_known(right))
                    return self._precompute(left), self._precompute(right)
        return ()

    def _build_search(self, wanted: Search) -> SortedJoin:
        """Return the join for a search that says what is wanted, but still lacks the join's condition."""
        join, terms = self.join, self.terms
        # Only a plain inner join can leave the residual to a filter above the search.
        finds_matches = join.kind != "inner" or wanted.limit is not None or bool(wanted.aggregates)
        finds_matches |= bool(terms.places and terms.places.nearest)
        # The search falls back on the written terms if a bound fails. A volatile term such as random() < 0.5 is left
        # out of them, because it must not be evaluated twice for a pair.
        repeatable = [test for test in terms.pair_tests if not is_volatile(test)]
        search = replace(
            wanted,
            bounds=tuple(map(self._prepare_bound, terms.bounds)),
            places=terms.places,
            guard=self._precompute(conjunction(terms.left_filters)),
            residual=self._precompute(_short_circuit(_safe_first(terms.residual))) if finds_matches else TRUE,
            written=_short_circuit(_safe_first(repeatable)) if finds_matches or self._has_shapes else TRUE,
            keeps_unmatched=join.kind == "left",
        )
        # Both sides of each key become columns, as SortedJoin requires.
        keys = []
        for key in terms.keys:
            of_left, of_right = map(comparison_key, (self._guard(key.arguments[0]), key.arguments[1]))
            columns = self._add_column(self._left_items, of_left), self._add_column(self._right_items, of_right)
            keys.append(Call(key.function, columns, BOOLEAN))
        right = Filter(join.right, conjunction(terms.right_filters)) if terms.right_filters else join.right
        # Columns of NULLs give the join an output for each aggregate. The search supplies their values.
        placeholders = [replace(item, expression=Literal(None, item.expression.type)) for item in wanted.aggregates]
        right = with_items(right, [*self._right_items, *placeholders])
        return build_sorted_join(with_items(join.left, self._left_items), right, keys, search)

    def _prepare_bound(self, bound: Bound) -> Bound:
        """Return a bound whose values are guarded against errors, and are columns where the engine can compute them."""
        left = [self._guard(_unless_open(value, bound.left_open)) for value in bound.left]
        right = [_unless_open(value, bound.right_open) for value in bound.right]
        return Bound(
            bound.functions,
            tuple(map(self._precompute, left)),
            tuple(map(self._precompute, right)),
            self._precompute(bound.left_open),
            self._precompute(bound.right_open),
        )

    def _guard(self, value: Expression) -> Expression:
        """Keep a value of the left side from failing for the rows that the terms about that side exclude."""
        filters = self.terms.left_filters
        return case_when(conjunction(filters), value) if filters and may_fail(value) else value

    def _precompute(self, expression: Expression) -> Expression:
        """Let the engine compute the parts of an expression that read one side and cannot fail, as its columns."""

        def to_column(node: Expression) -> Expression | None:
            """Return the replacement for a node, or None to look at its children."""
            ids = column_ids(node)
            if not ids or isinstance(node, Column):
                return node
            if not self._can_precompute(node):
                # BIND computes operands once for use in its body, so it is kept whole.
                return node if isinstance(node, Call) and node.function == BIND else None
            items = self._left_items if ids <= self._left_ids else self._right_items
            known = next((item for item in items if item.expression == node), None)
            return self._add_column(items, node) if known is None else item_reference(known)

        return replace_subexpressions(expression, to_column)

    def _can_precompute(self, value: Expression) -> bool:
        """Return True if a value reads at most one side, cannot fail, and has a type that the index can hold."""
        # A constant that has not been folded may fail too, as "1 / $1" does.
        can_fail = may_fail(value, lambda constant: bool(child_expressions(constant)))
        return not (can_fail or is_mixed(value, self._left_ids)) and can_collect(value.type)

    def _is_fast(self, test: Expression) -> bool:
        """Return True if testing pairs inside the search is about as fast as in the engine.

        That holds if each part is a constant, a column that the engine computes, or one of ``_TESTED_IN_SEARCH``.
        """
        if not column_ids(test) or self._can_precompute(test):
            return True
        is_supported = not isinstance(test, Call) or test.function in _TESTED_IN_SEARCH
        return is_supported and all(map(self._is_fast, child_expressions(test)))

    def _add_column(self, items: list[Item], value: Expression) -> Column:
        """Append a computed column to one side's items, and return a reference to it."""
        items.append(Item(next(self._ids), "", value))
        return item_reference(items[-1])


def _unless_open(value: Expression, is_open: Expression) -> Expression:
    """Keep a value from failing for the rows whose bound is open, as in ``n = 0 OR t < 100 / n``."""
    if is_open == FALSE or may_fail(is_open) or not may_fail(value):
        return value
    return Case((Branch(is_open, Literal(None, value.type)),), value, value.type)


def _safe_first(tests: Sequence[Expression]) -> list[Expression]:
    """Order the tests of a pair. As in any join, those that can fail come last."""
    return sorted(tests, key=may_fail)


def _short_circuit(tests: Sequence[Expression]) -> Expression:
    """Return a conjunction that stops at the first test which is not true. A plain AND would go on after a NULL."""
    return conjunction([*(Call("op_is_true", (test,), BOOLEAN) for test in tests[:-1]), *tests[-1:]])

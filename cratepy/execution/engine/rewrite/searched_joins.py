"""Builds the operators that answer a join by a search in its right side: for its pairs, or for their aggregates.

:mod:`.range_joins` decides which joins to search. This module sorts the terms of their conditions::

    a JOIN b ON b.k = a.k        a key, which the engine's hash join compares
            AND b.t <= a.t       a bound, which a binary search in the sorted right rows finds
            AND a.n > 0          a left filter, which becomes the guard of the search
            AND a.x + b.x > 0    the residual, which is tested for each pair

The bounds give *candidates*, and those that pass the residual are *matches*. A plain inner join leaves that test to a
filter above the search. Any other has to know its matches within the search, to count them or to see that none exist.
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
        self.join, self._ids = join, ids
        self._left_ids = output_ids(join.left)
        self.terms = classify_terms(join.condition, self._left_ids)
        if nearest is not None:
            self.terms.places, self.terms.bounds, self.terms.residual = nearest, [], self.terms.pair_tests
        #: The columns that the engine has to add to each side before the search.
        self._left_items: list[Item] = []
        self._right_items: list[Item] = []

    @property
    def is_possible(self) -> bool:
        """True if there are bounds, the right rows can be indexed, and no left key can equal two right ones."""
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
        """Return the rows of the join. With a limit, a left row may lack all but that many of its first matches."""
        kind = self.join.kind
        limit = 1 if kind in ("semi", "anti") else limit
        is_unmatched: Expression = FALSE
        # A left join with all its matches has to keep the row of NULLs when it filters. With the limit 1, every left
        # row comes back, so the other kinds filter by it. A column of TRUE tells that row from the real ones.
        if (kind == "left") != (limit == 1):
            is_unmatched = Call("op_isnull", (self._add_column(self._right_items, TRUE),), BOOLEAN)
        order = map_keys(order, lambda key: self._precompute(to_sort_value(key)))
        rows: Relation = self._build_search(Search(order=order, limit=limit))
        # A test that can fail keeps the bounds as its guard, or the engine would move it below the search.
        repeats_bounds = order or not self._has_exact_runs() or any(map(may_fail, self.terms.residual))
        if self._has_shapes and limit is None:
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
        pairs = Item(next(self._ids), "", Aggregate("count", (), BIGINT))
        items = [
            replace(item, expression=map_child_expressions(item.expression, self._precompute)) for item in aggregates
        ]
        # A left join pairs an unmatched row with NULLs, for which an argument such as coalesce(x, 0) has a value.
        nulls = {column.id: Literal(None, column.type) for column in output_columns(self.join.right)}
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
        if self.terms.places is not None:
            return False
        bounds = self.terms.bounds
        first, *others = bounds
        values = [value for b in bounds for value in (*b.left, *b.right, b.left_open, b.right_open)]
        # One order serves several bounds only if they compare the same value, and none is open.
        are_plain = all(b.right == first.right[:1] and b.left_open == b.right_open == FALSE for b in bounds)
        return (are_plain or not others) and all(map(self._can_precompute, values))

    def _prepare_unequal(self) -> tuple[Expression, ...]:
        """Return the operands of a residual such as ``a.id <> b.id``, and leave out the rows where they are NULL."""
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
        finds_matches = join.kind != "inner" or wanted.limit is not None or bool(wanted.aggregates)
        finds_matches |= bool(terms.places and terms.places.nearest)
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
        keys = []
        for key in terms.keys:
            of_left, of_right = map(comparison_key, (self._guard(key.arguments[0]), key.arguments[1]))
            columns = self._add_column(self._left_items, of_left), self._add_column(self._right_items, of_right)
            keys.append(Call(key.function, columns, BOOLEAN))
        right = Filter(join.right, conjunction(terms.right_filters)) if terms.right_filters else join.right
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
            ids = column_ids(node)
            if not ids or isinstance(node, Column):
                return node
            if not self._can_precompute(node):
                return node if isinstance(node, Call) and node.function == BIND else None
            items = self._left_items if ids <= self._left_ids else self._right_items
            known = next((item for item in items if item.expression == node), None)
            return self._add_column(items, node) if known is None else item_reference(known)

        return replace_subexpressions(expression, to_column)

    def _can_precompute(self, value: Expression) -> bool:
        # A constant that has not been folded may fail too, as "1 / $1" does.
        can_fail = may_fail(value, lambda constant: bool(child_expressions(constant)))
        return not (can_fail or is_mixed(value, self._left_ids)) and can_collect(value.type)

    def _is_fast(self, test: Expression) -> bool:
        """Return True if testing pairs inside the search is about as fast as in the engine."""
        if not column_ids(test) or self._can_precompute(test):
            return True
        is_supported = not isinstance(test, Call) or test.function in _TESTED_IN_SEARCH
        return is_supported and all(map(self._is_fast, child_expressions(test)))

    def _add_column(self, items: list[Item], value: Expression) -> Column:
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
    """Return a conjunction that evaluates no test after one that is NULL, which AND would do."""
    return conjunction([*(Call("op_is_true", (test,), BOOLEAN) for test in tests[:-1]), *tests[-1:]])

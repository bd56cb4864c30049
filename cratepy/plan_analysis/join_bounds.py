"""Finds the bounds of a join's condition, which are its inequalities between the two sides.

``v.shop = s.shop AND v.t >= s.starts AND (v.t < s.ends OR s.ends IS NULL) AND v.id <> s.id`` has one key and two
bounds, of which the second is *open* for some rows. Its last term has to be tested for each pair within the bounds.

A *key* is an equality between the sides. A bound is *open* for a row if it holds whatever the partner is, as for a
NULL in ``s.ends``. The engine sorts one side and searches it for the rows within the bounds, instead of testing all
pairs. Start at ``classify_terms``.

A term is *mixed* if it reads both sides. ``orient`` returns a comparison of the sides with the left one first, or None.
``restate`` rewrites a term towards plain comparisons, such as ``NOT a < b`` to ``a >= b``. The result is *exact* if it
is equivalent, and not merely implied. *Places* are points or shapes.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence, Set
from dataclasses import field
from typing import Final

import msgspec

from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.model.plan.expressions import FALSE, Call, Expression, conjuncts, disjuncts
from cratepy.model.plan.relations import Join
from cratepy.model.plan.walk import column_ids, conjunction, count_nodes, disjunction, output_ids
from cratepy.plan_analysis.built_ranges import spell_out_ranges
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.implied_comparisons import INEQUALITIES, is_mixed, orient, restate, to_sort_value
from cratepy.plan_analysis.place_tests import JoinedPlaces, find_joined_places
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BOOLEAN, DataType, TypeKind

#: Each bound takes memory for each indexed row, so further ones are tested on the pairs.
JOIN_BOUNDS_MAX: Final = 6
#: How often a term is restated in the search for its bounds, and the size from which it is not examined.
_RESTATEMENTS_MAX: Final = 4
_TERM_NODES_MAX: Final = 2_000


class Bound(msgspec.Struct, frozen=True):
    """The condition ``left <function> right OR left_open OR right_open``.

    If there are several comparisons, the first with unequal values decides, or else the last.

    For example, ``(a.x, a.y) <= (b.x, b.y)`` has the functions ``("op_<", "op_<=")``, with ``(a.x, a.y)`` on the left.
    """

    functions: tuple[str, ...]
    left: tuple[Expression, ...]
    right: tuple[Expression, ...]
    left_open: Expression = FALSE
    right_open: Expression = FALSE


@dataclass(slots=True, kw_only=True)
class JoinTerms:
    """The terms of a join's condition, by what a search does with them."""

    #: The equalities between the sides, each with its left operand first.
    keys: list[Call] = field(default_factory=list)
    #: The terms that read only one side and cannot fail.
    left_filters: list[Expression] = field(default_factory=list)
    right_filters: list[Expression] = field(default_factory=list)
    #: All other terms, as they are written.
    pair_tests: list[Expression] = field(default_factory=list)
    #: The bounds that ``pair_tests`` imply, and the tests that remain necessary for the pairs within the bounds.
    bounds: list[Bound] = field(default_factory=list)
    residual: list[Expression] = field(default_factory=list)
    #: A test of two points or shapes, which is searched in place of any bounds.
    places: JoinedPlaces | None = None


def classify_terms(condition: Expression | None, left: Set[int]) -> JoinTerms:
    """Classify the terms of a join's condition. ``left`` has the ids of the left side's columns."""
    terms = JoinTerms()
    # A test of a range becomes comparisons with its ends. That repeats operands, so volatile terms stay whole.
    parts = ([term] if is_volatile(term) else spell_out_ranges(term) for term in conjuncts(condition))
    for term in itertools.chain.from_iterable(parts):
        if (key := orient(term, left)) is not None and key.function not in INEQUALITIES:
            terms.keys.append(key)
        elif not (is_mixed(term, left) or may_fail(term) or is_volatile(term)):
            filters = terms.left_filters if column_ids(term) <= left else terms.right_filters
            filters.append(term)
        else:
            bounds, is_exact = ([], False) if is_volatile(term) else _find_bounds(term, left, _RESTATEMENTS_MAX)
            terms.pair_tests.append(term)
            terms.bounds += bounds
            if not is_exact or len(terms.bounds) > JOIN_BOUNDS_MAX:
                terms.residual.append(term)
    del terms.bounds[JOIN_BOUNDS_MAX:]
    # A single bound, such as `a.id < b.id`, leaves half of the pairs. A spatial test is then the better search. Two
    # bounds may be a narrow band, and are kept.
    if len(terms.bounds) >= 2:
        return terms
    for term in terms.pair_tests:
        if (places := find_joined_places(term, left)) is not None:
            terms.places, terms.bounds = places, []
            terms.residual = [other for other in terms.pair_tests if other is not term]
            break
    return terms


def bound_unequal(join: Join, *, allows_several: bool = False) -> Join:
    """Give a join that tests only ``a.id <> b.id`` for each pair the bound that neither value is NULL.

    A search can then sum up the other rows of a group, or stop at the first of them. Other joins stay as they are.
    """
    left = output_ids(join.left)
    tests = classify_terms(join.condition, left).pair_tests
    unequal = [test for test in tests if isinstance(test, Call) and test.function == "op_<>"]
    # A join that follows a unique key has at most one partner for each row of one side, and needs no search.
    if not tests or unequal != tests or (len(tests) > 1 and not allows_several) or join.follows_key:
        return join
    # As false < true, "(a IS NULL) < (NOT b IS NULL)" holds exactly if neither value is NULL.
    first, second = (Call("op_isnull", (value,), BOOLEAN) for value in unequal[0].arguments)
    bound = Call("op_<", (first, Call("op_not", (second,), BOOLEAN)), BOOLEAN)
    if may_fail(bound) or is_volatile(bound) or orient(bound, left) is None:
        return join
    return msgspec.structs.replace(join, condition=conjunction([bound, *conjuncts(join.condition)]))


def is_searchable(data_type: DataType) -> bool:
    """Return True if the type's values in Arrow have the order that SQL gives them."""
    return data_type.kind in NATIVE_ORDER and data_type.kind != TypeKind.CHARACTER


def _find_bounds(term: Expression, left: Set[int], steps: int) -> tuple[list[Bound], bool]:
    """Return bounds that the term implies, and whether they also imply the term."""
    if not is_mixed(term, left) or count_nodes(term, up_to=_TERM_NODES_MAX) >= _TERM_NODES_MAX:
        return [], False
    alternatives = disjuncts(term)
    # In "v.t < s.ends OR s.ends IS NULL", the alternative that reads one side only opens the bound of the other.
    if openings := [part for part in alternatives if not is_mixed(part, left)]:
        mixed = [part for part in alternatives if part not in openings]
        bounds, is_exact = _find_bounds(disjunction(mixed), left, steps)
        return [_open_bound(bound, openings, left) for bound in bounds], is_exact
    if (bound := _read_comparison(term, left)) is not None:
        return [bound], True
    if len(parts := conjuncts(term)) > 1:
        found = [_find_bounds(part, left, steps) for part in parts]
        return [bound for bounds, _ in found for bound in bounds], all(is_exact for _, is_exact in found)
    if not steps or (restated := restate(term, left)) is None:
        return [], False
    bounds, is_exact = _find_bounds(restated.condition, left, steps - 1)
    return bounds, is_exact and restated.is_exact


def _open_bound(bound: Bound, openings: Sequence[Expression], left: Set[int]) -> Bound:
    """Return a bound that also holds where one of the conditions on a single side does."""
    of_left = [bound.left_open, *(part for part in openings if column_ids(part) <= left)]
    of_right = [bound.right_open, *(part for part in openings if not column_ids(part) <= left)]
    left_open, right_open = (disjunction([part for part in side if part != FALSE]) for side in (of_left, of_right))
    return Bound(bound.functions, bound.left, bound.right, left_open, right_open)


def _read_comparison(term: Expression, left: Set[int]) -> Bound | None:
    """Return the bound of an inequality, or of ``a.x < b.x OR (a.x = b.x AND a.y < b.y)``, which compares rows."""
    match term:
        case Call("op_or", (strict, Call("op_and", tie))) | Call("op_or", (Call("op_and", tie), strict)):
            # ``strict`` is ``a.x < b.x``. ``tie`` has ``a.x = b.x`` and the later comparison, in either order.
            first, outer = _read_comparison(strict, left), orient(strict, left)
            if first is None or outer is None or len(tie) != 2:
                return None
            for equality, later in (tie, tie[::-1]):
                is_tie = orient(equality, left) == msgspec.structs.replace(outer, function="op_=")
                rest = _read_comparison(later, left) if is_tie else None
                if rest is not None and not outer.function.endswith("="):
                    return Bound(first.functions + rest.functions, first.left + rest.left, first.right + rest.right)
            return None
    if (oriented := orient(term, left)) is None or oriented.function not in INEQUALITIES:
        return None
    of_left, of_right = map(to_sort_value, oriented.arguments)
    is_alike = arrow_type(of_left.type) == arrow_type(of_right.type)
    if not (is_alike and is_searchable(of_left.type) and is_searchable(of_right.type)):
        return None
    return Bound((oriented.function,), (of_left,), (of_right,))

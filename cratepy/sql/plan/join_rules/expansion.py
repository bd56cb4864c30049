"""Finds equalities for a join on OR or on arrays, by repeating the rows of its sides.

For ``x = ANY(array)``, a row is repeated for each distinct element. For ``a.email = b.email OR a.phone = b.phone``,
each row is repeated for both branches. Its key is then the branch, together with the email or the phone. A pair is kept
only in the first branch that is true for it, so it appears once. Each side is still read once.

For that OR, a row with the email ``e`` and the phone ``p`` becomes two rows with the keys ``(0, e)`` and ``(1, p)``.
If the phone is an integer, the types cannot share a column, and the keys are ``(0, e, 0)`` and ``(1, '', p)``.
A *set* is a call of ``unnest`` that repeats the rows of one side, for the branches or for an array's elements.

A *term* is one operand of the ANDs of a condition. It is *mixed* if it reads both sides and is no key. A term *guards*
another if it rejects the rows on which that one would fail, as ``n <> 0`` guards ``1 / n``. Keys are computed for all
rows, so a guarded expression must not become one. A *filler* is a constant that both sides use where a branch has no
value for a key, such as the ``0`` and the ``''`` above. ``key[:2]`` is the left and the right operand of a key.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.plan.expressions import Branch, Call, Case, Column, Expression, Literal, case_when, conjuncts
from cratepy.model.plan.relations import Item, Join, ProjectSet, Relation
from cratepy.model.plan.walk import conjunction, disjunction
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.sql.plan.join_rules.conditions import (
    LEFT,
    RIGHT,
    Key,
    Sides,
    are_key_types,
    equal,
    is_true,
    list_alternatives,
    make_filler,
)
from cratepy.sql.plan.join_rules.context import RuleContext
from cratepy.types.data_types import BOOLEAN, INTEGER, array_of
from cratepy.types.values import INTEGER_RANGES

#: An OR with more branches is tested for each pair.
JOIN_BRANCHES_MAX: Final = 16
#: The engine tests an OR for about this many pairs in the time that it takes to repeat and hash one row.
_OR_PAIRS_PER_ROW: Final = 100
_ARRAY_TESTS: Final = ("op_any_=", "array_overlap")
_CONTAINMENTS: Final = ("_array_op_@>", "_array_op_<@")


def find_expansion(join: Join, context: RuleContext) -> Expansion | None:
    """Return how to repeat the rows of a join so that it gets further keys, or None if that would not help."""
    if all(isinstance(term, Call) and term.function == "op_=" for term in conjuncts(join.condition)):
        return None
    expansion = Expansion(join, context)
    return expansion if any(expansion.sets) else None


class Expansion:
    """The sets by which each side's rows are repeated, and the terms on which the repeated rows are joined."""

    def __init__(self, join: Join, context: RuleContext) -> None:
        self._context, self._sides = context, Sides(join)
        # A semi or anti join only asks whether there is a partner, so it does no harm if a pair appears twice.
        self._counts_pairs = join.kind not in ("semi", "anti")
        #: The sets of the left side, and those of the right side.
        self.sets: tuple[list[Item], list[Item]] = [], []
        self.terms = conjuncts(join.condition)
        #: True if two rows meet once for each element that their arrays share.
        self.repeats_pairs = False
        # Only the first term that can be expanded is replaced.
        for term in self._sides.classify(join.condition).mixed:
            found = None
            if test := self._match_array_test(term, _ARRAY_TESTS + _CONTAINMENTS):
                is_guarded = len(self.terms) > 1 and any(map(may_fail, test.arguments))
                if not is_guarded and context.has_many_pairs(join):
                    found = [self._unnest(test)] if test.function in _ARRAY_TESTS else self._expand_containment(test)
            elif 1 < len(branches := list_alternatives(term)) <= JOIN_BRANCHES_MAX:
                if self._has_safe_keys(branches) and context.has_many_pairs(join, _OR_PAIRS_PER_ROW):
                    found = self._expand_branches(branches)
            if found:
                self.terms = [new for old in self.terms for new in (found if old is term else [old])]
                break

    def repeat_rows(self, side: int, rows: Relation, *, keeps_all: bool = False) -> Relation:
        """Repeat the rows of a side. With ``keeps_all``, a row with an empty array stays, and its element is NULL."""
        for item in self.sets[side]:
            items = [item]
            # Sets of one ProjectSet advance together, and the shorter is padded with NULL. A second set with one
            # element therefore makes an empty array give one row.
            if keeps_all and item.name == "element":
                self._context.add_item(items, "padding", _count_up_to(1))
            rows = ProjectSet(rows, tuple(items))
        return rows

    def _add_set(self, side: int, name: str, call: Expression) -> Column:
        column = self._context.add_item(self.sets[side], name, call)
        self._sides.ids[side].add(column.id)
        return column

    # --- arrays ---

    def _match_array_test(self, term: Expression, functions: tuple[str, ...]) -> Call | None:
        """Return the term if it calls one of the functions with keys, or flat arrays of keys, from both sides."""
        if not isinstance(term, Call) or term.function not in functions:
            return None
        if set(map(self._sides.find_side, term.arguments)) != {LEFT, RIGHT}:
            return None
        return term if are_key_types(*(value.type.element or value.type for value in term.arguments)) else None

    def _unnest(self, test: Call) -> Expression:
        """Return the equality of elements that replaces ``= ANY`` or ``&&``.

        ``a.x = ANY(b.list)`` becomes ``a.x = element``, and the right side gets a set for the elements of ``list``. An
        equality without arrays is returned as it is.
        """
        self.repeats_pairs |= test.function == "array_overlap"
        operands = []
        for value in test.arguments:
            if (element := value.type.element) is None:
                operands.append(value)
                continue
            array = Call("array_unique", (value,), value.type) if self._counts_pairs else value
            side = LEFT if self._sides.find_side(value) == LEFT else RIGHT
            operands.append(self._add_set(side, "element", Call("unnest", (array,), element)))
        return equal(*operands)

    def _expand_containment(self, test: Call) -> list[Expression] | None:
        """Find the candidates for ``whole @> part``: the whole has the part's first element, or the part is empty."""
        whole, part = test.arguments if test.function == _CONTAINMENTS[0] else test.arguments[::-1]
        assert part.type.element is not None
        first = Call("subscript", (part, Literal(1, INTEGER)), part.type.element)
        is_empty = equal(Call("cardinality", (part,), INTEGER), Literal(0, INTEGER))
        has_first = Call("op_any_=", (first, whole), BOOLEAN)
        found = self._expand_branches([has_first, is_empty], are_exclusive=True)
        # The candidates still have to pass the real test.
        return found and [*found, is_true(test)]

    # --- OR ---

    def _has_safe_keys(self, branches: list[Expression]) -> bool:
        """Return True unless a key can fail for rows that another term may guard it from."""
        values: list[Expression] = []
        has_guards = len(self.terms) > 1
        for branch in branches:
            terms = self._sides.classify(branch)
            arrays = [test for term in terms.mixed if (test := self._match_array_test(term, _ARRAY_TESTS))]
            values += [value for key in terms.keys for value in key[:2] if not _find_overflow(value)]
            values += [value for test in arrays for value in test.arguments]
            # Within the OR, a branch can guard by its further terms, or by being a mere test without a key.
            has_guards |= len(conjuncts(branch)) > 1 or not (terms.keys or arrays)
        return not (has_guards and any(map(may_fail, values)))

    def _expand_branches(self, branches: list[Expression], *, are_exclusive: bool = False) -> list[Expression] | None:
        """Return the terms that replace an OR, or None if a branch compares the sides without any equality."""
        # Comparisons of the same function, sides and types share one key of the join, which has at most one of each
        # branch. For two texts, this is ``{signature: {0: a.email = b.email, 1: a.phone = b.phone}}``.
        shared: dict[tuple[object, ...], dict[int, Call]] = {}
        # For each branch and each side, the terms that read only that side.
        filters: list[list[list[Expression]]] = []
        # A row whose key would overflow meets all rows in a further branch, where the OR fails unless it is guarded.
        values = (value for branch in branches for key in self._sides.classify(branch).keys for value in key[:2])
        overflows = list(filter(None, map(_find_overflow, values)))
        # The OR itself is tested again if a pair could otherwise appear twice, or if the keys are not all of it.
        needs_test = bool(overflows) or (self._counts_pairs and not are_exclusive)
        for number, branch in enumerate(branches + overflows):
            terms = self._sides.classify(branch)
            keys = [Key(_avoid_overflow(key.left), _avoid_overflow(key.right), key.matches_null) for key in terms.keys]
            tests = [Call("op_=", part[:2], BOOLEAN) for key in keys for part in key.without_nulls()]
            # Only a branch's first array test becomes a key. Its *rest* is what neither keys nor filters will test.
            arrays = [test for term in terms.mixed if (test := self._match_array_test(term, _ARRAY_TESTS))][:1]
            has_rest = len(terms.mixed) > len(arrays) or any(map(may_fail, terms.left + terms.right))
            if has_rest and not tests and not arrays:
                return None
            for place, test in enumerate(tests + arrays):
                operands = [(self._sides.find_side(value), value.type) for value in test.arguments]
                signature = place, test.function, *operands
                shared.setdefault(signature, {})[number] = test
            filters.append([[term for term in of_side if not may_fail(term)] for of_side in (terms.left, terms.right)])
            needs_test |= has_rest
        numbers = [self._add_set(side, "branch", _count_up_to(len(filters))) for side in (LEFT, RIGHT)]
        # The rows are joined on the number of their branch, and on each shared key.
        branch_keys = [_filter_number(numbers[side], [of_side[side] for of_side in filters]) for side in (LEFT, RIGHT)]
        found = [equal(*branch_keys)]
        found += [self._share_key(tests_by_branch, numbers) for tests_by_branch in shared.values()]
        if needs_test:
            # A pair stays only in the first branch that is true for it.
            cases = tuple(Branch(branch, Literal(number, INTEGER)) for number, branch in enumerate(branches))
            found.append(equal(Case(cases, Literal(None, INTEGER), INTEGER), numbers[LEFT]))
        return found

    def _share_key(self, tests: dict[int, Call], numbers: list[Column]) -> Expression:
        """Return one equality that makes each branch's comparison, and is true in the other branches.

        Each of its operands is like ``CASE branch WHEN 0 THEN email WHEN 1 THEN phone ELSE filler END``. ``numbers``
        has the column with the branch's number on each side.
        """
        model, operands = next(iter(tests.values())), []
        for index, value in enumerate(model.arguments):
            number = numbers[RIGHT if self._sides.find_side(value) == RIGHT else LEFT]
            cases = tuple(
                Branch(equal(number, Literal(n, INTEGER)), test.arguments[index]) for n, test in tests.items()
            )
            operands.append(Case(cases, make_filler(value.type), value.type))
        return self._unnest(Call(model.function, tuple(operands), BOOLEAN))


def _count_up_to(count: int) -> Expression:
    """Return a set of the numbers from 0 to ``count - 1``."""
    return Call("unnest", (Literal(list(range(count)), array_of(INTEGER)),), INTEGER)


def _filter_number(number: Column, filters: list[list[Expression]]) -> Expression:
    """Return a row's branch, or NULL if the row fails that branch's own terms, so that it finds no partner there."""
    if not any(filters):
        return number
    passes = [conjunction([equal(number, Literal(n, INTEGER)), *terms]) for n, terms in enumerate(filters)]
    return Case((Branch(disjunction(passes), number),), Literal(None, INTEGER), INTEGER)


def _find_overflow(value: Expression) -> Expression | None:
    """Return the condition under which an integer plus or minus a constant fails, or None for any other value.

    The keys of an OR are computed for every row, even where another term would have guarded them. The rows in which one
    would overflow are therefore set apart. For ``n + 1`` with an integer ``n``, the condition is ``n > 2147483646``.
    """
    match value:
        case Call("op_+" | "op_-", (operand, Literal(int(step)))) if value.type.is_integer:
            if operand.type != value.type or may_fail(operand):
                return None
            least, most = INTEGER_RANGES[value.type.kind]
            step = step if value.function == "op_+" else -step
            comparison, bound = ("op_>", most - step) if step >= 0 else ("op_<", least - step)
            return Call(comparison, (operand, Literal(bound, value.type)), BOOLEAN)
    return None


def _avoid_overflow(value: Expression) -> Expression:
    """Return the value, or NULL where it would overflow."""
    overflow = _find_overflow(value)
    return value if overflow is None else case_when(Call("op_not", (overflow,), BOOLEAN), value)

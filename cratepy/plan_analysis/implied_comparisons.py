"""Restates a term of a join's condition as comparisons whose operands each belong to one side, which can be searched.

``abs(a.x - b.x) < 5`` becomes ``a.x - 5 < b.x AND a.x + 5 > b.x``. Where no such form is equivalent, a weaker one is
returned, and the pairs that pass it still have to be tested. Here, equivalent conditions are true for the same pairs;
one may be NULL where the other is false. Start at ``restate``.

``join_bounds`` calls it repeatedly, until only comparisons of the two sides are left. An expression is *mixed* if it
reads columns of both sides. A *band* is a limit on the difference of two values, as in the example above.

A *term* is one operand of the condition's top-level AND. Operators are calls with names such as ``op_<``, so ``"<" in
function`` is true for both ``<`` and ``<=``. Besides bands, the module restates NOT, ``coalesce``, ``greatest`` and
``least``, tests of ranges, prefixes and networks, and the alternatives of an OR or a CASE.
"""

from __future__ import annotations

import math
from collections.abc import Sequence, Set
from decimal import Decimal
from fractions import Fraction
from typing import Final, NamedTuple

from cratepy.functions.scalar.comparison_keys import SORTED_BY
from cratepy.model.plan.expressions import (
    BIND,
    BOUND_OPERAND,
    FALSE,
    MIRRORED_COMPARISONS,
    TRUE,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    Literal,
    disjuncts,
)
from cratepy.model.plan.walk import column_ids, conjunction, disjunction, replace_subexpressions
from cratepy.plan_analysis.built_ranges import align_ends
from cratepy.types import intervals
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    INTERVAL,
    REAL,
    TEXT,
    TypeKind,
    decimal_digits,
)

#: Each inequality, and the one that is true where it is false.
INEQUALITIES: Final = {"op_<": "op_>=", "op_<=": "op_>", "op_>": "op_<=", "op_>=": "op_<"}
#: A band that is computed with doubles is widened by this share of its operands, which exceeds all rounding errors.
#: The second share is for operands of the type real, which have only about seven digits.
_MARGIN, _MARGIN_OF_REALS = 1e-14, 1e-6
#: Doubles compute with decimals of so many digits to within a small part of their last digit.
_DOUBLE_DIGITS_MAX: Final = 14
#: No character sorts after this one, so it ends the range of the texts that have a prefix.
_LAST_CHARACTER: Final = Literal("\U0010ffff", TEXT)


class Restated(NamedTuple):
    """A condition that is true wherever the original is. If it ``is_exact``, it is true nowhere else.

    The second field is ``is_exact``, so ``Restated(condition, False)`` may be true for more pairs than the original.
    """

    condition: Expression
    is_exact: bool


def restate(term: Expression, left: Set[int]) -> Restated | None:
    """Take one step towards plain comparisons, or return None. ``left`` has the ids of the join's left columns."""
    match term:
        case Call("op_not", (Call(function, arguments),)) if function in INEQUALITIES:
            return Restated(_test(INEQUALITIES[function], *arguments), True)
        case Call("op_not", (Call("op_or") as either,)):
            return Restated(conjunction([_test("op_not", part) for part in disjuncts(either)]), True)
        # "coalesce(a < b, ...)" can be true only if "a < b" is true, or is NULL because an operand is.
        case Call("coalesce", (Call(function, arguments) as known, _)) if function in INEQUALITIES:
            return Restated(disjunction([known, *map(_is_null, arguments)]), False)
        case Call(function, (*operands, body)) if function == BIND:
            return Restated(_inline_operands(body, operands), False)
        case Call("_range_op_@>" | "_range_op_&&" | "_range_op_<@", (first, second)):
            return _restate_ranges(first, second)
        case Call("starts_with", (text, prefix)):
            return _restate_prefix(text, prefix)
        # This is a pattern such as "b.prefix || '%'".
        case Call("op_like", (text, Call("op_||" | "concat", (Column() | Cast(), Literal())) as pattern)):
            prefix = pattern
            # The fixed prefix of a pattern ends at its first wildcard or escape.
            for special in "%_\\":
                prefix = _compute("split_part", prefix, Literal(special, TEXT), Literal(1, INTEGER))
            return _restate_prefix(text, prefix)
        # An IP address within a network lies between the sort keys of the network's first and last address.
        case Call("op_<<", (address, block)):
            first, last = (Call("_network_order", (block, is_last), TEXT) for is_last in (FALSE, TRUE))
            order = to_sort_value(address)
            return Restated(conjunction([_test("op_>=", order, first), _test("op_<=", order, last)]), False)
        # Either operand may be the mixed one, so "a < b" is also tried as "b > a".
        case Call(function, (first, second)) if function in INEQUALITIES:
            if restated := _restate_inequality(first, function, second, left):
                return restated
            return _restate_inequality(second, MIRRORED_COMPARISONS[function], first, left)
        case Call("op_or") | Case():
            return _enclose_alternatives(term, left)
    return None


def is_mixed(expression: Expression, left: Set[int]) -> bool:
    """Return True if the expression reads columns of both sides."""
    ids = column_ids(expression)
    return not (ids <= left or ids.isdisjoint(left))


def orient(term: Expression, left: Set[int]) -> Call | None:
    """Return a comparison of the two sides with its left operand first, or None for any other term.

    The left operand is the one that reads the join's left side: ``b.y > a.x`` becomes ``a.x < b.y``.
    """
    match term:
        case Call(function, (first, second)) if function in (*MIRRORED_COMPARISONS, "op_is_not_distinct_from"):
            first_ids, second_ids = column_ids(first), column_ids(second)
            if first_ids and second_ids and first_ids <= left and second_ids.isdisjoint(left):
                return term
            if first_ids and second_ids and second_ids <= left and first_ids.isdisjoint(left):
                return _test(MIRRORED_COMPARISONS.get(function, function), second, first)
    return None


def to_sort_value(value: Expression) -> Expression:
    """Return a number or a text that has the order of the value, if its type needs one, as an interval does."""
    if value.type.kind not in SORTED_BY:
        return value
    function, result = SORTED_BY[value.type.kind]
    return Call(function, (value,), result)


def _inline_operands(body: Expression, operands: Sequence[Expression]) -> Expression:
    """Return the body of a BIND, which computes shared operands once, with the operands written out."""

    def replace(node: Expression) -> Expression | None:
        match node:
            case Call(function, (Literal(int(index)),)) if function == BOUND_OPERAND:
                return operands[index]
            # The body of a nested BIND refers to that BIND's own operands, so it stays as it is.
            case Call(function, (*inner, inner_body)) if function == BIND:
                return Call(BIND, (*(_inline_operands(value, operands) for value in inner), inner_body), node.type)
        return None

    return replace_subexpressions(body, replace)


def _restate_ranges(first: Expression, second: Expression) -> Restated:
    """Say that two ranges, or a range and a point, each begin before the other ends. An end that is NULL is open."""

    def find_ends(value: Expression) -> Sequence[Expression]:
        if value.type.kind != TypeKind.RANGE:
            return value, value
        return [Call(name, (value,), value.type.attributes[0].type) for name in ("_range_lower", "_range_upper")]

    # A range comes first, because its ends decide the common type.
    first, second = sorted((first, second), key=lambda value: value.type.kind != TypeKind.RANGE)
    start, end, other_start, other_end = align_ends(*find_ends(first), *find_ends(second))
    pairs = ((start, other_end), (other_start, end))
    terms = [disjunction([_test("op_<=", *pair), *map(_is_null, pair)]) for pair in pairs]
    return Restated(conjunction(terms), False)


def _restate_prefix(text: Expression, prefix: Expression) -> Restated:
    """Say that a text lies between its prefix and that prefix followed by the last character of Unicode."""
    is_before_end = _test("op_<", text, Call("op_||", (prefix, _LAST_CHARACTER), TEXT))
    # A text that continues with that very character is not before the end, so such texts always pass.
    has_last_character = _test("op_>", Call("strpos", (text, _LAST_CHARACTER), INTEGER), Literal(0, INTEGER))
    ends = [_test("op_>=", text, prefix), disjunction([is_before_end, has_last_character])]
    return Restated(conjunction(ends), False)


def _restate_inequality(value: Expression, function: str, limit: Expression, left: Set[int]) -> Restated | None:
    """Restate ``value <function> limit`` by taking ``value`` apart."""
    if not is_mixed(value, left):
        return None
    match value:
        # Unless its first argument is NULL, coalesce has the value of that argument.
        case Call("coalesce", (first, *_)):
            return Restated(disjunction([_test(function, first, limit), _is_null(first)]), False)
        case Call(name, parts) if name == ("greatest" if "<" in function else "least"):
            # "greatest(a, b) < c" needs both "a < c" and "b < c", except for a value that is NULL.
            terms = [disjunction([_test(function, part, limit), _is_null(part)]) for part in parts]
            return Restated(conjunction(terms), False)
    # A band's limit is moved to one side of the join, so it must not read both.
    return None if is_mixed(limit, left) else _restate_band(value, function, limit, left)


def _restate_band(value: Expression, function: str, limit: Expression, left: Set[int]) -> Restated | None:
    """Restate a limit on a difference or its magnitude, as in ``abs(extract(epoch FROM a.ts - b.ts)) / 60 < 5``.

    That example becomes about ``a.ts - 300 <= b.ts AND a.ts + 300 >= b.ts``, in seconds and with a small margin. Return
    None if ``value`` is anything but a difference of the two sides, within ``abs``, divisions by constants,
    ``extract(epoch ...)`` and harmless casts.
    """
    # First, remove the calls around the subtraction "first - second", and note what they do to it.
    difference = value
    is_absolute = False
    scale = 1.0  # The product of the divisors, by which the limit has to be multiplied.
    roundings = 0  # The divisions that round, each by less than 1.
    is_decimal = True  # Stays true if the subtraction and all calls around it give numerics.
    while True:
        is_decimal = is_decimal and difference.type.kind == TypeKind.NUMERIC
        match difference:
            # A lower limit on a magnitude would be an OR of two bands, so only an upper limit is taken.
            case Call("abs", (inner,)) if "<" in function:
                is_absolute = True
            # The divisor must be a finite constant of at least 1. It then neither reverses the comparison nor magnifies
            # an earlier rounding.
            case Call("op_/" | "_postgres_divide", (inner, Literal(number) as divisor, *_)) if (
                _is_number(inner) and _is_number(divisor) and 1 <= float(number or 0) < math.inf and inner.type != REAL
            ):
                scale *= float(number)
                roundings += difference.type != DOUBLE
            case Call("extract_epoch", (inner,)) if inner.type == INTERVAL:
                pass
            case Cast(inner) if _is_number(inner) and _keeps_value(difference):
                pass
            # The equality is built only to ask whether each operand belongs to another side.
            case Call("op_-", (first, second)) if orient(_test("op_=", first, second), left):
                break
            case _:
                return None
        difference = inner
    are_times = all(part.type.is_timestamp or part.type.kind == TypeKind.DATE for part in (first, second))
    if are_times:
        # Times are compared in seconds below, which would be wrong for a difference in days, as that of two dates.
        if difference.type != INTERVAL:
            return None
    elif not (_is_number(first) and _is_number(second)):
        return None

    # Second, decide whether the limit can be moved without any rounding. Otherwise the band is widened.
    is_exact = (value.type.is_integer and not roundings) or _is_whole_ticks(limit, first)
    if is_decimal and not roundings and (halfway := _move_between_decimals(limit, function, first, second)):
        first, second, limit, is_exact = _to_double(first), _to_double(second), halfway, True
    # Loosen the limit by 1 for each division that rounds: raise an upper limit, and reduce a lower one.
    slack = Literal(float(roundings if "<" in function else -roundings), DOUBLE)
    is_limit_left = column_ids(limit) <= left
    terms: list[Expression] = []
    # Third, write one comparison for each subtraction: "abs(a - b) < c" is "a - b < c AND b - a < c".
    subtractions = [(first, second), (second, first)] if is_absolute else [(first, second)]
    for minuend, subtrahend in subtractions:
        # The limit moves to the operand of its own side: "a - b < c" is "a - c < b" or "b + c > a".
        if (column_ids(minuend) <= left) == is_limit_left:
            moved, shift, comparison, other = minuend, "op_-", function, subtrahend
        else:
            moved, shift, comparison, other = subtrahend, "op_+", MIRRORED_COMPARISONS[function], minuend
        if is_exact:
            terms.append(_test(comparison, _compute(shift, _widen(moved), _widen(limit)), _widen(other)))
        else:
            # For integers, "(a - b) / 60 < 5" gives the distance (5 + 1) * 60.
            distance = _compute("op_*", _compute("op_+", _to_double(limit), slack), Literal(scale, DOUBLE))
            within, *not_finite = _compare_with_margin(moved, shift, distance, comparison, other)
            # Pairs with NaN or an infinity usually have to pass, because the comparison says nothing about them. They
            # can be left out of "abs(a - b) < 5", which such a value never satisfies.
            matches_only_finite = is_absolute and first.type.kind in FLOAT_KINDS and _is_finite_constant(limit)
            terms.append(within if matches_only_finite else disjunction([within, *not_finite]))
    return Restated(conjunction(terms), is_exact)


def _move_between_decimals(limit: Expression, function: str, first: Expression, second: Expression) -> Literal | None:
    """Return an equivalent limit on a difference of short decimals that no rounding of doubles can cross, or None.

    Prices in cents differ by less than 1 exactly if they differ by less than 0.995.
    """
    # A size is the digits and the places of a type, such as (10, 2) for numeric(10, 2).
    sizes = [size for value in (first, second) if (size := decimal_digits(value.type))]
    if len(sizes) < 2 or not isinstance(limit, Literal) or limit.value is None or not decimal_digits(limit.type):
        return None
    scale = max(0, *(places for _, places in sizes))
    if max(digits - places for digits, places in sizes) + scale > _DOUBLE_DIGITS_MAX or not _is_finite_constant(limit):
        return None
    # Count the limit in units of the last place. With cents, "< 1" is 100 steps and moves to 99.5, whereas "<= 1" moves
    # to 100.5.
    steps = Fraction(Decimal(limit.value)) * 10**scale
    halfway = math.ceil(steps) - 0.5 if function in ("op_<", "op_>=") else math.floor(steps) + 0.5
    return Literal(halfway / 10**scale, DOUBLE)


def _compare_with_margin(
    moved: Expression, shift: str, distance: Expression, comparison: str, other: Expression
) -> list[Expression]:
    """Compare ``moved <shift> distance`` with ``other`` as doubles, so that rounding loses no pair.

    The comparison is followed by the conditions under which it cannot be trusted, because a value is not finite.
    """
    share = Literal(_MARGIN_OF_REALS if moved.type == REAL else _MARGIN, DOUBLE)
    moved, other = _to_double(moved), _to_double(other)
    margin = _compute("op_*", _compute("op_+", _compute("abs", moved), _compute("abs", distance)), share)
    # The margin moves the end in the direction that lets more pairs pass.
    end = _compute("op_-" if "<" in comparison else "op_+", _compute(shift, moved, distance), margin)
    are_not_finite = [_test("op_>=", _compute("abs", value), Literal(math.inf, DOUBLE)) for value in (end, other)]
    return [_test(_or_equal(comparison), end, other), *are_not_finite]


def _is_finite_constant(number: Expression) -> bool:
    return isinstance(number, Literal) and math.isfinite(float(number.value or 0))


def _is_whole_ticks(limit: Expression, time: Expression) -> bool:
    """Return True if the limit is an interval that moves a timestamp by exactly its length.

    A *tick* is the unit of the timestamp's type. Months have no fixed length, and a part of a tick would be rounded.
    """
    if not (isinstance(limit, Literal) and limit.type == INTERVAL and limit.value and time.type.is_timestamp):
        return False
    months = limit.value[0]
    return not months and intervals.length_micros(limit.value) % time.type.unit.micros == 0


def _is_number(value: Expression) -> bool:
    return value.type.is_integer or value.type.kind in (*FLOAT_KINDS, TypeKind.NUMERIC)


def _keeps_value(cast: Cast) -> bool:
    """Return True if the cast of a number rounds no more than a double does."""
    is_wider = cast.type.kind == TypeKind.NUMERIC and cast.type.precision is None and cast.argument.type != REAL
    return (
        is_wider or cast.type == DOUBLE or (cast.type.is_integer and cast.argument.type.is_integer and not cast.is_try)
    )


def _widen(value: Expression) -> Expression:
    """Cast a smaller integer to bigint, so that adding a limit to it does not overflow its own type."""
    return Cast(value, BIGINT) if value.type.is_integer and value.type != BIGINT else value


def _to_double(value: Expression) -> Expression:
    """Return a number as a double, and a time or an interval in seconds."""
    if value.type == INTERVAL:
        return _compute("op_*", Cast(to_sort_value(value), DOUBLE), Literal(1e-6, DOUBLE))
    if not _is_number(value):
        return Call("extract_epoch", (value,), DOUBLE)
    return value if value.type == DOUBLE else Cast(value, DOUBLE)


def _enclose_alternatives(term: Expression, left: Set[int]) -> Restated | None:
    """Return the bounds that all alternatives of an OR or a CASE lie within, such as those of OVERLAPS.

    ``a.x < b.x OR a.y < b.y`` implies ``least(a.x, a.y) <= greatest(b.x, b.y)``.
    """
    terms = []
    for sign, extremes in (("<", ("least", "greatest")), (">", ("greatest", "least"))):
        found = _list_alternatives(term, sign, left) or []
        types = {value.type for comparison in found for value in comparison.arguments}
        # "least" and "greatest" need operands of one type.
        if len(types) == 1 and any(comparison.function != "op_=" for comparison in found):
            ends = []
            # Each comparison has its left operand first. Collect the distinct operands of one side, and then of the
            # other.
            for side, extreme in enumerate(extremes):
                values = [comparison.arguments[side] for comparison in found]
                values = [value for index, value in enumerate(values) if value not in values[:index]]
                ends.append(_compute(extreme, *values) if len(values) > 1 else values[0])
            terms.append(_test(f"op_{sign}=", *ends))
    return Restated(conjunction(terms), False) if terms else None


def _list_alternatives(term: Expression, sign: str, left: Set[int]) -> list[Call] | None:
    """Return comparisons with ``sign`` or ``=``, of which at least one holds if the term does.

    With the sign ``<``, ``(a.x < b.x AND a.n > 0) OR a.y = b.y`` gives ``a.x < b.x`` and ``a.y = b.y``. The list is
    empty for a term that is never true. The result is None if the term can be true without any such comparison.
    """
    match term:
        case Literal(None | False):
            return []
        case Call("op_and", parts):
            # All parts are true, so the comparisons of any one of them will do.
            choices = [found for part in parts if (found := _list_alternatives(part, sign, left)) is not None]
            return choices[0] if choices else None
        # A CASE is true only if the condition and the value of some branch are, or if its default is.
        case Case(branches, default):
            alternatives = [*(_test("op_and", branch.condition, branch.value) for branch in branches), default]
            return _list_alternatives(disjunction(alternatives), sign, left)
        case Call("op_or"):
            lists = [_list_alternatives(part, sign, left) for part in disjuncts(term)]
            if None in lists:
                return None
            return [comparison for some in lists for comparison in some or ()]
    oriented = orient(term, left)
    return [oriented] if oriented and (sign in oriented.function or oriented.function == "op_=") else None


def _or_equal(function: str) -> str:
    """Turn ``op_<`` into ``op_<=``, and ``op_>`` into ``op_>=``. ``op_<=`` and ``op_>=`` stay as they are."""
    return function.removesuffix("=") + "="


def _is_null(value: Expression) -> Call:
    return _test("op_isnull", value)


def _test(function: str, *arguments: Expression) -> Call:
    """Build a call whose result is a boolean."""
    return Call(function, arguments, BOOLEAN)


def _compute(function: str, *arguments: Expression) -> Call:
    """Build a call whose result has the type of its first argument."""
    return Call(function, arguments, arguments[0].type)

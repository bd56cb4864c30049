"""Computes the values that each column can have in the rows that satisfy a restriction.

The bounds are always necessary: a row for which the condition is true is within them. If they are also *exact*, no
other row is, and a reader may test them instead of the condition. Trino's ``TupleDomain`` is the model. For the integer
columns ``a`` and ``b``, and the string ``s``::

    condition                 bounds                      exact
    a > 5 AND a <= 9          a from 6 to 9               yes
    a IN (1, 2) OR a = 7      a in {1, 2, 7}              yes
    a = 1 AND a = 2           no rows                     yes
    a <> 5                    a is not NULL               no
    s LIKE 'ab%c'             s from 'ab' to 'ac'         no
    a = 1 OR b = 2            none                        no

Python compares the bounds, and that agrees with SQL except for NaN, which SQL sorts above all numbers. So NaN is never
a bound, and a range without an upper end contains it. −0.0 equals 0.0, and strings are in the order of code points.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Container, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.evaluate import KNOWN_CONSTANTS, NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.operators import array_depth, flatten_levels
from cratepy.functions.scalar.text.pattern_values import list_matches
from cratepy.model.plan.expressions import Column, Literal, Parameter
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.plan_analysis.restrictions import AllOf, Restriction, Term
from cratepy.plan_analysis.volatility import is_foldable
from cratepy.types.data_types import DATETIME_KINDS, FLOAT_KINDS, INTEGER_KINDS, TypeKind
from cratepy.types.input_casts import convert_parameter
from cratepy.types.memory_checks import row_bytes_max
from cratepy.types.value_sizes import value_bytes
from cratepy.types.values import decimal_of

#: The kinds that Python orders as SQL does, with the Python type of their values.
ORDERED_KINDS: Final[dict[TypeKind, type]] = {
    **dict.fromkeys(INTEGER_KINDS | DATETIME_KINDS, int),
    **dict.fromkeys(FLOAT_KINDS, float),
    TypeKind.BOOLEAN: bool,
    TypeKind.TEXT: str,
}
#: The kinds that have bounds. Those without an order only get lists of values.
_BOUNDED_KINDS: Final = {**ORDERED_KINDS, TypeKind.IP: str, TypeKind.UUID: str}
#: For the kinds that an integer may be compared as, the magnitude below which they tell all integers apart.
_EXACT_BELOW: Final = {TypeKind.REAL: 2**24, TypeKind.DOUBLE: 2**53, TypeKind.NUMERIC: 2**64}
_REAL: Final = struct.Struct("<f")


class Domain(msgspec.Struct, frozen=True):
    """A set of SQL values of one column. A value other than NULL is in it if it satisfies all the fields."""

    #: The inclusive ends. None is unbounded. With ``values``, they are the least and the greatest of those.
    low: Any = None
    high: Any = None
    #: The only values, if they can be listed.
    values: frozenset[Any] | None = None
    allows_null: bool = False
    #: What every string starts with.
    prefix: str = ""
    #: If there are any, each value is also in one of these.
    alternatives: tuple[Domain, ...] = ()

    @property
    def has_values(self) -> bool:
        """False if no value other than NULL is in the domain."""
        if self.values is not None:
            return bool(self.values)
        return self.low is None or self.high is None or bool(self.low <= self.high)


class Bounds(msgspec.Struct, frozen=True):
    """The domains of the columns that a restriction constrains, by column id."""

    domains: dict[int, Domain]
    #: True if every row whose columns are in the domains satisfies the restriction.
    is_exact: bool
    #: True if no row satisfies it. There are no domains then.
    is_empty: bool = False


class _TermDomain(NamedTuple):
    """A domain with all values of a column for which a term is true. If it is exact, it has no others."""

    domain: Domain
    is_exact: bool


_UNKNOWN: Final = Bounds({}, is_exact=False)
_NO_ROWS: Final = Bounds({}, is_exact=True, is_empty=True)
_ALL_ROWS: Final = Bounds({}, is_exact=True)
_NOT_NULL: Final = Domain()
_ONLY_NULL: Final = Domain(values=frozenset(), allows_null=True)
#: What any comparison says about its column, because none is true for NULL.
_SOME_VALUES: Final = _TermDomain(_NOT_NULL, is_exact=False)


def compute_bounds(restriction: Restriction, column_ids: Container[int], context: StatementContext | None) -> Bounds:
    """Return the bounds that a restriction puts on some columns. The terms of other columns are not evaluated.

    Without a context, as during planning, only constants that can be folded count. A constant whose evaluation fails
    bounds nothing, and raising its error is left to the filter.
    """
    if isinstance(restriction, Term):
        if restriction.is_constant:
            return _decide_term(restriction, context)
        column = restriction.column
        if column is None or column.id not in column_ids:
            return _UNKNOWN
        return _bound_term(restriction, column, context)
    parts = [compute_bounds(part, column_ids, context) for part in restriction.parts]
    if len(parts) == 1:
        return parts[0]
    if isinstance(restriction, AllOf):
        return intersect_bounds(parts)
    return _unite_bounds(parts)


def intersect_bounds(parts: Sequence[Bounds]) -> Bounds:
    """Return the bounds of the rows that are within all the given ones, as for AND."""
    domains: dict[int, Domain] = {}
    is_exact = True
    for part in parts:
        if part.is_empty:
            return _NO_ROWS
        is_exact &= part.is_exact
        for column_id, domain in part.domains.items():
            common = _intersect(domains[column_id], domain) if column_id in domains else domain
            if not (common.allows_null or common.has_values):
                # a < 3 AND a > 5
                return _NO_ROWS
            domains[column_id] = common
    return Bounds(domains, is_exact)


def _unite_bounds(parts: Sequence[Bounds]) -> Bounds:
    """Return bounds that contain the rows of all the given ones, as for OR."""
    branches = [part for part in parts if not part.is_empty]
    if not branches:
        return _NO_ROWS
    if len(branches) == 1:
        # a = 1 OR a = NULL
        return branches[0]
    if _ALL_ROWS in branches:
        # "$1 IS NULL OR a = $1", if the parameter is NULL.
        return _ALL_ROWS
    # A column is bounded only if every branch bounds it. In "(a = 1 AND b = 2) OR a = 3", b can have any value.
    domains = {
        column_id: _unite([branch.domains[column_id] for branch in branches])
        for column_id in branches[0].domains
        if all(column_id in branch.domains for branch in branches)
    }
    # Only lists for a single column stay exact. The bounds of "(a = 1 AND b = 2) OR (a = 3 AND b = 4)" also contain
    # a = 1 with b = 4, and the range of "a < 1 OR a > 5" also contains 3.
    is_one_list = len(domains) == 1 and all(domain.values is not None for domain in domains.values())
    is_exact = is_one_list and all(branch.is_exact and len(branch.domains) == 1 for branch in branches)
    return Bounds(domains, is_exact)


def _intersect(first: Domain, second: Domain) -> Domain:
    """Return the values that are in both domains. It may have more if either has a prefix or alternatives."""
    low = first.low
    if low is None or (second.low is not None and second.low > low):
        low = second.low
    high = first.high
    if high is None or (second.high is not None and second.high < high):
        high = second.high
    allows_null = first.allows_null and second.allows_null
    listed = second.values if first.values is None else first.values
    if listed is None:
        # Two ranges, as in "a > 1 AND a < 9". A domain has room for one prefix and one set of alternatives. If one
        # prefix starts with the other, it is the greater.
        prefix = max(first.prefix, second.prefix)
        return Domain(low, high, None, allows_null, prefix, first.alternatives or second.alternatives)
    # At least one list, as in "a IN (1, 5, 9) AND a > 2".
    common = listed if second.values is None else listed & second.values
    kept = [value for value in common if (low is None or low <= value) and (high is None or value <= high)]
    return _list_values(kept, allows_null=allows_null)


def _unite(domains: Sequence[Domain]) -> Domain:
    """Return a domain that contains all the given ones. It has no other values if it is a list."""
    allows_null = any(domain.allows_null for domain in domains)
    if all(domain.values is not None for domain in domains):
        # a = 1 OR a IN (2, 3) OR a IS NULL
        return _list_values([value for domain in domains for value in domain.values or ()], allows_null=allows_null)
    # "a BETWEEN 1 AND 2 OR a BETWEEN 8 AND 9" is the range from 1 to 9, with the two short ones as its alternatives.
    parts = tuple([part for domain in domains if domain.has_values for part in domain.alternatives or (domain,)])
    lows = [part.low for part in parts]
    highs = [part.high for part in parts]
    return Domain(
        low=None if None in lows else min(lows, default=None),
        high=None if None in highs else max(highs, default=None),
        allows_null=allows_null,
        alternatives=parts if 1 < len(parts) <= limits.RANGE_ALTERNATIVES_MAX else (),
    )


def _list_values(values: Sequence[Any], *, allows_null: bool = False) -> Domain:
    """Return the domain that has just these values."""
    return Domain(min(values, default=None), max(values, default=None), frozenset(values), allows_null)


def _decide_term(term: Term, context: StatementContext | None) -> Bounds:
    """Return the bounds of all rows or of none, for a term that reads no column."""
    if context is None and not is_foldable(term.condition):
        return _UNKNOWN
    try:
        return _ALL_ROWS if evaluate_expression(term.condition, NO_COLUMNS, context or NO_STATEMENT) else _NO_ROWS
    except CrateError:
        return _UNKNOWN


def _bound_term(term: Term, column: Column, context: StatementContext | None) -> Bounds:
    """Return the bounds that a term puts on its column."""
    if term.operator == "op_isnull":
        return Bounds({column.id: _NOT_NULL if term.is_negated else _ONLY_NULL}, is_exact=True)
    if column.type.kind not in _BOUNDED_KINDS:
        return _UNKNOWN
    constants = evaluate_values(term, context)
    if constants is None:
        return _UNKNOWN
    if not constants:
        # "a = ANY ([])" is false for every row. "a <> ALL ([])" is true for every row, even where a is NULL.
        return _UNKNOWN if term.is_negated else _NO_ROWS
    values = [value for value in constants if value is not None]
    if not values or (len(values) < len(constants) and not term.is_equality):
        # "a = NULL" and "a NOT IN (1, NULL)" are never true. "a IN (1, NULL)" is true where "a IN (1)" is.
        return _NO_ROWS
    domain, is_exact = _find_term_domain(term, column, values)
    return Bounds({column.id: domain}, is_exact) if domain.has_values else _NO_ROWS


def _find_term_domain(term: Term, column: Column, values: list[Any]) -> _TermDomain:
    """Return the domain of a term's column. ``values`` are its constants: at least one, and none of them NULL."""
    if term.is_negated or term.operator == "op_ilike":
        # Neither "a <> 5" nor "s ILIKE 'ab%'" is one range.
        return _SOME_VALUES
    if term.operator in ("op_~", "_postgres_match"):
        return _find_pattern_domain(values[0], is_searched=term.operator != "op_~")
    if term.bucket is not None:
        exact_ends = term.bucket.exact_bounds(term.operator, values[0]) if len(values) == 1 else None
        if exact_ends is not None:
            # "date_trunc('day', ts) = '2024-05-17'" holds from the first tick of that day to its last.
            return _TermDomain(Domain(exact_ends.low, exact_ends.high), is_exact=True)
        # Several days, or buckets whose ends are known only roughly.
        ranges = [Domain(*term.bucket.column_bounds(term.operator, value)) for value in values]
        return _TermDomain(_unite(ranges), is_exact=False)
    comparable = _to_comparable(values, column.type.kind, term.operand.type.kind)
    if comparable is None:
        return _SOME_VALUES
    return _find_comparison_domain(term.operator, comparable, column.type.kind)


def evaluate_values(term: Term, context: StatementContext | None) -> list[Any] | None:
    """Return a term's values or the elements of its array, or None if they are unknown. A NULL array gives one NULL."""
    values: list[Any] = []
    try:
        for index, constant in enumerate(term.values):
            if type(constant) is Literal:
                values.append(constant.value)
            elif context is None and not is_foldable(constant):
                # "$1" or "now()", while the statement is planned.
                return None
            elif type(constant) is Parameter and context is not None:
                values.append(convert_parameter(context.parameters[constant.index], constant.type))
            elif context is not None and (known := KNOWN_CONSTANTS.get()) and known.has(constant, context):
                values.append(known.get_value(constant))
            else:
                values.append(term.prepared_values[index](NO_COLUMNS, context or NO_STATEMENT))
                # A short list such as "(repeat('a', 1000000), repeat('b', 1000000), …)" can take a lot of memory.
                if value_bytes(values[-1]) * len(term.values) > row_bytes_max():
                    return None
    except CrateError:
        return None
    if term.is_array and None not in values:
        return flatten_levels(values, array_depth(term.values[0].type))
    return values


def _to_comparable(values: list[Any], column_kind: TypeKind, compared_kind: TypeKind) -> list[Any] | None:
    """Convert values so that Python compares them with those of a column as SQL does, or return None if it cannot.

    ``compared_kind`` is that of the values. It differs from the column's if the column is cast for the comparison.
    """
    if compared_kind not in _EXACT_BELOW:
        # Integers, times, booleans and strings need no conversion.
        return values if set(map(type, values)) == {_BOUNDED_KINDS[column_kind]} else None
    try:
        numbers: list[Any] = list(map(decimal_of if compared_kind == TypeKind.NUMERIC else float, values))
        if compared_kind == TypeKind.REAL:
            # The real 0.1 is stored as 0.10000000149…, so the constant is rounded in the same way.
            numbers = [_REAL.unpack(_REAL.pack(number))[0] for number in numbers]
    except ArithmeticError, TypeError, ValueError:
        return None
    if any(number != number for number in numbers):
        return None  # NaN is never a bound.
    if column_kind in FLOAT_KINDS:
        return numbers
    # An integer column that is compared with 1e17 is rounded to a double first, so several integers equal that.
    limit = _EXACT_BELOW[compared_kind]
    return numbers if all(-limit < number < limit for number in numbers) else None


def _find_comparison_domain(operator: str, values: list[Any], kind: TypeKind) -> _TermDomain:
    """Return the domain of a column of this kind for ``=``, LIKE or an inequality with comparable values."""
    if operator == "op_=":
        if _BOUNDED_KINDS[kind] is int and type(values[0]) is not int:
            # Of "a IN (1.0, 2.5)", an integer can equal only the first.
            values = [int(number) for number in values if number == int(number)]
        return _TermDomain(_list_values(values), is_exact=True)
    if operator == "op_like":
        # "s LIKE 'abc'" is s = 'abc'.
        is_equality = len(values) == 1 and not any(special in values[0] for special in "%_\\")
        return _TermDomain(_find_like_domain(*values), is_exact=is_equality)
    if kind not in ORDERED_KINDS:
        # IP addresses, for example, do not sort like their strings.
        return _SOME_VALUES
    return _find_inequality_domain(operator, values[0], kind)


def _find_inequality_domain(operator: str, value: Any, kind: TypeKind) -> _TermDomain:
    """Return the range for ``<``, ``<=``, ``>`` or ``>=``. Its end is inclusive, so a strict one has to be moved."""
    is_lower = operator in ("op_>", "op_>=")
    is_strict = operator in ("op_>", "op_<")
    is_exact = True
    if _BOUNDED_KINDS[kind] is int:
        end: Any = _round_to_integer_end(operator, value)
    elif is_strict and kind in FLOAT_KINDS and math.isfinite(value):
        # "x > 1.0" is x >= 1.0000000000000002.
        end = math.nextafter(value, math.inf if is_lower else -math.inf)
    else:
        # No string is the last before 'b'. The range of "s < 'b'" therefore includes 'b', and is not exact.
        end = value
        is_exact = not is_strict
    return _TermDomain(Domain(low=end) if is_lower else Domain(high=end), is_exact)


def _round_to_integer_end(operator: str, number: Any) -> int:
    """Return the integer nearest to a number for which the inequality with that number is true."""
    end: int
    if operator == "op_>":
        end = math.floor(number) + 1  # "a > 2" and "a > 2.5" are a >= 3.
    elif operator == "op_>=":
        end = math.ceil(number)  # "a >= 2.5" is a >= 3.
    elif operator == "op_<":
        end = math.ceil(number) - 1  # "a < 3" and "a < 2.5" are a <= 2.
    else:
        end = math.floor(number)  # "a <= 2.5" is a <= 2.
    return end


def _find_like_domain(pattern: str, escape: str = "\\") -> Domain:
    """Return the strings that start with the part of a LIKE pattern before its first wildcard."""
    prefix: list[str] = []
    characters = iter(pattern)
    for character in characters:
        if character == escape:
            # The character after the escape is no wildcard.
            prefix.append(next(characters, ""))
        elif character in "%_":
            return _start_with("".join(prefix))
        else:
            prefix.append(character)
    return _list_values(["".join(prefix)])


def _find_pattern_domain(pattern: str, *, is_searched: bool) -> _TermDomain:
    """Return the domain of a regular expression. With ``is_searched``, it need not match the whole string."""
    matches = list_matches(pattern, is_searched=is_searched)
    if matches is None:
        # 'a+b' is not a choice of a few strings.
        return _SOME_VALUES
    strings, are_prefixes = matches
    if are_prefixes:
        # '(api|web).*'
        return _TermDomain(_unite([_start_with(prefix) for prefix in strings]), is_exact=False)
    # 'api|web' is IN ('api', 'web').
    return _TermDomain(_list_values(strings), is_exact=True)


def _start_with(prefix: str) -> Domain:
    """Return the strings that start with a prefix. For 'ab', that is the range from 'ab' to 'ac'."""
    return Domain(prefix or None, _find_string_after(prefix), prefix=prefix)


def _find_string_after(prefix: str) -> str | None:
    """Return a string greater than every string that starts with ``prefix``, or None if there is none."""
    # The greatest code point has no successor, so the character before it is incremented instead.
    prefix = prefix.rstrip("\U0010ffff")
    if not prefix:
        return None
    last = ord(prefix[-1])
    return prefix[:-1] + chr(0xE000 if last == 0xD7FF else last + 1)  # No string has a surrogate.

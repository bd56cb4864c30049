"""Computes the values that each column can have in the rows that satisfy a restriction.

The bounds are always necessary: a row for which the condition is true is within them. If they are also *exact*, no
other row is, and a reader may test them instead of the condition. Trino's ``TupleDomain`` is the model.

Python compares the bounds, and that agrees with SQL except for NaN, which SQL sorts above all numbers. So NaN is never
a bound, and a range without an upper end contains it. −0.0 equals 0.0, and strings are in the order of code points.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Container, Sequence
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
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


_UNKNOWN: Final = Bounds({}, is_exact=False)
_NO_ROWS: Final = Bounds({}, is_exact=True, is_empty=True)
_ALL_ROWS: Final = Bounds({}, is_exact=True)
_NOT_NULL: Final = Domain()
_ONLY_NULL: Final = Domain(values=frozenset(), allows_null=True)


def compute_bounds(restriction: Restriction, column_ids: Container[int], context: StatementContext | None) -> Bounds:
    """Return the bounds that a restriction puts on some columns. The terms of other columns are not evaluated.

    Without a context, as during planning, only constants that can be folded count. A constant whose evaluation fails
    bounds nothing, and raising its error is left to the filter.
    """
    if isinstance(restriction, Term):
        if restriction.is_constant:
            return _decide_term(restriction, context)
        column = restriction.column
        return _bound_term(restriction, column, context) if column is not None and column.id in column_ids else _UNKNOWN
    parts = [compute_bounds(part, column_ids, context) for part in restriction.parts]
    if len(parts) == 1:
        return parts[0]
    if isinstance(restriction, AllOf):
        return intersect_bounds(parts)
    if not (parts := [part for part in parts if not part.is_empty]):
        return _NO_ROWS
    if len(parts) == 1 or _ALL_ROWS in parts:
        return parts[0] if len(parts) == 1 else _ALL_ROWS
    common = [key for key in parts[0].domains if all(key in part.domains for part in parts)]
    domains = {key: _unite([part.domains[key] for part in parts]) for key in common}
    is_list = len(common) == 1 and domains[common[0]].values is not None
    return Bounds(domains, is_list and all(part.is_exact and len(part.domains) == 1 for part in parts))


def intersect_bounds(parts: Sequence[Bounds]) -> Bounds:
    """Return the bounds of the rows that are within all the given ones."""
    domains: dict[int, Domain] = {}
    is_exact = True
    for part in parts:
        if part.is_empty:
            return _NO_ROWS
        is_exact &= part.is_exact
        for key, domain in part.domains.items():
            both = domains[key] = _intersect(domains[key], domain) if key in domains else domain
            if not (both.allows_null or both.has_values):
                return _NO_ROWS
    return Bounds(domains, is_exact)


def _intersect(first: Domain, second: Domain) -> Domain:
    """Return the values that are in both domains. It may have more if either has a prefix or alternatives."""
    low = second.low if first.low is None else first.low if second.low is None else max(first.low, second.low)
    high = second.high if first.high is None else first.high if second.high is None else min(first.high, second.high)
    allows_null = first.allows_null and second.allows_null
    if (listed := second.values if first.values is None else first.values) is None:
        prefix = max(first.prefix, second.prefix)
        return Domain(low, high, None, allows_null, prefix, first.alternatives or second.alternatives)
    common = listed if second.values is None else listed & second.values
    kept = [value for value in common if (low is None or low <= value) and (high is None or value <= high)]
    return _list_values(kept, allows_null=allows_null)


def _unite(domains: Sequence[Domain]) -> Domain:
    """Return a domain that contains all the given ones. It has no other values if it is a list."""
    allows_null = any(domain.allows_null for domain in domains)
    if all(domain.values is not None for domain in domains):
        return _list_values([value for domain in domains for value in domain.values or ()], allows_null=allows_null)
    parts = tuple([part for domain in domains if domain.has_values for part in domain.alternatives or (domain,)])
    lows, highs = [part.low for part in parts], [part.high for part in parts]
    low, high = None if None in lows else min(lows, default=None), None if None in highs else max(highs, default=None)
    return Domain(low, high, None, allows_null, "", parts if 1 < len(parts) <= limits.RANGE_ALTERNATIVES_MAX else ())


def _list_values(values: Sequence[Any], *, allows_null: bool = False) -> Domain:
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
    if column.type.kind not in _BOUNDED_KINDS or (given := evaluate_values(term, context)) is None:
        return _UNKNOWN
    values = [value for value in given if value is not None]
    if not given:
        return _UNKNOWN if term.is_negated else _NO_ROWS  # NOT IN of an empty array is true even for NULL.
    if not values or (len(values) < len(given) and not term.is_equality):
        return _NO_ROWS
    domain, is_exact = _NOT_NULL, False
    if term.is_negated or term.operator == "op_ilike":
        pass
    elif term.operator in ("op_~", "_postgres_match"):
        domain, is_exact = _find_pattern_domain(values[0], is_searched=term.operator != "op_~")
    elif term.bucket is not None and len(values) == 1 and (ends := term.bucket.exact_bounds(term.operator, values[0])):
        domain, is_exact = Domain(*ends), True
    elif term.bucket is not None:
        domain = _unite([Domain(*term.bucket.column_bounds(term.operator, value)) for value in values])
    elif (numbers := _to_comparable(values, column.type.kind, term.operand.type.kind)) is not None:
        domain, is_exact = _find_domain(term.operator, numbers, column.type.kind)
    return Bounds({column.id: domain}, is_exact) if domain.has_values else _NO_ROWS


def evaluate_values(term: Term, context: StatementContext | None) -> list[Any] | None:
    """Return a term's values or the elements of its array, or None if they are unknown. A NULL array gives one NULL."""
    found: list[Any] = []
    try:
        for constant in term.values:
            if type(constant) is Literal:
                found.append(constant.value)
            elif context is None and not is_foldable(constant):
                return None
            elif type(constant) is Parameter and context is not None:
                found.append(convert_parameter(context.parameters[constant.index], constant.type))
            else:
                found.append(evaluate_expression(constant, NO_COLUMNS, context or NO_STATEMENT))
                if value_bytes(found[-1]) * len(term.values) > row_bytes_max():
                    return None
    except CrateError:
        return None
    return flatten_levels(found, array_depth(term.values[0].type)) if term.is_array and None not in found else found


def _to_comparable(values: list[Any], kind: TypeKind, compared: TypeKind) -> list[Any] | None:
    """Convert values so that Python compares them with those of a column as SQL does, or return None if it cannot.

    ``kind`` is that of the column, and ``compared`` that of the values.
    """
    if compared not in _EXACT_BELOW:
        return values if set(map(type, values)) == {_BOUNDED_KINDS[kind]} else None
    try:
        numbers: list[Any] = list(map(decimal_of if compared == TypeKind.NUMERIC else float, values))
        if compared == TypeKind.REAL:
            numbers = [_REAL.unpack(_REAL.pack(number))[0] for number in numbers]
    except (ArithmeticError, TypeError, ValueError):
        return None
    limit = math.inf if kind in FLOAT_KINDS else _EXACT_BELOW[compared]
    has_bounds = all(number == number and (kind in FLOAT_KINDS or -limit < number < limit) for number in numbers)
    return numbers if has_bounds else None


def _find_domain(operator: str, values: list[Any], kind: TypeKind) -> tuple[Domain, bool]:
    """Return a domain of the column's values for which the operator is true, and whether it has no others."""
    value, is_whole = values[0], _BOUNDED_KINDS[kind] is int
    if operator == "op_=":
        is_converted = is_whole and type(value) is not int
        return _list_values(
            [int(number) for number in values if number == int(number)] if is_converted else values
        ), True
    if operator == "op_like":
        is_equality = len(values) == 1 and not any(special in value for special in "%_\\")
        return _find_like_domain(*values), is_equality
    if kind not in ORDERED_KINDS:
        return _NOT_NULL, False
    is_lower, is_strict, is_exact = operator in ("op_>", "op_>="), operator in ("op_>", "op_<"), True
    step = 1 if is_lower else -1
    if is_whole:
        value = (math.floor(value) if is_lower is is_strict else math.ceil(value)) + step * is_strict
    elif is_strict and kind in FLOAT_KINDS and math.isfinite(value):
        value = math.nextafter(value, step * math.inf)
    else:
        is_exact = not is_strict
    return Domain(low=value) if is_lower else Domain(high=value), is_exact


def _find_like_domain(pattern: str, escape: str = "\\") -> Domain:
    """Return the strings that start with the part of a LIKE pattern before its first wildcard."""
    start: list[str] = []
    characters = iter(pattern)
    for character in characters:
        if character in "%_" and character != escape:
            return _start_with("".join(start))
        start.append(next(characters, "") if character == escape else character)
    return _list_values(["".join(start)])


def _find_pattern_domain(pattern: str, *, is_searched: bool) -> tuple[Domain, bool]:
    """Return a domain of the strings that a regular expression matches, and whether it has no others."""
    if (found := list_matches(pattern, is_searched=is_searched)) is None:
        return _NOT_NULL, False
    strings, are_prefixes = found
    return (_unite(list(map(_start_with, strings))), False) if are_prefixes else (_list_values(strings), True)


def _start_with(prefix: str) -> Domain:
    return Domain(prefix or None, _find_string_after(prefix), prefix=prefix)


def _find_string_after(prefix: str) -> str | None:
    """Return a string greater than every string that starts with ``prefix``, or None if there is none."""
    if not (prefix := prefix.rstrip("\U0010ffff")):
        return None
    last = ord(prefix[-1])
    return prefix[:-1] + chr(0xE000 if last == 0xD7FF else last + 1)  # No string has a surrogate.

"""Derives per-column value ranges from a scan's filter, so that a shard can skip blocks that cannot match.

The result is one or two :class:`ColumnRange` for each column that the filter constrains. The ranges are necessary
conditions, not sufficient ones: a row that passes the filter is within all of them, and the filter is still applied to
every row that is read. This is the only module that must know how values compare both in the engine and in block
statistics. (Zone maps: Moerkotte, "Small Materialized Aggregates", 1998.)

It understands comparisons of a column with a value that is constant for the statement (parameters, ``now()``, evaluated
subqueries), BETWEEN, IN, ``= ANY`` of an array, IS [NOT] NULL, boolean columns, LIKE with a fixed prefix, AND, OR and
NOT. The column may be inside a cast that preserves order and value, or in a time bucket.
Any other expression constrains nothing.

The engine orders NaN above all numbers and treats it as equal to itself. Blocks that contain NaN have no min/max, and a
comparison with NaN gives no bounds here. −0.0 and 0.0 are equal when Python compares bounds, so neither hides the
other.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import reduce
from itertools import pairwise
from typing import Any, Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.column_values import evaluate_constants
from cratepy.functions.time_buckets import as_time_bucket
from cratepy.functions.volatility import is_volatile
from cratepy.model.plan.expressions import (
    MIRRORED_COMPARISONS,
    Call,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    Parameter,
    operands,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExternalScan, Scan
from cratepy.model.plan.walk import has_columns
from cratepy.model.settings.access_paths import AccessPath, may_try
from cratepy.records import dataclass
from cratepy.storage.operations import ColumnRange, Scalar
from cratepy.types.cast_rules import keeps_ticks
from cratepy.types.data_types import DataType, TypeKind

_INTEGERS: Final = (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT)
_TIMESTAMPS: Final = ("timestamp with time zone", "timestamp without time zone")
#: Column kinds whose statistics compare the same way as values do in the engine.
_COMPARABLE: Final = frozenset(
    {*_INTEGERS, *_TIMESTAMPS, TypeKind.DATE, TypeKind.REAL, TypeKind.DOUBLE, TypeKind.BOOLEAN, TypeKind.TEXT}
)
#: The sets of kinds within which a column can be compared with a constant exactly, without the engine.
_EXACT: Final = ({*_INTEGERS}, {*_TIMESTAMPS}, {TypeKind.REAL, TypeKind.DOUBLE}, {TypeKind.TEXT})
_SYSTEM: Final = frozenset({"_id", "_uid", "_seq_no", "_primary_term", "_version"})
#: The magnitude below which the float type represents every integer exactly, so that the cast strictly preserves order.
_EXACT_BELOW: Final = {"real": 2**24, "double precision": 2**53}
#: For each comparison operator, its negation when neither side is NULL.
_NEGATED: Final = {"op_=": "op_<>", "op_<>": "op_=", "op_<": "op_>=", "op_>=": "op_<", "op_>": "op_<=", "op_<=": "op_>"}
_FLOAT: Final = struct.Struct("<f")


@dataclass(frozen=True, slots=True)
class _Interval:
    """The values a column may have: a range between two bounds (None is unbounded), and possibly NULL."""

    minimum: Scalar = None
    maximum: Scalar = None
    allows_null: bool = False
    allows_values: bool = True
    #: The listed values, if the interval comes from an IN.
    values: frozenset[Scalar] = frozenset()
    #: The intervals that this one encloses, if it comes from an OR.
    alternatives: tuple[_Interval, ...] = ()

    def intersect(self, other: _Interval) -> _Interval:
        """Return an interval that contains every value allowed by both intervals."""
        return _Interval(
            _choose_bound(max, self.minimum, other.minimum),
            _choose_bound(min, self.maximum, other.maximum),
            self.allows_null and other.allows_null,
            self.allows_values and other.allows_values,
            self.values or other.values,
            self.alternatives or other.alternatives,
        )

    def union(self, other: _Interval) -> _Interval:
        """Return an interval that encloses both intervals."""
        takes_null = self.allows_null or other.allows_null
        parts = (*(self.alternatives or (self,)), *(other.alternatives or (other,)))
        alternatives = parts if len(parts) <= limits.RANGE_ALTERNATIVES_MAX else ()
        if not (self.allows_values and other.allows_values):
            bounds = self if self.allows_values else other
            return _Interval(
                bounds.minimum, bounds.maximum, takes_null, bounds.allows_values, frozenset(), alternatives
            )
        return _Interval(
            None if self.minimum is None or other.minimum is None else _choose_bound(min, self.minimum, other.minimum),
            None if self.maximum is None or other.maximum is None else _choose_bound(max, self.maximum, other.maximum),
            takes_null,
            alternatives=alternatives,
        )


#: The interval that each source column must be in, or None if no row can match. A source that is absent is
#: unconstrained.
_Constraints = dict[str, _Interval] | None

_NOT_NULL: Final = _Interval()


def column_ranges(scan: Scan | ExternalScan, context: StatementContext) -> tuple[ColumnRange, ...]:
    """Return the column ranges that contain every row for which the scan's filter is true.

    The result is empty if there is no filter or pruning by block statistics is disabled. Takes about 20 µs per
    comparison.
    """
    if scan.filter is None or not may_try(AccessPath.BLOCK_STATISTICS, context):
        return ()
    demands = _ConstraintBuilder(scan, context).constraints(scan.filter, is_negated=False)
    if demands is None:
        # No row can match. Express that as contradictory ranges on an arbitrary column.
        source = next((column.source for column in scan.columns if _has_statistics(column.source)), "_seq_no")
        return ColumnRange(source, is_null=True), ColumnRange(source, is_null=False)
    return tuple(found for source, interval in demands.items() for found in _to_ranges(source, interval))


def exact_ranges(scan: Scan, conditions: Sequence[Expression], context: StatementContext) -> list[ColumnRange | None]:
    """Return for each condition the range that holds exactly the rows for which it is true, or None if there is none.

    Such ranges exist for comparisons of integers, timestamps and floats, and for ``=`` and IN of strings.
    """
    builder = _ConstraintBuilder(scan, context)
    return [builder.exact_range(condition) for condition in conditions]


def _to_ranges(source: str, interval: _Interval) -> list[ColumnRange]:
    """Convert a column's interval into the ColumnRanges that storage understands."""
    if not interval.allows_values:
        found = [ColumnRange(source, is_null=True)]
        return found if interval.allows_null else [*found, ColumnRange(source, is_null=False)]
    alternatives = tuple(one for part in interval.alternatives for one in _to_alternatives(source, part))
    if interval.allows_null:
        return [ColumnRange(source, alternatives=alternatives)] if alternatives else []
    return [ColumnRange(source, interval.minimum, interval.maximum, False, interval.values, alternatives)]


def _to_alternatives(source: str, interval: _Interval) -> Iterator[ColumnRange]:
    """Yield ranges of which each value of the interval, NULL included, is in one."""
    if interval.allows_null:
        yield ColumnRange(source, is_null=True)
    if interval.allows_values:
        yield ColumnRange(source, interval.minimum, interval.maximum, is_null=False)


def _has_statistics(source: str) -> bool:
    """Return True if blocks keep statistics for this column: a user column or one of certain system columns."""
    return not source.startswith("_") or source in _SYSTEM


def _choose_bound(choose: Callable[..., Any], one: Scalar, other: Scalar) -> Scalar:
    """Pick one of two bounds with ``choose`` (min or max). If one is None, return the other."""
    if one is None or other is None:
        return one if other is None else other
    chosen: Scalar = choose(one, other)
    return chosen


@dataclass(frozen=True, slots=True)
class _Operand:
    """A column used in a comparison.

    ``kind`` is the column's own type, and ``compared`` is the type it is compared as.
    """

    source: str
    kind: TypeKind
    compared: TypeKind


class _ConstraintBuilder:
    """Derives column constraints from one scan's filter."""

    def __init__(self, scan: Scan | ExternalScan, context: StatementContext) -> None:
        self._context = context
        #: IS NULL can be tested on any stored column.
        self._stored = {column.id: column.source for column in scan.columns if _has_statistics(column.source)}
        self._sources = {
            column.id: "_id" if column.source == "_uid" else column.source
            for column in scan.columns
            if column.id in self._stored and column.type.kind in _COMPARABLE
        }

    def constraints(self, expression: Expression, *, is_negated: bool) -> _Constraints:
        """Return the column constraints that hold for every row where the expression is true.

        With ``is_negated``, they hold where it is false. An empty dict means that nothing is known, and None that no
        row can match.
        """
        match expression:
            case Call(function="op_and" | "op_or" as function):
                parts = [self.constraints(part, is_negated=is_negated) for part in operands(expression, function)]
                return reduce(_combine_and if (function == "op_and") is not is_negated else _combine_or, parts)
            case Call(function="op_not", arguments=(argument,)):
                return self.constraints(argument, is_negated=not is_negated)
            case Call(function="op_is_true" | "ignore3vl", arguments=(argument,)) if not is_negated:
                return self.constraints(argument, is_negated=False)
            case Call(function="op_is_false", arguments=(argument,)) if not is_negated:
                return self.constraints(argument, is_negated=True)
            case Call(function="op_isnull", arguments=(Column(id=key),)) if key in self._stored:
                return {
                    self._stored[key]: _NOT_NULL if is_negated else _Interval(allows_null=True, allows_values=False)
                }
            case Call(function=function, arguments=(one, other)) if function in _NEGATED:
                return self._from_comparison(_NEGATED[function] if is_negated else function, one, other)
            case Call(function="op_like", arguments=(Column() as column, pattern, *escape)) if not is_negated:
                return self._from_like(column, pattern, escape)
            case Call(function="op_any_=", arguments=(operand, array)):
                return self._from_in_list(operand, self._elements(array), is_negated=is_negated)
            case InList(operand=operand, items=items) if items and not is_negated and as_time_bucket(operand):
                return reduce(_combine_or, (self._from_comparison("op_=", operand, item) for item in items))
            case InList(operand=operand, items=items):
                return self._from_in_list(operand, self._try_evaluate(items), is_negated=is_negated)
            case Column(id=key, type=DataType(kind=TypeKind.BOOLEAN)) if key in self._sources:
                return {self._sources[key]: _Interval(not is_negated, not is_negated)}
            case Literal(value=value):
                return {} if value is (not is_negated) else None
            case _:
                return {}

    def exact_range(self, condition: Expression) -> ColumnRange | None:
        """Return the range that is equivalent to the condition, or None."""
        match condition:
            case Call(function=operator, arguments=(one, other)) if operator in MIRRORED_COMPARISONS:
                if self._operand(one) is None:
                    one, other, operator = other, one, MIRRORED_COMPARISONS[operator]
                values = self._try_evaluate([other]) if other.type.kind == one.type.kind else None
            case InList(operand=one, items=items):
                operator, values = "op_=", self._try_evaluate(items)
            case Call(function="op_any_=", arguments=(one, array)):
                operator, values = "op_=", self._elements(array)
            case _:
                return None
        operand = self._operand(one)
        if operand is None or not values or not any({operand.kind, operand.compared} <= kinds for kinds in _EXACT):
            return None
        bounds: list[Any] = [_to_bounds(value, operand, DataType(operand.compared)) for value in values]
        if None in bounds or any(isinstance(bound[0], float) and math.isinf(bound[0]) for bound in bounds):
            return None
        return _range_of(operand, operator, [bound[0] for bound in bounds])

    def _from_comparison(self, operator: str, one: Expression, other: Expression) -> _Constraints:
        """Return the constraints implied by comparing a column with a constant, on either side.

        An empty dict means that nothing is known, and None that no row can match.
        """
        if not has_columns(one):
            one, other, operator = other, one, MIRRORED_COMPARISONS.get(operator, operator)
        if (bucket := as_time_bucket(one)) is not None and bucket.column.id in self._sources:
            values = self._try_evaluate([other]) if other.type.kind == one.type.kind else None
            if values is None or values[0] is None:
                return {}
            return {self._sources[bucket.column.id]: _Interval(*bucket.column_bounds(operator, values[0]))}
        operand = self._operand(one)
        if operand is None:
            return {}
        values = self._try_evaluate([other])
        if values is None:
            return {}
        if values[0] is None:
            return None
        bound = _to_bounds(values[0], operand, other.type)
        minimum = None if bound is None or operator not in ("op_=", "op_>", "op_>=") else bound[0]
        maximum = None if bound is None or operator not in ("op_=", "op_<", "op_<=") else bound[1]
        return {operand.source: _Interval(minimum, maximum)}

    def _from_in_list(self, one: Expression, values: Sequence[Any] | None, *, is_negated: bool) -> _Constraints:
        """Return the constraints implied by ``one IN (values)``, or by NOT IN if ``is_negated``.

        ``values`` is None if they are unknown. An empty dict means that nothing is known, and None that no row can
        match.
        """
        operand = self._operand(one)
        if operand is None or values is None:
            return {}
        known = [value for value in values if value is not None]
        if is_negated:
            # NOT IN is never true if the list contains NULL. With an empty list it is always true, even for NULL.
            return ({operand.source: _NOT_NULL} if values else {}) if len(known) == len(values) else None
        if not known:
            return None
        bounds = [_to_bounds(value, operand, DataType(operand.compared)) for value in known]
        if any(bound is None for bound in bounds):
            return {operand.source: _NOT_NULL}
        lows, highs = zip(*(bound for bound in bounds if bound is not None), strict=True)
        return {operand.source: _Interval(min(lows), max(highs), values=frozenset(lows))}

    def _from_like(self, column: Column, pattern: Expression, escape: Sequence[Expression]) -> _Constraints:
        """Return the constraints implied by the fixed prefix of a LIKE pattern.

        An empty dict means that nothing is known, and None that no row can match, because the pattern or escape is
        NULL.
        """
        operand = self._operand(column)
        values = self._try_evaluate([pattern, *escape])
        if operand is None or operand.kind != TypeKind.TEXT or values is None:
            return {}
        if None in values:
            return None
        prefix, is_whole = _literal_prefix(values[0], values[1] if escape else "\\")
        if is_whole:
            return {operand.source: _Interval(prefix, prefix)}
        return {operand.source: _Interval(prefix or None, _prefix_upper_bound(prefix))}

    def _operand(self, expression: Expression) -> _Operand | None:
        """Return the prunable column that the expression is, looking through casts that preserve order and value, or
        None.
        """
        compared = expression.type.kind
        kinds = [compared]
        while isinstance(expression, Cast):
            source, target = expression.argument.type, expression.type
            if (target.length or target.precision is not None or source.has_micros) and not keeps_ticks(source, target):
                return None
            expression = expression.argument
            kinds.append(expression.type.kind)
        if not isinstance(expression, Column) or expression.id not in self._sources:
            return None
        if not all(_keeps_order(source, target) for target, source in pairwise(kinds)):
            return None
        return _Operand(self._sources[expression.id], expression.type.kind, compared)

    def _try_evaluate(self, expressions: Sequence[Expression]) -> list[Any] | None:
        """Evaluate the expressions, or return None if one is not constant or fails.

        Raising the error is left to the filter.
        """
        try:
            if not all(map(_is_constant, expressions)):
                return None
            return evaluate_constants(expressions, self._context)
        except CrateError:
            return None

    def _elements(self, array: Expression) -> list[Any] | None:
        """Evaluate a constant one-dimensional array and return its elements, or None if that is not possible."""
        values = self._try_evaluate([array])
        if values is None or array.type.element is None or array.type.element.kind == TypeKind.ARRAY:
            return None
        elements = values[0]
        return elements if isinstance(elements, list) else None


def _range_of(operand: _Operand, operator: str, values: Sequence[Any]) -> ColumnRange | None:
    """Return the inclusive range for a comparison with one value, or for equality with any of several.

    Return None for a comparison of text other than equality.
    """
    if operator == "op_=":
        return ColumnRange(operand.source, min(values), max(values), is_null=False, values=frozenset(values))
    if operand.kind == TypeKind.TEXT:
        return None
    (bound,), is_lower = values, operator in ("op_>", "op_>=")
    if operator in ("op_>", "op_<"):
        step = 1 if is_lower else -1
        bound = math.nextafter(bound, step * math.inf) if operand.kind in _EXACT_BELOW else bound + step
    return ColumnRange(operand.source, bound if is_lower else None, None if is_lower else bound, is_null=False)


def _is_constant(expression: Expression) -> bool:
    """Return True if the expression has the same value for all rows and has no side effects."""
    if isinstance(expression, Literal | Parameter):
        return True
    return not has_columns(expression) and not is_volatile(expression)


def _combine_and(one: _Constraints, other: _Constraints) -> _Constraints:
    """Combine the constraints of two conditions joined by AND. None means that no row can match."""
    if one is None or other is None:
        return None
    return one | {source: demand.intersect(one.get(source, demand)) for source, demand in other.items()}


def _combine_or(one: _Constraints, other: _Constraints) -> _Constraints:
    """Combine the constraints of two conditions joined by OR. None means that no row can match."""
    if one is None or other is None:
        return one if other is None else other
    return {source: demand.union(other[source]) for source, demand in one.items() if source in other}


def _keeps_order(source: str, target: str) -> bool:
    """Return True if a cast between these kinds preserves order and value.

    For casts from integers to floats, :func:`_to_bounds` also checks the magnitude.
    """
    if source == target:
        return True
    if source in _INTEGERS:
        is_wider = target in _INTEGERS and _INTEGERS.index(source) < _INTEGERS.index(target)
        return is_wider or target in ("real", "double precision", "numeric")
    if source == "real":
        return target == "double precision"
    return target in _TIMESTAMPS and source in (*_TIMESTAMPS, "date")


def _to_bounds(value: Any, operand: _Operand, value_type: DataType) -> tuple[Scalar, Scalar] | None:
    """Convert a compared value into (lower, upper) bounds in the column's own type, or return None if it gives no
    bounds.
    """
    kind = operand.kind
    if value_type.kind != operand.compared:
        return None
    if kind == TypeKind.TEXT:
        return (value, value) if type(value) is str else None
    if kind == TypeKind.BOOLEAN:
        return (value, value) if type(value) is bool else None
    if isinstance(value, Decimal) and kind in _INTEGERS and value.is_finite():
        return math.floor(value), math.ceil(value)
    if type(value) not in (int, float) or value != value:
        return None
    if operand.compared == "real":
        try:
            value = _FLOAT.unpack(_FLOAT.pack(value))[0]
        except OverflowError:
            return None
    if kind in _INTEGERS and operand.compared in _EXACT_BELOW and abs(value) >= _EXACT_BELOW[operand.compared]:
        return None
    return value, value


def _literal_prefix(pattern: str, escape: str) -> tuple[str, bool]:
    """Return the literal prefix of a LIKE pattern, and whether that prefix is the entire pattern."""
    start: list[str] = []
    position = 0
    while position < len(pattern) and pattern[position] not in "%_":
        if pattern[position] == escape:
            position += 1
            if position == len(pattern):
                break
        start.append(pattern[position])
        position += 1
    else:
        return "".join(start), position == len(pattern)
    return "".join(start), False


def _prefix_upper_bound(prefix: str) -> str | None:
    """Return a string greater than every string that starts with ``prefix``, or None if there is none."""
    while prefix:
        last = ord(prefix[-1])
        if last < 0x10FFFF:
            # Skip the surrogates, which cannot occur in a string.
            return prefix[:-1] + chr(0xE000 if last == 0xD7FF else last + 1)
        prefix = prefix[:-1]
    return None

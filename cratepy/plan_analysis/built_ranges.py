"""Rewrites a test of a range that the query constructs as comparisons of its ends, by which a join can search.

The join then need not construct a range for each pair of rows. ``join_bounds`` calls this for each term of a condition.

``tstzrange(starts, ends) @> t`` becomes ``starts <= t AND t < ends``, where an end that is NULL is open.

A *term* is one operand of the condition's top-level AND. ``@>`` and ``<@`` test containment, and ``&&`` tests overlap.
"""

from __future__ import annotations

import itertools
from typing import NamedTuple

from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Expression, Literal
from cratepy.model.plan.walk import disjunction
from cratepy.types.data_types import BOOLEAN, TypeKind


class _Span(NamedTuple):
    """A range that includes its start."""

    start: Expression
    end: Expression
    #: The comparison of a value within the span with its end.
    function: str


def spell_out_ranges(term: Expression) -> list[Expression]:
    """Return terms that are all true exactly where this one is. Any other kind of term is returned as it is."""
    match term:
        case Call("_range_op_@>", (whole, point)) | Call("_range_op_<@", (point, whole)):
            if (span := _read_span(whole)) and point.type.kind != TypeKind.RANGE:
                start, end, point = align_ends(span.start, span.end, point)
                return [
                    _test("op_not", _test("op_isnull", point)),
                    disjunction([_test("op_<=", start, point), _test("op_isnull", start)]),
                    disjunction([_test(span.function, point, end), _test("op_isnull", end)]),
                ]
        case Call("_range_op_&&", ranges):
            spans = list(filter(None, map(_read_span, ranges)))
            if len(spans) != 2:
                return [term]
            # Two ranges overlap if each begins before both ends, which makes four comparisons.
            # A range that does not begin before its own end is empty.
            return [
                disjunction([_test(b.function, a.start, b.end), _test("op_isnull", a.start), _test("op_isnull", b.end)])
                for a, b in itertools.product(spans, repeat=2)
            ]
    return [term]


def align_ends(*values: Expression) -> list[Expression]:
    """Cast the ends of a range, and the values that are compared with them, to one type.

    That is the type of the first value, unless a compared timestamp counts microseconds, which the ends of a range
    never do. Its type is then taken, so that it is not rounded.
    """
    common = next((value.type for value in values if value.type.has_micros), values[0].type)
    return [value if value.type == common else Cast(value, common) for value in values]


def _read_span(value: Expression) -> _Span | None:
    """Return the ends of a call such as ``daterange(a, b, '[]')``, or None for any other value."""
    # The function that constructs a range has the name of its type.
    if not isinstance(value, Call) or value.type.kind != TypeKind.RANGE or value.function != value.type.name:
        return None
    # The third argument says which ends are included. A span must include its start.
    match value.arguments[2:]:
        case [] | [Literal("[)")]:
            function = "op_<"
        case [Literal("[]")]:
            function = "op_<="
        case _:
            return None
    element = value.type.attributes[0].type
    start, end = (given if given.type == element else Cast(given, element) for given in value.arguments[:2])
    # Ends in the wrong order must still raise the constructor's error. So each end becomes "CASE WHEN start > end THEN
    # lower(<the range>) ELSE <the end> END", which builds the range only in that case.
    is_reversed = Branch(_test("op_>", start, end), Call("_range_lower", (value,), element))
    return _Span(Case((is_reversed,), start, element), Case((is_reversed,), end, element), function)


def _test(function: str, *arguments: Expression) -> Call:
    return Call(function, arguments, BOOLEAN)

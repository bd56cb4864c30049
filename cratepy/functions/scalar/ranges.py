"""Declares the constructors, operators and functions of ranges (PostgreSQL's manual, section 9.20).

A range is stored as text, such as ``[1,5)``. ``_declare`` parses each argument into a ``_Span``, whose start and end
can be compared without asking whether they are inclusive. So ``[1,5)`` and ``[5,9)`` are adjacent because the end of
one equals the start of the other. ``range_kernels`` does the same for whole arrays.
"""

from __future__ import annotations

from collections.abc import Callable
from fractions import Fraction
from functools import partial
from typing import Any, Final, NamedTuple

from cratepy.errors import BadRequest
from cratepy.functions.scalar.range_kernels import bound_kernel, constructor_kernel, contain, predicate_kernel
from cratepy.functions.signatures import ArrowMaker, Declaration, signatures
from cratepy.types.casts import convert
from cratepy.types.data_types import RANGES, DataType, TypeKind
from cratepy.types.user_type_values import Boundary, Bounds, format_range, parse_range, range_boundaries


class _Span(NamedTuple):
    """A non-empty range, or a single value, with its comparable start and end."""

    bounds: Bounds
    start: Boundary
    end: Boundary


def _declare(name: str, types: str, compute: Callable[..., Any], arrow: ArrowMaker | None = None) -> Declaration:
    """Declare a function for every range type. In ``types``, ``R`` is the range type and ``E`` its element type.

    ``compute`` takes a :class:`_Span`, or None for an empty range, for each argument. It returns a range as Bounds.
    """

    def row_of(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        of = next(kind for kind in arguments if kind.kind == TypeKind.RANGE)

        def span(value: Any, kind: DataType) -> _Span | None:
            if kind.has_micros:  # The bounds of a range are milliseconds.
                value = Fraction(value, kind.unit.per_millisecond)
            bounds = parse_range(value, of) if kind == of else Bounds(value, value, True, True)
            return bounds and _Span(bounds, *range_boundaries(bounds, of))

        def row(*values: Any) -> Any:
            answer = compute(*map(span, values, arguments))
            return format_range(answer, of) if result == of else answer

        return row

    texts = (
        text.replace("R", of.name).replace("E", _element_kind(of))
        for text in types.split("; ")
        for of in RANGES.values()
    )
    return Declaration(name=name, signatures=signatures(*texts), row_of=row_of, arrow=arrow)


def _element_kind(of: DataType) -> str:
    """Return the type kind of a range type's bounds."""
    return of.attributes[0].type.kind


def _declare_constructor(of: DataType) -> Declaration:
    """Declare the constructor function of a range type, such as ``int4range(lower, upper[, bounds])``."""

    def row(given: DataType, lower: Any, upper: Any, ends: str | None = "[)") -> str:
        if ends not in ("[)", "[]", "(]", "()"):
            raise BadRequest(f"The bounds of a range are '[)', '[]', '(]' or '()', not {ends!r}")
        lower, upper = (
            convert(bound, given, of.attributes[0].type) if given.has_micros else bound for bound in (lower, upper)
        )
        return format_range(Bounds(lower, upper, ends[0] == "[", ends[1] == "]"), of)

    texts = (f"{_element_kind(of)},{_element_kind(of)}{rest} -> {of.name}" for rest in ("", ",text"))
    return Declaration(
        name=of.name,
        signatures=signatures(*texts),
        row_of=lambda types, _result: partial(row, types[0]),
        arrow=constructor_kernel,
        takes_null=True,
    )


def _declare_predicate(operator: str, holds: Callable[[Any, Any], Any]) -> Declaration:
    """Declare a boolean operator on two ranges that is false if either is empty. ``holds`` also gets arrays."""
    arrow = predicate_kernel(lambda a, b: holds(a, b) & ~a.is_empty & ~b.is_empty)
    return _declare(f"_range_op_{operator}", "R,R -> boolean", lambda a, b: bool(a and b and holds(a, b)), arrow)


def _contains(whole: _Span | None, part: _Span | None) -> bool:
    """Return True if the range ``whole`` contains ``part``. None is the empty range."""
    return part is None or (whole is not None and whole.start <= part.start and part.end <= whole.end)


def _overlap(a: _Span, b: _Span) -> bool:
    return (a.start < b.end) & (b.start < a.end)


def _from_to(first: _Span, last: _Span) -> Bounds:
    """Return the bounds from the start of ``first`` to the end of ``last``."""
    return first.bounds._replace(upper=last.bounds.upper, includes_upper=last.bounds.includes_upper)


def _merge(*given: _Span | None) -> Bounds | None:
    """Return the smallest range that contains all the given ranges, or None if all are empty."""
    spans = [span for span in given if span]
    return _from_to(min(spans, key=lambda span: span.start), max(spans, key=lambda span: span.end)) if spans else None


def _union(a: _Span | None, b: _Span | None) -> Bounds | None:
    """Return the union of two ranges, where None is empty. Raises BadRequest if there is a gap."""
    if a and b and (a.end < b.start or b.end < a.start):
        raise BadRequest("result of range union would not be contiguous")
    return _merge(a, b)


def _intersection(a: _Span | None, b: _Span | None) -> Bounds | None:
    """Return the intersection of two ranges. None is the empty range."""
    return _from_to(a if a.start > b.start else b, a if a.end < b.end else b) if a and b and _overlap(a, b) else None


def _difference(a: _Span | None, b: _Span | None) -> Bounds | None:
    """Return range ``a`` without ``b``, where None is empty. Raises BadRequest if that splits ``a``."""
    if a is None or _contains(b, a):
        return None
    if b is None or not _overlap(a, b):
        return a.bounds
    if b.start <= a.start:
        return a.bounds._replace(lower=b.bounds.upper, includes_lower=not b.bounds.includes_upper)
    if b.end < a.end:
        raise BadRequest("result of range difference would not be contiguous")
    return a.bounds._replace(upper=b.bounds.lower, includes_upper=not b.bounds.includes_lower)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *map(_declare_constructor, RANGES.values()),
    _declare("_range_op_@>", "R,R -> boolean; R,E -> boolean", _contains, predicate_kernel(contain)),
    _declare(
        "_range_op_<@",
        "R,R -> boolean; E,R -> boolean",
        lambda part, whole: _contains(whole, part),
        predicate_kernel(lambda part, whole: contain(whole, part)),
    ),
    _declare_predicate("&&", _overlap),
    _declare_predicate("<<", lambda a, b: a.end <= b.start),
    _declare_predicate(">>", lambda a, b: b.end <= a.start),
    _declare_predicate("&<", lambda a, b: a.end <= b.end),
    _declare_predicate("&>", lambda a, b: a.start >= b.start),
    _declare_predicate("-|-", lambda a, b: (a.end == b.start) | (b.end == a.start)),
    _declare("_range_op_+", "R,R -> R", _union),
    _declare("_range_op_*", "R,R -> R", _intersection),
    _declare("_range_op_-", "R,R -> R", _difference),
    _declare("range_merge", "R,R -> R", _merge),
    _declare("_range_lower", "R -> E", lambda span: span and span.bounds.lower, bound_kernel(0)),
    _declare("_range_upper", "R -> E", lambda span: span and span.bounds.upper, bound_kernel(1)),
    _declare("isempty", "R -> boolean", lambda span: span is None),
    _declare("lower_inc", "R -> boolean", lambda span: bool(span and span.bounds.includes_lower)),
    _declare("upper_inc", "R -> boolean", lambda span: bool(span and span.bounds.includes_upper)),
    _declare("lower_inf", "R -> boolean", lambda span: bool(span and span.bounds.lower is None)),
    _declare("upper_inf", "R -> boolean", lambda span: bool(span and span.bounds.upper is None)),
)

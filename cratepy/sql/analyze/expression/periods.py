"""Analyzes OVERLAPS into comparisons. Source: PostgreSQL's manual, section 9.9.

``(start, end) OVERLAPS (other_start, other_end)`` is true if the periods share a moment. A period excludes its end, so
09:00 to 10:00 overlaps 09:30 to 11:00, but not 10:00 to 11:00.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from cratepy.errors import FunctionUnknown, SQLParseError
from cratepy.model.plan.expressions import Branch, Call, Case, Expression, Literal, Parameter
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.operand_types import cast_to_common_type
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.parse import tree
from cratepy.types.data_types import BOOLEAN, DATE, INTERVAL, TEXT, TIME, TIMESTAMP, TIMESTAMPTZ, UNDEFINED, with_micros

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer

#: How often the expansion uses each operand, at most.
_USES: Final = 24


def analyze_overlaps(a: ExpressionAnalyzer, node: tree.Binary) -> Expression:
    """Analyze ``(start, end) OVERLAPS (start, end)``. In place of its end, a period may have its length."""
    rows = [side.items for side in (node.left, node.right) if isinstance(side, tree.RowNode)]
    if [len(row) for row in rows] != [2, 2]:
        raise SQLParseError("Each side of OVERLAPS must be a pair: a start, and an end or a length")
    given = [a.analyze(item) for row in rows for item in row]
    lengths = [argument for argument in given[1::2] if argument.type == INTERVAL]
    known = [argument.type for argument in given if not _is_untyped(argument) and argument not in lengths]
    if not (all(kind.is_timestamp or kind == DATE for kind in known) or set(known) == {TIME}):
        types = ", ".join(argument.type.name for argument in given)
        raise FunctionUnknown(f"Invalid arguments in: {a.format_node(node)} with ({types}). Valid are dates and times")
    if TIME in known:
        point_type = TIME
    elif known and all(kind.kind in (DATE.kind, TIMESTAMP.kind) for kind in known):
        # No operand has a time zone, so the strings among them get none either.
        point_type = TIMESTAMP
    else:
        point_type = TIMESTAMPTZ
    for index, argument in enumerate(given):
        if argument.type == DATE:
            given[index] = cast_to(a.context, argument, point_type)
    for index, argument in enumerate(given):
        if _is_untyped(argument):
            given[index] = cast_to(a.context, argument, with_micros(point_type))

    def build(shared: Sequence[Expression]) -> Expression:
        points = []
        for start, end in (shared[:2], shared[2:]):
            # "(ts, interval '1 day')" ends at ts + interval '1 day'.
            points += [start, a.call("op_+", [start, end], node) if end.type == INTERVAL else end]
        return _build_overlap(cast_to_common_type(a.context, points, is_comparison=True))

    return share_operands(given, build, uses=_USES)


def _is_untyped(value: Expression) -> bool:
    """Return True for a string, and for a parameter that a client sends without a type or as milliseconds."""
    return value.type in (TEXT, UNDEFINED) or (isinstance(value, Parameter) and value.type.is_integer)


def _build_overlap(points: Sequence[Expression]) -> Expression:
    """Return the test of two periods, whose ends may be in any order. A period includes its start but not its end."""
    (start, end), (other_start, other_end) = _order_ends(*points[:2]), _order_ends(*points[2:])
    branches = (
        # Comparing the ends makes the result NULL if the answer depends on an unknown end.
        Branch(_test(">", start, other_start), _test("or", _test("<", start, other_end), _test("<", end, other_end))),
        Branch(_test("<", start, other_start), _test("or", _test("<", other_start, end), _test("<", other_end, end))),
        # Periods with the same start overlap. "= OR <>" is true unless an end is NULL.
        Branch(_test("=", start, other_start), _test("or", _test("=", end, other_end), _test("<>", end, other_end))),
    )
    return Case(branches, Literal(None, BOOLEAN), BOOLEAN)


def _order_ends(first: Expression, second: Expression) -> tuple[Expression, Expression]:
    """Return the start and the end of a period. If only one of its points is known, that is the start."""
    end = Case(
        (Branch(_test("<=", first, second), second), Branch(_test(">", first, second), first)),
        Literal(None, first.type),
        first.type,
    )
    return Call("least", (first, second), first.type), end


def _test(operator: str, left: Expression, right: Expression) -> Expression:
    return Call(f"op_{operator}", (left, right), BOOLEAN)

"""Builds the tests of shapes, which go by the points that a shape covers and not by how it is written.

For example, ``a = b`` becomes ``within(a, b) AND within(b, a)``, so a polygon equals the same one with another first
corner. A shape that crosses the date line is split there before it is tested. Both rules came with revision 3 of the
meaning of SQL, and views and table expressions that were stored earlier keep the former rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from cratepy.functions.scalar.geo.date_line import SPLIT_AT_DATE_LINE, split_at_date_line
from cratepy.functions.scalar.geo.shape_warnings import list_shape_warnings
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.plan.expressions import Call, Cast, Expression, InList, Literal
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.compound import build_balanced_tree
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.types.casts import try_convert
from cratepy.types.data_types import BOOLEAN, GEO_POINT, GEO_SHAPE

#: The functions whose arguments need :func:`prepare_shape`.
SHAPE_FUNCTIONS: Final = frozenset({"within", "intersects", "area"})


def prepare_shape(context: Context, value: Expression) -> Expression:
    """Let a shape cross the date line, and warn of a doubtful constant."""
    if value.type != GEO_SHAPE:
        return value
    constant = value.argument if isinstance(value, Cast) else value
    if constant.type == GEO_POINT:
        return value
    # A constant is examined now. It needs the call below only if it crosses the date line. Under the former rules it is
    # not split, and gets no warnings then.
    if isinstance(constant, Literal):
        if (shape := _read_constant(value)) is None:
            return value
        is_split = split_at_date_line(shape) is not shape
        if is_split and not _is_revised(context):
            return value
        context.notices.extend(map(WarningText, dict.fromkeys(list_shape_warnings(shape))))
        if not is_split:
            return value
    return Call(SPLIT_AT_DATE_LINE, (value,), GEO_SHAPE) if _is_revised(context) else value


def build_shape_equality(left: Expression, right: Expression) -> Expression:
    """Return the condition that two shapes cover the same points."""

    def build(shapes: Sequence[Expression]) -> Expression:
        tests = (Call("within", tuple(order), BOOLEAN) for order in (shapes, shapes[::-1]))
        return Call("op_and", tuple(tests), BOOLEAN)

    return share_operands([left, right], build, uses=2)


def expand_shape_list(context: Context, test: Expression) -> Expression:
    """Rewrite IN with a list of shapes to equalities. Return any other test unchanged."""
    if not isinstance(test, InList) or test.operand.type != GEO_SHAPE:
        return test
    if not _is_revised(context):
        # The earlier rule compares documents, and earlier versions stored WKT without an orientation.
        shapes = [shape for shape in map(_read_constant, test.items) if shape and "orientation" in shape]
        # So the list also gets each constant without that field.
        plain = ({key: part for key, part in shape.items() if key != "orientation"} for shape in shapes)
        return replace(test, items=(*test.items, *(Literal(shape, GEO_SHAPE) for shape in plain)))
    return build_balanced_tree("op_or", [build_shape_equality(test.operand, item) for item in test.items])


def warn_of_shapes(context: Context, operand: Expression, construct: str) -> None:
    """Warn if a construct that can only compare coordinates gets a shape."""
    if operand.type == GEO_SHAPE:
        warning = f"{construct} compares shapes by their coordinates. Use = to test whether they cover the same points"
        context.notices.append(WarningText(warning))


def _read_constant(value: Expression) -> Any:
    """Return the shape of a literal or of its cast, or None if there is none."""
    constant = value.argument if isinstance(value, Cast) else value
    return try_convert(constant.value, constant.type, GEO_SHAPE) if isinstance(constant, Literal) else None


def _is_revised(context: Context) -> bool:
    return context.target.revision >= 3 and context.follows_revised_rule(kept_from=Stored.VIEW, revision=3)

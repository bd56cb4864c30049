"""Defines typed expressions, which plans contain, nodes exchange and EXPLAIN prints.

The analyzer builds them from the syntax tree with every name resolved, every overload chosen and every implicit cast
made explicit, so an evaluator has nothing to infer. Expressions contain no relations: a subquery is an
:class:`~cratepy.model.plan.relations.Apply` below the operator that uses its value, and the expression refers to its
column.

A function is identified by the canonical name of its declaration in ``functions``. Operators are functions too: ``op_+
op_- op_* op_/ op_% op_^ op_= op_<> op_< op_<= op_> op_>= op_and op_or op_not op_|| op_like op_ilike op_~ op_~*
op_isnull op_is_distinct_from op_any_= …`` (the list is ``functions.scalar.operators``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from cratepy.types.data_types import BOOLEAN, INTEGER, DataType


class Literal(msgspec.Struct, frozen=True, tag_field="$", tag="lit"):
    """A constant; ``value`` is a SQL value as listed in :mod:`cratepy.types.data_types`."""

    value: Any
    type: DataType
    #: The original digits of a number that double precision cannot hold exactly. Used when it is combined with a
    #: numeric. An object that holds such numbers has the JSON text of those.
    written: str | None = None


class Column(msgspec.Struct, frozen=True, tag_field="$", tag="col"):
    """A reference to a column of the operator's input.

    ``id`` is unique in the statement; ``name`` is only for display.
    """

    id: int
    name: str
    type: DataType


class OuterColumn(msgspec.Struct, frozen=True, tag_field="$", tag="out"):
    """A correlated reference, from the right side of an Apply to a column of its left side or of an enclosing Apply."""

    id: int
    name: str
    type: DataType


class Parameter(msgspec.Struct, frozen=True, tag_field="$", tag="par"):
    """A statement parameter, counted from 0. Its value is sent with the job and is not part of the plan."""

    index: int
    type: DataType


class SubqueryValue(msgspec.Struct, frozen=True, tag_field="$", tag="sub"):
    """The value of an uncorrelated subquery that ran earlier. It is sent with the job, like a parameter."""

    slot: int
    type: DataType


class Call(msgspec.Struct, frozen=True, tag_field="$", tag="call"):
    """A call of a scalar function. The arguments have the types of the chosen signature."""

    function: str
    arguments: tuple[Expression, ...]
    type: DataType


class Cast(msgspec.Struct, frozen=True, tag_field="$", tag="cast"):
    """A type cast. With ``is_try`` it returns NULL instead of failing.

    An implicit cast does not appear in output names.
    """

    argument: Expression
    type: DataType
    is_try: bool = False
    is_implicit: bool = False


class Branch(msgspec.Struct, frozen=True):
    """One WHEN … THEN branch of a CASE expression."""

    condition: Expression
    value: Expression


class Case(msgspec.Struct, frozen=True, tag_field="$", tag="case"):
    """A searched CASE expression; the analyzer rewrites the simple form to this. A missing ELSE is a NULL literal."""

    branches: tuple[Branch, ...]
    default: Expression
    type: DataType


class InList(msgspec.Struct, frozen=True, tag_field="$", tag="in"):
    """The predicate ``operand IN (items)``, in three-valued logic. NOT IN is ``op_not`` applied to it."""

    operand: Expression
    items: tuple[Expression, ...]
    type: DataType = BOOLEAN


class SortKey(msgspec.Struct, frozen=True):
    """An ORDER BY item. By default NULLs sort as larger than any value, as in PostgreSQL."""

    expression: Expression
    is_descending: bool = False
    nulls_first: bool = False


class Aggregate(msgspec.Struct, frozen=True, tag_field="$", tag="agg"):
    """A call of an aggregate function, valid only in :class:`~cratepy.model.plan.relations.Aggregation`.

    ``count(*)`` has no arguments.
    """

    function: str
    arguments: tuple[Expression, ...]
    type: DataType
    is_distinct: bool = False
    filter: Expression | None = None
    order_by: tuple[SortKey, ...] = ()


class FrameBound(msgspec.Struct, frozen=True):
    """One end of a window frame.

    ``kind`` is unbounded_preceding, preceding, current_row, following or unbounded_following.
    """

    kind: str
    offset: Expression | None = None


class WindowFrame(msgspec.Struct, frozen=True, omit_defaults=True):
    """The frame of a window function. ``unit`` is rows, range or groups."""

    unit: str
    start: FrameBound
    end: FrameBound
    #: The rows that EXCLUDE takes out of the frame: ``current row``, ``group`` or ``ties``.
    exclusion: str | None = None
    #: The time zone in whose calendar the days and months of the offsets count, or None for UTC.
    zone: str | None = None


class Window(msgspec.Struct, frozen=True, tag_field="$", tag="win"):
    """A call of a window function, valid only in :class:`~cratepy.model.plan.relations.WindowCalculation`."""

    function: str
    arguments: tuple[Expression, ...]
    type: DataType
    partition_by: tuple[Expression, ...] = ()
    order_by: tuple[SortKey, ...] = ()
    frame: WindowFrame | None = None
    filter: Expression | None = None
    ignores_nulls: bool = False

    @property
    def exclusion(self) -> str | None:
        return None if self.frame is None else self.frame.exclusion

    @property
    def zone(self) -> str | None:
        return None if self.frame is None else self.frame.zone

    @property
    def has_irregular_frame(self) -> bool:
        """True if the frame is not all rows within fixed distances, because it has an exclusion or a time zone."""
        return bool(self.exclusion or self.zone)


Expression = (
    Literal | Column | OuterColumn | Parameter | SubqueryValue | Call | Cast | Case | InList | Aggregate | Window
)

TRUE = Literal(True, BOOLEAN)
FALSE = Literal(False, BOOLEAN)

#: ``_bind(operand, …, body)`` computes each operand once and has the value of the body.
BIND: Final = "_bind"
#: ``_operand(n)`` is the value of the n-th operand of the innermost ``_bind`` whose body contains it.
BOUND_OPERAND: Final = "_operand"
#: ``_nearest(left time <operator> right time, tolerance)`` is the term of an ASOF join's condition that is no key.
NEAREST_ROW: Final = "_nearest"
#: For each comparison that can bound a value, the comparison that means the same with its operands swapped.
MIRRORED_COMPARISONS: Final = {"op_=": "op_=", "op_<": "op_>", "op_<=": "op_>=", "op_>": "op_<", "op_>=": "op_<="}


def is_null_literal(expression: Expression) -> bool:
    """Return True if the expression is the literal NULL."""
    return isinstance(expression, Literal) and expression.value is None


def strip_casts(expression: Expression) -> Expression:
    """Return the expression without the casts around it."""
    while isinstance(expression, Cast):
        expression = expression.argument
    return expression


def case_when(condition: Expression, value: Expression) -> Case:
    """Return ``CASE WHEN condition THEN value END``."""
    return Case((Branch(condition, value),), Literal(None, value.type), value.type)


def bind_operands(operands: Sequence[Expression], build: Callable[[Sequence[Expression]], Expression]) -> Call:
    """Return an expression that computes each operand once.

    ``build`` makes its body from references to the operands.
    """
    body = build(
        [Call(BOUND_OPERAND, (Literal(index, INTEGER),), operand.type) for index, operand in enumerate(operands)]
    )
    return Call(BIND, (*operands, body), body.type)


def operands(expression: Expression, function: str) -> list[Expression]:
    """Flatten nested calls of one operator, such as ``a AND b AND c``, and return the operands in order.

    This does not recurse, because clients can write arbitrarily long chains.
    """
    found: list[Expression] = []
    stack = [expression]
    while stack:
        node = stack.pop()
        if isinstance(node, Call) and node.function == function:
            stack.extend(reversed(node.arguments))
        else:
            found.append(node)
    return found


def conjuncts(predicate: Expression | None) -> list[Expression]:
    """Split a predicate at AND and return the terms in order. None and TRUE give an empty list."""
    return [] if predicate is None else [part for part in operands(predicate, "op_and") if part != TRUE]


def disjuncts(predicate: Expression) -> list[Expression]:
    """Split a predicate at OR and return the terms in order."""
    return operands(predicate, "op_or")

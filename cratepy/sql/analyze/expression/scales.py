"""Derives the display scales of numerics: the digits after the point that PostgreSQL shows for an expression.

PostgreSQL keeps a scale with each value. Here it follows from the types and constants that the value is computed from,
by the same rules. Where it varies from row to row, as in a quotient, the result is the least that any row has. Plans do
not contain scales, so they change neither types nor comparisons (:mod:`cratepy.types.display_scales`).

If ``price`` is a ``numeric(10, 2)``, then ``price * 1.5`` has 2 + 1 digits, so 3 is shown as 3.000. A ``Scale`` is a
pair: the digits of nonzero values, and those of zero. Start at ``find_scales``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy.functions.scalar.numbers.division import ROOT_OF_QUOTIENT
from cratepy.model.plan.expressions import (
    BIND,
    BOUND_OPERAND,
    Aggregate,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    Literal,
    OuterColumn,
    Window,
    is_null_literal,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    MaterializedScan,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    Relation,
    SetOperation,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import operators, reference
from cratepy.types.data_types import CHARACTER_KINDS, DataType, TypeKind
from cratepy.types.display_scales import Scale, Scales, list_numerics, with_display_scales
from cratepy.types.parsing import Unparsable, parse_decimal

if TYPE_CHECKING:
    from cratepy.sql.analyze.context import Context

#: The digits after the point up to which a computed numeric is filled with zeros when it is written.
DISPLAY_SCALE_MAX: Final = 1000

_WHOLE: Final = (0, 0)
#: The functions whose result has the greatest scale of their operands. A quotient has at least that.
_WIDEST: Final = frozenset({"op_+", "op_-", "op_%", "mod", "op_/", "_postgres_divide"})
#: The functions whose result has the scale of their first argument, or of that argument's elements.
_AS_FIRST: Final = frozenset({
    "op_negate", "abs", "sum", "min", "max", "nullif", "first_value", "last_value", "nth_value", "first", "last",
    "min_by", "max_by", "arbitrary", "mode", "percentile_disc", "array_agg", "collect_set", "unnest", "subscript",
    "array_slice", "array_remove", "array_unique", "array_min", "array_max", "array_sum",
})  # fmt: skip
#: The functions whose result is one of their numeric arguments, or consists of them.
_AS_ANY: Final = frozenset(
    {"coalesce", "greatest", "least", "lag", "lead", "_array", "op_||", "array_cat", "array_append", "array_prepend"}
)


def find_scales(context: Context, expression: Expression, bound: Sequence[Scales] = ()) -> Scales:
    """Return the display scale of each numeric in the type of an expression.

    ``bound`` has the scales of the operands that the expression may refer to (``bind_operands``).
    """
    numerics = list_numerics(expression.type)
    if all(numeric.precision is not None for numeric in numerics):
        return tuple((numeric.scale or 0,) * 2 for numeric in numerics)
    found = _derive(context, expression, bound)
    return found if len(found) == len(numerics) else (_WHOLE,) * len(numerics)


def keep_scales[ExpressionT: Expression](context: Context, converted: ExpressionT, *sources: Expression) -> ExpressionT:
    """Return a constant that was made from other constants, after noting the trailing zeros that it has lost."""
    if context.is_postgres and has_derived_scale(converted.type):
        context.constant_scales[id(converted)] = converted, _merge(context, sources, ())
    return converted


def show_scales(context: Context, expression: Expression) -> Expression:
    """Return an item of RETURNING with the display scales on its type, which becomes that of a result column."""
    if not context.is_postgres or not has_derived_scale(expression.type):
        return expression
    return replace(expression, type=with_display_scales(expression.type, iter(find_scales(context, expression))))


def has_derived_scale(data_type: DataType) -> bool:
    """Return True if the type has a numeric without a precision."""
    return any(numeric.precision is None for numeric in list_numerics(data_type))


def note_scales(context: Context, relation: Relation) -> None:
    """Record the display scales of a relation's columns, for the expressions that refer to them."""
    if not any(has_derived_scale(column.type) for column in output_columns(relation)):
        return
    for operator in reversed(list(operators(relation))):
        for column_id, sources in _list_sources(context, operator):
            if column_id not in context.column_scales:
                context.column_scales[column_id] = _merge(context, sources, ())


def find_column_scales(context: Context, relation: Relation, columns: Sequence[OutputColumn]) -> tuple[Scales, ...]:
    """Return the display scales of each of a query's columns, or nothing if no column needs any."""
    if not context.is_postgres:
        return ()
    note_scales(context, relation)
    found = tuple(
        find_scales(context, reference(column)) if has_derived_scale(column.type) else () for column in columns
    )
    return found if any(any(scale) for scales in found for scale in scales) else ()


def _list_sources(context: Context, operator: Relation) -> Iterable[tuple[int, Sequence[Expression]]]:
    """Return the id of each column that an operator computes, with the expressions whose values it may have."""

    def of_items(items: Sequence[Item]) -> list[tuple[int, Sequence[Expression]]]:
        return [(item.id, (item.expression,)) for item in items if has_derived_scale(item.expression.type)]

    rows: Sequence[Sequence[Expression]] = ()
    match operator:
        case Project(items=items) | ProjectSet(items=items) | WindowCalculation(items=items):
            return of_items(items)
        case Aggregation():
            return of_items((*operator.keys, *operator.aggregates))
        case Values():
            rows = operator.rows
        case TableFunction(function="unnest"):
            rows = [operator.arguments]
        case TableFunction(function="generate_series"):
            rows = [[Call(operator.function, operator.arguments, operator.columns[0].type)]]
        case SetOperation():
            rows = [_list_outputs(child) for child in operator.children]
        case RecursiveQuery():
            # The step does not know the scales of the rows that it reads, so it counts like a sum with the base.
            parts = zip(_list_outputs(operator.base), _list_outputs(operator.step), strict=True)
            rows = [[Call("op_+", pair, pair[0].type) for pair in parts]]
        case MaterializedScan():
            note_scales(context, context.materialized[operator.number])
            rows = [_list_outputs(context.materialized[operator.number])]
    pairs = zip(output_columns(operator), zip(*rows, strict=True), strict=False) if rows else ()
    return [(column.id, values) for column, values in pairs if has_derived_scale(column.type)]


def _list_outputs(relation: Relation) -> list[Expression]:
    """Return the columns of a relation, with the expressions of a projection so that constants are recognized."""
    if isinstance(relation, Project):
        return [item.expression for item in relation.items]
    return list(map(reference, output_columns(relation)))


def _derive(context: Context, expression: Expression, bound: Sequence[Scales]) -> Scales:
    """Return the scales that follow from the parts of an expression, or nothing if they are not known."""
    match expression:
        case Literal():
            return _constant_scales(context, expression)
        case Column() if id(expression) in context.constant_scales:
            return context.constant_scales[id(expression)][1]
        case Column() | OuterColumn():
            return context.column_scales.get(expression.id, ())
        case Cast(Literal() as constant):
            return _constant_scales(context, constant)
        case Cast(operand):
            return find_scales(context, operand, bound)
        case Case():
            return _merge(context, [*(branch.value for branch in expression.branches), expression.default], bound)
        case Call() | Aggregate() | Window():
            return _derive_from_call(context, expression.function, expression.arguments, bound)
    return ()


def _derive_from_call(context: Context, name: str, arguments: Sequence[Expression], bound: Sequence[Scales]) -> Scales:
    match arguments:
        case [*operands, body] if name == BIND:
            return find_scales(context, body, [find_scales(context, operand, bound) for operand in operands])
        case [Literal(int(index))] if name == BOUND_OPERAND and index < len(bound):
            return bound[index]
        case [_, Literal(int(digits))] if name in ("round", "trunc"):
            return (_limit(digits, digits),)
        case [_, _, Literal(int(digits))] if name in ("_postgres_divide", ROOT_OF_QUOTIENT):
            return (_limit(digits, digits if name == "_postgres_divide" else 0),)
        case [row, Literal(int(index))] if name == "_attribute":
            *before, count = (len(list_numerics(attribute.type)) for attribute in row.type.attributes[: index + 1])
            return find_scales(context, row, bound)[sum(before) :][:count]
        case [start, _, *step] if name == "generate_series":
            return _derive_from_call(context, "op_+", (start, *step), bound)
        case [first, *_] if name in _AS_FIRST:
            return find_scales(context, first, bound)
    if name in _AS_ANY:
        return _merge(context, [argument for argument in arguments if list_numerics(argument.type)], bound)
    if name not in _WIDEST and name not in ("op_*", "_row"):
        return ()
    scales = tuple(scale for argument in arguments for scale in find_scales(context, argument, bound))
    if name == "_row" or not scales:
        return scales
    nonzero_digits, zero_digits = zip(*scales, strict=True)
    return (
        _limit(sum(nonzero_digits), sum(zero_digits)) if name == "op_*" else (max(nonzero_digits), max(zero_digits)),
    )


def _constant_scales(context: Context, constant: Literal) -> Scales:
    """Return the scale of a number as it was written, also in a string."""
    if (noted := context.constant_scales.get(id(constant))) is not None:
        return noted[1]
    if constant.type.kind not in (TypeKind.NUMERIC, *CHARACTER_KINDS) or constant.value is None:
        return find_scales(context, constant) if not has_derived_scale(constant.type) else ()
    try:
        digits = -int(parse_decimal(constant.written or constant.value).as_tuple().exponent)
    except Unparsable, ArithmeticError:
        return ()
    return (_limit(digits, digits),)


def _limit(digits: int, zero_digits: int) -> Scale:
    return min(max(digits, 0), DISPLAY_SCALE_MAX), min(max(zero_digits, 0), DISPLAY_SCALE_MAX)


def _merge(context: Context, choices: Sequence[Expression], bound: Sequence[Scales]) -> Scales:
    """Return the scales of a value that is one of several, which are the least that any of them has.

    Constants yield to the other choices, so that ``coalesce(amount, 1)`` shows every amount with its digits. A constant
    zero decides only how zero is written.
    """
    constants: list[Scales] = []
    zeros: list[Scales] = []
    others: list[Scales] = []
    for choice in choices:
        if isinstance(choice, Literal) and not is_null_literal(choice):
            (zeros if choice.value in (0, "0") else constants).append(_constant_scales(context, choice) or (_WHOLE,))
        elif not is_null_literal(choice):
            others.append(find_scales(context, choice, bound) or (_WHOLE,))
    return tuple(
        (min(scale[0] for scale in scales), min(scale[1] for scale in (*scales, *(zero[0] for zero in zeros))))
        for scales in zip(*(others or constants or zeros), strict=False)
    )

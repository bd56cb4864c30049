"""Types arithmetic on undeclared keys of objects, which may hold an integer in one row and a fraction in the next.

In ``o['n'] + 1``, reading the key as an integer would truncate 2.5, so it is read as a numeric. A numeric that is
computed only from such keys and integers is called a *key number*. It behaves like an integer where the two types
differ: ``o['n'] / 2`` is 3 for 7, but 3.75 for 7.5. Added to a date it counts days, and added to a timestamp
milliseconds. If it is whole, an object stores it as an integer.

Key numbers have no type of their own, so ``note_key_number`` records them in the context.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from cratepy.functions.registry import Resolution
from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Column, Expression, Literal
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json
from cratepy.sql.analyze.expression.key_values import keep_copied_keys, note_copied_keys
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    BOOLEAN,
    DATE,
    DATETIME_KINDS,
    DOUBLE,
    INTEGER,
    JSONB,
    NUMERIC,
    OBJECT,
    TEXT,
    DataType,
    array_of,
)

#: Builds the call of a function by its name.
Build = Callable[[str, list[Expression]], Expression]

_ARITHMETIC: Final = frozenset({"op_+", "op_-", "op_*", "op_/", "op_%", "mod", "modulus"})
_ROUNDING: Final = frozenset({"round", "trunc", "floor", "ceil", "ceiling"})
_OF_ONE_NUMBER: Final = _ROUNDING | {"op_negate", "abs", "sign", "sum"}
_CHOICES: Final = frozenset({"case", "if", "coalesce", "nullif", "greatest", "least", "min", "max", "lag", "lead"})
#: The constructs that give an integer for integers.
_KEEP_INTEGERS: Final = _ARITHMETIC | _OF_ONE_NUMBER | _CHOICES
_ORDERINGS: Final = frozenset({"op_<", "op_<=", "op_>", "op_>="})
_QUANTIFIED_ORDERINGS: Final = frozenset(name.replace("_", word) for name in _ORDERINGS for word in ("_any_", "_all_"))
_ARRAY_EXTREMES: Final = frozenset({"array_min", "array_max"})
#: Without a typed argument, these would read keys as texts, characters or bytes.
_NEED_TYPES: Final = _ORDERINGS | _QUANTIFIED_ORDERINGS | _ARRAY_EXTREMES | {"array_sum", "array_avg"}


def keep_key_fractions(
    context: Context, chosen: Resolution, arguments: Sequence[Expression], *, is_aggregate: bool = False
) -> list[Expression] | None:
    """Return the arguments with a type for their undeclared keys, or None unless the overload would truncate one.

    Earlier rollups and earlier generated keys have stored their results as integers, so they stay as they are.
    """
    if not any(map(_is_key, arguments)) or context.semantics.is_earlier_rollup:
        return None
    is_statistic = is_aggregate and chosen.result_type == DOUBLE
    # The number of leading arguments that may have fractions. In "round(x, digits)", only the first may.
    count = 2 if chosen.function in _ARITHMETIC else int(is_statistic or chosen.function in _OF_ONE_NUMBER)
    if not any(map(_is_key, arguments[:count])) or not all(
        data_type.is_integer for data_type in chosen.argument_types[:count]
    ):
        return None
    if context.is_row_key and not context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION, revision=3):
        return None
    kind = DOUBLE if is_statistic and not (context.is_postgres and chosen.function == "avg") else NUMERIC
    return [
        cast_to(context, argument, kind) if at < count and _is_key(argument) else argument
        for at, argument in enumerate(arguments)
    ]


def build_with_key_numbers(context: Context, build: Build, name: str, arguments: list[Expression]) -> Expression:
    """Build the call of a scalar function or an operator, whose arguments may be key numbers or undeclared keys."""
    if orders_or_adds_keys(context, name, arguments):
        return _build_for_keys(context, build, name, arguments)
    if context.key_numbers and name in ("op_+", "op_-") and len(arguments) == 2:
        left, right = arguments
        arguments = [count_time_units(context, left, right.type), count_time_units(context, right, left.type)]
    if name == "null_or_empty" and len(arguments) == 1 and _is_key(arguments[0]) and context.target.revision >= 3:
        return Call(name, (default_to_any_json(arguments[0]),), BOOLEAN)  # It may be an array or an object.
    found = build(name, arguments)
    if name == "op_/" and found.type == NUMERIC and _are_key_numbers(context, arguments):
        numbers = [cast_to(context, argument, NUMERIC) for argument in arguments]
        found = share_operands(numbers, lambda shared: _divide(build, *shared), uses=4)
    return note_key_number(context, name, arguments, note_copied_keys(context, arguments, found))


def orders_or_adds_keys(context: Context, name: str, arguments: Sequence[Expression]) -> bool:
    """Return True for such a call of keys alone, unless an older node or stored SQL needs the earlier reading."""
    if name not in _NEED_TYPES:
        return False
    for argument in arguments:
        is_array_of_keys = argument.type.element == ANY_JSON and name not in _ORDERINGS
        if not _is_key(argument) and not is_array_of_keys:
            return False
    is_supported = context.target.has_jsonb_extremes if name in _ARRAY_EXTREMES else context.target.has_jsonb_order
    return is_supported and context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION, revision=2)


def _build_for_keys(context: Context, build: Build, name: str, keys: list[Expression]) -> Expression:
    """Build a call that orders undeclared keys like ``jsonb``, as ORDER BY does, or that adds them as numerics."""
    if name in _ORDERINGS:
        return build(name, [build("to_jsonb", [default_to_any_json(key)]) for key in keys])
    if name in _QUANTIFIED_ORDERINGS:
        key, array = keys
        return build(name, [build("to_jsonb", [default_to_any_json(key)]), cast_to(context, array, array_of(JSONB))])
    if name in _ARRAY_EXTREMES:
        extreme = build(name, [cast_to(context, key, array_of(JSONB)) for key in keys])
        context.ordered_keys[id(extreme)] = extreme
        return as_key_value(extreme)
    result = build(name, [cast_to(context, key, array_of(NUMERIC)) for key in keys])
    if name == "array_sum":
        context.key_numbers[id(result)] = result
    return result


def note_key_number[ExpressionT: Expression](
    context: Context, name: str, arguments: Sequence[Expression], result: ExpressionT
) -> ExpressionT:
    """Return the result of a function or of ``case``, after recording it if it is a key number."""
    if result.type == NUMERIC and name in _KEEP_INTEGERS and _are_key_numbers(context, arguments):
        if name not in _ROUNDING or len(arguments) == 1:
            context.key_numbers[id(result)] = result
    return result


def is_key_number(context: Context, expression: Expression) -> bool:
    """Return True for a key number, and for a column of a query that selects one."""
    if isinstance(expression, Column):
        return expression.id in context.key_number_ids
    return id(expression) in context.key_numbers


def count_time_units(context: Context, number: Expression, other: DataType) -> Expression:
    """Cast a key number to an integer if it meets a date or a timestamp. Return other expressions unchanged."""
    if other.kind not in DATETIME_KINDS or not is_key_number(context, number):
        return number
    return cast_to(context, number, INTEGER if other == DATE else BIGINT)


def restore_key_value(context: Context, value: Expression) -> Expression:
    """Turn a number or an array that was computed from undeclared keys back into the value of such a key.

    A whole key number is then stored as an integer. Other expressions are returned unchanged.
    """
    return as_key_value(value) if is_key_number(context, value) else keep_copied_keys(context, value)


def as_key_value(value: Expression) -> Expression:
    """Return a number or a ``jsonb`` as the value of an undeclared key."""
    # This builds ('{"value":' || value::text || '}')::object['value'].
    opened = Call("op_||", (Literal('{"value":', TEXT), Cast(value, TEXT)), TEXT)
    carrier = Cast(Call("op_||", (opened, Literal("}", TEXT)), TEXT), OBJECT)
    return Call("subscript", (carrier, Literal("value", TEXT)), ANY_JSON)


def is_extreme_of_key(context: Context, function: str, arguments: Sequence[Expression]) -> bool:
    """Return True for ``min`` or ``max`` of an undeclared key, whose numbers and strings only ``jsonb`` can order."""
    is_new = not context.semantics.is_earlier_rollup and context.target.has_jsonb_order
    return function in ("min", "max") and len(arguments) == 1 and _is_key(arguments[0]) and is_new


def _is_key(expression: Expression) -> bool:
    return default_to_any_json(expression).type == ANY_JSON


def _are_key_numbers(context: Context, operands: Sequence[Expression]) -> bool:
    """Return True if some operands are undeclared keys or key numbers, and all other numbers are integers."""
    others = [operand.type for operand in operands if not _is_key(operand) and not is_key_number(context, operand)]
    has_fractions = any(kind.is_numeric and not kind.is_integer for kind in others)
    return len(others) < len(operands) and not has_fractions and all(other != TEXT for other in others)


def _divide(build: Build, dividend: Expression, divisor: Expression) -> Expression:
    """Build a quotient of numerics that drops the remainder if both are whole."""
    are_whole = tuple(build("op_=", [operand, build("floor", [operand])]) for operand in (dividend, divisor))
    remainder = Branch(Call("op_and", are_whole, BOOLEAN), build("op_%", [dividend, divisor]))
    return build("op_/", [build("op_-", [dividend, Case((remainder,), Literal("0", NUMERIC), NUMERIC)]), divisor])

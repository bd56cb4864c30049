"""Formats expressions as CrateDB prints them, for EXPLAIN and error messages.

Operators are parenthesized, parameters are ``$1``, and a literal shows its type unless its spelling implies it (``5``
is an integer; ``5::bigint`` is not). Follows CrateDB's ``Symbols.format`` (from captured EXPLAIN output).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, assert_never

from cratepy.functions.user_functions import USER_FUNCTION, planned_function
from cratepy.model.catalog.names import quote_identifier
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    FrameBound,
    InList,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    SubqueryValue,
    Window,
    WindowFrame,
)
from cratepy.model.plan.relations import Item
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.time_formatting import epoch_millis_text

_WORDS: Final = {
    "op_and": "AND",
    "op_or": "OR",
    "op_like": "LIKE",
    "op_ilike": "ILIKE",
    "op_is_distinct_from": "IS DISTINCT FROM",
}
_PLAIN_KINDS: Final = frozenset(
    {TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.BOOLEAN, TypeKind.INTEGER, TypeKind.DOUBLE, TypeKind.UNDEFINED}
)


def expression_text(expression: Expression) -> str:
    """Format an expression as CrateDB prints it."""
    match expression:
        case Literal():
            return literal_text(expression.value, expression.type)
        case Column() | OuterColumn():
            return quote_identifier(expression.name) if expression.name.isidentifier() else expression.name
        case Parameter():
            return f"${expression.index + 1}"
        case SubqueryValue():
            return f"(SELECT #{expression.slot})"
        case Call():
            return _call_text(expression)
        case Cast():
            inner = expression_text(expression.argument)
            if expression.is_try:
                return f"try_cast({inner} AS {expression.type.name})"
            return f"{inner}::{expression.type.name}"
        case Case():
            branches = "".join(
                f" WHEN {expression_text(b.condition)} THEN {expression_text(b.value)}" for b in expression.branches
            )
            return f"CASE{branches} ELSE {expression_text(expression.default)} END"
        case InList():
            return f"({expression_text(expression.operand)} = ANY([{expressions_text(expression.items)}]))"
        case Aggregate():
            return _aggregate_text(expression)
        case Window():
            return _window_text(expression)
        case _:
            assert_never(expression)


def expressions_text(expressions: Sequence[Expression]) -> str:
    return ", ".join(expression_text(expression) for expression in expressions)


def literal_text(value: Any, data_type: DataType) -> str:
    """Format a SQL value as a literal, with a cast if its spelling does not imply the type."""
    if value is None:
        return "NULL"
    text = epoch_millis_text(value) if data_type.has_micros else _value_text(value)
    return (
        text
        if data_type.kind in _PLAIN_KINDS or data_type.kind in (TypeKind.ARRAY, TypeKind.OBJECT)
        else f"{text}::{data_type.name}"
    )


def _value_text(value: Any) -> str:
    """Format a non-NULL value as a SQL literal."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, list):
        return "[" + ", ".join("NULL" if element is None else _value_text(element) for element in value) + "]"
    if isinstance(value, dict):
        parts = (
            f"{quote_identifier(key) if key else repr(key)} = {'NULL' if part is None else _value_text(part)}"
            for key, part in value.items()
        )
        return "{" + ", ".join(parts) + "}"
    return str(value)


def _call_text(call: Call) -> str:
    name, arguments = call.function, call.arguments
    if name.startswith(USER_FUNCTION):
        return f"{planned_function(name).name}({expressions_text(arguments)})"
    if not name.startswith("op_"):
        return f"{name}({expressions_text(arguments)})"
    texts = [expression_text(argument) for argument in arguments]
    if name == "op_not":
        return f"(NOT {texts[0]})"
    if name == "op_isnull":
        return f"({texts[0]} IS NULL)"
    if name == "op_negate":
        return f"(- {texts[0]})"
    for quantifier in ("any", "all"):
        prefix = f"op_{quantifier}_"
        if name.startswith(prefix) and len(texts) == 2:
            return f"({texts[0]} {name.removeprefix(prefix).removesuffix('_either')} {quantifier.upper()}({texts[1]}))"
    if len(texts) == 2:
        return f"({texts[0]} {_WORDS.get(name, name.removeprefix('op_').replace('_', ' ').upper())} {texts[1]})"
    return f"{name.removeprefix('op_')}({', '.join(texts)})"


def _aggregate_text(aggregate: Aggregate) -> str:
    inner = expressions_text(aggregate.arguments) or ("*" if aggregate.function == "count" else "")
    if aggregate.is_distinct:
        inner = f"DISTINCT {inner}"
    if aggregate.order_by:
        inner += f" ORDER BY {keys_text(aggregate.order_by)}"
    condition = "" if aggregate.filter is None else f" FILTER (WHERE {expression_text(aggregate.filter)})"
    return f"{aggregate.function}({inner}){condition}"


def keys_text(keys: Sequence[SortKey]) -> str:
    """Format ORDER BY items, such as ``a ASC, b DESC NULLS LAST``.

    The NULL order is shown only if it is not the default.
    """
    return ", ".join(_key_text(key) for key in keys)


def _key_text(key: SortKey) -> str:
    """Format a sort key, with its NULLS order only if that is not the default."""
    text = f"{expression_text(key.expression)} {'DESC' if key.is_descending else 'ASC'}"
    if key.nulls_first == key.is_descending:
        return text
    return f"{text} NULLS {'FIRST' if key.nulls_first else 'LAST'}"


def _window_text(window: Window) -> str:
    inner = expressions_text(window.arguments) or ("*" if window.function == "count" else "")
    parts: list[str] = []
    if window.partition_by:
        parts.append(f"PARTITION BY {expressions_text(window.partition_by)}")
    if window.order_by:
        parts.append(f"ORDER BY {keys_text(window.order_by)}")
    if window.frame is not None:
        parts.append(_frame_text(window.frame))
    condition = "" if window.filter is None else f" FILTER (WHERE {expression_text(window.filter)})"
    nulls = " IGNORE NULLS" if window.ignores_nulls else ""
    return f"{window.function}({inner}){condition}{nulls} OVER ({' '.join(parts)})"


def _frame_text(frame: WindowFrame) -> str:
    exclusion = f" EXCLUDE {frame.exclusion.upper()}" if frame.exclusion else ""
    zone = f" IN {frame.zone}" if frame.zone else ""
    return f"{frame.unit.upper()} BETWEEN {_bound_text(frame.start)} AND {_bound_text(frame.end)}{zone}{exclusion}"


def _bound_text(bound: FrameBound) -> str:
    words = bound.kind.replace("_", " ").upper()
    return words if bound.offset is None else f"{expression_text(bound.offset)} {words}"


def item_text(item: Item) -> str:
    """Format a computed column as its expression, followed by ``AS name`` if the name differs."""
    text = expression_text(item.expression)
    plain = item.expression.name if isinstance(item.expression, Column) else text
    return text if item.name in (plain, text) else f"{text} AS {item.name}"


def items_text(items: Sequence[Item]) -> str:
    return ", ".join(item_text(item) for item in items)

"""Analyzes expressions that combine several operands: CASE, arrays, IN lists, rows and objects.

The operands of CASE, arrays and IN lists are cast to a common type. If there is none, the error names the whole
expression, as for a function without a matching overload. An undeclared sub-column fits every type. The fields of an
object keep their own types.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

from cratepy.errors import FunctionUnknown, SQLParseError, StatementTooComplex
from cratepy.model.plan.expressions import Branch, Call, Case, Expression, InList, Literal, Parameter
from cratepy.model.plan.walk import has_columns
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.catalog_names import add_cut_names
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json, find_common_type, is_untyped_string
from cratepy.sql.analyze.expression.kept_objects import align_compared_objects
from cratepy.sql.analyze.expression.key_numbers import note_key_number, restore_key_value
from cratepy.sql.analyze.expression.key_values import note_copied_keys
from cratepy.sql.analyze.expression.operand_types import cast_list_operands, cast_to_common_type
from cratepy.sql.analyze.expression.padded_strings import follows_postgres_padding, is_padded, pad
from cratepy.sql.analyze.expression.postgres_casts import decimals_as_doubles
from cratepy.sql.analyze.expression.scales import keep_scales
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.storable import check_composite
from cratepy.sql.analyze.expression.time_comparisons import align_list_with_time
from cratepy.sql.analyze.expression.whole_rows import expand_stars
from cratepy.sql.parse import tree
from cratepy.types.canonical_strings import document_text
from cratepy.types.cast_rules import can_cast
from cratepy.types.casts import convert, to_json_value
from cratepy.types.data_types import (
    ANY_JSON,
    BOOLEAN,
    CHARACTER_KINDS,
    NUMERIC,
    TEXT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    object_of,
    row_of,
    unbounded,
)
from cratepy.types.numeric_keys import LONG_NUMBER

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer

#: The keys, at all levels, that an object constructor may take over from the types of its values.
CONSTRUCTED_OBJECT_KEYS_MAX: Final = 5_000


def analyze_case(a: ExpressionAnalyzer, node: tree.CaseNode) -> Expression:
    if node.operand is None:
        return _build_case(a, node, None)
    return share_operands(
        [a.analyze(node.operand)], lambda shared: _build_case(a, node, shared[0]), uses=len(node.branches)
    )


def _build_case(a: ExpressionAnalyzer, node: tree.CaseNode, operand: Expression | None) -> Expression:
    """Build a CASE expression with a common result type. ``operand`` is None for a searched CASE."""
    conditions: list[Expression] = []
    values: list[Expression] = []
    for condition, value in node.branches:
        if operand is None:
            conditions.append(a.analyze_as_boolean(condition))
        else:
            conditions.append(a.build_comparison("=", operand, a.analyze(condition), node))
        values.append(a.analyze(value))
    values.append(Literal(None, UNDEFINED) if node.default is None else a.analyze(node.default))
    check_common_type(a, values, node, valid="(boolean, T)")
    if (
        any(map(is_padded, values))
        and len({value.type for value in values} - {UNDEFINED}) > 1
        and follows_postgres_padding(a.context)
    ):
        default, *results = cast_to_common_type(a.context, [values[-1], *values[:-1]])  # ELSE has the first say.
    else:
        *results, default = cast_to_common_type(a.context, values)
    branches = tuple(Branch(c, v) for c, v in zip(conditions, results, strict=True))
    case = Case(branches, default, find_common_type([*(v.type for v in results), default.type]))
    return note_key_number(a.context, "case", values, note_copied_keys(a.context, values, case))


def analyze_array(a: ExpressionAnalyzer, node: tree.ArrayNode, *, is_compared: bool = False) -> Expression:
    """Analyze an array constructor, casting its items to a common type. Constant items yield a literal.

    ``is_compared`` tells that only ANY or ALL reads the array.
    """
    analyzed = [a.analyze(item) for item in node.items]
    check_common_type(a, analyzed, node, valid="(E)")
    items = cast_to_common_type(a.context, analyzed, is_comparison=is_compared)
    element = find_common_type([item.type for item in items])
    if all(isinstance(item, Literal) for item in items):
        values = [item.value for item in items if isinstance(item, Literal)]
        written = _write_long_fractions(node) if innermost(element).fields else None
        return keep_scales(a.context, Literal(values, array_of(element), written), *items)
    return note_copied_keys(a.context, analyzed, Call("_array", items, array_of(element)))


def analyze_row(a: ExpressionAnalyzer, node: tree.RowNode) -> Expression:
    """Analyze a row constructor."""
    return build_row(a, [a.analyze(item) for item in expand_stars(a.context, node, a.scope).items])


def build_row(a: ExpressionAnalyzer, analyzed: Sequence[Expression]) -> Expression:
    """Return the composite value with these fields, treating untyped ones as text."""
    parts = tuple(cast_to(a.context, part, TEXT) if part.type in (UNDEFINED, ANY_JSON) else part for part in analyzed)
    kind = row_of(unbounded(part.type) for part in parts)
    check_composite(kind)
    return Call("_row", parts, kind) if parts else Literal("()", kind)


def analyze_in_list(a: ExpressionAnalyzer, node: tree.InItems) -> Expression:
    """Analyze an IN list, casting the operand and the items to one type. Constants that fit take the column's type."""
    operand, *items = a.analyze(node.operand), *map(a.analyze, node.items)
    groups = _separate_untyped_objects(operand, items)

    def build(shared: Sequence[Expression]) -> Expression:
        return build_balanced_tree("op_or", [_build_in_list(a, node, shared[0], group) for group in groups])

    return share_operands([operand], build, uses=len(groups))


def _build_in_list(
    a: ExpressionAnalyzer, node: tree.InItems, operand: Expression, items: Sequence[Expression]
) -> Expression:
    """Build an IN list from analyzed items that may share one type."""
    operand, *items = align_compared_objects(a.context, operand, *items)
    if (names := add_cut_names(a.context, operand, items)) is not None:
        return InList(operand, tuple(names))
    expressions = align_list_with_time(a.context, operand, items)
    check_common_type(a, expressions, node, valid="(E, array(E))")
    if _mixes_paddings(a.context, expressions):
        return _compare_with_each(a, node, expressions[0], expressions[1:])
    operand, *items = cast_list_operands(a.context, expressions[0], expressions[1:])
    return InList(operand, tuple(items))


def _separate_untyped_objects(operand: Expression, items: list[Expression]) -> list[list[Expression]]:
    """Return the items of an IN list in two groups if only some are objects with typed keys, and otherwise in one.

    A common type would convert strings and parameters by the keys of the others. But the first item of
    ``o IN ('{"n": "a"}', {n = 1})`` need not have a number, unless the type of ``o`` says so.
    """
    if operand.type.kind != TypeKind.OBJECT:
        return [items]
    typed = [item for item in items if item.type.fields]
    untyped = [item for item in items if not item.type.fields]
    return [typed, untyped] if typed and untyped else [items]


def _mixes_paddings(context: Context, operands: Sequence[Expression]) -> bool:
    """Return True if trailing spaces may count for some items of an IN list, and not for others."""
    others = [
        operand for operand in operands if not is_padded(operand) and not isinstance(operand, Literal | Parameter)
    ]
    are_strings = all(operand.type.kind in CHARACTER_KINDS for operand in others)
    return bool(others) and are_strings and any(map(is_padded, operands)) and follows_postgres_padding(context)


def _compare_with_each(
    a: ExpressionAnalyzer, node: tree.InItems, operand: Expression, items: Sequence[Expression]
) -> Expression:
    """Return an IN list as PostgreSQL's comparisons, in which several constants have the operand's type."""
    if is_padded(operand) and sum(not has_columns(item) for item in items) > 1:
        items = [item if has_columns(item) else pad(a.context, item, operand.type) for item in items]

    def build(shared: Sequence[Expression]) -> Expression:
        return build_balanced_tree("op_or", [a.build_comparison("=", shared[0], item, node) for item in items])

    return share_operands([operand], build, uses=len(items))


def build_balanced_tree(function: str, operands: list[Expression]) -> Expression:
    """Combine booleans with AND, OR or ``greatest``, in a tree of logarithmic depth."""
    while len(operands) > 1:
        paired: list[Expression] = [
            Call(function, (operands[i], operands[i + 1]), BOOLEAN) for i in range(0, len(operands) - 1, 2)
        ]
        if len(operands) % 2:
            paired.append(operands[-1])
        operands = paired
    return operands[0]


def check_common_type(a: ExpressionAnalyzer, expressions: Sequence[Expression], node: tree.Node, *, valid: str) -> None:
    """Raise FunctionUnknown if the expressions have no common type. A string literal fits every type."""
    types = [expression.type for expression in expressions]
    if all(kind is types[0] for kind in types):
        return  # fast path for long lists of constants
    target = find_common_type(types)
    for expression, kind in zip(expressions, types, strict=True):
        is_string = (isinstance(expression, Literal) and kind.kind == TypeKind.TEXT) or is_untyped_string(
            expression, target
        )
        is_key = kind == ANY_JSON or (innermost(kind) == ANY_JSON and target.element is not None)
        if not is_string and not is_key and not can_cast(kind, target, explicit=False):
            given = ", ".join(kind.name for kind in types)
            raise FunctionUnknown(f"Invalid arguments in: {a.format_node(node)} with ({given}). Valid types: {valid}")


def analyze_object(a: ExpressionAnalyzer, node: tree.ObjectNode) -> Expression:
    """Analyze an object constructor. Constant values yield a literal."""
    entries: dict[str, Expression] = {}
    for name, written in node.entries:
        if name in entries:
            raise SQLParseError(f"Object literal cannot contain duplicate keys (`{name}`)")
        entry = restore_key_value(a.context, default_to_any_json(a.analyze(written)))
        entries[name] = decimals_as_doubles(a.context, entry)
    _check_key_count([value.type for value in entries.values() if not isinstance(value, Literal)])
    merged = object_of(tuple(Field(name, value.type) for name, value in entries.items()))
    if all(isinstance(value, Literal) for value in entries.values()):
        return Literal(_to_json_object(entries), merged, _write_long_fractions(node))
    arguments: list[Expression] = []
    for name, value in entries.items():
        arguments += (Literal(name, TEXT), value)
    return Call("_map", tuple(arguments), merged)


def _write_long_fractions(node: tree.Node) -> str | None:
    """Return the JSON text of the numbers in a constant that a double would change, or None if it has none."""
    found = _find_long_fractions(node)
    return None if found is None else document_text(found)


def _find_long_fractions(node: tree.Node) -> Any:
    """Return a constant reduced to the decimals that may be too long for a double, or None if it has none."""
    spend_steps(1)
    match node:
        case tree.ObjectNode(entries):
            return {key: found for key, part in entries if (found := _find_long_fractions(part)) is not None} or None
        case tree.ArrayNode():
            items = [_find_long_fractions(item) for item in node.items]
            return items if any(item is not None for item in items) else None
        case tree.Unary("-", tree.NumberLiteral() as number):
            return None if (found := _find_long_fractions(number)) is None else found.copy_negate()
        case tree.NumberLiteral(text) if LONG_NUMBER.search(text.encode()) and not text.isdigit():
            return Decimal(convert(text, TEXT, NUMERIC))
        case _:
            return None


def _check_key_count(types: list[DataType]) -> None:
    """Raise StatementTooComplex if the types have too many keys: ``{a = x, b = x}`` doubles those of ``x``."""
    count = 0
    while types:
        fields = innermost(types.pop()).fields
        count += len(fields)
        if count > CONSTRUCTED_OBJECT_KEYS_MAX:
            raise StatementTooComplex(f"The values of an object have more than {CONSTRUCTED_OBJECT_KEYS_MAX} keys")
        types.extend(field.type for field in fields)
    spend_steps(4 * count)


def _to_json_object(entries: dict[str, Expression]) -> dict[str, Any]:
    """Return the literal entries of an object as a dict of JSON values."""
    return {
        name: to_json_value(value.value, value.type) for name, value in entries.items() if isinstance(value, Literal)
    }

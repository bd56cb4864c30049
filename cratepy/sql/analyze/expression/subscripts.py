"""Analyzes subscripts, slices and field access: ``o['k']``, ``a[1]``, ``a[1:2]`` and ``(o).k``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from cratepy.errors import ColumnUnknown, FunctionUnknown, TypeMismatch, UnsupportedFeature
from cratepy.functions.scalar.arrays.elements import INDEX_MAX
from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.model.catalog.kept_conflicts import keeps_undeclared_keys, undeclared_key_type
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.cluster.hidden_keys import hide_keys
from cratepy.model.plan.expressions import Branch, Call, Case, Column, Expression, Literal, OuterColumn, case_when
from cratepy.model.plan.relations import TableFunction, Values, children
from cratepy.model.plan.walk import column_ids, operators, output_ids
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json
from cratepy.sql.analyze.expression.inexact_values import warn_of_inner_array
from cratepy.sql.analyze.expression.key_values import note_copied_keys
from cratepy.sql.analyze.expression.naming import format_syntax_node, output_name
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.whole_rows import find_whole_row
from cratepy.sql.analyze.query.scope import DerivedSource
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.parse import tree
from cratepy.sql.parse.tree import Node
from cratepy.types.data_types import (
    ANY_JSON,
    BOOLEAN,
    CATALOG_NAME_TYPE,
    INT2VECTOR,
    INTEGER,
    OBJECT,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    array_of,
    innermost,
)

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer


def analyze_subscript(a: ExpressionAnalyzer, node: tree.Subscript) -> Expression:
    """Analyze ``base[index]``. As in CrateDB, ``o[1]['tags']`` on an object means ``o['tags'][1]``."""
    value, deferred = _analyze_subscript_chain(a, node, is_before_key=False)
    for index in deferred:
        value = _build_subscript(a, value, index, node)
    warn_of_inner_array(a.context, value)
    return value


def _analyze_subscript_chain(
    a: ExpressionAnalyzer, node: tree.Subscript, *, is_before_key: bool
) -> tuple[Expression, list[Expression]]:
    """Analyze a subscript, and return its value and the array indexes that are not applied yet.

    An array index on an object is deferred until a later key yields an array.
    """
    column = _resolve_doc_subscript(a, node)
    if column is not None:
        return column, []
    deferred: list[Expression] = []
    try:
        if isinstance(node.base, tree.Subscript):
            has_key = is_before_key or isinstance(node.index, tree.StringLiteral)
            base, deferred = _analyze_subscript_chain(a, node.base, is_before_key=has_key)
        elif isinstance(node.base, tree.Name) and find_whole_row(node.base, a.scope):
            base = a.scope.resolve(node.base.parts)  # A row has no subscripts, but a column may be named like one.
        else:
            if isinstance(node.base, tree.Function) and isinstance(node.index, tree.StringLiteral):
                a.context.selected_keys[id(node.base)] = node.base, node.index.value
            base = a.analyze(node.base)
    except ColumnUnknown:
        column = _find_column_named_like_subscript(a, node)
        if column is None:
            raise
        return column, []
    if isinstance(node.base, tree.StringLiteral | tree.NumberLiteral | tree.BooleanLiteral | tree.NullLiteral):
        kind = type(node.base).__name__.replace("Word", "Literal").replace("Number", "Integer")
        raise UnsupportedFeature(f"An expression of type {kind} cannot have an index accessor ([])")
    index = a.analyze(node.index)
    is_position = index.type.kind in (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT)
    if is_position and (deferred or (is_before_key and _is_object_without_key(base.type, index))):
        return base, [*deferred, index]
    value = _build_subscript(a, base, index, node)
    while deferred and value.type.kind == TypeKind.ARRAY:
        value = _build_subscript(a, value, deferred.pop(0), node)
    return value, deferred


def _is_object_without_key(data_type: DataType, index: Expression) -> bool:
    """Return True for an object type that has no key which is spelled like the index."""
    is_key = isinstance(index, Literal) and data_type.field(str(index.value)) is not None
    return data_type.kind == TypeKind.OBJECT and data_type != ANY_JSON and not is_key


def _find_column_named_like_subscript(a: ExpressionAnalyzer, node: tree.Subscript) -> Expression | None:
    """Return the column that is literally named like the subscript, or None.

    A subquery or view that selects ``o['a']`` has an output column with that name.
    """
    base: Node = node
    while isinstance(base, tree.Subscript):
        base = base.base
    if not isinstance(base, tree.Name):
        return None
    try:
        return a.scope.resolve((*base.parts[:-1], output_name(node)))
    except ColumnUnknown:
        return None


def _resolve_doc_subscript(a: ExpressionAnalyzer, node: tree.Subscript) -> Expression | None:
    """Return column ``a`` for ``_doc['a']`` if the table has it, and otherwise None. This avoids building ``_doc``."""
    base, index = node.base, node.index
    if not isinstance(base, tree.Name) or base.parts[-1] != "_doc" or not isinstance(index, tree.StringLiteral):
        return None
    return a.scope.resolve_doc_subscript(base.parts[:-1], index.value)


def analyze_field_access(a: ExpressionAnalyzer, node: tree.FieldOf) -> Expression:
    """Analyze ``(value).field`` on a composite value, a record or an object. One without declared keys may have any."""
    if node.field == tree.ALL_FIELDS:
        raise UnsupportedFeature("(value).* is supported only as an item of a select list")
    if isinstance(node.base, tree.Name) and (relation := find_whole_row(node.base, a.scope)):
        a.context.require("A field of a whole row")
        return a.analyze(tree.Name((*relation, node.field)))
    base = a.analyze(node.base)
    if base.type.kind == TypeKind.COMPOSITE:
        names = [field.name for field in base.type.attributes]
        if node.field not in names:
            raise ColumnUnknown(f"The type {base.type.name} has no attribute `{node.field}`")
        return build_attribute_access(base, names.index(node.field))
    if base.type.kind == TypeKind.RECORD:
        part = base.type.field(node.field)
        if part is None:
            raise ColumnUnknown(f"The record {format_syntax_node(node.base)} does not contain the field `{node.field}`")
        return Call("subscript", (base, Literal(node.field, TEXT)), part)
    if base.type == OBJECT:
        return Call("subscript", (base, Literal(node.field, TEXT)), UNDEFINED)
    return _build_subscript(a, base, Literal(node.field, TEXT), node)


def expand_fields(a: ExpressionAnalyzer, node: tree.FieldOf) -> list[tuple[str, Expression]]:
    """Return the name and value of each field that ``(value).*`` stands for."""
    base = a.analyze(node.base)
    if base.type.kind == TypeKind.COMPOSITE:
        return [(field.name, build_attribute_access(base, index)) for index, field in enumerate(base.type.attributes)]
    if base.type.kind != TypeKind.RECORD:
        raise TypeMismatch(f"(value).* needs a composite type, and not {base.type.name}")
    return [
        (field.name, Call("subscript", (base, Literal(field.name, TEXT)), field.type)) for field in base.type.fields
    ]


def build_attribute_access(row: Expression, index: int) -> Expression:
    """Return the expression that reads the attribute at ``index`` from a composite value."""
    return Call("_attribute", (row, Literal(index, INTEGER)), row.type.attributes[index].type)


def _build_subscript(a: ExpressionAnalyzer, base: Expression, index: Expression, node: Node) -> Expression:
    """Build ``base[index]``, which is an array element or an object's field, with its declared type."""
    base = default_to_any_json(base)
    kind = base.type.kind
    if kind == TypeKind.JSONB:
        return a.call("op_->", [base, index], node)
    if base.type == CATALOG_NAME_TYPE and index.type.is_integer:  # A name is an array of characters, indexed from 0.
        offset = Literal(1, INTEGER)
        return a.call("substr", [base, a.call("op_+", [index, offset], node), offset], node)
    if kind not in (TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.UNDEFINED):
        if index.type.kind == TypeKind.TEXT and is_column_or_subcolumn(base):
            raise ColumnUnknown(f"Column {format_syntax_node(node)} unknown", subject=format_syntax_node(node))
        valid = "(array(object), text), (array(E), integer), (object, text), (undefined, text)"
        given = f"({base.type.name}, {index.type.name})"
        raise FunctionUnknown(f"Invalid arguments in: {a.format_node(node)} with {given}. Valid types: {valid}")
    if kind == TypeKind.ARRAY and index.type.kind == TypeKind.TEXT and isinstance(index, Literal):
        element, depth = base.type, 0
        while element.element is not None:
            element, depth = element.element, depth + 1
        if element.kind == TypeKind.OBJECT:
            part = _declared_field_type(a, element, str(index.value), base, node)
            arguments = _key_arguments(a, base, index, part)
            if part == UNDEFINED:
                part = ANY_JSON  # The engine has no array whose elements lack a type.
            for _ in range(depth):
                part = array_of(part)
            return Call("subscript", arguments, part)
        raise _unknown_key_error(a, f"ARRAY({element.name.upper()})", str(index.value), base, node)
    if kind in (TypeKind.OBJECT, TypeKind.UNDEFINED) and index.type.kind == TypeKind.TEXT:
        part = UNDEFINED
        if kind == TypeKind.OBJECT and isinstance(index, Literal):
            part = _declared_field_type(a, base.type, str(index.value), base, node)
        return Call("subscript", _key_arguments(a, base, index, part), part)
    if base.type == INT2VECTOR:
        index = a.call("op_+", [index, Literal(1, INTEGER)], node)
    if base.type == ANY_JSON:
        base = cast_to(a.context, base, array_of(ANY_JSON))
    return a.call("subscript", [base, index], node)


def _key_arguments(a: ExpressionAnalyzer, base: Expression, key: Expression, part: DataType) -> tuple[Expression, ...]:
    """Return the arguments of a subscript by key, with a third one, TRUE, if the key may hold another type.

    That happens in tables that may hold conflicts: values that were kept although they do not fit their key's type. An
    object can reach the subscript through views, subqueries and functions. It is therefore recognized by the name and
    the type of the key, among such tables of the statement.
    """
    tables = a.context.tables_with_conflicts.values()
    if not tables or not isinstance(key, Literal) or part.kind == TypeKind.UNDEFINED:
        return base, key
    if innermost(base.type).field(str(key.value)) is None:  # The key is beyond the limit on columns.
        return base, key, Literal(True, BOOLEAN)
    typed_keys = (found for table in tables for column in table.columns for found in types_by_keys(column.type))
    if any(keys and keys[-1] == key.value and kind.kind == part.kind for keys, kind in typed_keys):
        return base, key, Literal(True, BOOLEAN)
    return base, key


def _unknown_key_error(a: ExpressionAnalyzer, kind: str, name: str, base: Expression, node: Node) -> ColumnUnknown:
    """Return the ColumnUnknown error for a key that an object type does not have."""
    if is_column_or_subcolumn(base):
        return ColumnUnknown(f"Column {format_syntax_node(node)} unknown", subject=format_syntax_node(node))
    of_node = node.base if isinstance(node, tree.Subscript | tree.FieldOf) else node
    return ColumnUnknown(
        f"The return type `{kind}` of the expression `{a.format_node(of_node)}` does not contain the key `{name}`"
    )


def _declared_field_type(
    a: ExpressionAnalyzer, object_type: DataType, name: str, base: Expression, node: Node
) -> DataType:
    """Return the declared type of an object's field.

    For an unknown field, return UNDEFINED if the object's policy and the session allow it. Otherwise raise
    ColumnUnknown, unless the field may have been kept beyond a table's limit on columns.
    """
    part = object_type.field(name)
    if part is not None:
        return part
    if object_type in a.context.text_objects:
        return TEXT
    if object_type.has_untyped_keys:
        return UNDEFINED
    is_column = is_column_or_subcolumn(base)
    if object_type.policy == "dynamic" and not object_type.fields and (not is_column or _is_computed(a, base)):
        return UNDEFINED
    if object_type.policy == "dynamic" and (a.context.allows_unknown_keys or _has_keys_of_others(a, object_type)):
        a.context.uses_unknown_keys = True
        return UNDEFINED
    if object_type.policy == "dynamic" and may_have_undeclared_keys(
        a.context.tables_with_conflicts.values(), object_type
    ):
        return undeclared_key_type(object_type)
    object_type = hide_keys(object_type, a.context.find_hidden_keys())
    inner = ", ".join(f'"{field.name}" {field.type.name.upper()}' for field in object_type.fields)
    shown = f"OBJECT({object_type.policy.upper()})" + (f" AS ({inner})" if inner else "")
    if is_column:
        keys = (field.name for field in object_type.fields)
        raise unknown_column(name, keys, shown=format_syntax_node(node), spell=lambda key: f"[{quote_literal(key)}]")
    raise _unknown_key_error(a, shown, name, base, node)


def _has_keys_of_others(a: ExpressionAnalyzer, object_type: DataType) -> bool:
    """Return True if a view hides rows that may have added keys. An error would tell which keys those rows lack."""
    hidden = a.context.find_hidden_keys(a.context.filtered_relations)
    return any(field.name in hidden for field in object_type.fields)


def _is_computed(a: ExpressionAnalyzer, value: Expression) -> bool:
    """Return True if a value comes from table functions or constants, so that no table could have declared its keys."""
    if a.context.is_definition and not a.context.target.has_cratedb_queries:
        return False
    computed_ids = {item.id for item in a.sets}
    for source in a.scope.sources:
        if isinstance(source, DerivedSource):
            leaves = (operator for operator in operators(source.built) if not children(operator))
            if all(isinstance(leaf, TableFunction | Values) for leaf in leaves):
                computed_ids |= output_ids(source.built)
    return not computed_ids.isdisjoint(column_ids(value))


def may_have_undeclared_keys(tables: Iterable[TableDefinition], object_type: DataType) -> bool:
    """Return True if the type is that of an object in one of these tables that keeps keys beyond its limit."""
    columns = (column for table in tables if keeps_undeclared_keys(table) for column in table.columns)
    return any(innermost(kind) == object_type for column in columns for _, kind in types_by_keys(column.type))


def is_column_or_subcolumn(expression: Expression) -> bool:
    """Return True if the expression is a column, or a chain of subscripts on a column."""
    while isinstance(expression, Call) and expression.function == "subscript":
        expression = expression.arguments[0]
    return isinstance(expression, Column | OuterColumn)


def analyze_slice(a: ExpressionAnalyzer, node: tree.Slice) -> Expression:
    base = a.analyze(node.base)
    low = Literal(None, INTEGER) if node.low is None else a.analyze(node.low)
    high = Literal(None, INTEGER) if node.high is None else a.analyze(node.high)
    found = a.call("array_slice", [base, low, high], node)
    if not a.context.is_postgres or not isinstance(found, Call):
        return found
    array, low, high = found.arguments
    low = Literal(1, INTEGER) if node.low is None else low
    high = Literal(INDEX_MAX, INTEGER) if node.high is None else high
    if all(isinstance(bound, Literal) and (bound.value or 0) >= 1 for bound in (low, high)):
        return found
    if not a.context.adopts_revision(4):
        return found
    sliced = share_operands([array, low, high], lambda shared: _slice_like_postgres(found, *shared), uses=3)
    return note_copied_keys(a.context, [found], sliced)


def _slice_like_postgres(call: Call, array: Expression, low: Expression, high: Expression) -> Expression:
    """Return a slice that is NULL if one of its bounds is, and that ignores the positions before the first element."""
    first = Literal(1, INTEGER)
    has_bounds = Call("op_not", (Call("op_isnull", (Call("op_<", (low, high), BOOLEAN),), BOOLEAN),), BOOLEAN)
    start, end = (Call("greatest", (bound, first), INTEGER) for bound in (low, high))
    start_or_none = Case((Branch(Call("op_<", (high, first), BOOLEAN), Literal(2, INTEGER)),), start, INTEGER)
    return case_when(has_bounds, Call(call.function, (array, start_or_none, end), call.type))

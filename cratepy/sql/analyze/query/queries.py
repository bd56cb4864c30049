"""Analyzes a query into a relation and its output columns.

A single SELECT is handled by ``analyze.selects``. This module handles what surrounds it: WITH, VALUES, set operations
and their common types, ORDER BY over a set operation, LIMIT and OFFSET.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import msgspec

from cratepy.errors import ColumnUnknown, Fault, SQLParseError, UnsupportedFeature
from cratepy.functions import registry
from cratepy.model.plan.expressions import (
    Call,
    Column,
    Expression,
    Literal,
    Parameter,
    SortKey,
    Window,
    is_null_literal,
)
from cratepy.model.plan.relations import (
    Filter,
    Item,
    Limit,
    OutputColumn,
    Project,
    Relation,
    SetOperation,
    Sort,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import (
    column_ids,
    expressions_of,
    item_reference,
    outer_column_ids,
    reference,
    with_output,
    with_type,
)
from cratepy.plan_analysis.dependent_join import within_limit
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, PendingApply
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.operand_types import choose_operand_type
from cratepy.sql.analyze.expression.ordered_types import can_order
from cratepy.sql.analyze.expression.padded_strings import has_bpchar_column, ignore_padding, note_sources
from cratepy.sql.analyze.expression.scales import has_derived_scale, note_scales
from cratepy.sql.analyze.expression.timestamp_precision import operand_type
from cratepy.sql.analyze.query.applies import empty_row, with_applies
from cratepy.sql.analyze.query.materialization import WithReaders
from cratepy.sql.analyze.query.multisets import count_duplicates
from cratepy.sql.analyze.query.scope import Scope, WithBinding, as_outer
from cratepy.sql.analyze.query.ties import limit_with_ties
from cratepy.sql.parse import tree
from cratepy.sql.plan.decorrelation import localize_outer_columns
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.support.records import dataclass
from cratepy.types.data_types import ANY_JSON, BIGINT, CHARACTER_KINDS, INTEGER, JSONB, DataType, TypeKind, innermost


@dataclass(frozen=True, slots=True)
class QueryRelation:
    """An analyzed query: a relation whose output columns are exactly ``columns``."""

    relation: Relation
    columns: tuple[OutputColumn, ...]


def analyze_query(
    context: Context, query: tree.Query, *, parent: Scope | None, with_names: dict[str, WithBinding]
) -> QueryRelation:
    """Analyze a query. ``parent`` is the scope of the enclosing query, and ``with_names`` has the
    visible WITH queries.
    """
    if query.has_locks and context.enforces_row_locks:
        from cratepy.sql.analyze.query.row_locks import analyze_locking_query  # avoids an import cycle

        locked = analyze_locking_query(context, query, parent=parent, with_names=with_names)
        return QueryRelation(ignore_padding(context, locked.relation), locked.columns)
    names = bind_with(query, with_names, parent, WithReaders(query)) if query.with_items else with_names
    body = query.body
    if isinstance(body, tree.Select):
        from cratepy.sql.analyze.query.selects import analyze_select  # avoids an import cycle

        result = analyze_select(context, body, query.order_by, parent=parent, with_names=names)
    else:
        result = analyze_body(context, body, parent=parent, with_names=names)
        if query.order_by:
            result = apply_order_by(context, result, query.order_by)
    if query.limit is not None or query.offset is not None:
        result = apply_limit(context, result, query, Scope(parent=parent, with_names=names))
    return QueryRelation(ignore_padding(context, result.relation), result.columns)


def bind_with(
    query: tree.Query, around: dict[str, WithBinding], parent: Scope | None, readers: WithReaders
) -> dict[str, WithBinding]:
    """Return the WITH queries that are visible in the query, by name: those in ``around`` and its own.

    Its own are not analyzed yet. Raise SQLParseError if it defines a name twice.
    """
    names = dict(around)
    seen: set[str] = set()
    for item in query.with_items:
        if item.name in seen:
            raise SQLParseError(f"WITH query name '{item.name}' specified more than once", fault=Fault.DUPLICATE_ALIAS)
        seen.add(item.name)
        is_recursive = query.is_recursive and isinstance(item.query.body, tree.SetNode)
        names[item.name] = WithBinding(item, dict(names), parent, is_recursive=is_recursive, readers=readers)
    return names


def analyze_body(
    context: Context, body: tree.QueryBody, *, parent: Scope | None, with_names: dict[str, WithBinding]
) -> QueryRelation:
    """Analyze a query body: a nested query, a SELECT, VALUES or a set operation."""
    match body:
        case tree.Query():
            if body.has_locks and context.enforces_row_locks:
                raise UnsupportedFeature("FOR UPDATE and FOR SHARE are not allowed with UNION/INTERSECT/EXCEPT")
            return analyze_query(context, body, parent=parent, with_names=with_names)
        case tree.Select():
            return analyze_query(context, tree.Query(body), parent=parent, with_names=with_names)
        case tree.ValuesNode():
            return _analyze_values(context, body, parent=parent, with_names=with_names)
        case tree.SetNode():
            return _analyze_set_operation(context, body, parent=parent, with_names=with_names)


# --- VALUES ----------------------------------------------------------------------------------------------------------


def _analyze_values(
    context: Context, node: tree.ValuesNode, *, parent: Scope | None, with_names: dict[str, WithBinding]
) -> QueryRelation:
    a = ExpressionAnalyzer(context, Scope(parent=parent, with_names=with_names), clause="VALUES")
    width = len(node.rows[0])
    if any(len(row) != width for row in node.rows):
        raise SQLParseError("VALUES lists must all be the same length")
    rows = [[a.analyze(value) for value in written] for written in node.rows]
    return build_values(context, rows, a.applies)


def build_values(context: Context, rows: Sequence[Sequence[Expression]], applies: list[PendingApply]) -> QueryRelation:
    """Return the relation with these rows, whose values have the subqueries ``applies``."""
    width = len(rows[0])
    types = [choose_operand_type(context, [row[index] for row in rows]) for index in range(width)]
    cast = tuple(
        tuple(with_type(cast_to(context, value, kind), kind) for value, kind in zip(row, types, strict=True))
        for row in rows
    )
    prefix = "column" if context.is_postgres else "col"
    columns = tuple(OutputColumn(context.next_id(), f"{prefix}{index + 1}", kind) for index, kind in enumerate(types))
    if not applies:
        return QueryRelation(Values(rows=cast, columns=columns), columns)
    # With subqueries, each row becomes a projection over an empty row.
    children = []
    ends = {apply.id: index + 1 for index, apply in enumerate(applies)}
    end = 0
    for row in cast:
        start, end = end, max((ends.get(column_id, end) for column_id in column_ids(*row)), default=end)
        items = tuple(Item(context.next_id(), c.name, value) for c, value in zip(columns, row, strict=True))
        children.append(Project(with_applies(empty_row(), applies[start:end], row), items))
    if len(children) == 1:
        return _result_of(children[0])
    return _result_of(_concatenate_in_order(context, children, columns))


def _concatenate_in_order(context: Context, rows: Sequence[Project], columns: tuple[OutputColumn, ...]) -> Project:
    """Return the union of single rows in the given order.

    A UNION ALL has no order of its own. Clients match the rows of RETURNING to those of VALUES by their position.
    """
    numbered = tuple(
        Project(row.child, (*row.items, Item(context.next_id(), "position", Literal(number, INTEGER))))
        for number, row in enumerate(rows)
    )
    position = OutputColumn(context.next_id(), "position", INTEGER)
    union = SetOperation(kind="union_all", children=numbered, columns=(*columns, position))
    ordered = Sort(union, (SortKey(Column(position.id, position.name, INTEGER)),))
    items = (Item(context.next_id(), column.name, Column(column.id, column.name, column.type)) for column in columns)
    return Project(ordered, tuple(items))


def _result_of(relation: Project) -> QueryRelation:
    """Wrap a projection as an analyzed query whose columns are its items."""
    return QueryRelation(relation, tuple(OutputColumn(i.id, i.name, i.expression.type) for i in relation.items))


# --- set operations --------------------------------------------------------------------------------------------------


def _flatten_operands(node: tree.SetNode) -> list[tree.QueryBody]:
    """Flatten consecutive set operations of the same kind into their operands, from left to right.

    This uses no recursion, because a long UNION ALL is a deep left-leaning tree.
    """
    found: list[tree.QueryBody] = []
    current: tree.QueryBody = node
    while isinstance(current, tree.SetNode) and (current.kind, current.is_all) == (node.kind, node.is_all):
        found.append(current.right)
        current = current.left
    return [current, *reversed(found)]


def _analyze_set_operation(
    context: Context, node: tree.SetNode, *, parent: Scope | None, with_names: dict[str, WithBinding]
) -> QueryRelation:
    kind = "union_all" if node.is_all and node.kind == "union" else node.kind
    # EXCEPT is not associative, but a flat list of children is evaluated from left to right.
    results = [analyze_body(context, body, parent=parent, with_names=with_names) for body in _flatten_operands(node)]
    result = build_set_operation(context, kind, results, node.kind)
    assert isinstance(result.relation, SetOperation)
    if node.kind == "union" or not (node.is_all or has_bpchar_column(result.relation)):
        return result
    return QueryRelation(count_duplicates(context, result.relation, is_all=node.is_all), result.columns)


def build_set_operation(context: Context, kind: str, results: list[QueryRelation], shown: str) -> QueryRelation:
    """Combine queries in one set operation, casting their columns to common types.

    Raise UnsupportedFeature if they differ in their number of columns. ``shown`` names the operation in that error.
    """
    width = len(results[0].columns)
    if any(len(result.columns) != width for result in results):
        raise UnsupportedFeature(
            f"Number of output columns must be the same for all parts of a {shown.upper()}",
            fault=Fault.WRONG_COLUMN_COUNT,
        )
    types = [
        choose_operand_type(context, [projected_value(result.relation, result.columns[index]) for result in results])
        for index in range(width)
    ]
    first = results[0].columns
    columns = tuple(OutputColumn(context.next_id(), c.name, kind_) for c, kind_ in zip(first, types, strict=True))
    for index, column in enumerate(columns):
        note_sources(context, column.id, *(reference(result.columns[index]) for result in results))
    children = tuple(cast_columns(context, result, types) for result in results)
    return QueryRelation(SetOperation(kind=kind, children=children, columns=columns), columns)


def projected_value(relation: Relation, column: OutputColumn) -> Expression:
    """Return the expression that a projection computes for an output column, or else the column itself."""
    computed = (
        (item.expression for item in relation.items if item.id == column.id) if isinstance(relation, Project) else ()
    )
    return next(iter(computed), Column(column.id, column.name, column.type))


def cast_columns(context: Context, result: QueryRelation, types: list[DataType]) -> Relation:
    """Return the query's relation with its columns cast to the given types."""
    if all(column.type == kind for column, kind in zip(result.columns, types, strict=True)):
        return result.relation
    items: list[Item] = []
    for column, kind in zip(result.columns, types, strict=True):
        plain = Column(column.id, column.name, column.type)
        if column.type == kind:
            items.append(Item(column.id, column.name, plain))
        else:
            items.append(Item(context.next_id(), column.name, cast_output(context, result.relation, plain, kind)))
    return Project(result.relation, tuple(items))


def cast_output(context: Context, relation: Relation, column: Column, kind: DataType) -> Expression:
    """Cast an output column of a relation to a type.

    If the column is a projected literal, the literal is cast instead, so that ``SELECT '1' UNION ALL SELECT 2`` works.
    """
    if isinstance(relation, Project):
        for item in relation.items:
            if item.id == column.id and isinstance(item.expression, Literal):
                return cast_to(context, item.expression, kind)
            if (
                item.id == column.id
                and isinstance(item.expression, Parameter)
                and column.type.kind == TypeKind.UNDEFINED
            ):
                context.note_parameter_type(item.expression, operand_type(context, kind))
    if kind.kind in CHARACTER_KINDS and has_derived_scale(column.type):
        note_scales(context, relation)
    return with_type(cast_to(context, column, kind), kind)


# --- ORDER BY, LIMIT -------------------------------------------------------------------------------------------------


def ordinal(node: tree.Node) -> int | None:
    """Return the column position in ``ORDER BY 2`` or ``GROUP BY 1``, or None if the node is no integer literal."""
    return int(node.text) if isinstance(node, tree.NumberLiteral) and node.text.isdigit() else None


def sort_key(context: Context, expression: Expression, item: tree.SortItem) -> SortKey:
    """Build a sort key, with NULLs largest by default. Raise UnsupportedFeature for a type without an order."""
    if innermost(expression.type) == ANY_JSON and context.target.has_jsonb_order:
        expression = Call(registry.resolve("to_jsonb", [expression.type]).function, (expression,), JSONB)
    if not can_order(context, expression.type):
        raise UnsupportedFeature(
            f"Cannot ORDER BY '{format_syntax_node(item.expression)}': invalid data type '{expression.type.name}'."
        )
    nulls_first = item.is_descending if item.nulls_first is None else item.nulls_first
    return SortKey(expression, item.is_descending, nulls_first)


def apply_order_by(context: Context, result: QueryRelation, order_by: tuple[tree.SortItem, ...]) -> QueryRelation:
    """Apply ORDER BY to a set operation or VALUES. The keys can refer only to its output columns."""
    from cratepy.sql.analyze.query.scope import DerivedSource  # for expressions over the output columns

    pairs: tuple[tuple[str, Expression], ...] = tuple((c.name, Column(c.id, c.name, c.type)) for c in result.columns)
    scope = Scope(sources=[DerivedSource(result.relation, pairs, None)])
    keys: list[SortKey] = []
    for item in order_by:
        position = ordinal(item.expression)
        if position is not None:
            if not 1 <= position <= len(result.columns):
                raise SQLParseError(f"ORDER BY position {position} is not in select list", fault=Fault.MISSING_OUTPUT)
            keys.append(sort_key(context, pairs[position - 1][1], item))
            continue
        a = ExpressionAnalyzer(context, scope, clause="ORDER BY")
        key = a.analyze(item.expression)
        if a.applies:
            raise ColumnUnknown("ORDER BY of a UNION can only name its columns")
        keys.append(sort_key(context, key, item))
    return QueryRelation(Sort(result.relation, tuple(keys)), result.columns)


def apply_limit(context: Context, result: QueryRelation, query: tree.Query, scope: Scope) -> QueryRelation:
    """Add the query's LIMIT and OFFSET to the analyzed relation, if it has either."""
    a = ExpressionAnalyzer(context, scope, clause="LIMIT")
    limit = analyze_limit_value(a, query.limit)
    offset = analyze_limit_value(a, query.offset)
    if limit is None and offset is None and not query.keeps_ties:
        return result
    relation = result.relation
    if query.keeps_ties:
        relation = limit_with_ties(context, relation, query, limit, offset)
    elif isinstance(relation, Project) and isinstance(relation.child, Sort):
        # Put the Limit directly on the Sort, below the projection that removes hidden sort columns.
        relation = msgspec.structs.replace(relation, child=_add_limit(a, relation.child, limit, offset))
    else:
        relation = _add_limit(a, relation, limit, offset)
    # The planner computes these subqueries first, and puts their values in place of their columns.
    return QueryRelation(with_output(with_applies(relation, a.applies, ()), output_columns(relation)), result.columns)


def _add_limit(a: ExpressionAnalyzer, rows: Relation, count: Expression | None, offset: Expression | None) -> Relation:
    """Return a Limit, or a filter on row numbers if the count or the offset depends on the row of an outer query."""
    limit = Limit(rows, count, offset)
    if not any(map(outer_column_ids, expressions_of(limit))):
        return limit
    keys = rows.keys if isinstance(rows, Sort) else ()
    number = Item(a.context.next_id(), "number", Window("row_number", (), BIGINT, (), keys))
    kept = Filter(WindowCalculation(rows, (number,)), within_limit(item_reference(number), limit))
    return with_output(Sort(kept, keys) if keys else kept, output_columns(rows))


def analyze_limit_value(a: ExpressionAnalyzer, node: tree.Node | None) -> Expression | None:
    """Analyze a LIMIT or OFFSET value as a bigint. Return None if it is absent or NULL."""
    if node is None or isinstance(node, tree.NullLiteral):
        return None
    known = len(a.applies)
    expression = cast_to(a.context, a.analyze(node), BIGINT)
    added = a.applies[known:]
    if added or isinstance(node, tree.Name | tree.CaseNode):
        a.context.require_in_definition("A computed LIMIT or OFFSET")
    if all(is_self_contained(apply.right) and not outer_column_ids(apply.operand or expression) for apply in added):
        return None if is_null_literal(expression) else expression
    # A correlated subquery has one value for each row of the enclosing query, so that query computes it.
    host = a.scope.parent and a.scope.parent.host
    if not isinstance(host, ExpressionAnalyzer):
        raise UnsupportedFeature("A correlated subquery in the LIMIT or OFFSET of a LATERAL query is not supported")
    host_ids = frozenset(host.scope.column_ids())
    host.applies += [
        replace(apply, operand=apply.operand and localize_outer_columns(apply.operand, host_ids)) for apply in added
    ]
    del a.applies[known:]
    return as_outer(expression)

"""Analyzes subqueries in expressions (scalar, EXISTS, IN, ANY, ALL, ARRAY) into columns of Apply operators."""

from __future__ import annotations

import msgspec

from cratepy.errors import Fault, SQLParseError, UnsupportedFeature
from cratepy.model.plan.expressions import FALSE, TRUE, Aggregate, Branch, Call, Case, Column, Expression, Literal
from cratepy.model.plan.relations import Aggregation, Item, OutputColumn, Project, Relation, output_columns
from cratepy.model.plan.walk import outer_references, reference
from cratepy.plan_analysis.volatility import is_constant
from cratepy.sql.analyze.expression.compound import build_row
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, PendingApply, negate_if
from cratepy.sql.analyze.expression.kept_objects import align_compared_objects
from cratepy.sql.analyze.expression.naming import format_syntax_node, output_name
from cratepy.sql.analyze.expression.operand_types import cast_to_common_type
from cratepy.sql.analyze.expression.outer_values import add_outer_value
from cratepy.sql.analyze.expression.padded_strings import note_sources
from cratepy.sql.analyze.expression.real_comparisons import narrow_beside_reals
from cratepy.sql.analyze.expression.scales import find_scales, has_derived_scale, note_scales
from cratepy.sql.analyze.expression.shape_calls import warn_of_shapes
from cratepy.sql.analyze.expression.subscripts import build_attribute_access
from cratepy.sql.analyze.expression.time_comparisons import align_with_time, note_milliseconds
from cratepy.sql.analyze.query.materialization import evaluate_once
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.plan.row_subqueries import ROW_OPERAND
from cratepy.types.data_types import BOOLEAN, INTEGER, DataType, TypeKind, array_of


def analyze_subquery(
    a: ExpressionAnalyzer,
    node: tree.ScalarSubquery | tree.SubqueryColumn | tree.ArraySubquery | tree.ExistsNode | tree.InSubquery,
) -> Expression:
    """Analyze a subquery, add it to the analyzer's pending Apply operators, and return the expression for its value."""
    match node:
        case tree.ScalarSubquery():
            relation, column = _single_column(a, node.query)
            value = _add_pending_apply(a, "scalar", relation, output_name(node), column.type, syntax=node)
            note_milliseconds(a.context, value.id, Column(column.id, column.name, column.type))
            return value
        case tree.SubqueryColumn():
            if id(node.subquery) not in a.subquery_rows:
                a.subquery_rows[id(node.subquery)] = _analyze_row_subquery(a, node.subquery, node.count)
            return build_attribute_access(a.subquery_rows[id(node.subquery)], node.index)
        case tree.ArraySubquery():
            relation, column = _single_column(a, node.query)
            return _add_pending_apply(a, "array", relation, output_name(node), array_of(column.type), syntax=node)
        case tree.ExistsNode():
            query = node.query
            if query.locks and query.limit is None and a.context.enforces_row_locks:
                query = msgspec.structs.replace(query, limit=tree.NumberLiteral("1"))  # Only that row is locked.
            relation, _ = _analyze_inner_query(a, query)
            return _add_pending_apply(a, "exists", relation, output_name(node), BOOLEAN, syntax=node)
        case tree.InSubquery():
            found = _compare_with_subquery(a, "any", "=", node.operand, node.query, format_syntax_node(node))
            return negate_if(found, node.is_negated)


def _analyze_row_subquery(a: ExpressionAnalyzer, node: tree.ScalarSubquery, count: int) -> Expression:
    """Analyze a subquery with ``count`` columns as one composite value, so that all of them come from the same row."""
    a.context.require_in_definition("A subquery with several columns")
    relation, columns = _analyze_inner_query(a, node.query)
    _check_column_count(columns, count)
    row = Item(a.context.next_id(), "row", build_row(a, [reference(column) for column in columns]))
    return _add_pending_apply(a, "scalar", Project(relation, (row,)), row.name, row.expression.type, syntax=node)


def _check_column_count(columns: tuple[OutputColumn, ...], count: int) -> None:
    if len(columns) != count:
        raise SQLParseError(f"subquery has too {'many' if len(columns) > count else 'few'} columns")


def analyze_quantified_subquery(a: ExpressionAnalyzer, node: tree.Quantified, query: tree.Query) -> Expression:
    """Analyze ``left OP ANY (SELECT …)`` or ``left OP ALL (SELECT …)``, and return the column for its result."""
    return _compare_with_subquery(a, node.quantifier, node.operator, node.left, query, format_syntax_node(node))


def _compare_with_subquery(
    a: ExpressionAnalyzer, kind: str, operator: str, written: tree.Node, query: tree.Query, name: str
) -> Expression:
    """Analyze an ANY or ALL comparison of the operand with a subquery, and return the column for its result."""
    relation, columns = _analyze_inner_query(a, query)
    if isinstance(written, tree.RowNode) and len(columns) > 1:
        return _compare_row_with_subquery(a, kind, operator, written, relation, name)
    column = _only_column(columns)
    if isinstance(written, tree.RowNode) and len(written.items) == 1 and column.type.kind != TypeKind.COMPOSITE:
        written = written.items[0]
    aligned = _align_operands(a, written, column)
    if operator in ("like", "ilike", "not like", "not ilike"):
        raise UnsupportedFeature(f"{operator.upper()} {kind.upper()} (subquery) is not supported")
    operand, value = cast_to_common_type(a.context, aligned, is_comparison=True)
    warn_of_shapes(a.context, operand, "IN, ANY or ALL with a subquery")
    if value != reference(column):
        relation = Project(relation, (Item(a.context.next_id(), column.name, value),))
    return _add_pending_apply(
        a, kind, relation, name, BOOLEAN, operand=operand, operator=f"op_{operator}", syntax=query
    )


def _compare_row_with_subquery(
    a: ExpressionAnalyzer, kind: str, operator: str, row: tree.RowNode, relation: Relation, name: str
) -> Expression:
    """Analyze ANY or ALL for a row. IN, which is also written ``= ANY``, and its negation ``<> ALL`` can use a join."""
    columns = output_columns(relation)
    _check_column_count(columns, len(row.items))
    if (kind, operator) not in (("any", "="), ("all", "<>")):
        return _compare_row_with_each(a, kind, operator, row, relation, name)
    values: list[Expression] = []
    items: list[Item] = []
    for written, column in zip(row.items, columns, strict=True):
        operand, value = cast_to_common_type(a.context, _align_operands(a, written, column), is_comparison=True)
        values.append(operand)
        items.append(Item(a.context.next_id(), column.name, value))
        a.call("op_=", [values[-1], items[-1].expression], row)  # Raises for a type without an equality.
    rows = evaluate_once(a.context, Project(relation, tuple(items)), "IN")
    operands = Call(ROW_OPERAND, tuple(values), BOOLEAN)
    found = _add_pending_apply(a, "any", rows, name, BOOLEAN, operand=operands, operator="op_=")
    return negate_if(found, kind == "all")


def _compare_row_with_each(
    a: ExpressionAnalyzer, kind: str, operator: str, row: tree.RowNode, relation: Relation, name: str
) -> Expression:
    """Analyze ANY or ALL for a row as a scalar subquery, which finds the most decisive result of the comparisons."""
    if operator.endswith("like"):
        raise UnsupportedFeature(f"{operator.upper()} {kind.upper()} (subquery) is not supported")
    a.context.require_in_definition("This comparison of a row with a subquery")
    operands = [a.analyze(item) for item in row.items]
    operands = [value if is_constant(value) else add_outer_value(a, "operand", value) for value in operands]
    columns = output_columns(relation)
    others = tree.RowNode(tuple(tree.Name((column.name,)) for column in columns))
    inner = ExpressionAnalyzer(a.context, Scope(), clause=a.clause)
    inner.analyzed.update(zip(map(id, (*row.items, *others.items)), (*operands, *map(reference, columns)), strict=True))
    decides = negate_if(inner.analyze(tree.Binary(operator, row, others)), kind == "all")
    no, unknown, yes = (Literal(rank, INTEGER) for rank in range(3))
    rank = Case((Branch(decides, yes), Branch(Call("op_isnull", (decides,), BOOLEAN), unknown)), no, INTEGER)
    best = Item(a.context.next_id(), "rank", Aggregate("max", (rank,), INTEGER))
    found = _add_pending_apply(a, "scalar", Aggregation(relation, (), (best,)), name, INTEGER)
    results = ((yes, TRUE), (unknown, Literal(None, BOOLEAN)))
    branches = tuple(Branch(Call("op_=", (found, rank), BOOLEAN), result) for rank, result in results)
    return negate_if(Case(branches, FALSE, BOOLEAN), kind == "all")


def _align_operands(a: ExpressionAnalyzer, written: tree.Node, column: OutputColumn) -> tuple[Expression, Expression]:
    """Analyze the operand of a comparison with a subquery, and return it with the value that it is compared to."""
    operand, value = align_compared_objects(a.context, a.analyze(written), reference(column))
    return align_with_time(a.context, *narrow_beside_reals(a.context, operand, value))


def _analyze_inner_query(a: ExpressionAnalyzer, query: tree.Query) -> tuple[Relation, tuple[OutputColumn, ...]]:
    """Analyze a subquery that may use the enclosing scope, and return its relation and columns."""
    if a.clause == "RETURNING":
        raise UnsupportedFeature(
            "Subquery not supported in this statement. Move it from RETURNING to a query of the returned rows: "
            "WITH changed AS (… RETURNING *) SELECT (subquery) FROM changed"
        )
    if a.clause in ("DEFAULT", "CHECK", "a generated column", "EXECUTE", "USING"):
        raise UnsupportedFeature("Subquery not supported in this statement")
    from cratepy.sql.analyze.query.queries import analyze_query  # avoids an import cycle

    result = analyze_query(a.context, query, parent=Scope(parent=a.scope, host=a), with_names=a.scope.with_names)
    return result.relation, result.columns


def _single_column(a: ExpressionAnalyzer, query: tree.Query) -> tuple[Relation, OutputColumn]:
    """Analyze a subquery that must have exactly one column, and return its relation and that column."""
    relation, columns = _analyze_inner_query(a, query)
    return relation, _only_column(columns)


def _only_column(columns: tuple[OutputColumn, ...]) -> OutputColumn:
    """Return the column of a subquery. Raise UnsupportedFeature unless it has exactly one."""
    if len(columns) != 1:
        raise UnsupportedFeature(
            "Subqueries with more than 1 column are not supported.", fault=Fault.WRONG_COLUMN_COUNT
        )
    return columns[0]


def _add_pending_apply(
    a: ExpressionAnalyzer,
    kind: str,
    relation: Relation,
    name: str,
    result: DataType,
    *,
    operand: Expression | None = None,
    operator: str | None = None,
    syntax: object = None,
) -> Column:
    """Add a subquery to the analyzer's pending Apply operators, and return the column for its result."""
    column_id = a.context.next_id()
    if has_derived_scale(result):
        note_scales(a.context, relation)
        a.context.column_scales[column_id] = find_scales(a.context, reference(output_columns(relation)[0]))
    if kind in ("scalar", "array"):
        note_sources(a.context, column_id, *map(reference, output_columns(relation)[:1]))
    origin, origins = 0, a.context.subquery_origins
    if syntax is not None and a.context.may_repeat_queries and not outer_references(relation):
        origin, _ = origins.setdefault(id(syntax), (len(origins) + 1, syntax))
    a.applies.append(PendingApply(kind, relation, column_id, name, result, operand, operator, origin))
    return Column(column_id, name, result)

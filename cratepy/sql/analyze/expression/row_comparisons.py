"""Rewrites comparisons of written rows, such as ``(a, b) < (1, 2)``, as comparisons of their values.

That example becomes ``a < 1 OR (a = 1 AND b < 2)``. Start at ``expand_row_comparison``.

As in PostgreSQL (section 9.24.5 of its manual), the result is NULL if a NULL is among the values that decide it. A row
inside a row is one composite value, in which NULL equals NULL and is greater than any other value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from cratepy.errors import SQLParseError
from cratepy.model.plan.expressions import Expression
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.parse import tree

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer


def analyze_row_test(a: ExpressionAnalyzer, test: tree.Node, rows: Sequence[tree.Node], *, uses: int) -> Expression:
    """Analyze ``test``, which names each value of the rows up to ``uses`` times. A computed value is analyzed once."""
    written = [value for row in rows for value in _computed_values(row) if id(value) not in a.analyzed]

    def build(shared: Sequence[Expression]) -> Expression:
        a.analyzed.update(zip(map(id, written), shared, strict=True))
        expression = a.analyze(test)
        for value in written:
            del a.analyzed[id(value)]
        return expression

    return share_operands([a.analyze(value) for value in written], build, uses=uses)


def _computed_values(node: tree.Node) -> Iterator[tree.Node]:
    """Yield the values of a (nested) row that are not names, parameters, numbers or strings."""
    if isinstance(node, tree.RowNode):
        for item in node.items:
            yield from _computed_values(item)
    elif not isinstance(node, tree.Name | tree.ParameterNode | tree.NumberLiteral | tree.StringLiteral):
        yield node


def as_rows(left: tree.Node, right: tree.Node) -> tuple[tree.RowNode, tree.RowNode] | None:
    """Return both operands as rows if they are, or if one is a row and the other a subquery with several columns."""
    if isinstance(left, tree.RowNode) and isinstance(right, tree.ScalarSubquery) and _has_several_columns(right.query):
        right = tree.split_subquery(right, len(left.items))
    elif isinstance(right, tree.RowNode) and isinstance(left, tree.ScalarSubquery) and _has_several_columns(left.query):
        left = tree.split_subquery(left, len(right.items))
    return (left, right) if isinstance(left, tree.RowNode) and isinstance(right, tree.RowNode) else None


def _has_several_columns(query: tree.QueryBody) -> bool:
    """Return True if the query lists more than one column, or ``*``."""
    while isinstance(query, tree.Query | tree.SetNode):
        query = query.body if isinstance(query, tree.Query) else query.left
    if isinstance(query, tree.ValuesNode):
        return len(query.rows[0]) > 1
    return len(query.items) != 1 or isinstance(query.items[0].expression, tree.Star)


def expand_row_in_list(context: Context, row: tree.RowNode, items: Sequence[tree.Node]) -> tree.Logic:
    """Rewrite ``(a, b) IN ((1, 2), …)`` as an OR of equalities."""
    alternatives: list[tree.Node] = []
    for item in items:
        if not isinstance(item, tree.RowNode):
            alternatives.append(tree.Binary("=", row, item))
        elif len(item.items) == len(row.items):
            alternatives.append(expand_row_comparison(context, "=", row, item))
        else:
            raise SQLParseError("All rows of an IN list must have as many values as the left side")
    return tree.Logic("or", tuple(alternatives))


def expand_row_between(context: Context, node: tree.Between) -> tree.Node | None:
    """Rewrite BETWEEN, without its NOT, as comparisons of rows. Return None if it compares no written rows."""
    has_rows = as_rows(node.operand, node.low) or as_rows(node.operand, node.high)
    if not has_rows or not context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION):
        return None

    def within(low: tree.Node, high: tree.Node) -> tree.Node:
        return tree.Logic("and", (tree.Binary(">=", node.operand, low), tree.Binary("<=", node.operand, high)))

    inside = within(node.low, node.high)
    return tree.Logic("or", (inside, within(node.high, node.low))) if node.is_symmetric else inside


def expand_row_comparison(context: Context, operator: str, left: tree.RowNode, right: tree.RowNode) -> tree.Node:
    """Rewrite a comparison of two rows. The first pair of values that differs decides the result."""

    def compare(symbol: str, first: tree.Node, second: tree.Node) -> tree.Node:
        are_rows = isinstance(first, tree.RowNode) and isinstance(second, tree.RowNode)
        if are_rows and context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION):
            return _compare_with_nulls_last(symbol, first, second)
        return tree.Binary(symbol, first, second)

    return _compare_in_order(compare, operator, left, right)


def _compare_in_order(
    compare: Callable[[str, tree.Node, tree.Node], tree.Node], operator: str, left: tree.RowNode, right: tree.RowNode
) -> tree.Node:
    if len(left.items) != len(right.items) or not left.items:
        raise SQLParseError("Rows that are compared must have the same number of values")
    pairs = list(zip(left.items, right.items, strict=True))
    if operator in ("=", "<>"):
        return tree.Logic("and" if operator == "=" else "or", tuple(compare(operator, *pair) for pair in pairs))
    rest = compare(operator, *pairs[-1])
    for pair in reversed(pairs[:-1]):
        rest = tree.Logic("or", (compare(operator[0], *pair), tree.Logic("and", (compare("=", *pair), rest))))
    return rest


def _compare_with_nulls_last(operator: str, left: tree.Node, right: tree.Node) -> tree.Node:
    """Return a comparison that is never NULL, as that of composite values and of their fields is."""
    if isinstance(left, tree.RowNode) and isinstance(right, tree.RowNode):
        return _compare_in_order(_compare_with_nulls_last, operator, left, right)
    if operator in ("=", "<>"):
        return tree.IsDistinct(left, right, operator == "=")
    lesser, greater = (left, right) if operator[0] == "<" else (right, left)
    # NULL is the greatest value: "a <= b" also holds if b is NULL, and "a < b" if only b is.
    by_null: tree.Node = tree.IsDistinct(greater, tree.NullLiteral(), True)
    if operator in ("<", ">"):
        by_null = tree.Logic("and", (by_null, tree.IsDistinct(lesser, tree.NullLiteral(), False)))
    return tree.Logic("or", (tree.IsTruth(tree.Binary(operator, left, right), True, False), by_null))

"""Moves a ``tsquery`` that FROM computes into the conditions that search with it, so that an index can serve them.

PostgreSQL's manual teaches ``FROM docs, to_tsquery('cat') AS query WHERE words @@ query``. As it is written, that is a
join, whose condition no scan would see. The rule is applied once, before the others.
"""

from __future__ import annotations

from cratepy.functions.text_search.declarations import VECTOR_MATCH
from cratepy.model.plan.expressions import Call, Expression
from cratepy.model.plan.relations import Filter, Join, Project, Relation, Values, children
from cratepy.model.plan.walk import map_expressions, map_relations, operators, outer_column_ids, substitute, transform
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.data_types import TSQUERY


def inline_search_queries(relation: Relation) -> Relation:
    """Replace the columns in ``@@`` that hold the same query in all rows by the expressions of those queries."""
    # A scalar function in FROM is planned as a projection of VALUES. Without one, the tree need not be rebuilt.
    rows = (step for step in operators(relation) if isinstance(step, Project) and isinstance(step.child, Values))
    return map_relations(relation, _inline) if any(map(_find_queries, rows)) else relation


def _inline(operator: Relation) -> Relation:
    if not isinstance(operator, Filter | Join):
        return operator
    queries = {key: query for child in children(operator) for key, query in _find_queries(child).items()}

    def change(node: Expression) -> Expression:
        return substitute(node, queries) if isinstance(node, Call) and node.function == VECTOR_MATCH else node

    return map_expressions(operator, lambda condition: transform(condition, change))


def _find_queries(relation: Relation) -> dict[int, Expression]:
    """Return the constant queries among a relation's columns, by id. An outer join may replace one by NULL."""
    match relation:
        case Project():
            if not (items := [item for item in relation.items if item.expression.type == TSQUERY]):
                return {}
            known = _find_queries(relation.child)
            queries = {item.id: substitute(item.expression, known) for item in items}
            return {key: query for key, query in queries.items() if is_constant(query) and not outer_column_ids(query)}
        case Filter():
            return _find_queries(relation.child)
        case Join("inner" | "cross"):
            return _find_queries(relation.left) | _find_queries(relation.right)
        case Join("left"):
            return _find_queries(relation.left)
        case _:
            return {}

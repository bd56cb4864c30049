"""Gives a client the name for a result of type ``regclass``, as PostgreSQL does. CrateDB gives the oid."""

from __future__ import annotations

from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import Item, OutputColumn, Project
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.queries import QueryRelation
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.types.data_types import REGCLASS


def name_relations(context: Context, result: QueryRelation) -> QueryRelation:
    """Cast the ``regclass`` columns of a client's query to text, if the session has ``catalog_spelling = postgres``."""
    if not context.catalog.has_postgres_spelling or all(column.type != REGCLASS for column in result.columns):
        return result
    analyzer = ExpressionAnalyzer(context, Scope(), clause="SELECT")
    items = []
    for column in result.columns:
        value = Column(column.id, column.name, column.type)
        shown = analyzer.name_relation(value, tree.Name((column.name,)))
        # name_relation returns a value of any other type unchanged, and such a column keeps its id.
        items.append(Item(column.id if shown is value else context.next_id(), column.name, shown))
    columns = tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items)
    return QueryRelation(relation=Project(result.relation, tuple(items)), columns=columns)

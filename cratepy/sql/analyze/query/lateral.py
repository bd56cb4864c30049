"""Analyzes lateral table functions, whose arguments refer to earlier tables: ``FROM t, unnest(t.tags) AS tag``.

Such a function is evaluated for each row, like a set-returning function in the select list.
"""

from __future__ import annotations

from cratepy.errors import SQLParseError
from cratepy.functions import registry
from cratepy.functions.table_functions import ordinality_of
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.relations import Item, Values
from cratepy.model.plan.walk import column_ids
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.stored_expressions import column_references
from cratepy.sql.analyze.query.record_functions import expand_records, makes_records
from cratepy.sql.analyze.query.scope import DerivedSource, Scope
from cratepy.sql.parse import tree
from cratepy.types.data_types import BIGINT, TEXT


def column_names(table: tree.FunctionTable, declared: list[str]) -> list[str]:
    """Return the column names of a table function.

    As in PostgreSQL, a single column is named after the alias, except for the ``value`` column of JSON functions.
    """
    return [table.alias] if table.alias is not None and len(declared) == 1 and declared != ["value"] else declared


def calls_table_function(context: Context, call: tree.Function) -> bool:
    """Return True for a call of a built-in table function, unless a user's function of that name comes first."""
    return registry.is_table_function(".".join(call.name)) and context.means_built_in(call.name)


def analyze_lateral_function(
    context: Context, table: tree.TableNode, scope: Scope
) -> tuple[DerivedSource, tuple[Item, ...]] | None:
    """Return the FROM item and the ProjectSet items for a table function whose arguments refer to earlier tables.

    Return None for any other FROM item, and if the arguments contain a subquery or another table function.
    """
    if not isinstance(table, tree.FunctionTable) or not isinstance(written := table.call, tree.Function):
        return None
    if not calls_table_function(context, written) or not column_references(written):
        return None
    a = ExpressionAnalyzer(context, scope, clause="a function in FROM", allows=frozenset({"set"}))
    row = a.analyze(written)
    call = a.sets[0].expression
    if a.applies or len(a.sets) > 1 or not column_ids(call):
        return None
    assert isinstance(call, Call)
    declared = registry.resolve_table_function(call.function, [argument.type for argument in call.arguments]).columns
    values: list[Expression] = [row]
    if len(declared) > 1:
        values = [Call("subscript", (row, Literal(name, TEXT)), kind) for name, kind in declared]
    names = column_names(table, [name for name, _ in declared])
    if table.with_ordinality:
        a.sets.append(Item(context.next_id(), "ordinality", ordinality_of(call)))
        values.append(Column(a.sets[-1].id, "ordinality", BIGINT))
        names.append("ordinality")
    alias = table.alias or written.name[-1]
    if makes_records(context, table):
        source = DerivedSource(Values(rows=(), columns=()), tuple(zip(names, values, strict=True)), alias)
        return expand_records(context, table, source), tuple(a.sets)
    if len(table.columns) > len(names):
        raise SQLParseError(
            f'table "{alias}" has {len(names)} columns available but {len(table.columns)} columns specified'
        )
    names[: len(table.columns)] = table.columns
    columns = tuple(zip(names, values, strict=True))
    return DerivedSource(Values(rows=(), columns=()), columns, alias, is_function=True), tuple(a.sets)

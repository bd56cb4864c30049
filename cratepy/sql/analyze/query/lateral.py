"""Analyzes lateral table functions, whose arguments refer to earlier tables: ``FROM t, unnest(t.tags) AS tag``.

Such a function is evaluated for each row, like a set-returning function in the select list. So is one whose arguments
have subqueries, over the one row that holds their values.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.functions import registry
from cratepy.functions.analysis.text_tokens import TEXT_TOKENS
from cratepy.functions.table_functions import POSITION, ordinality_of
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.relations import Item, Project, ProjectSet, Values
from cratepy.model.plan.walk import column_ids, item_reference
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.stored_expressions import column_references
from cratepy.sql.analyze.query.applies import empty_row, with_applies
from cratepy.sql.analyze.query.record_functions import expand_records, makes_records
from cratepy.sql.analyze.query.scope import DerivedSource, Scope
from cratepy.sql.analyze.view_binding import walk_syntax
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


def has_subquery(call: tree.Function) -> bool:
    """Return True if an argument of the call contains a subquery."""
    return any(isinstance(node, tree.Query) for node in walk_syntax(call))


def analyze_lateral_function(
    context: Context, table: tree.TableNode, scope: Scope
) -> tuple[DerivedSource, tuple[Item, ...]] | None:
    """Return the FROM item and the ProjectSet items for a table function whose arguments refer to earlier tables.

    Return None for any other FROM item, and if the arguments contain a subquery or another table function.
    """
    if not isinstance(table, tree.FunctionTable) or not isinstance(written := table.call, tree.Function):
        return None
    if not calls_table_function(context, written) or has_subquery(written) or not column_references(written):
        return None
    a = ExpressionAnalyzer(context, scope, clause="a function in FROM", allows=frozenset({"set"}))
    row = a.analyze(written)
    if len(a.sets) > 1 or not column_ids(a.sets[0].expression):
        return None
    is_record = makes_records(context, table)
    columns = _list_columns(a, replace(table, columns=()) if is_record else table, written, row)
    alias = table.alias or written.name[-1]
    source = DerivedSource(Values(rows=(), columns=()), columns, alias, is_function=not is_record)
    return expand_records(context, table, source) if is_record else source, tuple(a.sets)


def analyze_function_with_subqueries(
    context: Context, table: tree.FunctionTable, written: tree.Function, scope: Scope
) -> DerivedSource:
    """Return the FROM item for a table function whose arguments have subqueries. ``scope`` has no tables itself."""
    context.require("A subquery in the arguments of a table function")
    a = ExpressionAnalyzer(context, scope, clause="a function in FROM", allows=frozenset({"set"}))
    row = a.analyze(written)
    if len(a.sets) > 1:
        raise SQLParseError(f"Table functions are not allowed in {a.clause}")
    items = tuple(Item(context.next_id(), name, value) for name, value in _list_columns(a, table, written, row))
    arguments = with_applies(empty_row(), a.applies, [item.expression for item in a.sets])
    relation = Project(ProjectSet(arguments, tuple(a.sets)), items)
    columns = tuple((item.name, item_reference(item)) for item in items)
    return DerivedSource(relation, columns, table.alias or written.name[-1], is_function=True)


def _list_columns(
    a: ExpressionAnalyzer, table: tree.FunctionTable, written: tree.Function, row: Expression
) -> tuple[tuple[str, Expression], ...]:
    """Return the columns of the only set-returning call of ``a``, whose value is ``row``. Ordinality adds a call."""
    call = a.sets[0].expression
    assert isinstance(call, Call)
    given = call.arguments[:-1] if call.function == TEXT_TOKENS else call.arguments  # See ``add_custom_analyzers``.
    declared = registry.resolve_table_function(call.function, [argument.type for argument in given]).columns
    values: list[Expression] = [row]
    if len(declared) > 1:
        values = [Call("subscript", (row, Literal(name, TEXT)), kind) for name, kind in declared]
    names = column_names(table, [name for name, _ in declared])
    if table.with_ordinality:
        number = POSITION if a.context.target.has_set_positions else ordinality_of(call)
        a.sets.append(Item(a.context.next_id(), "ordinality", number))
        values.append(Column(a.sets[-1].id, "ordinality", BIGINT))
        names.append("ordinality")
    if len(table.columns) > len(names):
        alias = table.alias or written.name[-1]
        raise SQLParseError(
            f'table "{alias}" has {len(names)} columns available but {len(table.columns)} columns specified'
        )
    names[: len(table.columns)] = table.columns
    return tuple(zip(names, values, strict=True))

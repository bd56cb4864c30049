"""Writes the steps of a MERGE as ordinary statements.

A MERGE with ``WHEN MATCHED THEN UPDATE`` and ``WHEN NOT MATCHED THEN INSERT`` has three steps. A query left-joins the
source to the target, and gives each row the number of its branch. An UPDATE then reads the rows with number 0, and an
INSERT those with number 1.

A branch writes only the version of a row that the join has seen. The other rows are joined again, and may then take
another branch.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.naming import output_name
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.statement_tree import DeleteNode, InsertNode, MergeBranch, MergeNode, UpdateNode

#: The name of the first step's rows, and its columns before those of the source.
MATCHES: Final = "merge matches"
_ID: Final = "target id"
_BRANCH: Final = "merge branch"
#: The two columns that identify the version of the target row, each with the system column that it is read from.
_VERSION: Final = {"target seq_no": "_seq_no", "target term": "_primary_term"}
MATCH_COLUMNS: Final = (_ID, _BRANCH, *_VERSION)


def build_match_query(context: Context, node: MergeNode) -> tree.Query:
    """Build the query that joins a MERGE's source to its target and keeps the rows that a WHEN clause acts on."""
    table = context.catalog.table(node.name, "UPDATE").name
    items = (
        tree.SelectItem(_target_column(node, "_id"), _ID),
        tree.SelectItem(_choose_branch(node), _BRANCH),
        *(tree.SelectItem(_target_column(node, column), name) for name, column in _VERSION.items()),
        tree.SelectItem(tree.Star((_source_name(node),))),
    )
    join = tree.JoinTable("left", node.source, tree.TableName((table.schema, table.name), node.alias), node.on)
    every = tree.DerivedTable(tree.Query(tree.Select(items, tables=(join,))), MATCHES)
    has_branch = tree.IsNull(tree.Name((_BRANCH,)), is_negated=True)
    return tree.Query(tree.Select((tree.SelectItem(tree.Star()),), tables=(every,), where=has_branch))


def build_rematch_query(context: Context, node: MergeNode) -> tree.Query:
    """Build the query that joins rows of the first step to the present versions of their targets."""
    on = tree.Logic("and", (_is_own_target(node), node.on))
    return build_match_query(context, replace(node, source=tree.TableName((MATCHES,), _source_name(node)), on=on))


def build_branch_statements(context: Context, node: MergeNode) -> list[statement_tree.ChangeNode]:
    """Build the statement of each WHEN clause that does something."""
    branches = [branch for branch in node.branches if branch.action != "nothing"]
    return [_build_branch_statement(context, node, branch, number) for number, branch in enumerate(branches)]


def find_source_schema(node: MergeNode) -> str | None:
    """Return the schema by which the MERGE may qualify the columns of its source, if it names one."""
    source = node.source
    if isinstance(source, tree.TableName) and len(source.parts) > 1 and not source.alias:
        return source.parts[-2]
    return None


def _source_name(node: MergeNode) -> str:
    """Return the alias or name by which a MERGE refers to its source. Raise SQLParseError if it has none."""
    match node.source:
        case tree.TableName(parts=parts, alias=alias):
            return alias or parts[-1]
        case tree.FunctionTable(call=call, alias=alias):
            return alias or output_name(call)
        case tree.DerivedTable(alias=str(alias)):
            return alias
    raise SQLParseError("The source of a MERGE must have an alias")


def _target_column(node: MergeNode, name: str) -> tree.Name:
    return tree.Name((node.alias or node.name[-1], name))


def _is_own_target(node: MergeNode) -> tree.Node:
    """Return the condition that joins a row of the first step to the target row that it has found."""
    return tree.Binary("=", _target_column(node, "_id"), tree.Name((_ID,)))


def _choose_branch(node: MergeNode) -> tree.Node:
    """Return the expression for the number of a row's branch, which is NULL if nothing is to be done."""
    cases: list[tuple[tree.Node, tree.Node]] = []
    numbers = (tree.NumberLiteral(str(number)) for number in range(len(node.branches)))
    for branch in node.branches:
        # After the left join, a row has matched if it has the id of a target row.
        found = tree.IsNull(_target_column(node, "_id"), is_negated=branch.is_matched)
        condition = found if branch.condition is None else tree.Logic("and", (found, branch.condition))
        cases.append((condition, tree.NullLiteral() if branch.action == "nothing" else next(numbers)))
    return tree.CaseNode(None, tuple(cases), None)


def _build_branch_statement(
    context: Context, node: MergeNode, branch: MergeBranch, number: int
) -> statement_tree.ChangeNode:
    """Build the INSERT, UPDATE or DELETE that applies one WHEN clause to its rows."""
    tables = (tree.TableName((MATCHES,), _source_name(node)),)
    is_chosen = tree.Binary("=", tree.Name((_BRANCH,)), tree.NumberLiteral(str(number)))
    same = (tree.Binary("=", _target_column(node, column), tree.Name((name,))) for name, column in _VERSION.items())
    where = tree.Logic("and", (is_chosen, _is_own_target(node), *same))
    returning = (tree.SelectItem(_target_column(node, "_id")),)
    if branch.action == "delete":
        return DeleteNode(name=node.name, alias=node.alias, tables=tables, where=where, returning=returning)
    every = [tree.Name((column.name,)) for column in context.catalog.table(node.name, "INSERT").columns]
    # An INSERT without a list of columns fills the first ones of the table.
    columns = branch.columns or tuple(every[: len(branch.values)])
    if len(columns) != len(branch.values):
        raise SQLParseError(f"The INSERT of a MERGE has {len(branch.values)} values for {len(columns)} columns")
    pairs = tuple(zip(columns, branch.values, strict=True))
    if branch.action == "update":
        return UpdateNode(
            name=node.name, alias=node.alias, assignments=pairs, tables=tables, where=where, returning=returning
        )
    given = [(column, value) for column, value in pairs if not isinstance(value, tree.DefaultKeyword)]
    select = tree.Select(tuple(tree.SelectItem(value) for _, value in given), tables=tables, where=is_chosen)
    return InsertNode(name=node.name, columns=tuple(column for column, _ in given), query=tree.Query(select))

"""Rewrites MERGE and data-modifying WITH clauses as a sequence of simple statements.

Each step may read the rows that the steps before it returned.

For example, a MERGE with ``WHEN MATCHED THEN UPDATE`` and ``WHEN NOT MATCHED THEN INSERT`` has three steps. A query
left-joins the source to the target, and gives each row the number of its WHEN clause. An UPDATE then reads the rows
with number 0, and an INSERT those with number 1. Start at ``analyze_multi_step``.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.plan.expressions import Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml import inserts, update_delete
from cratepy.sql.analyze.expression.naming import output_name
from cratepy.sql.analyze.query.materialization import WithReaders
from cratepy.sql.analyze.query.queries import analyze_query, bind_with
from cratepy.sql.analyze.query.scope import WithBinding
from cratepy.sql.analyzed_statements import (
    AnalyzedDelete,
    AnalyzedMultiStep,
    AnalyzedQuery,
    AnalyzedStatement,
    AnalyzedStep,
)
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.statement_tree import DeleteNode, InsertNode, MergeBranch, MergeNode, UpdateNode, WithNode
from cratepy.types.data_types import DataType, Field, TypeKind, array_of

_TAGS: Final = {tree.Query: "SELECT", InsertNode: "INSERT 0", UpdateNode: "UPDATE", DeleteNode: "DELETE"}
_NO_QUERY: Final = tree.Query(tree.Select(()))
#: The name of MERGE's first step: the source rows, each with the id of its target row and the number of its WHEN.
_MATCHES: Final = "merge matches"
_ID: Final = "target id"
_BRANCH: Final = "merge branch"


def analyze_multi_step(context: Context, node: WithNode | MergeNode, parameters: int) -> tuple[AnalyzedStatement, str]:
    """Analyze a MERGE or a write with a WITH clause, and return it with its command tag.

    ``parameters`` is the number of parameters in the SQL text. The rows of each step are passed as further parameters.
    """
    node = node if isinstance(node, WithNode) else WithNode((), False, node)
    builder = _StepBuilder(context, parameters)
    has_changing_item = not all(isinstance(item, tree.WithItem) for item in node.items)
    readers = WithReaders(node, has_several_steps=has_changing_item or isinstance(node.statement, MergeNode))
    for item in node.items:
        if item.name in context.with_names:
            raise SQLParseError(f"WITH query name '{item.name}' specified more than once")
        if isinstance(item, tree.WithItem):
            clause = tree.Query(_NO_QUERY, (item,), node.is_recursive)
            context.with_names = bind_with(clause, context.with_names, None, readers)
        else:
            builder.add(item.change)
            builder.name_rows(item.name, item.columns)
            operation = _TAGS[type(item.change)].split()[0]
            builder.changed.add(context.catalog.table(item.change.name, operation).uuid)
    last = node.statement
    deletes = [index for index, step in enumerate(builder.steps) if isinstance(step, AnalyzedDelete) and step.returning]
    if deletes and (deletes[0] < len(builder.steps) - 1 or isinstance(last, InsertNode | UpdateNode | MergeNode)):
        context.report_unenforced(
            "Atomicity is not enforced: rows that WITH deletes are lost if writing them elsewhere fails"
        )
    if not isinstance(last, MergeNode):
        builder.add(last)
        whole = AnalyzedMultiStep(steps=tuple(builder.steps), first_parameter=parameters)
        return builder.steps[0] if len(builder.steps) == 1 else whole, _TAGS[type(last)]
    index = len(builder.steps)
    builder.add(_build_match_query(context, last))
    builder.name_rows(_MATCHES, ())
    for number, branch in enumerate(last.branches):
        if branch.action != "nothing":
            builder.add(_build_branch_statement(context, last, branch, number))
    return AnalyzedMultiStep(steps=tuple(builder.steps), first_parameter=parameters, merge=index), "MERGE"


class _StepBuilder:
    """Collects the analyzed steps of a multi-step write."""

    def __init__(self, context: Context, first_parameter: int) -> None:
        self._context = context
        self._first_parameter = first_parameter
        self.steps: list[AnalyzedStep] = []
        #: Uuids of the tables that earlier steps have changed. SQL requires later steps to see their old contents, but
        #: no such snapshot is kept.
        self.changed: set[str] = set()

    def add(self, node: tree.Query | statement_tree.ChangeNode) -> None:
        """Analyze a query or write and append it as the next step.

        Raise UnsupportedFeature if it reads a table that an earlier WITH item changes.
        """
        context = self._context
        context.tables = {}
        match node:
            case InsertNode():
                self.steps.append(inserts.analyze_insert(context, node))
            case UpdateNode():
                self.steps.append(update_delete.analyze_update(context, node))
            case DeleteNode():
                self.steps.append(update_delete.analyze_delete(context, node))
            case tree.Query():
                found = analyze_query(context, node, parent=None, with_names=context.with_names)
                self.steps.append(
                    AnalyzedQuery(relation=found.relation, columns=found.columns, tables=tuple(context.tables))
                )
        if both := self.changed & context.tables.keys():
            name = context.catalog.state.tables[min(both)].definition.name
            raise UnsupportedFeature(
                f"A statement cannot read {name} after its WITH has changed it; read its RETURNING"
            )

    def name_rows(self, name: str, columns: tuple[str, ...]) -> None:
        """Make the result rows of the last step readable by later steps, as a WITH query with this name."""
        record = DataType(TypeKind.RECORD, fields=tuple(Field(c.name, c.type) for c in self.steps[-1].columns or ()))
        rows = Parameter(self._first_parameter + len(self.steps) - 1, array_of(record))
        binding = WithBinding(tree.WithItem(name, columns, _NO_QUERY), {}, rows=rows)
        self._context.with_names = {**self._context.with_names, name: binding}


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


def _target_id(node: MergeNode) -> tree.Name:
    """Return a reference to the ``_id`` column of the MERGE target."""
    return tree.Name((node.alias or node.name[-1], "_id"))


def _build_match_query(context: Context, node: MergeNode) -> tree.Query:
    """Build the query that joins a MERGE's source to its target and keeps the rows that a WHEN clause acts on."""
    table = context.catalog.table(node.name, "UPDATE").name
    cases: list[tuple[tree.Node, tree.Node]] = []
    for number, branch in enumerate(node.branches):
        found = tree.IsNull(_target_id(node), branch.is_matched)
        condition = found if branch.condition is None else tree.Logic("and", (found, branch.condition))
        cases.append((condition, tree.NullLiteral() if branch.action == "nothing" else tree.NumberLiteral(str(number))))
    items = (
        tree.SelectItem(_target_id(node), _ID),
        tree.SelectItem(tree.CaseNode(None, tuple(cases), None), _BRANCH),
        tree.SelectItem(tree.Star((_source_name(node),))),
    )
    join = tree.JoinTable("left", node.source, tree.TableName((table.schema, table.name), node.alias), node.on)
    every = tree.DerivedTable(tree.Query(tree.Select(items, tables=(join,))), _MATCHES)
    has_branch = tree.IsNull(tree.Name((_BRANCH,)), True)
    return tree.Query(tree.Select((tree.SelectItem(tree.Star()),), tables=(every,), where=has_branch))


def _build_branch_statement(
    context: Context, node: MergeNode, branch: MergeBranch, number: int
) -> statement_tree.ChangeNode:
    """Build the INSERT, UPDATE or DELETE that applies one WHEN clause to its rows."""
    tables = (tree.TableName((_MATCHES,), _source_name(node)),)
    is_chosen = tree.Binary("=", tree.Name((_BRANCH,)), tree.NumberLiteral(str(number)))
    where = tree.Logic("and", (is_chosen, tree.Binary("=", _target_id(node), tree.Name((_ID,)))))
    if branch.action == "delete":
        return DeleteNode(name=node.name, alias=node.alias, tables=tables, where=where)
    every = [tree.Name((column.name,)) for column in context.catalog.table(node.name, "INSERT").columns]
    columns = branch.columns or tuple(every[: len(branch.values)])
    if len(columns) != len(branch.values):
        raise SQLParseError(f"The INSERT of a MERGE has {len(branch.values)} values for {len(columns)} columns")
    pairs = tuple(zip(columns, branch.values, strict=True))
    if branch.action == "update":
        return UpdateNode(name=node.name, alias=node.alias, assignments=pairs, tables=tables, where=where)
    given = [(column, value) for column, value in pairs if not isinstance(value, tree.DefaultKeyword)]
    select = tree.Select(tuple(tree.SelectItem(value) for _, value in given), tables=tables, where=is_chosen)
    return InsertNode(name=node.name, columns=tuple(column for column, _ in given), query=tree.Query(select))

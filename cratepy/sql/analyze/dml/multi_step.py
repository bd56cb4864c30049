"""Rewrites MERGE and data-modifying WITH clauses as a sequence of simple statements.

Each step may read the rows that the steps before it returned. ``merge_steps`` writes those of a MERGE.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from cratepy.errors import ColumnUnknown, Fault, RelationUnknown, SQLParseError, UnsupportedFeature
from cratepy.model.plan.expressions import Parameter
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.resources.work_budget import count_steps_apart
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml import inserts, merge_steps, update_delete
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
from cratepy.sql.parse.statement_tree import DeleteNode, InsertNode, MergeNode, UpdateNode, WithNode
from cratepy.types.data_types import DataType, Field, TypeKind, array_of

_TAGS: Final = {tree.Query: "SELECT", InsertNode: "INSERT 0", UpdateNode: "UPDATE", DeleteNode: "DELETE"}
_NO_QUERY: Final = tree.Query(tree.Select(()))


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
            raise SQLParseError(f"WITH query name '{item.name}' specified more than once", fault=Fault.DUPLICATE_ALIAS)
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
    ends_with_write = isinstance(last, InsertNode | UpdateNode | MergeNode)
    writes_after_delete = bool(deletes) and (deletes[0] < len(builder.steps) - 1 or ends_with_write)
    if writes_after_delete and context.session.settings.get(TRANSACTIONS) != "on":
        context.report_unenforced(
            "Atomicity is not enforced: rows that WITH deletes are lost if writing them elsewhere fails"
        )
    if not isinstance(last, MergeNode):
        builder.add(last)
        whole = AnalyzedMultiStep(steps=tuple(builder.steps), first_parameter=parameters)
        return builder.steps[0] if len(builder.steps) == 1 else whole, _TAGS[type(last)]
    index = len(builder.steps)
    rematch = _add_merge(context, builder, last)
    return AnalyzedMultiStep(
        steps=tuple(builder.steps), first_parameter=parameters, merge=index, rematch=rematch
    ), "MERGE"


def _add_merge(context: Context, builder: _StepBuilder, node: MergeNode) -> AnalyzedQuery | None:
    """Add the steps of a MERGE, and return the query that matches changed rows again, if there can be one."""
    context.may_repeat_queries = True
    # A target row that the join does not see would be inserted again.
    builder.merged = (context.catalog.table(node.name, "UPDATE").uuid,)
    builder.add(merge_steps.build_match_query(context, node))
    hidden_count, schema = len(merge_steps.MATCH_COLUMNS), merge_steps.find_source_schema(node)
    builder.name_rows(merge_steps.MATCHES, (), hidden_count=hidden_count, schema=schema)
    for statement in merge_steps.build_branch_statements(context, node):
        builder.add(statement)
    if any(branch.is_matched and branch.action != "nothing" for branch in node.branches):
        # This fails if a condition needs more of the source than its columns, such as its index for a MATCH.
        with suppress(ColumnUnknown, RelationUnknown, SQLParseError, UnsupportedFeature), count_steps_apart():
            rematch = builder.analyze(merge_steps.build_rematch_query(context, node))
            assert isinstance(rematch, AnalyzedQuery)
            return rematch
    return None


class _StepBuilder:
    """Collects the analyzed steps of a multi-step write."""

    def __init__(self, context: Context, first_parameter: int) -> None:
        self._context = context
        self._first_parameter = first_parameter
        self.steps: list[AnalyzedStep] = []
        #: Uuids of the tables that earlier steps have changed. SQL requires later steps to see their old contents, but
        #: no such snapshot is kept.
        self.changed: set[str] = set()
        #: The uuid of the target table, once the steps of a MERGE have begun.
        self.merged: tuple[str, ...] = ()

    def add(self, node: tree.Query | statement_tree.ChangeNode) -> None:
        """Analyze a query or write and append it as the next step."""
        self.steps.append(self.analyze(node))

    def analyze(self, node: tree.Query | statement_tree.ChangeNode) -> AnalyzedStep:
        """Analyze a step. Raise UnsupportedFeature if it reads a table that an earlier WITH item changes."""
        context = self._context
        context.tables = {}
        step: AnalyzedStep
        match node:
            case InsertNode():
                step = inserts.analyze_insert(context, node)
            case UpdateNode():
                step = update_delete.analyze_update(context, node, is_merge=bool(self.merged))
            case DeleteNode():
                step = update_delete.analyze_delete(context, node, is_merge=bool(self.merged))
            case tree.Query():
                found = analyze_query(context, node, parent=None, with_names=context.with_names)
                step = AnalyzedQuery(
                    relation=found.relation,
                    columns=found.columns,
                    tables=tuple(context.tables),
                    fresh_tables=self.merged,
                )
        if both := self.changed & context.tables.keys():
            name = context.catalog.state.tables[min(both)].definition.name
            raise UnsupportedFeature(
                f"A statement cannot read {name} after its WITH has changed it; read its RETURNING"
            )
        return step

    def name_rows(
        self, name: str, columns: tuple[str, ...], *, hidden_count: int = 0, schema: str | None = None
    ) -> None:
        """Make the result rows of the last step readable by later steps, as a WITH query with this name."""
        record = DataType(TypeKind.RECORD, fields=tuple(Field(c.name, c.type) for c in self.steps[-1].columns or ()))
        rows = Parameter(self._first_parameter + len(self.steps) - 1, array_of(record))
        binding = WithBinding(
            tree.WithItem(name, columns, _NO_QUERY), {}, rows=rows, hidden_count=hidden_count, schema=schema
        )
        self._context.with_names = {**self._context.with_names, name: binding}

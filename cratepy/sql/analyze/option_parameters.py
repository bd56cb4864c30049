"""Describes a statement that has parameters in its options, such as ``ALTER TABLE t SET (refresh_interval = $1)``.

Options decide the plan, so the session compiles such a statement again with the values, as it does for the text of a
search. Until then, a client needs only its parameters, its result columns and its command tag. The same holds for
parameters in the expressions of a table definition.
"""

from __future__ import annotations

from cratepy.errors import SQLParseError
from cratepy.model.plan.plans import NoOperationPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml.copy_from import summary_columns
from cratepy.sql.analyzed_statements import AnalyzedDirect
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.statement_tree import ParsedStatement
from cratepy.sql.parse.tokens import tokenize_statements
from cratepy.types.data_types import INTEGER, with_micros

#: The first words of the statements that may have such parameters. Each is also the command tag.
_COMMANDS = frozenset({"ALTER", "COPY", "CREATE", "DROP", "OPTIMIZE", "REFRESH", "RESTORE", "SET"})


def describe_without_values(context: Context, parsed: ParsedStatement) -> AnalyzedDirect:
    """Return a stand-in for the statement, which is never run. Raise SQLParseError if its columns need the values."""
    node = parsed.tree
    tag = next(iter(tokenize_statements(parsed.text))).key.upper()
    if tag not in _COMMANDS or isinstance(node, statement_tree.CopyStreamNode):
        raise SQLParseError("Parameters are not supported in the options of this statement")
    context.is_cacheable = False
    context.search_parameters.update(range(parsed.parameters))
    if isinstance(node, statement_tree.CreateBlobTableNode | statement_tree.CreateMaterializedViewNode):
        node = node.table
    if isinstance(node, statement_tree.CreateTableNode) and isinstance(node.shards, tree.ParameterNode):
        context.note_parameter_type(context.parameter(node.shards.index), INTEGER)
    for _, _, index in parsed.parameter_places:
        declared = context.parameter_types[index] if index < len(context.parameter_types) else None
        if declared is not None and context.target.has_microseconds:
            context.parameter_types[index] = with_micros(declared)  # A client cannot declare the precision.
    has_summary = isinstance(node, statement_tree.CopyFromNode) and node.returns_summary
    return AnalyzedDirect(plan=NoOperationPlan(), columns=summary_columns(context) if has_summary else None, tag=tag)

"""Recognizes an argument that stands for a whole row of a relation, and rewrites ``count(t.*)``."""

from __future__ import annotations

import msgspec

from cratepy.errors import ColumnUnknown
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.query.scope import ROW_MARKER, Scope, matches_qualifier
from cratepy.sql.parse import tree


def find_whole_row(node: tree.Node, scope: Scope) -> tuple[str, ...]:
    """Return the relation's name if the node is ``t.*``, or a ``t`` that is no column. Otherwise return ()."""
    relation = node.qualifier if isinstance(node, tree.Star) else node.parts if isinstance(node, tree.Name) else ()
    if not relation or not any(matches_qualifier(source, relation) for source in scope.sources):
        return ()
    return () if isinstance(node, tree.Name) and _is_column(node, scope) else relation


def rewrite_row_count(context: Context, node: tree.Function, scope: Scope) -> tree.Function:
    """Rewrite ``count(t.*)`` to count the rows that come from ``t``, and not those that an outer join fills in.

    A row of ``t`` counts even if all of its columns are NULL. Any other call is returned unchanged.
    """
    if len(node.arguments) != 1 or not (relation := find_whole_row(node.arguments[0], scope)):
        return node
    context.require(Capability.EVERYDAY_SYNTAX, "count of a whole row")
    counted: tree.Node = tree.Name((*relation, ROW_MARKER))
    if node.is_distinct:
        row = tree.RowNode(tuple(tree.Name((*relation, name)) for name, _ in scope.expand_star(relation)))
        counted = tree.CaseNode(None, ((counted, row),), None)
    return msgspec.structs.replace(node, arguments=(counted,))


def _is_column(node: tree.Name, scope: Scope) -> bool:
    """Return True if the name resolves to a column in the scope."""
    try:
        scope.resolve(node.parts)
    except ColumnUnknown:
        return False
    return True

"""Recognizes ``t`` and ``t.*`` as a whole row of a relation: as a value, in ``ROW(t.*)`` and in ``count(t.*)``.

In ``SELECT u FROM t LEFT JOIN u ON …``, the value is NULL where the join finds no match, which differs from a row whose
columns are all NULL. The hidden column ``ROW_MARKER`` tells the two apart: it is true only in a real row of ``u``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from cratepy.errors import ColumnUnknown, RelationUnknown
from cratepy.model.plan.expressions import TRUE, Call, Expression, Literal, case_when
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.query.scope import ROW_MARKER, Scope, matches_qualifier
from cratepy.sql.parse import tree
from cratepy.types.data_types import Field

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer

_EXCLUDED: Final = ("excluded",)


def find_whole_row(node: tree.Node, scope: Scope) -> tuple[str, ...]:
    """Return the relation's name if the node is ``t.*``, or a ``t`` that is no column. Otherwise return ()."""
    relation = node.qualifier if isinstance(node, tree.Star) else node.parts if isinstance(node, tree.Name) else ()
    if not relation or _find_scope(relation, scope) is None:
        return ()
    return () if isinstance(node, tree.Name) and _is_column(node, scope) else relation


def list_row_columns(relation: tuple[str, ...], scope: Scope) -> list[tree.Name]:
    """Return the qualified name of each column of a relation that :func:`find_whole_row` has found."""
    relation_scope = _find_scope(relation, scope)
    assert relation_scope is not None
    if relation_scope.excluded is not None and relation == _EXCLUDED:
        shown = set(relation_scope.sources[0].names())
        return [tree.Name((*relation, name)) for name in relation_scope.excluded if name in shown]
    return [tree.Name((*relation, name)) for name, _ in relation_scope.expand_star(relation)]


def null_if_missing(row: tree.Node, relation: tuple[str, ...], scope: Scope) -> tree.Node:
    """Return an expression that is ``row``, but NULL where an outer join has found no row of the relation."""
    marker = tree.Name((*relation, ROW_MARKER))
    if relation == _EXCLUDED or isinstance(scope.resolve(marker.parts), Literal):
        return row
    return tree.CaseNode(None, ((marker, row),), None)


def analyze_whole_row(a: ExpressionAnalyzer, node: tree.Node) -> Expression | None:
    """Return the row that ``t`` or ``t.*`` stands for, with the columns as its fields, or None for another node."""
    if a.clause in ("CHECK", "a generated column") or not (relation := find_whole_row(node, a.scope)):
        return None
    a.context.require("A whole row as a value")
    columns = list_row_columns(relation, a.scope)
    row = a.analyze(tree.RowNode(tuple(columns)))
    assert row.type.named is not None
    if isinstance(row, Call):
        fields = tuple(
            Field(name.parts[-1], attribute.type) for name, attribute in zip(columns, row.type.attributes, strict=True)
        )
        kind = msgspec.structs.replace(row.type, named=msgspec.structs.replace(row.type.named, attributes=fields))
        row = msgspec.structs.replace(row, type=kind)
    marker = TRUE if relation == _EXCLUDED else a.scope.resolve((*relation, ROW_MARKER))
    return row if isinstance(marker, Literal) else case_when(marker, row)


def expand_stars(context: Context, row: tree.RowNode, scope: Scope) -> tree.RowNode:
    """Return a row constructor with the columns of ``t`` in place of each ``t.*``."""
    if not any(isinstance(item, tree.Star) for item in row.items):
        return row
    context.require("A * in a row")
    items: list[tree.Node] = []
    for item in row.items:
        relation = find_whole_row(item, scope) if isinstance(item, tree.Star) else ()
        items += list_row_columns(relation, scope) if relation else [item]
    return tree.RowNode(tuple(items))


def rewrite_row_count(context: Context, node: tree.Function, scope: Scope) -> tree.Function:
    """Rewrite ``count(t.*)`` to count the rows that come from ``t``, and not those that an outer join fills in.

    A row of ``t`` counts even if all of its columns are NULL. Any other call is returned unchanged.
    """
    if len(node.arguments) != 1 or not (relation := find_whole_row(node.arguments[0], scope)):
        return node
    context.require("count of a whole row")
    return node if node.is_distinct else msgspec.structs.replace(node, arguments=(tree.Name((*relation, ROW_MARKER)),))


def _find_scope(relation: tuple[str, ...], innermost: Scope) -> Scope | None:
    """Return the nearest scope that has a relation of this name, or None."""
    scope: Scope | None = innermost
    while scope is not None:
        is_excluded = scope.excluded is not None and relation == _EXCLUDED
        if is_excluded or any(matches_qualifier(source, relation) for source in scope.sources):
            break
        scope = scope.parent
    return scope


def _is_column(node: tree.Name, scope: Scope) -> bool:
    """Return True if the name resolves to a column in the scope."""
    try:
        scope.resolve(node.parts)
    except ColumnUnknown, RelationUnknown:
        return False
    return True

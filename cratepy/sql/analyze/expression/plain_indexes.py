"""Lets ``~`` and ``~*`` name a plain index in place of a column, as CrateDB does.

With ``INDEX names USING PLAIN (first, last)``, ``names ~ 'A.*'`` means ``first ~ 'A.*' OR last ~ 'A.*'``.
"""

from __future__ import annotations

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.sql.analyze.query.scope import Scope, TableSource, matches_qualifier
from cratepy.sql.parse import tree


def list_indexed_columns(scope: Scope, name: tree.Name) -> list[tree.Node]:
    """Return references to the columns of the plain index with this name, or none unless just one table has it."""
    qualifier = name.parts[:-1]
    found = [
        [_refer_to(source, path) for path in index.columns]
        for source in scope.sources
        if isinstance(source, TableSource) and isinstance(source.definition, TableDefinition)
        if not qualifier or matches_qualifier(source, qualifier)
        for index in source.definition.indexes
        if index.name == name.parts[-1] and index.method == "plain"
    ]
    return found[0] if len(found) == 1 else []


def _refer_to(source: TableSource, path: str) -> tree.Node:
    column, keys = split_path(path)
    # An alias such as "t (a, b)" may have renamed the column.
    visible = next((name for name in source.names() if source.real_name(name) == column), column)
    reference: tree.Node = tree.Name((*filter(None, (source.schema, source.alias)), visible))
    for key in keys:
        reference = tree.Subscript(reference, tree.StringLiteral(key))
    return reference

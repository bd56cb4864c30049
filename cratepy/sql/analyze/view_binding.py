"""Keeps the names in a view's query bound to the relations and columns that they meant when the view was created.

A view is stored as text and analyzed whenever it is used. It also stores its *sources*: the relations that it names,
with the columns that it reads. While the text is analyzed, the other columns of those relations are hidden, so a column
that was added later cannot capture an alias or an outer reference, or make a name ambiguous
(docs/architecture/lifecycle.md#rollups).

For example, ``SELECT x, y FROM a, b`` still reads ``a.x`` after ``b`` has got a column ``x`` too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property, lru_cache
from typing import Any, Final

import msgspec

from cratepy.errors import ColumnUnknown
from cratepy.model.catalog.materialized_views import MaterializedView, ViewSource
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import SYSTEM_COLUMNS, ViewDefinition
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse

#: The views whose syntax trees are kept for deciding which later columns their queries must not see.
BOUND_VIEWS_CACHED_MAX: Final = 64


class ViewBinding:
    """The relations and columns that the query of one view is bound to."""

    def __init__(self, view: ViewDefinition | MaterializedView) -> None:
        self._sql = view.sql
        self.is_materialized = isinstance(view, MaterializedView)
        self.sources: dict[RelationName, ViewSource] = {source.name: source for source in view.sources}

    def find_hidden_columns(self, relation: RelationName, names: Sequence[str], *, is_table: bool) -> frozenset[str]:
        """Return those of a relation's column names that the query must not see.

        If a bound column is gone, a materialized view of a table raises ColumnUnknown. Any other view then sees the
        relation as it is now, as it must after the relation was replaced.
        """
        source = self.sources.get(relation)
        if source is None or not (source.columns or is_table):
            return frozenset()
        bound = set(source.columns)
        if missing := bound.difference(names, SYSTEM_COLUMNS):
            if self.is_materialized and is_table:
                raise ColumnUnknown(f"Column {min(missing)} unknown")
            return frozenset()
        others = frozenset(names) - bound
        return others if not others or self._has_fixed_stars else others & self._taken_names

    @cached_property
    def mentioned_names(self) -> frozenset[str]:
        """The names that the query uses for columns or gives to columns."""
        return frozenset(name for node in self._nodes for name in _list_column_names(node))

    @cached_property
    def _taken_names(self) -> frozenset[str]:
        return self.mentioned_names.union(*(source.columns for source in self.sources.values()))

    @cached_property
    def _has_fixed_stars(self) -> bool:
        """True if ``*`` must leave out later columns. As in CrateDB, it includes them where they do no harm."""
        fixes_stars = _has_star if is_postgres_sql(self._sql) else _depends_on_positions
        return self.is_materialized or any(fixes_stars(node) or is_natural_join(node) for node in self._nodes)

    @cached_property
    def _nodes(self) -> list[Any]:
        return _list_nodes(self._sql)


@lru_cache(maxsize=BOUND_VIEWS_CACHED_MAX)
def _list_nodes(sql: str) -> list[Any]:
    (parsed,) = parse(sql)
    return list(walk_syntax(parsed.tree))


def walk_syntax(root: Any) -> Iterator[Any]:
    """Yield every node of a syntax tree."""
    stack = [root]
    while stack:
        node = stack.pop()
        if isinstance(node, msgspec.Struct):
            yield node
            stack += msgspec.structs.astuple(node)
        elif isinstance(node, tuple):
            stack += node


def _list_column_names(node: Any) -> Collection[str]:
    match node:
        case tree.Name(parts):
            return parts[-1:]
        case tree.SelectItem(alias=str(alias)):
            return (alias,)
        case tree.JoinTable(using=names) | tree.TableName(columns=names) | tree.FunctionTable(columns=names):
            return names
    return ()


def is_natural_join(node: Any) -> bool:
    """Return True for a NATURAL JOIN, whose condition a later column of any name could change."""
    return isinstance(node, tree.JoinTable) and node.is_natural


def _has_star(node: Any) -> bool:
    return isinstance(node, tree.Select) and any(isinstance(item.expression, tree.Star) for item in node.items)


def _depends_on_positions(node: Any) -> bool:
    """Return True if a part of a query would mean something else once a ``*`` in it stood for more columns."""
    match node:
        case tree.Select() if _has_star(node):
            return node.is_distinct or node.groups_all or bool(node.group_by)
        case tree.Query(body=tree.Select(items) as select) if _has_star(select):
            is_star_last = not any(isinstance(item.expression, tree.Star) for item in items[:-1])
            is_star_last &= len(select.tables) == 1 and isinstance(select.tables[0], tree.TableName)
            keys = (*select.distinct_on, *(item.expression for item in node.order_by))
            return not is_star_last and any(isinstance(key, tree.NumberLiteral) for key in keys)
        case tree.DerivedTable(columns=names) | tree.WithItem(columns=names):
            return bool(names) and any(map(_has_star, walk_syntax(node.query)))
        case tree.SetNode():
            return any(map(_has_star, walk_syntax(node)))
        case tree.InSubquery() | tree.ScalarSubquery() | tree.ArraySubquery():
            return any(map(_has_star, walk_syntax(node.query)))
    return False

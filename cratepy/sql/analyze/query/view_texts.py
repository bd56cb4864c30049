"""Resolves the names in the stored query of a view, for dumps, which are restored without the view's search path.

If the view found ``orders`` in the schema ``shop``, then ``format_dumped_view`` turns ``FROM orders`` into
``FROM shop.orders``, and ``'orders'::regclass`` into ``'shop.orders'::regclass``. User-defined functions and types get
their schemas too.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from cratepy.functions.catalog.pg_functions import split_qualified_name
from cratepy.model.catalog.dump_hints import format_dumped_layout
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import SUPERUSER, RelationName, quoted_name
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, show_query
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Literal
from cratepy.model.settings.session_settings import TIME_ZONE
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression import stored_expressions
from cratepy.sql.analyze.expression.naming import item_name
from cratepy.sql.analyze.query.bound_texts import spell_out_binding
from cratepy.sql.analyze.query.table_sizes import SIZE_FUNCTIONS
from cratepy.sql.analyze.view_binding import ViewBinding
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse, parse_to_cursor
from cratepy.sql.parse.tokens import STRING, Cursor
from cratepy.types.data_types import TEXT


def find_view_sources(view: ViewDefinition, state: ClusterState) -> list[RelationName]:
    """Return the names of the relations that a view reads directly, and of those that its strings name."""
    catalogs = _catalogs_of(view, state, SUPERUSER)
    in_strings = (name for _, _, name in _resolve_strings(view.sql, catalogs) if name != view.name)
    return [*(name for _, name in _resolve_tables(view, catalogs)), *in_strings]


def format_dumped_view(context: Context, oid: str) -> Literal:
    """Return what ``pg_get_viewdef`` gives pg_dump: the view's query with a schema before each name, or NULL."""
    state, access = context.catalog.state, context.catalog.access
    view, hint = next((candidate for candidate in state.views.values() if str(candidate.oid) == oid), None), ""
    binding = None if view is None else ViewBinding(view)
    for table in (entry.definition for entry in state.tables.values()):
        if str(table.oid) == oid and (stored := table.materialized) is not None:
            view = ViewDefinition(table.name, table.oid, stored.sql, stored.owner, stored.search_path)
            binding = ViewBinding(stored)
            shown = table.columns[: len(stored.output_names)]  # An incremental view has more, which it adds itself.
            hint = format_dumped_layout(msgspec.structs.replace(table, columns=shown), stored.settings.get(TIME_ZONE))
    if view is None or binding is None or not access.sees(view.name.schema, view.name.name):
        return Literal(None, TEXT)
    catalogs = _catalogs_of(view, state, access.user)
    text = spell_out_binding(context, view, binding)
    view = msgspec.structs.replace(view, sql=text)
    for written, name in sorted(_resolve_tables(view, catalogs), key=lambda pair: -pair[0].start):
        if len(written.parts) == 1 and written.start >= 0:
            space = " " * text[written.start - 1].isalnum()
            text = f"{text[: written.start]}{space}{format_identifier(name.schema)}.{text[written.start :]}"
    for catalog in catalogs:
        text = stored_expressions.qualify_user_objects(catalog, text)
    text = _keep_output_names(original=view.sql, qualified=_qualify_names_in_strings(text, catalogs))
    return Literal(f"{hint} {print_stored_sql(show_query(text, is_postgres=True))};", TEXT)


def _qualify_names_in_strings(query: str, catalogs: list[CatalogView]) -> str:
    """Qualify the relations and sequences that are named by strings, as in ``'t'::regclass``."""
    for start, end, name in reversed(_resolve_strings(query, catalogs)):
        query = query[:start] + quote_literal(format_identifier(name.schema, name.name)) + query[end:]
    return query


def _resolve_strings(query: str, catalogs: list[CatalogView]) -> list[tuple[int, int, RelationName]]:
    """Return the start and end of each string that names a relation or a sequence, with the name that it stands for."""
    cursor = parse_to_cursor(query)
    resolved = []
    for index in sorted(_find_regclass_strings(cursor)):
        cursor.rewind(index)
        start, parts = cursor.start, split_qualified_name(cursor.advance())
        candidates = (catalog.find(parts) or catalog.sequence(parts) for catalog in catalogs)
        if len(parts) <= 2 and (found := next(filter(None, candidates), None)) is not None:
            resolved.append((start, start + len(cursor.snippet(start, cursor.index)), found.name))
    return resolved


def _find_regclass_strings(cursor: Cursor) -> Iterator[int]:
    """Yield the index of each string that is cast to ``regclass``, or whose relation a function measures."""
    for index in cursor.type_names:
        cursor.rewind(index)
        is_cast = cursor.peek(-1) == "::" or (cursor.peek(-3), cursor.peek(-1)) == ("(", "as")
        if is_cast and cursor.peek(-2) == STRING and _read_last_name(cursor) == "regclass":
            yield index - 2
    for index in cursor.function_names:
        cursor.rewind(index)
        is_measured = _read_last_name(cursor) in SIZE_FUNCTIONS - {"pg_database_size"}
        if is_measured and cursor.peek() == STRING and cursor.peek(2) in (")", ","):
            yield cursor.index + 1


def _read_last_name(cursor: Cursor) -> str:
    """Consume a possibly qualified name, and return its last part."""
    name = cursor.advance()
    while cursor.take("."):
        name = cursor.advance()
    return name


def _keep_output_names(*, original: str, qualified: str) -> str:
    """Return the qualified query with an alias for each column that would otherwise get another name.

    A column such as ``f(x) + 1`` is named after its text.
    """
    is_postgres = is_postgres_sql(original)
    before, after = parse_to_cursor(original), parse_to_cursor(qualified)
    pieces, copied_to = [], 0
    for old, (end, new) in zip(before.unnamed_items.values(), after.unnamed_items.items(), strict=True):
        name = item_name(old, is_postgres=is_postgres)
        if name != item_name(new, is_postgres=is_postgres):
            after.rewind(end)
            # The line break ends a comment that follows the expression.
            pieces += [qualified[copied_to : after.start], f"\nAS {quoted_name(name)} "]
            copied_to = after.start
    return "".join(pieces) + qualified[copied_to:]


def _catalogs_of(view: ViewDefinition, state: ClusterState, user: str) -> list[CatalogView]:
    """Return the catalogs in which the names of a view are resolved: its owner's, and then that of ``user``.

    The second finds what the owner may no longer see.
    """
    search_path = view.search_path or (view.name.schema,)
    catalogs = [CatalogView(state, search_path, name) for name in dict.fromkeys((view.owner, user))]
    for catalog in catalogs:
        catalog.binding = ViewBinding(view)
    return catalogs


def _resolve_tables(view: ViewDefinition, catalogs: list[CatalogView]) -> list[tuple[tree.TableName, RelationName]]:
    """Return each name in a FROM clause of the view that is a relation, and not a WITH query, with that relation."""
    (parsed,) = parse(view.sql)
    found: dict[tuple[int, tuple[str, ...]], tuple[tree.TableName, RelationName]] = {}
    stack: list[tuple[Any, frozenset[str]]] = [(parsed.tree, frozenset())]
    while stack:
        node, with_names = stack.pop()
        if isinstance(node, tree.TableName):
            is_with_query = len(node.parts) == 1 and node.parts[0] in with_names
            relation = next(filter(None, (catalog.find(node.parts) for catalog in catalogs)), None)
            if not is_with_query and relation is not None:
                found[node.start, node.parts] = node, relation.name
        elif isinstance(node, tree.Query) and node.with_items:
            names = [item.name for item in node.with_items]
            for count, item in enumerate(node.with_items):
                stack.append((item.query, with_names.union(names if node.is_recursive else names[:count])))
            stack.append((msgspec.structs.replace(node, with_items=()), with_names.union(names)))
        elif isinstance(node, msgspec.Struct | tuple):
            children = node if isinstance(node, tuple) else msgspec.structs.astuple(node)
            stack.extend((child, with_names) for child in children)
    return list(found.values())

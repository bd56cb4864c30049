"""Rewrites the query of a view for a dump, so that columns which were added after the view do not change its meaning.

A view's *binding* hides such *unbound* columns from its query (``sql.analyze.view_binding``). A dump has no bindings:
it creates each table with all of today's columns, and then the view from its text. As in PostgreSQL, the dumped text
therefore renames the unbound columns that are in the way, and lists what a ``*`` stands for.

Suppose that the view is ``SELECT x, y FROM a, b``, and ``b (y)`` later gets an ``x`` too, which makes that name
ambiguous. ``spell_out_binding`` then returns ``SELECT x, y FROM a, b AS b (y, x_1)``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from cratepy.errors import CrateError
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.catalog.stored_compatibility import allows_unknown_keys, is_postgres_sql
from cratepy.model.plan.external import FilesWanted
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.json_calls import JSON_CALLS
from cratepy.sql.analyze.query.scope import MergedColumn, NameTrace, Scope, Source, matches_qualifier
from cratepy.sql.analyze.view_binding import ViewBinding, is_natural_join, walk_syntax
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.queries import parse_qualified_name, parse_query
from cratepy.sql.parse.tokens import Cursor, tokenize_statements

#: The index of the first token to replace, the index after the last, and the new text.
_Edit = tuple[int, int, str]


def drop_schemas_of_columns(text: str, catalog: CatalogView, *, is_stored: bool = False) -> str:
    """Return a query with ``t.x`` in place of ``schema.t.x``, which stays valid when the table gets an alias.

    The schema stays if the query has another relation called ``t``. A stored query may already have the alias.
    """
    cursor, query = _parse(text)
    nodes = list(walk_syntax(query))
    schemas: dict[str, set[str | None]] = {}
    for node in nodes:
        if isinstance(node, tree.TableName):
            found = catalog.find(node.parts) if is_stored or node.alias is None else None
            schemas.setdefault(node.alias or node.parts[-1], set()).add(None if found is None else found.name.schema)
        elif isinstance(node, tree.DerivedTable | tree.FunctionTable) and node.alias is not None:
            schemas.setdefault(node.alias, set()).add(None)
    indexes = _index_tokens(cursor)
    places = [
        (indexes[child.start], child.parts[:-1]) for child in nodes if isinstance(child, tree.Name) and child.start >= 0
    ]
    places += ((first, star.qualifier) for star, first, _ in _list_stars(cursor))
    edits = {
        (first, first + 2 * len(qualifier) - 2, "")
        for first, qualifier in places
        if len(qualifier) > 1 and schemas.get(qualifier[-1]) == {qualifier[-2]}
    }
    return _apply_edits(cursor, edits)


def spell_out_binding(context: Context, view: ViewDefinition, binding: ViewBinding) -> str:
    """Return a text that means without a binding what the view's query means with it.

    That is the view's own text unless a later column is in the way, or if the view is broken.
    """
    state, search_path = context.catalog.state, view.search_path or (view.name.schema,)

    def analyze(query: tree.Query, bound: ViewBinding | None, trace: NameTrace | None = None) -> object:
        from cratepy.sql.analyze.query.queries import analyze_query  # avoids an import cycle

        trial = Context(CatalogView(state, search_path), context.session, context.fold, str, ())
        trial.catalog.binding, trial.name_trace = bound, trace
        trial.is_ddl, trial.is_postgres = True, is_postgres_sql(view.sql)
        trial.semantics = trial.semantics.for_stored_sql(Stored.VIEW, view.sql)
        trial.allows_unknown_keys |= allows_unknown_keys(view.sql)
        try:
            result = analyze_query(trial, query, parent=None, with_names={})
        except CrateError, FilesWanted:
            return None
        return result.relation, result.columns

    if not binding.sources:
        return view.sql
    _, query = _parse(view.sql)
    meaning = analyze(query, binding)
    if meaning is None or meaning == analyze(query, None):
        return view.sql
    catalog = CatalogView(state, search_path)
    catalog.binding = binding
    cursor, query = _parse(drop_schemas_of_columns(view.sql, catalog, is_stored=binding.is_materialized))
    analyze(query, binding, trace := NameTrace())
    edits = set(_narrow_whole_rows(cursor, query, trace))
    mentioned = binding.mentioned_names
    if any(map(is_natural_join, walk_syntax(query))):
        mentioned = mentioned.union(*(names for _, names, _ in trace.relations))
    edits |= {*_rename_unbound(cursor, trace, mentioned), *_expand_stars(cursor, query, trace)}
    text = _apply_edits(cursor, edits)
    # The text must not tell the user the names of columns that the catalogs hide from them.
    return text if all(context.catalog.access.sees(name.schema, name.name) for name in binding.sources) else view.sql


def _narrow_whole_rows(cursor: Cursor, query: tree.Query, trace: NameTrace) -> list[_Edit]:
    """Replace each relation whose whole row is used, as in ``to_json(t)``, by a subquery of its bound columns.

    These relations are removed from the trace, because they need no other edit.
    """
    nodes = list(walk_syntax(query))
    functions = (node for node in nodes if isinstance(node, tree.Function))
    calls = (node for node in functions if node.name[-1] in JSON_CALLS or node.is_distinct)
    arguments = [
        argument for call in calls for argument in call.arguments if isinstance(argument, tree.Name | tree.Star)
    ]
    listed_stars = {id(star) for star, _ in trace.stars}
    columns = {name for _, names, _ in trace.relations for name in names}
    counted = {id(node.arguments[0]) for node in nodes if isinstance(node, tree.Function) and _is_row_count(node)}
    for node in nodes:
        is_row = isinstance(node, tree.Star) and id(node) not in listed_stars
        is_row |= isinstance(node, tree.Name) and len(node.parts) == 1 and node.parts[0] not in columns
        arguments += [node] if is_row and id(node) not in counted else []
    used = {(argument.parts if isinstance(argument, tree.Name) else argument.qualifier)[-1:] for argument in arguments}
    indexes, edits = _index_tokens(cursor), []
    for table, names, unbound in list(trace.relations):
        if unbound and (table.alias or table.parts[-1],) in used:
            trace.relations.remove((table, names, unbound))
            cursor.rewind(first := indexes[table.start])
            parse_qualified_name(cursor)
            listed = ", ".join(format_identifier(name) for name in names if name not in unbound)
            alias = "" if table.alias is not None else f"AS {format_identifier(table.parts[-1])} "
            name = ".".join(map(format_identifier, table.parts))
            edits.append((first, cursor.index, f"(SELECT {listed} FROM {name}) {alias}"))
    return edits


def _is_row_count(call: tree.Function) -> bool:
    """Return True for a ``count`` that does not depend on the columns of a whole row as its argument."""
    return call.name[-1] == "count" and len(call.arguments) == 1 and not call.is_distinct


def _rename_unbound(cursor: Cursor, trace: NameTrace, mentioned: Collection[str]) -> Iterator[_Edit]:
    """Give a list of column aliases to each relation with an unbound column whose name the query uses."""
    indexes = _index_tokens(cursor)
    taken = {*mentioned, *(name for _, names, _ in trace.relations for name in names)}
    for table, names, unbound in trace.relations:
        aliases = [*table.columns, *names[len(table.columns) :]]
        clashes = [i for i in range(len(table.columns), len(names)) if names[i] in unbound and names[i] in mentioned]
        if not clashes:
            continue
        for position in clashes:
            while aliases[position] in taken:
                aliases[position] += "_1"
            taken.add(aliases[position])
        cursor.rewind(indexes[table.start])
        parse_qualified_name(cursor)
        first = cursor.index
        # Count the tokens of the existing "AS alias (a, b)", which the edit replaces.
        written = cursor.take("as") + (table.alias is not None) + 2 * len(table.columns) + bool(table.columns)
        listed = ", ".join(map(format_identifier, aliases[: clashes[-1] + 1]))
        yield first, first + written, f" AS {format_identifier(table.alias or table.parts[-1])} ({listed}) "


def _expand_stars(cursor: Cursor, query: tree.Query, trace: NameTrace) -> Iterator[_Edit]:
    """List the columns of each ``*`` that covers a relation with unbound columns, also of that in ``TABLE name``."""
    scopes = {id(star): scope for star, scope in trace.stars}
    for star, first, end in _list_stars(cursor):
        if (scope := scopes.get(id(star))) is not None and (columns := _list_star_columns(scope, star.qualifier)):
            yield first, end, f" {', '.join(columns)} "
    indexes = _index_tokens(cursor)
    for node in walk_syntax(query):
        match node:
            case tree.Select((tree.SelectItem(tree.Star() as star),), tables=(tree.TableName(start=start),)):
                cursor.rewind(indexes[start] - 1)
                scope = scopes.get(id(star)) if cursor.key == "table" else None
                if scope is not None and (columns := _list_star_columns(scope, ())):
                    yield cursor.index, cursor.index + 1, f"SELECT {', '.join(columns)} FROM "


def _list_star_columns(scope: Scope, qualifier: tuple[str, ...]) -> Sequence[str]:
    """Return the select list that a ``*`` stands for, or nothing if the ``*`` itself is right."""
    sources = [source for source in scope.sources if not qualifier or matches_qualifier(source, qualifier)]
    if not any(source.unbound for source in sources):
        return ()
    merged = {} if qualifier else scope.merged_sources
    items: list[str] = []
    for source in sources:
        items += (_format_merged(scope, column) for column in scope.list_merged_before(source) if not qualifier)
        prefix = _format_prefix(scope, source)
        if prefix and not source.unbound and not merged:
            items.append(f"{prefix}*")
        else:
            names = (
                name
                for name in source.names()
                if not any(source is merged_source for merged_source in merged.get(name, ()))
            )
            items += (prefix + format_identifier(name) for name in names)
    return items


def _format_prefix(scope: Scope, source: Source) -> str:
    """Return the qualifier of a source's columns, with its dot."""
    is_shared = sum(other.alias == source.alias for other in scope.sources) > 1
    return "".join(f"{format_identifier(part)}." for part in (is_shared and source.schema, source.alias) if part)


def _format_merged(scope: Scope, column: MergedColumn) -> str:
    """Return the item of a select list for a merged column, whose bare name may stand for that of another join."""
    name = format_identifier(column.name)
    if scope.merged[column.name] is column.value:
        return name
    origins = ", ".join(_format_prefix(scope, origin) + name for origin in column.origins)
    return f"coalesce({origins}) AS {format_identifier(scope.name_merged(column))}"


def _parse(text: str) -> tuple[Cursor, tree.Query]:
    (cursor,) = tokenize_statements(text)
    return cursor, parse_query(cursor)


def _list_stars(cursor: Cursor) -> list[tuple[tree.Star, int, int]]:
    """Return each ``*`` of a select list with the index of its first token and the index after its last."""
    items = cursor.unnamed_items.items()
    return [(node, end - 2 * len(node.qualifier) - 1, end) for end, node in items if isinstance(node, tree.Star)]


def _index_tokens(cursor: Cursor) -> dict[int, int]:
    """Return the index of each token by its offset in the text."""
    indexes = {}
    cursor.rewind(0)
    while cursor.key:
        indexes[cursor.start] = cursor.index
        cursor.advance()
    return indexes


def _apply_edits(cursor: Cursor, edits: Iterable[_Edit]) -> str:
    """Return the cursor's text with the edits made."""
    pieces, copied_to = list[str](), 0
    for first, end, text in sorted(edits):
        cursor.rewind(first)
        before = cursor.source[copied_to : cursor.start]
        # The line break ends a comment at the end of the text.
        pieces += (before, "\n" * ("--" in before.rpartition("\n")[2]), " " * before[-1:].isalnum(), text)
        cursor.rewind(end)
        copied_to = cursor.start
    return "".join(pieces) + cursor.source[copied_to:]

"""Converts the expressions in a table definition to stored SQL text, and analyzes that text where it is used.

DEFAULT, GENERATED and CHECK expressions are stored with every column name quoted, which is how CrateDB prints them in
SHOW CREATE TABLE: ``to_stored_sql`` turns ``(price * 2)`` into ``"price" * 2``. A statement that writes rows gets the
expressions back from ``analyze_defaults``, ``analyze_generated`` and ``analyze_checks``.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from cratepy.functions import registry
from cratepy.model.catalog.catalog_objects import CatalogObject, user_type
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.key_rules import find_checked_array, find_type, is_made_by_keys, with_one_element
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import NEW_COLUMN_IDS, ColumnDefinition, TableDefinition
from cratepy.model.catalog.sql_text import strip_line_comments
from cratepy.model.catalog.stored_compatibility import (
    ZONED_DEFAULTS_REVISION,
    is_neutral,
    is_postgres_sql,
    mark_expression,
    mark_query,
    mark_revised_expression,
    read_revision,
    unmark_expression,
    unmark_query,
)
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster import partitions
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.model.plan.relations import Item, PartitionColumn
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.key_types import remove_key_types
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.query.scope import Scope, TableSource
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse, parse_to_cursor
from cratepy.sql.parse.tokens import STRING, Cursor, tokenize_statements
from cratepy.types.data_types import BOOLEAN, DataType, innermost
from cratepy.types.registry import RESERVED_TYPE_NAMES
from cratepy.types.time_zones import TimeZone

#: The stored expressions, such as defaults and checks, whose syntax trees are kept.
STORED_EXPRESSIONS_CACHED_MAX: Final = 4_096
#: The prefix that turns a stored expression into a statement that can be parsed.
_SELECT: Final = "SELECT "
#: A string without quotes in it, in any of its spellings.
_STRING: Final = re.compile(r"[^'$]*'[^']*'|\$\w*\$[^$]*\$\w*\$")
_IDENTIFIER: Final = re.compile(r'[^\W\d][\w@$]*|"(?:[^"]|"")*"')


def to_stored_sql(context: Context, text: str, *, is_generated: bool = False) -> str:
    """Return the expression's text as it is stored: with column names quoted, and without line comments.

    User-defined functions and types are qualified with their schemas. Parentheses around the whole text are removed
    unless it has a string literal. A comment marks a text that needs PostgreSQL's meaning.
    """
    is_postgres, text = is_postgres_sql(text, default=context.is_postgres), strip_line_comments(unmark_expression(text))
    text = unquote_widths(context, text)
    pieces: list[str] = []
    copied_to = 0
    for position in sorted(
        {name.start - len(_SELECT) for name in column_references(parse_stored_sql(text)) if name.start >= 0}
    ):
        found = _IDENTIFIER.match(text, position)
        if found is None or position < copied_to:
            continue
        pieces.append(text[copied_to:position])
        word = found[0]
        pieces.append(word if word[0] == '"' else f'"{word.lower()}"')
        copied_to = found.end()
    pieces.append(text[copied_to:])
    query = _SELECT + _without_outer_parentheses("".join(pieces))
    sql = qualify_user_objects(context.catalog, query).removeprefix(_SELECT)
    sql = mark_revised_expression(sql, context.needed_revision)
    context.needed_revision = 0
    if not is_postgres or (is_neutral(sql) and not is_generated):
        return sql
    context.require("An expression of a table with PostgreSQL's meaning")
    return mark_expression(sql, is_postgres=True)


def to_stored_query(context: Context, text: str) -> str:
    """Return the text of a view's query as it is stored: with a comment if it has PostgreSQL's meaning."""
    if not is_postgres_sql(text, default=context.is_postgres):
        return unmark_query(text)
    context.require("A view with PostgreSQL's meaning")
    return mark_query(unmark_query(text), is_postgres=True)


def unquote_widths(context: Context, text: str) -> str:
    """Rewrite ``time_bucket('10', n)`` to ``time_bucket(10, n)`` where the analysis read the width as an integer.

    In stored SQL a quoted width is a number of seconds, so the quotes would change the meaning.
    """
    if not context.integer_buckets:
        return text
    (cursor,) = tokenize_statements(text)
    widths: list[int] = []
    while cursor.key:
        if cursor.text in ("time_bucket", "time_bucket_gapfill") and cursor.peek() == "(":
            widths += _find_quoted_width(cursor, context.integer_buckets)
        cursor.advance()
    for index in sorted(widths, reverse=True):
        cursor.rewind(index)
        end = cursor.start + len(_STRING.findall(text[cursor.start :])[0])
        text = f"{text[: cursor.start]}{int(cursor.text)}{text[end:]}"
    return text


def _find_quoted_width(cursor: Cursor, calls: Collection[str]) -> list[int]:
    """Return the index of the token that is the width of the call at the cursor, or [] if it is not among ``calls``."""
    depth, length, width = 1, 2, 2
    while depth:
        key = cursor.peek(length)
        width = length if depth == 1 and key == "bucket_width" and cursor.peek(length + 1) in ("=>", ":=") else width
        depth, length = depth + (key == "(") - (key == ")"), length + 1
    strings = [cursor.index + ahead for ahead in range(width, length) if cursor.peek(ahead) == STRING]
    if not strings:
        return []
    written = format_syntax_node(parse_stored_sql(cursor.snippet(cursor.start, cursor.index + length)))
    return strings[:1] if written in calls or f"pg_catalog.{written}" in calls else []


@contextmanager
def as_written(context: Context, text: str, stored: Stored = Stored.TABLE_EXPRESSION) -> Iterator[None]:
    """Analyze a new expression or query with the meaning with which it will be stored."""
    before = context.semantics
    context.begin_definition(stored, text)
    try:
        with context.with_compatibility(is_postgres=is_postgres_sql(text, default=context.is_postgres)):
            yield
    finally:
        context.semantics = before


def qualify_user_objects(catalog: CatalogView, query: str) -> str:
    """Qualify the user-defined functions and types in a query, so that it is independent of the search path."""
    cursor = parse_to_cursor(query)
    pieces, copied_to = [], 0
    for index in sorted(cursor.function_names | cursor.type_names):
        cursor.rewind(index)
        start, words = cursor.start, [cursor.advance()]
        while cursor.take("."):
            words.append(cursor.advance())
        parts = tuple(words)
        found: CatalogObject | None = None
        if index in cursor.type_names:
            kind = None if parts[-1] in RESERVED_TYPE_NAMES else catalog.user_type(parts)
            found = None if kind is None else user_type(kind)
        elif not registry.hides_user_function(".".join(parts)):
            found = next(iter(catalog.functions(parts)), None)
        if found is not None:
            pieces += [query[copied_to:start], found.sql_name]
            copied_to = start + len(cursor.snippet(start, cursor.index))
            if query.startswith('"', copied_to):
                pieces.append(" ")  # The quotes of the name would join those of the alias.
    return "".join(pieces) + query[copied_to:]


def referenced_column_names(text: str) -> frozenset[str]:
    """Return the names of the columns that a stored expression refers to."""
    return frozenset(name.parts[-1] for name in column_references(parse_stored_sql(text)))


def referenced_paths(text: str) -> list[tuple[str, ...]]:
    """Return each column that a stored expression refers to, followed by the constant keys that are applied to it."""
    found = []
    stack: list[tuple[Any, tuple[str, ...]]] = [(parse_stored_sql(text), ())]
    while stack:
        current, keys = stack.pop()
        if isinstance(current, tree.Name):
            found.append((current.parts[-1], *keys))
        elif isinstance(current, tree.Subscript) and isinstance(current.index, tree.StringLiteral):
            stack.append((current.base, (current.index.value, *keys)))
        elif isinstance(current, msgspec.Struct | tuple):
            parts = current if isinstance(current, tuple) else msgspec.structs.astuple(current)
            stack.extend((part, ()) for part in parts)
    return found


def format_stored_sql(text: str) -> str:
    """Format a stored expression in the style of output column names."""
    return format_syntax_node(parse_stored_sql(text))


def rename_column_in_sql(text: str, old: str, new: str) -> str:
    """Return a stored expression's SQL with every reference to column ``old`` renamed to ``new``."""
    pieces: list[str] = []
    copied_to = 0
    offset = len(_SELECT)
    named = (name for name in column_references(parse_stored_sql(text)) if name.parts[-1] == old)
    for position in sorted({name.start - offset for name in named}):
        found = _IDENTIFIER.match(text, position)
        assert found is not None, f"no name at {position} of {text}"
        pieces += (text[copied_to:position], quoted_name(new))
        copied_to = found.end()
    return "".join((*pieces, text[copied_to:]))


def column_references(node: Any) -> list[tree.Name]:
    """Return all column name nodes in a syntax tree."""
    found: list[tree.Name] = []
    stack: list[Any] = [node]
    while stack:
        current = stack.pop()
        if isinstance(current, tree.Name):
            found.append(current)
        elif isinstance(current, msgspec.Struct):
            stack.extend(getattr(current, name) for name in current.__struct_fields__)
        elif isinstance(current, tuple):
            stack.extend(current)
    return found


def _without_outer_parentheses(text: str) -> str:
    """Strip the parentheses that enclose the whole text, unless it contains a string literal."""
    text = text.strip()
    while text.startswith("(") and text.endswith(")") and "'" not in text and _closes_last(text):
        text = text[1:-1].strip()
    return text


def _closes_last(text: str) -> bool:
    """Return True if the first parenthesis is closed by the last character, ignoring those in names and comments."""
    (cursor,) = tokenize_statements(text)
    depth = 0
    while depth := depth + (cursor.key == "(") - (cursor.key == ")"):
        cursor.advance()
    return cursor.start == len(text) - 1


@functools.lru_cache(STORED_EXPRESSIONS_CACHED_MAX)
def parse_stored_sql(text: str) -> tree.Node:
    """Return the syntax tree of a stored expression."""
    (statement,) = parse(_SELECT + text)
    query = statement.tree
    assert isinstance(query, tree.Query)
    assert isinstance(query.body, tree.Select)
    return query.body.items[0].expression


def _analyze_stored(a: ExpressionAnalyzer, text: str, target: DataType, *, zone: TimeZone | None = None) -> Expression:
    """Analyze a stored expression in ``zone`` or UTC and with its own compatibility, and cast it to a type.

    A user of the table needs no privilege on the functions and types in it.
    """
    catalog = a.context.catalog
    catalog.is_in_stored_expression = True
    try:
        with a.context.in_zone(zone), a.context.in_stored_sql(Stored.TABLE_EXPRESSION, text):
            return cast_to_column(a.context, a.analyze(parse_stored_sql(text)), target)
    finally:
        catalog.is_in_stored_expression = False


def cast_to_column(context: Context, value: Expression, target: DataType) -> Expression:
    """Cast the value of a stored expression to the type of its column."""
    if innermost(target).has_untyped_keys:
        value = remove_key_types(context, value, target, target)
    return cast_to(context, value, target)


def table_scope(context: Context, definition: TableDefinition, alias: str | None = None) -> tuple[Scope, TableSource]:
    """Return a scope that contains only this table, and its source. The ids of its columns are their oids."""
    source = TableSource(
        context,
        definition,
        alias if alias is not None else definition.name.name,
        None if alias is not None else definition.name.schema,
        by_oid=True,
    )
    return Scope(sources=[source], with_names=context.with_names), source


def default_expression(context: Context, text: str, target: DataType) -> Expression:
    """Analyze the stored SQL text of a DEFAULT, and cast it to the column's type."""
    a = ExpressionAnalyzer(context, Scope(), clause="DEFAULT")
    follows_session = is_postgres_sql(text) and read_revision(text) >= ZONED_DEFAULTS_REVISION
    return _analyze_stored(a, text, target, zone=context.zone if follows_session else None)


def analyze_defaults(context: Context, definition: TableDefinition, targets: tuple[str, ...]) -> tuple[Item, ...]:
    """Return the default expressions of the columns that are not in ``targets``, and of all sub-columns (by path)."""
    of_columns = tuple(
        Item(column.oid, column.name, value)
        for column in definition.columns
        if column.name not in targets and (value := column_default(context, definition, column)) is not None
    )
    return (*of_columns, *analyze_key_defaults(context, definition))


def column_default(context: Context, definition: TableDefinition, column: ColumnDefinition) -> Expression | None:
    """Return the default expression for a column that an INSERT omits, or None if it has none or uses a sequence.

    An object whose sub-columns have defaults or are generated gets ``{}``, so that they get their values.
    """
    if has_sequence_default(column):
        return None
    if column.default_sql is not None:
        return default_expression(context, column.default_sql, column.type)
    if is_made_by_keys(definition, column.name) and column.generated_sql is None:
        return Literal({}, column.type)
    return None


def analyze_key_defaults(context: Context, definition: TableDefinition) -> tuple[Item, ...]:
    """Analyze the DEFAULT of each sub-column into an item that is named by its path."""
    return tuple(
        Item(context.next_id(), part.path, default_expression(context, part.sql, find_type(definition, part.path)))
        for part in definition.part_defaults
        if not part.is_generated
    )


def analyze_generated(context: Context, definition: TableDefinition) -> tuple[Item, ...]:
    """Return the expressions of the table's generated columns and keys. They refer to other columns by oid."""
    items: list[Item] = []
    scope, _ = table_scope(context, definition)
    keys = (*definition.primary_key, *definition.partitioned_by, definition.clustered_by)
    for column in definition.columns:
        if column.generated_sql is not None:
            a = ExpressionAnalyzer(context, scope, clause="a generated column")
            context.is_row_key = column.name in keys
            try:
                with context.with_exact_times(are_exact=column.has_exact_times):
                    expression = _analyze_stored(a, column.generated_sql, column.type)
            finally:
                context.is_row_key = False
            items.append(Item(column.oid, column.name, expression))
    for index, part in enumerate(definition.part_defaults):
        if part.is_generated:
            a = ExpressionAnalyzer(context, scope, clause="a generated column")
            with context.with_exact_times(are_exact=True):
                expression = _analyze_stored(a, part.sql, find_type(definition, part.path))
            items.append(Item(NEW_COLUMN_IDS + index, part.path, expression))
    return tuple(items)


def partition_columns(context: Context, definition: TableDefinition) -> tuple[PartitionColumn, ...]:
    """Return the PARTITIONED BY columns, with the expressions of those that are generated."""
    if not definition.partitioned_by:
        return ()
    # The expression of a generated key cannot rule out a partition, because the key of a NULL object is NULL.
    notice_count = len(context.notices)
    generated = analyze_generated(context, definition)
    del context.notices[notice_count:]  # They concern only the statements that compute these columns.
    expressions = {item.name: item.expression for item in generated if definition.column(item.name) is not None}
    return tuple(
        PartitionColumn(part.source, part.type, expressions.get(part.name))
        for part in partitions.partition_columns(definition)
    )


def analyze_checks(context: Context, definition: TableDefinition) -> tuple[Item, ...]:
    """Return the conditions of the table's CHECK constraints and NOT NULL sub-columns. They refer to columns by oid.

    Each item is named after its constraint, or after the sub-column's path.
    """
    items: list[Item] = []
    for check in definition.checks:
        scope, _ = table_scope(context, with_one_element(definition, check.array_path))
        a = ExpressionAnalyzer(context, scope, clause="CHECK")
        items.append(Item(context.next_id(), check.name, _analyze_stored(a, check.sql, BOOLEAN)))
    for path in definition.required_parts:
        base, keys = split_path(path)
        scope, _ = table_scope(context, with_one_element(definition, find_checked_array(definition, path)))
        a = ExpressionAnalyzer(context, scope, clause="CHECK")
        items.append(
            Item(
                context.next_id(),
                path,
                a.analyze(parse_stored_sql(f"{subcolumn_path(quoted_name(base), *keys)} IS NOT NULL")),
            )
        )
    return tuple(items)


def has_sequence_default(column: ColumnDefinition) -> bool:
    """Return True if the column is an identity column or has ``nextval`` as its default."""
    return column.identity is not None or (column.default_sql or "").startswith("nextval(")

"""Analyzes the keys of an index, when it is created and again whenever a statement changes their columns.

Only a unique index makes ALTER TABLE fail, because scripts were written while CREATE INDEX had no effect.

A key is kept in two forms. ``lower(users.email)`` is stored as the SQL ``lower("email")``, which the catalogs show, and
as an analyzed expression of the storage column, such as ``lower(c5)``, which shards compute for each row.

A *key* is a column or expression of an index, or else a field of an object. An index that is *only recorded* appears in
the catalogs, but is never built. The *compatibility* says whether SQL follows CrateDB's or PostgreSQL's rules, and
stored SQL has a comment that names it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import CrateError, Fault, SQLParseError, UnsupportedFeature
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, without_mark
from cratepy.model.catalog.subcolumns import subcolumn_at
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import has_columns, replace_subexpressions
from cratepy.plan_analysis.volatility import is_foldable, is_immutable, is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.stored_expressions import (
    parse_stored_sql,
    referenced_paths,
    rename_column_in_sql,
    table_scope,
    to_stored_sql,
)
from cratepy.sql.analyze.expression.stored_times import fix_expression_times
from cratepy.sql.parse.tokens import tokenize_statements
from cratepy.types.data_types import UNDEFINED, TypeKind, innermost

#: A sorted index cannot serve the conditions that are used on these kinds.
_UNSORTED_KINDS: Final = (
    TypeKind.UNDEFINED,
    TypeKind.OBJECT,
    TypeKind.JSON,
    TypeKind.RECORD,
    TypeKind.GEO_POINT,
    TypeKind.GEO_SHAPE,
    TypeKind.FLOAT_VECTOR,
)


def make_key(context: Context, table: TableDefinition, text: str) -> IndexKey:
    """Return a key that has only its SQL. Its columns lose the name of their table, which may change."""
    (cursor,) = tokenize_statements(text)
    pieces, copied_to = [], 0
    while cursor.key:
        start = cursor.start
        # Skip the schema of "schema.table.column", and then cut out everything before the column.
        if cursor.text == table.name.schema and cursor.peek() == cursor.peek(3) == ".":
            cursor.rewind(cursor.index + 2)
        if cursor.advance() == table.name.name and cursor.take("."):
            pieces.append(text[copied_to:start])
            copied_to = cursor.start
    text = "".join(pieces) + text[copied_to:]
    text = fix_expression_times(context, text, table, UNDEFINED, subject=f"The expression {text} of the index")
    return IndexKey(sql=to_stored_sql(context, text, is_generated=True))


def analyze_index(context: Context, table: TableDefinition, index: SortedIndexDefinition) -> SortedIndexDefinition:
    """Analyze the SQL of an index for the table's columns. Raise a CrateError if the table cannot have that index."""

    def analyze(key: IndexKey) -> IndexKey:
        is_postgres = is_postgres_sql(key.sql)
        expression = _analyze_sql(context, table, key.sql, is_postgres=is_postgres)
        # A unique index of a constant allows one row, as in ``((true)) WHERE is_default``.
        if not has_columns(expression) and not index.is_unique:
            raise _invalid_key_error(key.sql)
        kind = innermost(expression.type).kind
        is_useless = kind in _UNSORTED_KINDS or (kind is TypeKind.JSONB and index.method == "gin")
        if is_useless and key in index.keys and not index.is_only_recorded:
            raise UnsupportedFeature(f"a sorted index does not help to search values of type {expression.type.name}")
        try:
            # The key is neutral if CrateDB's and PostgreSQL's rules give it the same meaning.
            is_neutral = expression == _analyze_sql(context, table, key.sql, is_postgres=not is_postgres)
        except CrateError:
            is_neutral = False
        source = expression.name if isinstance(expression, Column) else ""
        return replace(
            key,
            source=source,
            expression=b"" if source else msgspec.msgpack.encode(expression),
            # A whole column, such as c5, has its type in the table. Sub-columns and expressions keep it here.
            type=UNDEFINED if source.isalnum() else expression.type,
            is_neutral=is_neutral,
        )

    return replace(_change_keys(index, analyze), failure=index.failure if index.is_only_recorded else "")


def analyze_indexes_again(
    context: Context, table: TableDefinition, indexes: Collection[SortedIndexDefinition]
) -> TableDefinition:
    """Analyze some of a table's indexes again. Drop those that no longer fit its columns, with a warning."""
    kept = []
    for index in table.sorted_indexes:
        try:
            kept.append(analyze_index(context, table, index) if index in indexes else index)
        except CrateError as error:
            if index.refuses_duplicates and not context.accepts_unenforced_unique:
                raise error.with_message(f'The unique index "{index.name}" would be lost: {error.message}') from error
            context.notices.append(WarningText(f'The index "{index.name}" is dropped: {error.message}'))
    return replace(table, sorted_indexes=tuple(kept))


def adapt_indexes(context: Context, before: TableDefinition, after: TableDefinition) -> TableDefinition:
    """Return a table's new definition with indexes that fit the new names and types of its columns."""
    changed = [(column.name,) for column in after.columns if before.column(column.name) != column]
    return analyze_indexes_again(context, after, [index for index in after.sorted_indexes if _reads(index, changed)])


def drop_from_indexes(table: TableDefinition, paths: Collection[tuple[str, ...]]) -> tuple[SortedIndexDefinition, ...]:
    """Return the indexes that remain without some columns or keys. As in PostgreSQL, any use of one drops an index."""
    return tuple(index for index in table.sorted_indexes if not _reads(index, paths))


def rename_in_indexes(table: TableDefinition, path: tuple[str, ...], name: str) -> tuple[SortedIndexDefinition, ...]:
    """Return the indexes with a new name for a column, or for the last key of a path such as ``o['a'] ->> 'b'``."""
    column, *keys = path
    # This matches what stands between two names of a path: closing brackets and casts, and then "[", "->" or "->>".
    step = r"(?:[\s\])]|::text)*(?:\[|->>?)\s*"
    *outer, last = (re.escape(text) for text in (quoted_name(column), *map(quote_literal, keys)))

    def rename(key: IndexKey) -> IndexKey:
        if not keys:
            return replace(key, sql=rename_column_in_sql(key.sql, column, name))
        # For the path (o, a, b), the group matches "o"['a'][ and is kept, and the 'b' after it is replaced. A further
        # quote would mean that the name goes on, as in 'b''s'.
        pattern = f"({step.join(outer)}{step}){last}(?!')"
        return replace(key, sql=re.sub(pattern, lambda found: found[1] + quote_literal(name), key.sql))

    return tuple(_change_keys(index, rename) for index in table.sorted_indexes)


def _reads(index: SortedIndexDefinition, paths: Collection[tuple[str, ...]]) -> bool:
    """Return True if an index reads one of these columns or keys, or a key within one."""
    keys = filter(None, (*index.columns, index.condition))
    read_paths = (read for key in keys for read in referenced_paths(key.sql))
    return any(read[: len(path)] == path for read in read_paths for path in paths)


def _change_keys(index: SortedIndexDefinition, change: Callable[[IndexKey], IndexKey]) -> SortedIndexDefinition:
    return replace(
        index,
        keys=tuple(map(change, index.keys)),
        included=tuple(map(change, index.included)),
        condition=index.condition and change(index.condition),
    )


def _analyze_sql(context: Context, table: TableDefinition, sql: str, *, is_postgres: bool) -> Expression:
    """Analyze a key as a query would, so that the two compare equal. Drop its notices, which such a query gets."""
    notice_count = len(context.notices)
    try:
        with context.in_utc(), context.with_compatibility(is_postgres=is_postgres):
            analyzer = ExpressionAnalyzer(context, table_scope(context, table)[0], clause="an index")
            expression = analyzer.analyze(parse_stored_sql(sql))
    finally:
        del context.notices[notice_count:]
    if context.has_postgres_profile and is_volatile(expression, counts_user_functions=False):
        # PostgreSQL refuses it too, so the index is not even recorded.
        raise SQLParseError(_invalid_key_error(sql).message, fault=Fault.VOLATILE_INDEX)
    if not all(table.column(path[0]) for path in referenced_paths(sql)) or not is_immutable(expression):
        raise _invalid_key_error(sql)
    return _bind_to_storage(expression, table)


def _invalid_key_error(sql: str) -> UnsupportedFeature:
    return UnsupportedFeature(f"{without_mark(sql)} is not an immutable expression of the table's columns")


def _bind_to_storage(expression: Expression, table: TableDefinition) -> Expression:
    """Give an expression the form that it has in a scan: it reads sub-columns, and its constants are folded."""
    columns = {(column.oid, column.name) for column in table.columns}
    ids: dict[str, int] = {}

    def bind(node: Expression) -> Expression | None:
        if isinstance(node, Call | Cast) and not has_columns(node) and is_foldable(node):
            return Literal(evaluate_expression(node, NO_COLUMNS, NO_STATEMENT), node.type)
        base, path = _split_subscripts(node)
        if not isinstance(base, Column):
            return None
        if (base.id, base.name) not in columns:
            raise UnsupportedFeature(f"a key may read only the table's own columns, and not {base.name}")
        source = f"c{base.id}"
        if path:
            if (leaf := subcolumn_at(source, base.type, path)) is None or leaf.type != node.type:
                return None
            source = leaf.source
        # The columns are numbered in the order of their first use.
        return Column(ids.setdefault(source, len(ids)), source, node.type)

    return replace_subexpressions(expression, bind)


def _split_subscripts(expression: Expression) -> tuple[Expression, tuple[str, ...]]:
    """Split ``o['a']['b']`` into ``o`` and its keys."""
    match expression:
        case Call(function="subscript", arguments=(inner, Literal(value=str(key)), *_)):
            base, path = _split_subscripts(inner)
            return base, (*path, key)
        case _:
            return expression, ()

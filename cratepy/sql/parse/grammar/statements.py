"""Parses a statement by dispatching on its first word to the function for that kind of statement."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import BLOB_SCHEMA
from cratepy.model.catalog.stored_compatibility import find_mark_end, is_postgres_sql, mark_query, unmark_query
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.alter_table import parse_alter_table
from cratepy.sql.parse.grammar.analyzers import parse_create_analyzer, parse_drop_analyzer
from cratepy.sql.parse.grammar.copy_statements import parse_copy
from cratepy.sql.parse.grammar.databases import parse_create_database, parse_drop_database
from cratepy.sql.parse.grammar.dml import (
    parse_delete,
    parse_insert,
    parse_merge,
    parse_truncate,
    parse_update,
    parse_with,
)
from cratepy.sql.parse.grammar.expressions import parse_value
from cratepy.sql.parse.grammar.foreign import parse_foreign, parse_import
from cratepy.sql.parse.grammar.indexes import parse_index_statement
from cratepy.sql.parse.grammar.materialized_views import (
    parse_create_materialized_view,
    parse_data,
    parse_refresh_materialized_view,
)
from cratepy.sql.parse.grammar.postgres_statements import (
    parse_comment,
    parse_execute,
    parse_no_op_statement,
    parse_prepare,
)
from cratepy.sql.parse.grammar.publications import (
    parse_alter_replication,
    parse_create_replication,
    parse_drop_replication,
    parse_read_publication,
)
from cratepy.sql.parse.grammar.queries import parse_names, parse_new_name, parse_qualified_name, parse_query
from cratepy.sql.parse.grammar.roles import (
    parse_alter_role,
    parse_create_role,
    parse_create_token,
    parse_drop_role,
    parse_drop_token,
    parse_privileges,
)
from cratepy.sql.parse.grammar.routines import parse_routine
from cratepy.sql.parse.grammar.rules import parse_dumped_group, parse_rule_statement
from cratepy.sql.parse.grammar.sequences import parse_alter_sequence, parse_create_sequence
from cratepy.sql.parse.grammar.session_statements import (
    parse_alter_cluster,
    parse_close,
    parse_deallocate,
    parse_declare,
    parse_discard,
    parse_fetch,
    parse_kill,
    parse_notification,
    parse_reset,
    parse_savepoint,
    parse_set,
    parse_show,
    parse_transaction,
)
from cratepy.sql.parse.grammar.snapshot_policies import (
    parse_alter_policy,
    parse_create_policy,
    parse_drop_policy,
    take_snapshot_policy,
)
from cratepy.sql.parse.grammar.snapshots import (
    parse_alter_repository,
    parse_create_repository,
    parse_create_snapshot,
    parse_drop_repository,
    parse_drop_snapshot,
    parse_restore_snapshot,
    parse_verify_snapshot,
)
from cratepy.sql.parse.grammar.table_elements import (
    open_hint,
    parse_like,
    parse_setting_value,
    parse_settings,
    parse_table_elements,
    parse_table_layout,
    parse_tables,
)
from cratepy.sql.parse.grammar.user_functions import parse_function_statement
from cratepy.sql.parse.grammar.user_types import parse_alter_type, parse_create_type
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import Cursor

#: The options of PostgreSQL's EXPLAIN that only add details of its own to a plan, or leave them out.
_IGNORED_EXPLAIN_OPTIONS: Final = ("buffers", "settings", "summary", "timing", "wal")


def parse_statement(cursor: Cursor) -> Statement:
    """Parse one statement, which must use all tokens of the cursor. Raises ParsingError."""
    statement = _dispatch_statement(cursor)
    if cursor.key != "":
        raise cursor.error("expecting {<EOF>, ';'}")
    return _to_create_table(statement, cursor.selects_into) if cursor.selects_into else statement


def _to_create_table(statement: Statement, targets: list[tuple[tree.Select, tuple[str, ...]]]) -> Statement:
    """Return SELECT INTO as CREATE TABLE AS. Raise SQLParseError unless INTO is in the statement's first SELECT."""
    first: object = statement
    while isinstance(first, tree.Query | tree.SetNode):
        first = first.body if isinstance(first, tree.Query) else first.left
    (select, name), *others = targets
    if others or select is not first or not isinstance(statement, tree.Query):
        raise SQLParseError("SELECT ... INTO is not allowed here")
    return statement_tree.CreateTableNode(name=name, query=statement)


def _dispatch_statement(cursor: Cursor) -> Statement:
    """Dispatch on the first word and parse a statement, without checking that the tokens end after it."""
    if cursor.key == "(" or cursor.key in ("select", "values", "table"):
        return parse_query(cursor)
    if (index := parse_index_statement(cursor)) is not None:
        return index
    if cursor.key in ("do", "create") and (routine := parse_routine(cursor, parse_statement)) is not None:
        return routine
    parse = _STATEMENTS.get(cursor.key)
    if parse is None:
        if (no_op := parse_no_op_statement(cursor)) is not None:
            return no_op
        raise cursor.error(
            "expecting {'SELECT', 'INSERT', 'UPDATE', 'DELETE', 'CREATE', 'ALTER', 'DROP', 'COPY', 'SET', 'SHOW', …}"
        )
    return parse(cursor)


# --- DDL -------------------------------------------------------------------------------------------------------------


def _parse_create(cursor: Cursor) -> Statement:
    start = cursor.index
    cursor.advance()
    or_replace = cursor.take_words("or", "replace")
    if cursor.peek() in ("temp", "temporary"):
        _ = cursor.take("local") or cursor.take("global")
    is_temporary = cursor.peek() in ("table", "view", "recursive") and (cursor.take("temp") or cursor.take("temporary"))
    if not or_replace and (cursor.take("table") or cursor.take_words("unlogged", "table")):
        return _parse_create_table(cursor, is_temporary=is_temporary)
    if (is_recursive := cursor.take_words("recursive", "view")) or cursor.take("view"):
        name = parse_new_name(cursor, is_temporary=is_temporary)
        columns = parse_names(cursor) if cursor.key == "(" or is_recursive else ()
        options = _parse_view_options(cursor) if cursor.take("with") else ()
        query, text = _parse_view_query(cursor, name[-1], columns, is_recursive=is_recursive)
        return statement_tree.CreateViewNode(name=name, query=query, text=text, or_replace=or_replace, options=options)
    if not or_replace and cursor.take_words("materialized", "view"):
        return parse_create_materialized_view(cursor)
    if not or_replace and cursor.take("database"):
        return parse_create_database(cursor)
    if not or_replace and cursor.take("schema"):
        if_not_exists = cursor.take_words("if", "not", "exists")
        return statement_tree.CreateSchemaNode(name=parse_qualified_name(cursor), if_not_exists=if_not_exists)
    if not or_replace and (cursor.take("sequence") or cursor.take_words("unlogged", "sequence")):
        return parse_create_sequence(cursor)
    if cursor.key in ("function", "aggregate"):
        function = parse_function_statement(cursor, is_drop=False, or_replace=or_replace)
        return parse_dumped_group(function) or function
    if not or_replace and (foreign := parse_foreign(cursor, "create")):
        return foreign
    if not or_replace and cursor.take_words("blob", "table"):
        return _parse_create_blob_table(cursor)
    if not or_replace and cursor.take("type"):
        return parse_create_type(cursor)
    if not or_replace and cursor.take("analyzer"):
        return parse_create_analyzer(cursor)
    if not or_replace and cursor.take("repository"):
        return parse_create_repository(cursor)
    if rules := parse_rule_statement(cursor, "create", or_replace=or_replace):
        return rules
    if not or_replace and take_snapshot_policy(cursor):
        return parse_create_policy(cursor)
    if not or_replace and cursor.take("snapshot"):
        return parse_create_snapshot(cursor)
    if not or_replace and cursor.key in ("publication", "subscription"):
        return parse_create_replication(cursor)
    if not or_replace and cursor.key in ("user", "role") and cursor.peek() != "mapping":
        return parse_create_role(cursor)
    if not or_replace and cursor.take("token"):
        return parse_create_token(cursor)
    return _parse_no_op_or_fail(cursor, start)


def _parse_view_options(cursor: Cursor) -> tuple[tuple[str, tree.Node], ...]:
    """Parse ``(option [= value], …)`` after WITH. An option without a value is switched on."""

    def parse_option(cursor: Cursor) -> tuple[str, tree.Node]:
        name = cursor.any_word()
        return name, parse_setting_value(cursor) if cursor.take("=") else tree.StringLiteral("true")

    cursor.expect("(")
    options = cursor.parse_list(parse_option)
    cursor.expect(")")
    return options


def _parse_view_query(
    cursor: Cursor, name: str, columns: tuple[str, ...], *, is_recursive: bool
) -> tuple[tree.Query, str]:
    """Parse ``AS query`` of CREATE VIEW, and return the query and its text.

    A view stores only its query, so a list of columns becomes a part of the query.
    """
    cursor.expect("as")
    start = cursor.start
    query = parse_query(cursor)
    written = cursor.snippet(start, cursor.index)
    if not columns:
        return query, written
    inner = unmark_query(written)
    inner += "\n" * ("--" in inner.rpartition("\n")[2])  # The line break ends a comment.
    alias = format_identifier(name)
    head = f"{alias} ({', '.join(map(format_identifier, columns))})"
    if is_recursive:
        text, item = f"WITH RECURSIVE {head} AS ({inner}) SELECT * FROM {alias}", tree.WithItem(name, columns, query)
        query = tree.Query(_select_all(tree.TableName((name,))), (item,), is_recursive=True)
    else:
        text = f"SELECT * FROM ({inner}) AS {head}"
        query = tree.Query(_select_all(tree.DerivedTable(query, name, columns)))
    return query, mark_query(text, is_postgres=is_postgres_sql(written)) if find_mark_end(written) else text


def _select_all(table: tree.TableNode) -> tree.Select:
    return tree.Select((tree.SelectItem(tree.Star()),), tables=(table,))


def _parse_no_op_or_fail(cursor: Cursor, start: int) -> Statement:
    """Reparse an unrecognized CREATE, DROP or ALTER from token ``start`` as a no-op statement, or raise
    a syntax error.
    """
    cursor.rewind(start)
    if (no_op := parse_no_op_statement(cursor)) is not None:
        return no_op
    cursor.advance()
    raise cursor.error()


def _skip_on_commit(cursor: Cursor) -> None:
    """Skip an optional ON COMMIT PRESERVE ROWS. Raises UnsupportedFeature for any other ON COMMIT action."""
    if cursor.take_words("on", "commit") and not cursor.take_words("preserve", "rows"):
        raise UnsupportedFeature("Only ON COMMIT PRESERVE ROWS is supported: a temporary table ends with its session")


def _parse_create_table(cursor: Cursor, *, is_temporary: bool) -> Statement:
    if_not_exists = cursor.take_words("if", "not", "exists")
    name = parse_new_name(cursor, is_temporary=is_temporary)
    columns = parse_names(cursor) if _has_only_names(cursor) else ()
    _skip_on_commit(cursor)
    if cursor.take("as"):
        query = parse_query(cursor)
        if not (has_data := parse_data(cursor)) or columns:
            rows = _select_all(tree.DerivedTable(query, name[-1], columns))
            query = tree.Query(rows, limit=None if has_data else tree.NumberLiteral("0"))
        return statement_tree.CreateTableNode(name=name, if_not_exists=if_not_exists, query=query)
    if cursor.key == "(" and cursor.peek() == "like":
        like, like_parts = parse_like(cursor)
        return statement_tree.CreateTableNode(name=name, if_not_exists=if_not_exists, like=like, like_parts=like_parts)
    elements = parse_table_elements(cursor)
    _skip_on_commit(cursor)
    node = parse_table_layout(
        cursor, statement_tree.CreateTableNode(name=name, if_not_exists=if_not_exists, **elements)
    )
    for column in node.columns:
        if column.table_hint:
            with open_hint(column.table_hint) as hint:
                node = _parse_table_hint(hint, node)
    return node


def _has_only_names(cursor: Cursor) -> bool:
    """Return True if the cursor is at the list of names in ``CREATE TABLE t (a, b) AS``."""
    ahead = 2
    while cursor.peek(ahead) == ",":
        ahead += 2
    return (cursor.key, cursor.peek(ahead), cursor.peek(ahead + 1)) == ("(", ")", "as")


def _parse_table_hint(cursor: Cursor, node: statement_tree.CreateTableNode) -> statement_tree.CreateTableNode:
    """Return the CREATE TABLE of a dump with the key, the named indexes and the clauses that its hint has."""
    if cursor.key == "(":
        elements = parse_table_elements(cursor)
        node = replace(node, **{name: value for name, value in elements.items() if value and name != "columns"})
    return parse_table_layout(cursor, node)


def _parse_create_blob_table(cursor: Cursor) -> Statement:
    if_not_exists = cursor.take_words("if", "not", "exists")
    name, shards = _qualify_blob_name(parse_qualified_name(cursor)), None
    if cursor.take_words("clustered", "into"):
        shards = parse_value(cursor)
        cursor.expect("shards")
    settings = parse_settings(cursor) if cursor.take("with") else ()
    return statement_tree.CreateBlobTableNode(
        statement_tree.CreateTableNode(name=name, if_not_exists=if_not_exists, shards=shards, settings=settings)
    )


def _qualify_blob_name(parts: tuple[str, ...]) -> tuple[str, ...]:
    """Qualify a BLOB table's name with the schema ``blob``. Raises SQLParseError if it names another schema."""
    if parts[:-1] not in ((), (BLOB_SCHEMA,)):
        raise SQLParseError(f'The Schema "{parts[-2]}" isn\'t valid in a [CREATE | ALTER] BLOB TABLE clause')
    return BLOB_SCHEMA, parts[-1]


def _parse_drop(cursor: Cursor) -> Statement:
    start = cursor.index
    cursor.advance()
    if cursor.key in ("function", "aggregate"):
        return parse_function_statement(cursor, is_drop=True)
    if cursor.take_words("blob", "table"):
        if_exists = cursor.take_words("if", "exists")
        return statement_tree.DropNode(
            kind="table", names=(_qualify_blob_name(parse_qualified_name(cursor)),), if_exists=if_exists
        )
    if cursor.take("database"):
        return parse_drop_database(cursor)
    if cursor.take("analyzer"):
        return parse_drop_analyzer(cursor)
    if cursor.take("repository"):
        return parse_drop_repository(cursor)
    if rules := parse_rule_statement(cursor, "drop"):
        return rules
    if take_snapshot_policy(cursor):
        return parse_drop_policy(cursor)
    if cursor.take("snapshot"):
        return parse_drop_snapshot(cursor)
    if cursor.key in ("publication", "subscription"):
        return parse_drop_replication(cursor)
    if cursor.key in ("user", "role") and cursor.peek() != "mapping":
        cursor.advance()
        return parse_drop_role(cursor)
    if cursor.take("token"):
        return parse_drop_token(cursor)
    is_materialized = cursor.take_words("materialized", "view")
    if not is_materialized and cursor.key not in ("table", "view", "schema", "sequence", "type"):
        return parse_foreign(cursor, "drop") or _parse_no_op_or_fail(cursor, start)
    kind = "materialized view" if is_materialized else cursor.advance()
    if_exists = cursor.take_words("if", "exists")
    names = cursor.parse_list(parse_qualified_name)
    cascade = cursor.take("cascade")
    if not cascade:
        cursor.take("restrict")
    return statement_tree.DropNode(kind=kind, names=names, if_exists=if_exists, cascade=cascade)


def _parse_alter(cursor: Cursor) -> Statement:
    start = cursor.index
    cursor.advance()
    if cursor.take("sequence"):
        return parse_alter_sequence(cursor)
    if cursor.take("type"):
        return parse_alter_type(cursor)
    if cursor.take_words("blob", "table"):
        node = parse_alter_table(cursor)
        if not isinstance(node, statement_tree.AlterTableNode):
            raise cursor.error()
        return replace(node, name=_qualify_blob_name(node.name))
    if cursor.take("cluster"):
        return parse_alter_cluster(cursor)
    if cursor.key in ("user", "role") and cursor.peek() != "mapping":
        cursor.advance()
        return parse_alter_role(cursor)
    if cursor.take("repository"):
        return parse_alter_repository(cursor)
    if rules := parse_rule_statement(cursor, "alter"):
        return rules
    if take_snapshot_policy(cursor):
        return parse_alter_policy(cursor)
    if cursor.key in ("publication", "subscription"):
        return parse_alter_replication(cursor)
    if cursor.take("view") or cursor.take_words("materialized", "view"):
        node = parse_alter_table(cursor)
        return replace(node, is_view=True) if isinstance(node, statement_tree.AlterTableNode) else node
    if not cursor.take("table"):
        return parse_foreign(cursor, "alter") or _parse_no_op_or_fail(cursor, start)
    return parse_alter_table(cursor)


# --- other statements ------------------------------------------------------------------------------------------------


def _parse_refresh(cursor: Cursor) -> Statement:
    cursor.advance()
    if cursor.take_words("materialized", "view"):
        return parse_refresh_materialized_view(cursor)
    cursor.expect("table")
    return statement_tree.RefreshNode(parse_tables(cursor))


def _parse_optimize(cursor: Cursor) -> Statement:
    cursor.advance()
    cursor.expect("table")
    tables = parse_tables(cursor)
    return statement_tree.OptimizeNode(tables, parse_settings(cursor) if cursor.take("with") else ())


def _parse_explain(cursor: Cursor) -> Statement:
    cursor.advance()
    flags = {"analyze": False, "verbose": False, "costs": False}
    is_json = False
    if cursor.key == "(" and cursor.peek() in (*flags, *_IGNORED_EXPLAIN_OPTIONS, "format"):
        cursor.advance()
        while not cursor.take(")"):
            name = cursor.any_word()
            if name == "format":
                if cursor.text.lower() not in ("text", "json"):
                    raise cursor.error("expecting {'TEXT', 'JSON'}")
                is_json = cursor.advance().lower() == "json"
            elif name in flags or name in _IGNORED_EXPLAIN_OPTIONS:
                flags[name] = cursor.key not in ("true", "false", "on", "off") or cursor.advance() in ("true", "on")
            else:
                raise cursor.error()
            cursor.take(",")
    else:
        while cursor.key in ("analyze", "verbose"):
            flags[cursor.advance()] = True
    start = cursor.start
    return statement_tree.ExplainStatement(
        statement=_dispatch_statement(cursor),
        text=cursor.snippet(start, cursor.index),
        is_analyze=flags["analyze"],
        is_verbose=flags["verbose"],
        shows_costs=flags["costs"],
        is_json=is_json,
    )


def _parse_analyze(cursor: Cursor) -> Statement:
    """Parse ANALYZE into a statement without effect."""
    cursor.advance()
    if cursor.key == "(":
        cursor.parse_parenthesized(cursor.any_word)
    cursor.take("verbose")
    while cursor.is_name():
        parse_qualified_name(cursor)
        if cursor.key == "(":
            parse_names(cursor)
        if not (cursor.peek() and cursor.take(",")):
            break
    return statement_tree.NoOperation("ANALYZE", 1)


_STATEMENTS: Final[dict[str, Callable[[Cursor], Statement]]] = {
    "insert": parse_insert,
    "update": parse_update,
    "delete": parse_delete,
    "truncate": parse_truncate,
    "merge": parse_merge,
    "with": parse_with,
    "prepare": parse_prepare,
    "execute": parse_execute,
    "comment": parse_comment,
    "create": _parse_create,
    "drop": _parse_drop,
    "alter": _parse_alter,
    "copy": parse_copy,
    "import": parse_import,
    "refresh": _parse_refresh,
    "optimize": _parse_optimize,
    "explain": _parse_explain,
    "analyze": _parse_analyze,
    "set": parse_set,
    "reset": parse_reset,
    "show": parse_show,
    "begin": parse_transaction,
    "start": parse_transaction,
    "commit": parse_transaction,
    "end": parse_transaction,
    "rollback": parse_transaction,
    "abort": parse_transaction,
    "savepoint": parse_savepoint,
    "release": parse_savepoint,
    "declare": parse_declare,
    "fetch": parse_fetch,
    "move": parse_fetch,
    "close": parse_close,
    "deallocate": parse_deallocate,
    "discard": parse_discard,
    "listen": parse_notification,
    "unlisten": parse_notification,
    "notify": parse_notification,
    "kill": parse_kill,
    "read": parse_read_publication,
    "restore": parse_restore_snapshot,
    "verify": parse_verify_snapshot,
    "grant": parse_privileges,
    "deny": parse_privileges,
    "revoke": parse_privileges,
}

"""Parses CREATE, ALTER and DROP INDEX, COMMENT ON INDEX, REINDEX and UNIQUE constraints."""

from __future__ import annotations

from cratepy.errors import CrateError
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.sql.parse.grammar.expressions import parse_expression
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.unenforced import take_deferral
from cratepy.sql.parse.statement_tree import ChangeIndexNode, CreateIndexNode, IndexKeyNode, ScriptNode, Statement
from cratepy.sql.parse.tokens import Cursor


def parse_index_statement(cursor: Cursor) -> Statement | None:
    """Parse a statement about indexes.

    For any other statement, return None and leave the cursor as it is. So does an unknown form, which then becomes a
    statement without effect, because earlier releases accepted any text after the first words.
    """
    if cursor.key not in ("create", "alter", "drop", "comment", "reindex"):
        return None
    start = cursor.index
    try:
        found = _parse_known_form(cursor)
    except CrateError:
        found = None
    # The form is unknown too if tokens are left, or if it has parameters or clauses that an index cannot have.
    if found is None or cursor.key or cursor.parameters or cursor.unenforced or cursor.selects_into:
        found = None
        cursor.rewind(start)
        cursor.parameters = cursor.positional = 0
        cursor.unenforced.clear()
        cursor.selects_into.clear()
    # The list names syntax that older nodes cannot parse. It is not needed, since no index is made while there are any.
    cursor.new_syntax.clear()
    return found


def is_at_unique(cursor: Cursor, ahead: int = 0) -> bool:
    """Return True if a table's UNIQUE constraint begins ``ahead`` tokens on. A column may be named ``unique`` too."""
    return cursor.peek(ahead) == "unique" and cursor.peek(ahead + 1) in ("(", "nulls", "using")


def parse_unique(cursor: Cursor, name: str | None, *, has_columns: bool) -> CreateIndexNode:
    """Parse the rest of a constraint after UNIQUE. That of a column has no list of columns."""

    def parse_key() -> IndexKeyNode:
        text = quoted_name(cursor.any_word())
        while cursor.take("["):
            text += f"[{quote_literal(cursor.string())}]"
            cursor.expect("]")
        return IndexKeyNode(text=text)

    nulls_are_equal = _parse_nulls(cursor)
    keys = cursor.parse_parenthesized(parse_key) if has_columns else ()
    included = cursor.parse_parenthesized(cursor.any_word) if cursor.take("include") else ()
    options = _parse_options(cursor) if cursor.take("with") else ()
    if cursor.take_words("using", "index", "tablespace"):
        cursor.any_word()
    return CreateIndexNode(
        name=name or "",
        keys=keys,
        included=included,
        options=options,
        is_unique=True,
        nulls_are_equal=nulls_are_equal,
        deferral=take_deferral(cursor),
    )


def _parse_nulls(cursor: Cursor) -> bool:
    """Parse an optional NULLS [NOT] DISTINCT, and return True if it has the NOT."""
    return not cursor.take_words("nulls", "distinct") and cursor.take_words("nulls", "not", "distinct")


def _parse_known_form(cursor: Cursor) -> Statement | None:
    if cursor.take_words("create", "index"):
        return _parse_create(cursor, is_unique=False)
    if cursor.take_words("create", "unique", "index"):
        return _parse_create(cursor, is_unique=True)
    if cursor.take_words("drop", "index"):
        return _parse_drop(cursor)
    if cursor.take_words("alter", "index"):
        if_exists = cursor.take_words("if", "exists")
        name = parse_qualified_name(cursor)
        if cursor.take_words("rename", "to"):
            return ChangeIndexNode(tag="ALTER INDEX", name=name, text=cursor.any_word(), if_exists=if_exists)
    elif cursor.take_words("comment", "on", "index"):
        name = parse_qualified_name(cursor)
        cursor.expect("is")
        return ChangeIndexNode(tag="COMMENT", name=name, text="" if cursor.take("null") else cursor.string())
    elif cursor.take("reindex"):
        _parse_options(cursor)
        if (kind := cursor.any_word()) in ("index", "table"):
            cursor.take("concurrently")
            return ChangeIndexNode(tag="REINDEX", name=parse_qualified_name(cursor), is_table=kind == "table")
    return None


def _parse_create(cursor: Cursor, *, is_unique: bool) -> CreateIndexNode:
    cursor.take("concurrently")  # No build blocks writes.
    if_not_exists = cursor.take_words("if", "not", "exists")
    name = "" if cursor.key == "on" else cursor.any_word()
    cursor.expect("on")
    cursor.take("only")
    table = parse_qualified_name(cursor)
    method = cursor.any_word() if cursor.take("using") else "btree"
    cursor.expect("(")
    keys = cursor.parse_list(_parse_key)
    cursor.expect(")")
    included = cursor.parse_parenthesized(cursor.any_word) if cursor.take("include") else ()
    nulls_are_equal = _parse_nulls(cursor) and is_unique
    options = _parse_options(cursor) if cursor.take("with") else ()
    if cursor.take("tablespace"):
        cursor.any_word()
    condition = ""
    if cursor.take("where"):
        start = cursor.start
        parse_expression(cursor)
        condition = cursor.snippet(start, cursor.index)
    return CreateIndexNode(
        name=name,
        table=table,
        method=method,
        keys=keys,
        included=included,
        options=options,
        condition=condition,
        if_not_exists=if_not_exists,
        is_unique=is_unique,
        nulls_are_equal=nulls_are_equal,
    )


def _parse_key(cursor: Cursor) -> IndexKeyNode:
    start = cursor.start
    parse_expression(cursor)
    end, modifiers = cursor.index, []
    # The expression has consumed the key's COLLATE, whose name may have a schema.
    # "COLLATE schema . name" has four tokens, and "COLLATE name" has two.
    length = 4 if cursor.peek(-2) == "." else 2
    if cursor.collations and cursor.peek(-length) == "collate":
        end -= length
        modifiers.append(f"COLLATE {quoted_name(cursor.collations[-1])}")
    # Any other word is an operator class, such as text_pattern_ops.
    if cursor.key not in ("asc", "desc", "nulls", ",", ")"):
        modifiers.append(format_identifier(*parse_qualified_name(cursor)))
        _parse_options(cursor)
    is_descending = not cursor.take("asc") and cursor.take("desc")
    nulls_first: bool | None = None
    if cursor.take_words("nulls", "first"):
        nulls_first = True
    elif cursor.take_words("nulls", "last"):
        nulls_first = False
    text = cursor.snippet(start, end)
    return IndexKeyNode(text=text, modifiers=" ".join(modifiers), is_descending=is_descending, nulls_first=nulls_first)


def _parse_options(cursor: Cursor) -> tuple[tuple[str, str], ...]:
    """Parse a list such as ``(fillfactor = 70, fastupdate)`` if there is one."""

    def parse_option() -> tuple[str, str]:
        name = cursor.any_word()
        cursor.take("=")
        return name, "true" if cursor.key in (",", ")", "") else cursor.advance()

    return cursor.parse_parenthesized(parse_option) if cursor.key == "(" else ()


def _parse_drop(cursor: Cursor) -> Statement:
    cursor.take("concurrently")
    if_exists = cursor.take_words("if", "exists")
    names = cursor.parse_list(parse_qualified_name)
    cascade = cursor.take("cascade")
    if not cascade:
        cursor.take("restrict")
    if len(names) > 1:
        texts = tuple(
            f"DROP INDEX {'IF EXISTS ' * if_exists}{quoted_name(*name)}{' CASCADE' * cascade}" for name in names
        )
        return ScriptNode("DROP INDEX", texts)
    return ChangeIndexNode(tag="DROP INDEX", name=names[0], cascade=cascade, if_exists=if_exists)

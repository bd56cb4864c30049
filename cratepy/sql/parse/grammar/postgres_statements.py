"""Parses PostgreSQL statements that CrateDB lacks: PREPARE, EXECUTE, COMMENT, and those that have no effect here."""

from __future__ import annotations

from typing import Final

from cratepy.errors import ParsingError, UnsupportedFeature
from cratepy.model.catalog.dump_hints import NO_OWNERS
from cratepy.model.catalog.extensions import EXTENSIONS
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.excluded_features import Alternative, name_excluded_feature
from cratepy.sql.parse.grammar.expressions import parse_list
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.grammar.unenforced import UNSUPPORTED_UNIQUE_INDEX, record_unenforced_lock
from cratepy.sql.parse.statement_tree import NoOperation, Statement, TableLocks
from cratepy.sql.parse.tokens import STRING, Cursor

_MERGED: Final = "segments are merged in the background, or by OPTIMIZE TABLE"
_NO_INDEXES: Final = "this form of the statement is not supported"
#: The first words of each statement that has no effect, and the reason.
_NO_OP_REASONS: Final = {
    "vacuum": _MERGED,
    "cluster": _MERGED,
    "reindex": "only REINDEX INDEX and REINDEX TABLE have an effect",
    "checkpoint": "every write is on disk when it is acknowledged",
    "create index": _NO_INDEXES,
    "alter index": "only RENAME TO has an effect",
    "drop index": _NO_INDEXES,
}
#: The unsupported kinds of objects, and what to use instead.
_UNSUPPORTED_OBJECTS: Final = {
    "domain": "use the base type with a CHECK",
    "extension": "all functions are built in",
    "trigger": Alternative.TRIGGERS,
}


def parse_no_op_statement(cursor: Cursor) -> Statement | None:
    """Parse a statement that is accepted without effect, such as VACUUM.

    Return None for any other statement. LOCK and an unknown form of CREATE UNIQUE INDEX are also recorded in
    ``cursor.unenforced``. Raises UnsupportedFeature for an attempt to create an unsupported kind of object.
    """
    for words, reason in _NO_OP_REASONS.items():
        if cursor.take_words(*words.split()):
            cursor.skip_rest()
            notice = f"{words.upper()} does nothing: {reason}"
            return NoOperation(words.upper(), notice=notice, refusal=_find_refusal(cursor))
    if (extension := _parse_built_in_extension(cursor)) is not None:
        return extension
    for kind, advice in _UNSUPPORTED_OBJECTS.items():
        if cursor.take_words("create", *kind.split()):
            raise UnsupportedFeature(f"CREATE {kind.upper()} is not supported: {advice}")
        if cursor.take_words("drop", *kind.split(), "if", "exists"):
            cursor.skip_rest()
            return NoOperation(f"DROP {kind.upper()}", notice=f"there is no such {kind}, skipping")
    if cursor.take_words("create", "unique", "index"):
        cursor.unenforced.append(UNSUPPORTED_UNIQUE_INDEX)
        cursor.skip_rest()
        return NoOperation("CREATE INDEX")
    for kind in ("schema", "function"):
        if cursor.take_words("alter", kind):
            while cursor.key and not cursor.take_words("owner", "to"):
                cursor.advance()
            if not cursor.key:
                raise UnsupportedFeature(f"ALTER {kind.upper()} supports OWNER TO only")
            cursor.any_word()
            return NoOperation("ALTER", notice=NO_OWNERS)
    if cursor.take("lock"):
        record_unenforced_lock(cursor, "LOCK TABLE")
        locks = _parse_table_locks(cursor)
        cursor.skip_rest()
        return NoOperation("LOCK TABLE", locks=locks)
    return None


def _find_refusal(cursor: Cursor) -> str:
    """Return the message with which the profile postgres refuses a statement without effect, or "" if it does not."""
    excluded = name_excluded_feature(cursor)
    return "" if excluded is None else excluded.message


def _parse_table_locks(cursor: Cursor) -> TableLocks | None:
    """Parse what follows LOCK. Return None if it is malformed, which a session without transactions does not mind."""

    def parse_name(cursor: Cursor) -> tuple[str, ...]:
        cursor.take("only")
        return parse_qualified_name(cursor)

    cursor.take("table")
    try:
        names, words = cursor.parse_list(parse_name), ["access", "exclusive"]
        if cursor.take("in"):
            words = []
            while not cursor.take("mode"):
                words.append(cursor.any_word())
    except ParsingError:
        return None
    locks = TableLocks(names, " ".join(words), cursor.take("nowait"))
    return None if cursor.key else locks


def _parse_built_in_extension(cursor: Cursor) -> Statement | None:
    """Parse CREATE, ALTER or DROP EXTENSION for a built-in extension. Return None for any other statement."""
    start, verb = cursor.index, cursor.key
    if verb in ("create", "alter", "drop") and cursor.take_words(verb, "extension"):
        if not cursor.take_words("if", "not", "exists"):
            cursor.take_words("if", "exists")
        if (name := cursor.text) in EXTENSIONS:
            cursor.skip_rest()
            return NoOperation(f"{verb.upper()} EXTENSION", notice=f'extension "{name}" is built in, skipping')
    cursor.rewind(start)
    return None


def parse_comment(cursor: Cursor) -> Statement:
    """Parse COMMENT ON. For anything but a table, view or column it is a statement without effect."""
    cursor.advance()
    cursor.expect("on")
    kind = "view" if cursor.take_words("materialized", "view") else cursor.any_word()
    if kind not in ("table", "view", "column"):
        cursor.skip_rest()
        notice = "COMMENT does nothing: only tables, their columns, indexes and views keep one"
        return NoOperation("COMMENT", notice=notice, refusal=_find_refusal(cursor))
    name, column = parse_qualified_name(cursor), None
    if kind == "column":
        if len(name) < 2:
            raise cursor.error("expecting '.'")
        name, column = name[:-1], name[-1]
    cursor.expect("is")
    return statement_tree.CommentNode(name=name, column=column, text="" if cursor.take("null") else cursor.string())


def parse_prepare(cursor: Cursor) -> Statement:
    """Parse PREPARE, keeping the prepared statement as unparsed SQL text."""
    cursor.advance()
    if cursor.key == "transaction" and cursor.peek() == STRING:
        raise UnsupportedFeature("PREPARE TRANSACTION is not supported: a transaction ends with its session")
    name = cursor.name()
    types: list[tree.TypeName] = []
    if cursor.take("("):
        while not types or cursor.take(","):
            types.append(parse_type(cursor))
        cursor.expect(")")
    cursor.expect("as")
    if cursor.key not in ("select", "with", "values", "table", "(", "insert", "update", "delete", "merge"):
        raise cursor.error("expecting {'SELECT', 'INSERT', 'UPDATE', 'DELETE', 'MERGE'}")
    start = cursor.start
    cursor.skip_rest()
    return statement_tree.PrepareNode(name=name, types=tuple(types), text=cursor.snippet(start, cursor.index))


def parse_execute(cursor: Cursor) -> Statement:
    cursor.advance()
    name = cursor.name()
    arguments: tuple[tree.Node, ...] = ()
    if cursor.take("("):
        arguments = parse_list(cursor)
        cursor.expect(")")
    return statement_tree.ExecuteNode(name=name, arguments=arguments)

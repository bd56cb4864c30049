"""Parses the statements for sequences, and the options of identity columns."""

from __future__ import annotations

from typing import Any, Final

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.dump_hints import NO_OWNERS
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.statement_tree import NoOperation, SequenceClauses, SequenceNode, Statement
from cratepy.sql.parse.tokens import Cursor

SERIAL_TYPES: Final = {
    "smallserial": "smallint", "serial2": "smallint", "serial": "integer", "serial4": "integer", "bigserial": "bigint",
    "serial8": "bigint",
}  # fmt: skip


def parse_sequence_clauses(cursor: Cursor) -> SequenceClauses:
    """Parse the options of a sequence or identity column, such as START and INCREMENT, in any order."""
    given: dict[str, Any] = {}
    while True:
        if cursor.key in ("start", "increment", "minvalue", "maxvalue"):
            name = cursor.advance()
            _ = cursor.take("with") or cursor.take("by")
            given[name] = cursor.signed_integer()
        elif cursor.take("as"):
            given["type"] = parse_type(cursor)
        elif cursor.take_words("sequence", "name"):
            given["name"] = parse_qualified_name(cursor)[-1]
        elif cursor.take("cache"):
            cursor.integer()  # Ignored: nodes decide how many values they reserve.
        elif cursor.take("cycle"):
            raise UnsupportedFeature("CYCLE is not supported: the numbers of a sequence are unique")
        elif not any(cursor.take_words("no", word) for word in ("minvalue", "maxvalue", "cycle")):
            return SequenceClauses(**given)


def parse_identity_options(cursor: Cursor) -> SequenceClauses:
    """Parse the optional list of options in parentheses that follows AS IDENTITY."""
    if not cursor.take("("):
        return SequenceClauses()
    clauses = parse_sequence_clauses(cursor)
    cursor.expect(")")
    return clauses


def parse_create_sequence(cursor: Cursor) -> Statement:
    is_optional = cursor.take_words("if", "not", "exists")
    name = parse_qualified_name(cursor)
    return SequenceNode(action="create", name=name, clauses=parse_sequence_clauses(cursor), is_optional=is_optional)


def parse_alter_sequence(cursor: Cursor) -> Statement:
    """Parse the rest of ALTER SEQUENCE … RESTART, AS, RENAME TO or OWNED BY.

    OWNER TO becomes a statement without effect. Any other action raises UnsupportedFeature.
    """
    is_optional = cursor.take_words("if", "exists")
    name = parse_qualified_name(cursor)
    if cursor.take_words("owner", "to"):
        cursor.any_word()
        return NoOperation("ALTER", notice=NO_OWNERS)
    if cursor.take_words("owned", "by"):
        owner = parse_qualified_name(cursor)
        return SequenceNode(action="own", name=name, clauses=SequenceClauses(), is_optional=is_optional, owner=owner)
    if cursor.take_words("rename", "to"):
        clauses = SequenceClauses(name=cursor.name())
        return SequenceNode(action="rename", name=name, clauses=clauses, is_optional=is_optional)
    if cursor.take("as"):
        clauses = SequenceClauses(type=parse_type(cursor))
        if not cursor.key:
            return SequenceNode(action="retype", name=name, clauses=clauses, is_optional=is_optional)
        raise UnsupportedFeature("ALTER SEQUENCE … AS cannot be combined with other changes")
    if not cursor.take("restart"):
        raise UnsupportedFeature("ALTER SEQUENCE supports RESTART only")
    start = cursor.signed_integer() if cursor.take("with") or cursor.key else None
    return SequenceNode(action="restart", name=name, clauses=SequenceClauses(start=start), is_optional=is_optional)

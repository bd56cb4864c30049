"""Parses CREATE TYPE and ALTER TYPE."""

from __future__ import annotations

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.dump_hints import NO_OWNERS
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.statement_tree import AddLabelNode, CreateTypeNode, NoOperation, RenameTypeNode, Statement
from cratepy.sql.parse.tokens import Cursor


def parse_create_type(cursor: Cursor) -> Statement:
    name = parse_qualified_name(cursor)
    if cursor.take_words("as", "enum"):
        return CreateTypeNode(name=name, labels=cursor.parse_parenthesized(cursor.string))
    if not cursor.take("as") or cursor.key != "(":
        raise UnsupportedFeature("CREATE TYPE is supported for enums and composite types only")
    return CreateTypeNode(name=name, attributes=cursor.parse_parenthesized(lambda: (cursor.name(), parse_type(cursor))))


def parse_alter_type(cursor: Cursor) -> Statement:
    """Parse the rest of ALTER TYPE … ADD VALUE or RENAME TO.

    OWNER TO becomes a statement without effect. Any other action raises UnsupportedFeature.
    """
    name = parse_qualified_name(cursor)
    if cursor.take_words("owner", "to"):
        cursor.name()
        return NoOperation("ALTER", notice=NO_OWNERS)
    if cursor.take_words("rename", "to"):
        return RenameTypeNode(name=name, new_name=cursor.name())
    if not cursor.take_words("add", "value"):
        raise UnsupportedFeature(
            "ALTER TYPE supports ADD VALUE and RENAME TO only: other changes would have to rewrite rows"
        )
    if_not_exists, label = cursor.take_words("if", "not", "exists"), cursor.string()
    is_before = cursor.take("before")
    neighbour = cursor.string() if is_before or cursor.take("after") else None
    return AddLabelNode(name=name, label=label, if_not_exists=if_not_exists, neighbour=neighbour, is_before=is_before)

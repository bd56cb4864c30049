"""Parses CREATE DATABASE and DROP DATABASE."""

from __future__ import annotations

from cratepy.sql.parse.statement_tree import CreateDatabaseNode, DropDatabaseNode
from cratepy.sql.parse.tokens import STRING, Cursor


def parse_create_database(cursor: Cursor) -> CreateDatabaseNode:
    """Parse ``name [WITH] [option [=] value …]``, which follows CREATE DATABASE."""
    name = cursor.name()
    cursor.take("with")
    options = []
    while cursor.key:
        option = "connection limit" if cursor.take_words("connection", "limit") else cursor.any_word()
        cursor.take("=")
        if option == "connection limit":
            options.append((option, str(cursor.signed_integer())))
        elif not cursor.take("default"):
            options.append((option, cursor.string() if cursor.key == STRING else cursor.advance()))
    return CreateDatabaseNode(name=name, options=tuple(options))


def parse_drop_database(cursor: Cursor) -> DropDatabaseNode:
    """Parse ``[IF EXISTS] name [[WITH] (FORCE)]``, which follows DROP DATABASE. Every drop is forced."""
    if_exists = cursor.take_words("if", "exists")
    name = cursor.name()
    _ = cursor.take_words("with", "(", "force", ")") or cursor.take_words("(", "force", ")")
    return DropDatabaseNode(name=name, if_exists=if_exists)

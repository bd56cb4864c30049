"""Parses the statements of logical replication.

The CREATE, ALTER and DROP rules start with the cursor at PUBLICATION or SUBSCRIPTION.
"""

from __future__ import annotations

from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.grammar.expressions import parse_value
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.table_elements import parse_settings
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import Cursor


def parse_create_replication(cursor: Cursor) -> Statement:
    """Parse the rest of CREATE PUBLICATION or CREATE SUBSCRIPTION.

    The forms are ``PUBLICATION name [FOR ALL TABLES | FOR TABLE …]`` and ``SUBSCRIPTION name CONNECTION text
    PUBLICATION name, … [WITH (…)]``.
    """
    kind, name = cursor.advance(), cursor.name()
    if kind == "publication":
        if cursor.take_words("for", "all", "tables"):
            return statement_tree.PublicationNode(name=name, action="create", tables=None)
        tables = _parse_table_names(cursor) if cursor.take("for") else ()
        return statement_tree.PublicationNode(name=name, action="create", tables=tables)
    cursor.expect("connection")
    connection = parse_value(cursor)
    cursor.expect("publication")
    publications = cursor.parse_list(Cursor.name)
    return statement_tree.CreateSubscriptionNode(
        name=name,
        connection=connection,
        publications=publications,
        options=parse_settings(cursor) if cursor.take("with") else (),
    )


def parse_alter_replication(cursor: Cursor) -> Statement:
    """Parse ``PUBLICATION name ADD | SET | DROP TABLE …`` or ``SUBSCRIPTION name ENABLE | DISABLE`` after ALTER."""
    kind, name = cursor.advance(), cursor.name()
    if kind == "subscription":
        if cursor.key not in ("enable", "disable"):
            raise cursor.error("expecting {'ENABLE', 'DISABLE'}")
        return statement_tree.AlterSubscriptionNode(name=name, is_enabled=cursor.advance() == "enable")
    for action in ("add", "drop", "set"):
        if cursor.take(action):
            return statement_tree.PublicationNode(name=name, action=action, tables=_parse_table_names(cursor))
    raise cursor.error("expecting {'ADD', 'DROP', 'SET'}")


def parse_drop_replication(cursor: Cursor) -> Statement:
    """Parse ``PUBLICATION | SUBSCRIPTION [IF EXISTS] name`` after DROP."""
    kind, if_exists = cursor.advance(), cursor.take_words("if", "exists")
    return statement_tree.DropReplicationNode(kind=kind, name=cursor.name(), if_exists=if_exists)


def parse_read_publication(cursor: Cursor) -> Statement:
    """Parse ``READ PUBLICATION request``. The cursor is at READ."""
    cursor.expect("read")
    cursor.expect("publication")
    return statement_tree.ReadPublicationNode(parse_value(cursor))


def _parse_table_names(cursor: Cursor) -> tuple[tuple[str, ...], ...]:
    """Parse ``TABLE a, b, …`` into qualified names."""
    cursor.expect("table")
    return cursor.parse_list(parse_qualified_name)

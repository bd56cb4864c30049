"""Parses CREATE, ALTER and DROP SNAPSHOT POLICY."""

from __future__ import annotations

from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.grammar.table_elements import parse_setting_name, parse_settings, parse_tables
from cratepy.sql.parse.tokens import Cursor


def take_snapshot_policy(cursor: Cursor) -> bool:
    """Consume the words SNAPSHOT POLICY and return True, unless the second one is the name of a repository."""
    return cursor.peek(2) != "." and cursor.take_words("snapshot", "policy")


def parse_create_policy(cursor: Cursor) -> statement_tree.CreateSnapshotPolicyNode:
    """Parse ``[IF NOT EXISTS] name REPOSITORY name ALL | TABLE table [PARTITION (…)], … [WITH (…)]``."""
    if_not_exists = cursor.take_words("if", "not", "exists")
    name = cursor.name()
    cursor.expect("repository")
    repository = cursor.name()
    if cursor.take("all"):
        tables = None
    elif cursor.take("table"):
        tables = parse_tables(cursor)
    else:
        raise cursor.error("expecting {'ALL', 'TABLE'}")
    options = parse_settings(cursor) if cursor.take("with") else ()
    return statement_tree.CreateSnapshotPolicyNode(
        name=name, repository=repository, tables=tables, options=options, if_not_exists=if_not_exists
    )


def parse_alter_policy(cursor: Cursor) -> statement_tree.AlterSnapshotPolicyNode:
    """Parse ``name SET (…)``, ``name RESET option``, ``name RESET (option, …)`` or ``name RUN``."""
    name = cursor.name()
    if cursor.take("run"):
        return statement_tree.AlterSnapshotPolicyNode(name=name, requests_run=True)
    if cursor.take("set"):
        return statement_tree.AlterSnapshotPolicyNode(name=name, options=parse_settings(cursor))
    if not cursor.take("reset"):
        raise cursor.error("expecting {'RESET', 'RUN', 'SET'}")
    if cursor.key != "(":
        return statement_tree.AlterSnapshotPolicyNode(name=name, resets=(parse_setting_name(cursor),))
    resets = cursor.parse_parenthesized(lambda: parse_setting_name(cursor))
    return statement_tree.AlterSnapshotPolicyNode(name=name, resets=resets)


def parse_drop_policy(cursor: Cursor) -> statement_tree.DropSnapshotPolicyNode:
    """Parse ``[IF EXISTS] name``."""
    if_exists = cursor.take_words("if", "exists")
    return statement_tree.DropSnapshotPolicyNode(name=cursor.name(), if_exists=if_exists)

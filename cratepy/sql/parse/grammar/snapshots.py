"""Parses the statements for repositories and snapshots.

Source: ``createRepository``, ``createSnapshot`` and ``restore`` in CrateDB's ``SqlBaseParser``.
"""

from __future__ import annotations

from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.table_elements import parse_setting_name, parse_settings, parse_tables
from cratepy.sql.parse.tokens import STRING, Cursor

_SETTINGS = tuple[tuple[str, tree.Node], ...]


def parse_create_repository(cursor: Cursor) -> statement_tree.CreateRepositoryNode:
    """Parse ``name TYPE type [WITH (…)]`` after CREATE REPOSITORY."""
    name = cursor.name()
    cursor.expect("type")
    return statement_tree.CreateRepositoryNode(name=name, type=cursor.name(), settings=_parse_options(cursor))


def parse_alter_repository(cursor: Cursor) -> statement_tree.AlterRepositoryNode:
    """Parse ``name SET (…)``, ``name RESET setting`` or ``name RESET (setting, …)`` after ALTER REPOSITORY.

    CrateDB does not have the other two forms, ``name FORGET DELETIONS`` and
    ``name RELEASE LOST CLUSTER ['id', …] [WITH (…)]``.
    """
    name = cursor.name()
    if cursor.take("forget"):
        cursor.expect("deletions")
        return statement_tree.AlterRepositoryNode(name=name, action="forget deletions")
    if cursor.take("release"):
        cursor.expect("lost")
        cursor.expect("cluster")
        owner_ids = cursor.parse_list(Cursor.string) if cursor.key == STRING else ()
        return statement_tree.AlterRepositoryNode(
            name=name, action="release lost cluster", owner_ids=owner_ids, settings=_parse_options(cursor)
        )
    if cursor.take("set"):
        return statement_tree.AlterRepositoryNode(name=name, settings=parse_settings(cursor))
    if not cursor.take("reset"):
        raise cursor.error("expecting {'RESET', 'SET'}")
    if not cursor.take("("):
        return statement_tree.AlterRepositoryNode(name=name, resets=(parse_setting_name(cursor),))
    resets = cursor.parse_list(parse_setting_name)
    cursor.expect(")")
    return statement_tree.AlterRepositoryNode(name=name, resets=resets)


def parse_drop_repository(cursor: Cursor) -> statement_tree.DropRepositoryNode:
    return statement_tree.DropRepositoryNode(cursor.name())


def parse_create_snapshot(cursor: Cursor) -> statement_tree.CreateSnapshotNode:
    """Parse ``repository.snapshot ALL | TABLE table [PARTITION (…)], … [WITH (…)]`` after CREATE SNAPSHOT."""
    name = parse_qualified_name(cursor)
    if cursor.take("all"):
        return statement_tree.CreateSnapshotNode(name=name, tables=None, options=_parse_options(cursor))
    if not cursor.take("table"):
        raise cursor.error("expecting {'ALL', 'TABLE'}")
    return statement_tree.CreateSnapshotNode(name=name, tables=parse_tables(cursor), options=_parse_options(cursor))


def parse_drop_snapshot(cursor: Cursor) -> statement_tree.DropSnapshotNode:
    return statement_tree.DropSnapshotNode(parse_qualified_name(cursor))


def parse_verify_snapshot(cursor: Cursor) -> statement_tree.VerifySnapshotNode:
    """Parse ``VERIFY SNAPSHOT repository.snapshot``, which CrateDB does not have."""
    cursor.expect("verify")
    cursor.expect("snapshot")
    return statement_tree.VerifySnapshotNode(parse_qualified_name(cursor))


def parse_restore_snapshot(cursor: Cursor) -> statement_tree.RestoreSnapshotNode:
    """Parse ``RESTORE SNAPSHOT repository.snapshot ALL | METADATA | TABLE … | section, … [WITH (…)]``."""
    cursor.expect("restore")
    cursor.expect("snapshot")
    name = parse_qualified_name(cursor)
    if cursor.take("table"):
        return statement_tree.RestoreSnapshotNode(
            name=name, tables=parse_tables(cursor), options=_parse_options(cursor)
        )
    sections = [cursor.any_word()]
    while sections[0] not in ("all", "metadata") and cursor.take(","):
        sections.append(cursor.any_word())
    return statement_tree.RestoreSnapshotNode(name=name, sections=tuple(sections), options=_parse_options(cursor))


def _parse_options(cursor: Cursor) -> _SETTINGS:
    """Parse an optional ``WITH (…)`` clause."""
    return parse_settings(cursor) if cursor.take("with") else ()

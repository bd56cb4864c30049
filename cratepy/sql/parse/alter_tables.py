"""The grammar of ALTER TABLE, behind the table's name.

In: a cursor after ``ALTER TABLE name``. Out: an AlterTableNode. A module of its own because ALTER TABLE is many statements with one
beginning.
"""

from __future__ import annotations

import msgspec

from cratepy.sql.parse.columns import (
    parse_column,
    parse_column_path,
    parse_partition,
    parse_setting_name,
    parse_setting_value,
    parse_settings,
    parse_with_text,
)
from cratepy.sql.parse.queries import parse_qualified_name
from cratepy.sql.parse.statement_tree import AlterTableNode, Statement
from cratepy.sql.parse.tokens import Cursor


def parse_alter_table(cursor: Cursor) -> Statement:
    """ALTER TABLE with any of its actions."""
    is_only = cursor.take("only")
    name = parse_qualified_name(cursor)
    if is_only and cursor.key == "partition":
        raise cursor.error()
    partition = parse_partition(cursor)
    node = _action(cursor, name)
    options = parse_settings(cursor) if node.action in ("set", "reset") and cursor.take("with") else ()
    return msgspec.structs.replace(node, partition=partition, is_only=is_only, options=options)


def _action(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    if cursor.take("add"):
        return _add(cursor, name)
    if cursor.take("set"):
        return AlterTableNode(name=name, action="set", settings=parse_settings(cursor))
    if cursor.take("reset"):
        cursor.expect("(")
        names = [parse_setting_name(cursor)]
        while cursor.take(","):
            names.append(parse_setting_name(cursor))
        cursor.expect(")")
        return AlterTableNode(name=name, action="reset", names=tuple(names))
    if cursor.take_words("rename", "to"):
        return AlterTableNode(name=name, action="rename", names=parse_qualified_name(cursor))
    if cursor.take("rename"):
        cursor.take("column")
        old = parse_column_path(cursor)
        cursor.expect("to")
        return AlterTableNode(name=name, action="rename_column", paths=(old, parse_column_path(cursor)))
    if cursor.take("drop"):
        return _drop(cursor, name)
    if cursor.take("alter"):
        return _alter_column(cursor, name)
    if cursor.key in ("open", "close"):
        return AlterTableNode(name=name, action=cursor.advance())
    if cursor.take("reroute"):
        return _reroute(cursor, name)
    raise cursor.error()


def _reroute(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Where a copy of a shard is, or is to be."""
    words = {
        ("move",): "move",
        ("allocate", "replica"): "allocate_replica",
        ("promote", "replica"): "promote_replica",
        ("allocate", "stale", "primary"): "allocate_stale_primary",
        ("allocate", "empty", "primary"): "allocate_empty_primary",
        ("cancel",): "cancel",
    }
    action = next((action for written, action in words.items() if cursor.take_words(*written)), None)
    if action is None:
        raise cursor.error("expecting {'MOVE', 'ALLOCATE', 'PROMOTE', 'CANCEL'}")
    cursor.expect("shard")
    parts = [("shard", parse_setting_value(cursor))]
    cursor.expect("from" if action == "move" else "on")
    parts.append(("node", parse_setting_value(cursor)))
    if action == "move":
        cursor.expect("to")
        parts.append(("target", parse_setting_value(cursor)))
    options = parse_settings(cursor) if cursor.take("with") else ()
    return AlterTableNode(name=name, action="reroute", names=(action,), settings=(*parts, *options))


def _add(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    cursor.take("column")
    columns = [parse_column(cursor)]
    while cursor.take(","):
        cursor.expect("add")
        cursor.take("column")
        columns.append(parse_column(cursor))
    return AlterTableNode(name=name, action="add", columns=tuple(columns))


def _drop(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    if cursor.take("constraint"):
        if_exists = cursor.take_words("if", "exists")
        return AlterTableNode(name=name, action="drop_constraint", names=(cursor.name(),), if_exists=if_exists)
    paths: list[tuple[str, ...]] = []
    optional: list[tuple[str, ...]] = []
    while True:
        cursor.take("column")
        if_exists = cursor.take_words("if", "exists")
        path = parse_column_path(cursor)
        paths.append(path)
        if if_exists:
            optional.append(path)
        if not cursor.take(","):
            return AlterTableNode(name=name, action="drop", paths=tuple(paths), optional_paths=tuple(optional))
        cursor.expect("drop")


def _alter_column(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    cursor.take("column")
    path = parse_column_path(cursor)
    if cursor.take("set"):
        cursor.expect("default")
        return AlterTableNode(name=name, action="set_default", paths=(path,), default=parse_with_text(cursor))
    cursor.expect("drop")
    cursor.expect("default")
    return AlterTableNode(name=name, action="drop_default", paths=(path,))

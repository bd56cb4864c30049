"""Parses ALTER TABLE and all of its actions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from cratepy.sql.parse.grammar.expressions import parse_list
from cratepy.sql.parse.grammar.indexes import is_at_unique, parse_unique
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.sequences import parse_identity_options
from cratepy.sql.parse.grammar.table_elements import (
    parse_column,
    parse_column_path,
    parse_identity,
    parse_partition,
    parse_setting_name,
    parse_setting_value,
    parse_settings,
    parse_with_text,
)
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.grammar.unenforced import parse_foreign_key, parse_key_attributes, take_deferral
from cratepy.sql.parse.statement_tree import AlterTableNode, ColumnDef, ScriptNode, Statement
from cratepy.sql.parse.tokens import Cursor

#: The first words of PostgreSQL's actions that are about its storage, its statistics, or triggers that cannot exist.
_IGNORED_ON_TABLES: Final = (
    "cluster on", "disable trigger", "enable trigger", "replica identity", "set logged", "set tablespace",
    "set unlogged", "set without cluster",
)  # fmt: skip
_IGNORED_ON_COLUMNS: Final = ("set (", "set compression", "set statistics", "set storage")


def parse_alter_table(cursor: Cursor) -> Statement:
    """Parse the rest of an ALTER TABLE statement. Several actions become a script with one statement for each."""
    start = cursor.start
    if_exists = cursor.take_words("if", "exists")
    is_only = cursor.take("only")
    name = parse_qualified_name(cursor)
    if is_only and cursor.key == "partition":
        raise cursor.error()
    partition = parse_partition(cursor)
    head = f"ALTER TABLE {cursor.snippet(start, cursor.index)}\n"
    texts: list[str] = []
    previous: AlterTableNode | None = None
    while not texts or cursor.take(","):
        start = cursor.start
        node = _parse_action(cursor, name)
        text = cursor.snippet(start, cursor.index)
        if previous is not None and (previous.action, node.action) == ("drop_constraint", "add_primary_key"):
            parts, part_texts = (previous, node), (texts[-1], head + text)
            node = AlterTableNode(name=name, action="replace_primary_key", parts=parts, part_texts=part_texts)
            texts[-1] += f"\n, {text}"
        else:
            texts.append(head + text)
        previous = node
    if len(texts) > 1:
        cursor.needs_constants |= cursor.parameters > 0
        return ScriptNode("ALTER", tuple(texts), are_independent=False)
    options = parse_settings(cursor) if node.action in ("set", "reset") and cursor.take("with") else ()
    return msgspec.structs.replace(
        node, partition=partition, is_only=is_only, if_table_exists=if_exists, options=options
    )


def _parse_action(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Parse one action of ALTER TABLE for the table ``name``."""
    if (ignored := _parse_ignored_action(cursor, name, _IGNORED_ON_TABLES)) is not None:
        return ignored
    if cursor.take("add"):
        return _parse_add(cursor, name)
    if cursor.take("set"):
        return AlterTableNode(name=name, action="set", settings=parse_settings(cursor))
    if cursor.take("reset"):
        cursor.expect("(")
        names = cursor.parse_list(parse_setting_name)
        cursor.expect(")")
        return AlterTableNode(name=name, action="reset", names=names)
    if cursor.take_words("rename", "to"):
        return AlterTableNode(name=name, action="rename", names=parse_qualified_name(cursor))
    if cursor.peek(3) == "to" and cursor.take_words("rename", "constraint"):
        constraint = cursor.name()
        cursor.expect("to")
        return AlterTableNode(name=name, action="rename_constraint", names=(constraint, cursor.name()))
    if cursor.take("rename"):
        cursor.take("column")
        old = parse_column_path(cursor)
        cursor.expect("to")
        return AlterTableNode(name=name, action="rename_column", paths=(old, parse_column_path(cursor)))
    if cursor.take("drop"):
        return _parse_drop(cursor, name)
    if cursor.take_words("validate", "constraint"):
        return AlterTableNode(name=name, action="validate_constraint", names=(cursor.name(),))
    if cursor.take_words("alter", "constraint"):
        constraint = cursor.name()
        return AlterTableNode(name=name, action="alter_constraint", names=(constraint, *parse_key_attributes(cursor)))
    if cursor.take("alter"):
        return _parse_alter_column(cursor, name)
    if cursor.key in ("open", "close"):
        return AlterTableNode(name=name, action=cursor.advance())
    if cursor.take_words("owner", "to"):
        is_own = any(map(cursor.take, ("current_user", "current_role", "session_user")))
        return AlterTableNode(name=name, action="owner", names=() if is_own else (cursor.any_word(),))
    if cursor.take_words("move", "to"):
        if cursor.take("local"):
            return AlterTableNode(name=name, action="move")
        cursor.expect("repository")
        return AlterTableNode(name=name, action="move", names=(cursor.name(),))
    if cursor.take("reroute"):
        return _parse_reroute(cursor, name)
    raise cursor.error()


def _parse_ignored_action(cursor: Cursor, name: tuple[str, ...], actions: tuple[str, ...]) -> AlterTableNode | None:
    """Skip one of PostgreSQL's actions that change no answer, and return it. Return None for any other action."""
    action = next((words for words in actions if cursor.take_words(*words.split())), None)
    if action is None:
        return None
    if action.endswith("("):
        cursor.rewind(cursor.index - 1)
        action = f"set ({', '.join(option for option, _ in parse_settings(cursor))})"
    # ALL and USER hold for a table without triggers too.
    names_trigger = action.endswith("trigger") and cursor.key not in ("all", "user")
    while cursor.key not in (",", ""):
        cursor.advance()
    return AlterTableNode(name=name, action="trigger" if names_trigger else "ignored", names=(action.upper(),))


def _parse_reroute(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Parse the command after ALTER TABLE … REROUTE, which moves, allocates, promotes or cancels a shard copy."""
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


def _parse_add(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Parse the columns or the constraint after ALTER TABLE … ADD."""
    if _is_constraint(cursor, 0):
        return _parse_add_constraint(cursor, name)
    start = cursor.start
    columns: list[ColumnDef] = []
    optional: list[tuple[str, ...]] = []
    while not columns or (not _is_constraint(cursor, 2) and cursor.take_words(",", "add")):
        cursor.take("column")
        if_not_exists = cursor.take_words("if", "not", "exists")
        columns.append(parse_column(cursor))
        if if_not_exists:
            optional.append((columns[-1].name, *columns[-1].path))
    key_spans = (key.span for column in columns for key in column.foreign_keys if key.span is not None)
    return AlterTableNode(
        name=name,
        action="add",
        columns=tuple(columns),
        optional_paths=tuple(optional),
        without_uniques=_cut_spans(cursor, start, _find_unique_spans(columns)),
        without_foreign_keys=_cut_spans(cursor, start, key_spans),
    )


def _cut_spans(cursor: Cursor, start: int, spans: Iterable[tuple[int, int]]) -> str:
    """Return the text of the ADD that has just been parsed without some of its constraints, or "" if there are none."""
    pieces = []
    for first, after in spans:
        pieces.append(cursor.snippet(start, first))
        start = after
    return "\n".join(("ADD", *pieces, cursor.snippet(start, cursor.index))) if pieces else ""


def _find_unique_spans(columns: Sequence[ColumnDef]) -> Iterator[tuple[int, int]]:
    """Yield the spans of the UNIQUE constraints of columns and their sub-columns, in the order of the text."""
    for column in columns:
        if column.type is not None:
            yield from _find_unique_spans(column.type.columns or ())
        yield from (unique.span for unique in column.uniques if unique.span is not None)


def _is_constraint(cursor: Cursor, ahead: int) -> bool:
    """Return True if a table constraint begins ``ahead`` tokens after the cursor."""
    words = cursor.peek(ahead), cursor.peek(ahead + 1)
    others = (("check", "("), ("foreign", "key"), ("primary", "key"))
    return words[0] == "constraint" or words in others or is_at_unique(cursor, ahead)


def _parse_add_constraint(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Parse the constraint after ALTER TABLE … ADD."""
    constraint = cursor.name() if cursor.take("constraint") else None
    if cursor.take_words("check", "("):
        check = (constraint, *parse_with_text(cursor))
        cursor.expect(")")
        cursor.take_words("no", "inherit")
        is_valid = not cursor.take_words("not", "valid")
        return AlterTableNode(name=name, action="add_check", check=check, is_valid=is_valid)
    if cursor.take_words("primary", "key", "using", "index"):
        index, names = cursor.any_word(), (constraint,) if constraint else ()
        take_deferral(cursor)
        return AlterTableNode(name=name, action="add_primary_key", key_index=index, names=names)
    if cursor.take_words("primary", "key", "("):
        key = parse_list(cursor)
        cursor.expect(")")
        if cursor.take("with"):
            parse_settings(cursor)  # These are about PostgreSQL's index.
        take_deferral(cursor)
        return AlterTableNode(name=name, action="add_primary_key", key=key, names=(constraint,) if constraint else ())
    if cursor.take("unique"):
        existing = (cursor.any_word(),) if cursor.take_words("using", "index") else ()
        unique = parse_unique(cursor, constraint, has_columns=not existing)
        return AlterTableNode(name=name, action="add_unique", unique=unique, names=existing)
    if (foreign_key := parse_foreign_key(cursor, constraint)) is None:
        raise cursor.error("expecting {'CHECK', 'UNIQUE', 'FOREIGN', 'PRIMARY'}")
    return AlterTableNode(name=name, action="add_foreign_key", foreign_keys=(foreign_key,))


def _parse_drop(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Parse the columns or the constraint after ALTER TABLE … DROP."""
    if cursor.take("constraint"):
        if_exists = cursor.take_words("if", "exists")
        constraint = cursor.name()
        cascade = _take_cascade(cursor)
        return AlterTableNode(
            name=name, action="drop_constraint", names=(constraint,), if_exists=if_exists, cascade=cascade
        )
    cascade = False
    paths: list[tuple[str, ...]] = []
    optional: list[tuple[str, ...]] = []
    while True:
        cursor.take("column")
        if_exists = cursor.take_words("if", "exists")
        path = parse_column_path(cursor)
        paths.append(path)
        if if_exists:
            optional.append(path)
        cascade |= _take_cascade(cursor)
        if cursor.peek(2) == "constraint" or not cursor.take_words(",", "drop"):
            return AlterTableNode(
                name=name, action="drop", paths=tuple(paths), optional_paths=tuple(optional), cascade=cascade
            )


def _take_cascade(cursor: Cursor) -> bool:
    """Parse an optional CASCADE or RESTRICT, and return True for the first."""
    return not cursor.take("restrict") and cursor.take("cascade")


def _parse_alter_column(cursor: Cursor, name: tuple[str, ...]) -> AlterTableNode:
    """Parse an ALTER COLUMN action on the table ``name``: a change of NOT NULL, the type, the index or the default."""
    cursor.take("column")
    path = parse_column_path(cursor)
    if (ignored := _parse_ignored_action(cursor, name, _IGNORED_ON_COLUMNS)) is not None:
        return ignored
    if cursor.take("add"):
        identity = "serial" if cursor.take("serial") else parse_identity(cursor)
        if identity is None:
            raise cursor.error("expecting {'GENERATED', 'SERIAL'}")
        column = ColumnDef(name=path[0], identity=identity, sequence=parse_identity_options(cursor))
        return AlterTableNode(name=name, action="add_identity", paths=(path,), columns=(column,))
    if cursor.take_words("drop", "identity"):
        return AlterTableNode(
            name=name, action="drop_identity", paths=(path,), if_exists=cursor.take_words("if", "exists")
        )
    for verb in ("set", "drop"):
        if cursor.take_words(verb, "not", "null"):
            return AlterTableNode(name=name, action=f"{verb}_not_null", paths=(path,))
    if cursor.take("type") or cursor.take_words("set", "data", "type"):
        written = parse_type(cursor)
        if cursor.take("collate"):
            cursor.collations.append(parse_qualified_name(cursor)[-1])
        using = parse_with_text(cursor)[0] if cursor.take("using") else None
        return AlterTableNode(name=name, action="set_type", paths=(path,), type=written, using=using)
    if cursor.take_words("set", "index"):
        cursor.expect("using")
        method = "hnsw" if cursor.key == "hnsw" else "fulltext"
        cursor.expect(method)
        options = parse_settings(cursor) if cursor.take("with") else ()
        indexed = ColumnDef(name=path[0], index=method, index_options=options)
        return AlterTableNode(name=name, action="set_index", paths=(path,), columns=(indexed,))
    if cursor.take("set"):
        cursor.expect("default")
        return AlterTableNode(name=name, action="set_default", paths=(path,), default=parse_with_text(cursor))
    cursor.expect("drop")
    cursor.expect("default")
    return AlterTableNode(name=name, action="drop_default", paths=(path,))

"""The grammar of statements on kinds of objects that this server has none of: functions, servers, blob tables …

In: a cursor at DROP or ALTER. Out: a MissingObject, or None: it is another statement. A module of its own because all that can be
said of such an object is that it is not there, which is what ``DROP … IF EXISTS`` of a client's script asks.
"""

from __future__ import annotations

from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.queries import parse_qualified_name
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import Cursor
from cratepy.sql.parse.typenames import parse_type

#: Words behind DROP or ALTER → the kind of object.
_KINDS: dict[tuple[str, ...], str] = {
    ("server",): "server",
    ("function",): "function",
    ("blob", "table"): "blob table",
    ("foreign", "table"): "foreign table",
}


def parse_missing(cursor: Cursor) -> Statement | None:
    """``DROP kind [IF EXISTS] name``, or ``ALTER kind name …`` with anything behind it."""
    start = cursor.index
    verb = cursor.advance()
    for words, kind in _KINDS.items():
        if not cursor.take_words(*words):
            continue
        if verb == "alter":
            if kind in ("function", "foreign table"):
                break
            return _altered(cursor, kind)
        if_exists = cursor.take_words("if", "exists")
        return _dropped(cursor, kind, if_exists)
    cursor.rewind(start)
    return None


def _altered(cursor: Cursor, kind: str) -> statement_tree.MissingObject:
    name = parse_qualified_name(cursor)
    cursor.skip_rest()
    return statement_tree.MissingObject(kind=kind, name=name, tag="ALTER")


def _dropped(cursor: Cursor, kind: str, if_exists: bool) -> statement_tree.MissingObject:
    name = parse_qualified_name(cursor)
    types: list[tree.TypeName] = []
    if kind == "function":
        cursor.expect("(")
        while not cursor.take(")"):
            if types:
                cursor.expect(",")
            types.append(parse_type(cursor))
    elif kind == "server":
        _ = cursor.take("cascade") or cursor.take("restrict")
    return statement_tree.MissingObject(kind=kind, name=name, types=tuple(types), if_exists=if_exists, tag="DROP")

"""Parses the elements of CREATE TABLE, and option lists of the form ``WITH (name = value, …)``.

DEFAULT, GENERATED and CHECK expressions are returned with their source text, which is what the schema stores.

A *hint* is a comment in a dump that carries what PostgreSQL's syntax cannot express (``model.catalog.dump_hints``).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
from msgspec.structs import replace

from cratepy.errors import ParsingError, UnsupportedFeature
from cratepy.model.catalog.dump_hints import read_hints
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.expressions import parse_expression, parse_list, parse_value
from cratepy.sql.parse.grammar.indexes import is_at_unique, parse_unique
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.sequences import SERIAL_TYPES, parse_identity_options
from cratepy.sql.parse.grammar.type_names import parse_type, skip_array_sizes
from cratepy.sql.parse.grammar.unenforced import parse_foreign_key
from cratepy.sql.parse.statement_tree import ColumnDef
from cratepy.sql.parse.tokens import QUOTED, STRING, Cursor, tokenize_statements
from cratepy.sql.parse.tree import Node
from cratepy.support.decoders import make_json_decoder
from cratepy.types.data_types import UNDEFINED
from cratepy.types.registry import TYPE_NAMES

_COLUMN_WORDS = frozenset(
    {
        "primary",
        "not",
        "null",
        "index",
        "storage",
        "default",
        "generated",
        "as",
        "check",
        "constraint",
        "on",
        "unique",
        "references",
    }
)


#: The properties that LIKE can include.
_LIKE_PARTS = ("comments", "constraints", "defaults", "generated", "identity", "indexes", "storage")


def parse_column(cursor: Cursor) -> ColumnDef:
    """Parse a column definition, ``name [type] constraint*``.

    In ALTER TABLE ADD the name may be a path such as ``o['k']``. A SERIAL type becomes an integer type with an
    identity.
    """
    name, *path = parse_column_path(cursor)
    written, start = None, cursor.start
    if cursor.key not in _COLUMN_WORDS and cursor.key not in (",", ")", ""):
        written = skip_array_sizes(cursor, parse_type(cursor))
    fields: dict[str, Any] = {}
    if written is not None and written.name in SERIAL_TYPES and not written.depth:
        written, fields["identity"] = tree.TypeName(SERIAL_TYPES[written.name]), "serial"
    checks: list[tuple[str | None, Node, str]] = []
    if hints := read_hints(cursor.snippet(start, cursor.index)):
        written = _parse_column_hints(hints, fields, checks) or written
    while True:
        constraint_name = cursor.name() if cursor.take("constraint") else None
        if not _parse_constraint(cursor, fields, checks, constraint_name):
            if constraint_name is not None:
                raise cursor.error()
            if fields.get("identity") == "always" and not _is_integer(written):
                # A sequence cannot fill a non-integer column, so ``identity`` is the name of another column here.
                del fields["identity"]
                fields["generated"] = tree.Name(("identity",)), '"identity"'
            if path and "identity" in fields:
                raise UnsupportedFeature(f"A sub-column of object {name} cannot have a sequence")
            return ColumnDef(name=name, type=written, checks=tuple(checks), path=tuple(path), **fields)


def _parse_column_hints(
    hints: dict[str, str], fields: dict[str, Any], checks: list[tuple[str | None, Node, str]]
) -> tree.TypeName | None:
    """Parse the hints that a dump has after a column's type into ``fields``. Return their type, if they have one."""
    fields["table_hint"] = hints.get("table", "")
    try:
        fields["inferred"] = make_json_decoder(tuple[tuple[str, ...], ...]).decode(hints.get("guessed", "[]"))
    except msgspec.DecodeError as error:
        raise ParsingError(f"The hint about inferred types is invalid: {error}") from error
    try:
        fields["source_key"] = make_json_decoder(str).decode(hints["source"]) if "source" in hints else None
    except msgspec.DecodeError as error:
        raise ParsingError(f"The hint about the key of a column is invalid: {error}") from error
    if "column" not in hints:
        return None
    with open_hint(hints["column"]) as cursor:
        written = parse_type(cursor)
        while _parse_constraint(cursor, fields, checks, None):
            pass
    return written


@contextmanager
def open_hint(text: str) -> Iterator[Cursor]:
    """Provide a cursor over the text of a dump's hint. Raise ParsingError unless the caller consumes all of it."""
    cursors = tokenize_statements(text)
    if len(cursors) != 1:
        raise ParsingError("A hint must be a part of one statement")
    yield cursors[0]
    if cursors[0].key:
        raise cursors[0].error("expecting the end of the hint")


def parse_table_layout(cursor: Cursor, table: statement_tree.CreateTableNode) -> statement_tree.CreateTableNode:
    """Parse the optional clauses PARTITIONED BY, CLUSTERED and WITH, and return the table with them."""
    partitioned_by: tuple[Node, ...] = ()
    clustered_by = shards = None
    while cursor.key in ("partitioned", "clustered"):
        if cursor.take_words("partitioned", "by"):
            cursor.expect("(")
            partitioned_by = parse_list(cursor)
            cursor.expect(")")
            continue
        cursor.expect("clustered")
        if cursor.take("by"):
            cursor.expect("(")
            clustered_by = parse_value(cursor)
            cursor.expect(")")
        if cursor.take("into"):
            shards = parse_value(cursor)
            cursor.expect("shards")
        elif clustered_by is None:
            raise cursor.error("expecting {'BY', 'INTO'}")
    settings = parse_settings(cursor) if cursor.take("with") else ()
    return replace(table, partitioned_by=partitioned_by, clustered_by=clustered_by, shards=shards, settings=settings)


def parse_column_path(cursor: Cursor) -> tuple[str, ...]:
    """Parse ``name`` or ``name['a']['b']`` into the column name followed by its keys."""
    path = [cursor.name()]
    while cursor.key == "[" and cursor.peek() == STRING:
        cursor.advance()
        path.append(cursor.string())
        cursor.expect("]")
    return tuple(path)


def _parse_constraint(
    cursor: Cursor, fields: dict[str, Any], checks: list[tuple[str | None, Node, str]], name: str | None
) -> bool:
    """Parse one column constraint into ``fields`` or ``checks``. Return False if there is none at the cursor.

    ``name`` is the constraint's name, if it has one.
    """
    if cursor.take_words("primary", "key"):
        fields["is_primary_key"] = True
        fields["primary_key_name"] = name
    elif cursor.take_words("not", "null"):
        fields["declares_both"] = fields.get("is_nullable") is True
        fields["is_nullable"] = False
    elif cursor.take("null"):
        fields["declares_both"] = fields.get("is_nullable") is False
        fields["is_nullable"] = fields.get("is_nullable", True)
    elif cursor.key == "index" and cursor.peek() in ("off", "using"):
        cursor.advance()
        if cursor.take("off"):
            fields["index"] = "off"
        else:
            cursor.advance()
            fields["index"] = cursor.any_word()
            if cursor.take("with"):
                fields["index_options"] = parse_settings(cursor)
    elif cursor.take_words("storage", "with"):
        fields["storage"] = parse_settings(cursor)
    elif cursor.take("default"):
        fields["default"] = parse_with_text(cursor)
    elif (identity := parse_identity(cursor)) is not None:
        fields["identity"] = identity
        fields["sequence"] = parse_identity_options(cursor)
    elif cursor.take_words("generated", "always", "as") or cursor.take("as"):
        fields["generated"] = parse_with_text(cursor)
        cursor.take("stored")
    elif cursor.take("check"):
        cursor.expect("(")
        checks.append((name, *parse_with_text(cursor)))
        cursor.expect(")")
    elif cursor.take("unique"):
        first = cursor.index - (1 if name is None else 3)
        unique = parse_unique(cursor, name, has_columns=False)
        fields["uniques"] = (*fields.get("uniques", ()), replace(unique, span=(first, cursor.start)))
    elif cursor.take("collate"):
        fields["collation"] = parse_qualified_name(cursor)[-1]
    elif cursor.key in ("references", "foreign"):
        first = cursor.index - (0 if name is None else 2)
        if (foreign_key := parse_foreign_key(cursor, name)) is None:
            return False
        foreign_key = replace(foreign_key, span=(first, cursor.start))
        fields["foreign_keys"] = (*fields.get("foreign_keys", ()), foreign_key)
    else:
        return False
    return True


def _is_integer(written: tree.TypeName | None) -> bool:
    """Return True if a type was written and names an integer type that is not an array."""
    return written is not None and not written.depth and TYPE_NAMES.get(written.name, UNDEFINED).is_integer


def parse_identity(cursor: Cursor) -> str | None:
    """Parse ``GENERATED … AS IDENTITY`` and return ``by default`` or ``always``, or None if it is not there."""
    if cursor.take_words("generated", "by", "default", "as", "identity"):
        return "by default"
    # ``AS identity + 1`` names a column.
    is_alone = cursor.peek(4) in _COLUMN_WORDS or cursor.peek(4) in ("(", ",", ")", "")
    return "always" if is_alone and cursor.take_words("generated", "always", "as", "identity") else None


def parse_with_text(cursor: Cursor) -> tuple[Node, str]:
    """Parse an expression, and return it with its source text."""
    start, places_before = cursor.start, len(cursor.parameter_places)
    node = parse_expression(cursor)
    cursor.needs_constants |= len(cursor.parameter_places) > places_before
    text = cursor.snippet(start, cursor.index)
    return node, text


def parse_partition(cursor: Cursor) -> statement_tree.PartitionClause:
    """Parse an optional ``PARTITION (column = value, o['k'] = value, …)`` clause.

    The result is empty if there is none.
    """
    if not cursor.take("partition"):
        return ()
    cursor.expect("(")
    values: list[tuple[str, Node]] = []
    while not values or cursor.take(","):
        name, *path = parse_column_path(cursor)
        cursor.expect("=")
        values.append((subcolumn_path(name, *path) if path else name, parse_value(cursor)))
    cursor.expect(")")
    return tuple(values)


def parse_tables(cursor: Cursor) -> tuple[statement_tree.TableReference, ...]:
    """Parse a list of table references, ``table [PARTITION (…)], …``."""
    tables: list[statement_tree.TableReference] = []
    while not tables or cursor.take(","):
        tables.append(statement_tree.TableReference(parse_qualified_name(cursor), parse_partition(cursor)))
    return tuple(tables)


def parse_settings(cursor: Cursor) -> tuple[tuple[str, Node], ...]:
    """Parse a list of settings, ``(a.b = v, "c.d" = [v, w], …)``. The caller has consumed WITH."""
    cursor.expect("(")
    settings: list[tuple[str, Node]] = []
    while not cursor.take(")"):
        if settings:
            cursor.expect(",")
        name = parse_setting_name(cursor)
        cursor.expect("=")
        settings.append((name, parse_setting_value(cursor)))
    return tuple(settings)


def parse_setting_name(cursor: Cursor) -> str:
    """Parse a dotted setting name and return it as one string."""
    parts = [cursor.string() if cursor.key == STRING else cursor.any_word()]
    while cursor.take("."):
        parts.append(cursor.any_word())
    return ".".join(parts)


def parse_setting_value(cursor: Cursor) -> Node:
    """Parse a setting's value: an expression, or a bare word such as ``on`` or ``read``, which becomes a string."""
    if cursor.key not in ("null", "true", "false", "default", "case", "cast") and _is_bare_word(cursor):
        return tree.StringLiteral(cursor.advance())
    return parse_value(cursor)


def _is_bare_word(cursor: Cursor) -> bool:
    """Return True if the current token is a word followed by a comma, ``)`` or the end of the statement."""
    key = cursor.key
    is_word = key == QUOTED or key[:1].isalpha() or key[:1] == "_"
    return is_word and cursor.peek() in (",", ")", "", ";")


def parse_like(cursor: Cursor) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Parse ``(LIKE table INCLUDING … EXCLUDING …)``, and return the table name and the properties that end up
    included.
    """
    cursor.expect("(")
    cursor.expect("like")
    name = parse_qualified_name(cursor)
    included: set[str] = set()
    while cursor.key in ("including", "excluding"):
        is_included = cursor.advance() == "including"
        word = cursor.any_word()
        if word not in (*_LIKE_PARTS, "all"):
            raise cursor.error(f"expecting {{'ALL', {', '.join(repr(part.upper()) for part in _LIKE_PARTS)}}}")
        parts = _LIKE_PARTS if word == "all" else (word,)
        included = included.union(parts) if is_included else included.difference(parts)
    cursor.expect(")")
    return name, tuple(sorted(included))


def parse_table_elements(cursor: Cursor) -> dict[str, Any]:
    """Parse the ``(element, …)`` list of CREATE TABLE into keyword arguments for CreateTableNode."""
    columns: list[ColumnDef] = []
    checks: list[tuple[str | None, Node, str]] = []
    indexes: list[statement_tree.IndexDef] = []
    fields: dict[str, Any] = {}
    cursor.expect("(")
    while True:
        name = cursor.name() if cursor.take("constraint") else None
        if cursor.key == "primary" and cursor.peek() == "key" and cursor.peek(2) == "(":
            cursor.take_words("primary", "key")
            cursor.expect("(")
            if "primary_key" in fields:
                raise cursor.error()
            fields["primary_key"] = parse_list(cursor)
            fields["primary_key_name"] = name
            cursor.expect(")")
        elif cursor.key == "check" and cursor.peek() == "(":
            cursor.advance()
            cursor.advance()
            checks.append((name, *parse_with_text(cursor)))
            cursor.expect(")")
            cursor.take_words("no", "inherit")
            cursor.take_words("not", "valid")  # A new table has no rows, so the constraint is valid all the same.
        elif is_at_unique(cursor):
            cursor.advance()
            fields["uniques"] = (*fields.get("uniques", ()), parse_unique(cursor, name, has_columns=True))
        elif cursor.key == "foreign" and cursor.peek() == "key":
            fields["foreign_keys"] = (*fields.get("foreign_keys", ()), parse_foreign_key(cursor, name))
        elif name is not None:
            raise cursor.error()
        elif cursor.key == "index" and cursor.peek(2) == "using":
            indexes.append(_parse_index(cursor))
        else:
            columns.append(parse_column(cursor))
        if not cursor.take(","):
            cursor.expect(")")
            return {**fields, "columns": tuple(columns), "checks": tuple(checks), "indexes": tuple(indexes)}


def _parse_index(cursor: Cursor) -> statement_tree.IndexDef:
    """Parse a table element of the form ``INDEX name USING method (columns) [WITH (…)]``."""
    cursor.advance()
    name = cursor.name()
    cursor.expect("using")
    method = cursor.any_word()
    cursor.expect("(")
    columns = parse_list(cursor)
    cursor.expect(")")
    options = parse_settings(cursor) if cursor.take("with") else ()
    return statement_tree.IndexDef(name=name, method=method, columns=columns, options=options)

"""Parses COPY, both for files and for rows that are streamed to or from the client."""

from __future__ import annotations

from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.grammar.expressions import parse_expression, parse_list, starts_query
from cratepy.sql.parse.grammar.queries import parse_qualified_name, parse_query
from cratepy.sql.parse.grammar.table_elements import parse_partition, parse_settings
from cratepy.sql.parse.statement_tree import CopyOption, Statement
from cratepy.sql.parse.tokens import NUMBER, STRING, Cursor
from cratepy.sql.parse.tree import Node, Query


def parse_copy(cursor: Cursor) -> Statement:
    """Parse any form of COPY. The cursor is at the word COPY."""
    cursor.advance()
    is_binary = (
        cursor.key == "binary"
        and cursor.peek() not in ("from", "to", "(", ".", "where", "partition")
        and cursor.take("binary")
    )
    if cursor.key == "(" and starts_query(cursor):
        cursor.advance()
        start = cursor.start
        query = parse_query(cursor)
        text = cursor.snippet(start, cursor.index)
        cursor.expect(")")
        if not _goes_to_client(cursor):
            return _parse_copy_to(cursor, query=query)
        cursor.expect("to")
        cursor.expect("stdout")
        return statement_tree.CopyStreamNode(query=text, options=_parse_stream_options(cursor))
    name = parse_qualified_name(cursor)
    partition = parse_partition(cursor)
    written: tuple[Node, ...] = ()
    columns_start = cursor.index
    if cursor.take("("):
        written = parse_list(cursor)
        cursor.expect(")")
    if cursor.key in ("to", "where"):
        if _goes_to_client(cursor):
            return _parse_copy_to_client(cursor, name, partition, columns_start, is_binary=is_binary)
        where = parse_expression(cursor) if cursor.take("where") else None
        return _parse_copy_to(cursor, name=name, partition=partition, columns=written, where=where)
    columns = None
    if written:
        cursor.rewind(columns_start + 1)
        columns = _parse_column_names(cursor)
    cursor.expect("from")
    if cursor.take("stdin"):
        return statement_tree.CopyStreamNode(
            name=name,
            partition=partition,
            columns=columns,
            is_from_client=True,
            options=_parse_stream_options(cursor, is_binary=is_binary),
        )
    source = parse_expression(cursor)
    options = parse_settings(cursor) if cursor.take("with") else ()
    returns_summary = cursor.take_words("return", "summary")
    return statement_tree.CopyFromNode(
        name=name,
        columns=columns,
        source=source,
        partition=partition,
        options=options,
        returns_summary=returns_summary,
    )


def _parse_column_names(cursor: Cursor) -> tuple[str, ...]:
    """Parse a list of column names and its closing parenthesis."""
    names = cursor.parse_list(Cursor.name)
    cursor.expect(")")
    return names


def _parse_copy_to(
    cursor: Cursor,
    *,
    name: tuple[str, ...] = (),
    partition: statement_tree.PartitionClause = (),
    columns: tuple[Node, ...] = (),
    where: Node | None = None,
    query: Query | None = None,
) -> Statement:
    """Parse ``TO DIRECTORY …`` of a COPY whose table or query has already been parsed.

    For any other target, skip the rest of the statement and return an UnsupportedCopyNode.
    """
    cursor.expect("to")
    if not cursor.take("directory"):
        cursor.skip_rest()
        return statement_tree.UnsupportedCopyNode("Using COPY TO without specifying a DIRECTORY is not supported")
    directory = parse_expression(cursor)
    options = parse_settings(cursor) if cursor.take("with") else ()
    return statement_tree.CopyToNode(
        name=name, columns=columns, where=where, query=query, directory=directory, partition=partition, options=options
    )


# --- to and from the client ------------------------------------------------------------------------------------------


def _goes_to_client(cursor: Cursor) -> bool:
    """Return True if the cursor is at ``TO STDOUT``."""
    return cursor.key == "to" and cursor.peek() == "stdout"


def _parse_copy_to_client(
    cursor: Cursor,
    name: tuple[str, ...],
    partition: statement_tree.PartitionClause,
    columns_start: int,
    *,
    is_binary: bool,
) -> Statement:
    """Parse ``[(columns)] TO STDOUT [options]`` of a table, rereading the columns from ``columns_start``."""
    cursor.rewind(columns_start)
    columns = _parse_column_names(cursor) if cursor.take("(") else None
    cursor.expect("to")
    cursor.expect("stdout")
    return statement_tree.CopyStreamNode(
        name=name, partition=partition, columns=columns, options=_parse_stream_options(cursor, is_binary=is_binary)
    )


def _parse_stream_options(cursor: Cursor, *, is_binary: bool = False) -> tuple[tuple[str, CopyOption], ...]:
    """Parse the options of a streaming COPY: ``(FORMAT csv, HEADER, …)``, or ``CSV HEADER …`` as in PostgreSQL before
    9.0.
    """
    options: list[tuple[str, CopyOption]] = [("format", "binary")] if is_binary else []
    cursor.take("with")
    if cursor.take("("):
        while True:
            name = cursor.any_word()
            cursor.take("=")
            options.append((name, _parse_stream_value(cursor)))
            if not cursor.take(","):
                break
        cursor.expect(")")
        return tuple(options)
    while cursor.key != "":
        options.append(_parse_legacy_option(cursor))
    return tuple(options)


def _parse_stream_value(cursor: Cursor) -> CopyOption:
    """Parse the value of a streaming COPY option. An option without a value is True."""
    if cursor.key in (",", ")"):
        return True
    if cursor.take("*"):
        return ("*",)
    if cursor.take("("):
        return _parse_column_names(cursor)
    if cursor.key in (STRING, NUMBER):
        return cursor.advance()
    word = cursor.any_word()
    return {"true": True, "on": True, "false": False, "off": False}.get(word, word)


def _parse_legacy_option(cursor: Cursor) -> tuple[str, CopyOption]:
    """Parse one COPY option in the syntax of PostgreSQL before 9.0, and return its modern name and value."""
    word = cursor.any_word()
    match word:
        case "csv" | "binary":
            return "format", word
        case "header":
            return word, True
        case "delimiter" | "delimiters" | "null" | "quote" | "escape" | "encoding":
            cursor.take("as")
            return "delimiter" if word == "delimiters" else word, cursor.string()
        case "force":
            kind = "force_quote" if cursor.take("quote") else "force_not_null" if cursor.take("not") else "force_null"
            if kind != "force_quote":
                cursor.expect("null")
            if cursor.take("*"):
                return kind, ("*",)
            return kind, cursor.parse_list(Cursor.name)
        case _:
            raise cursor.error("expecting an option of COPY")

"""Parses SQL text into statements. This is the entry point of the parser.

::

    text ─ tokenizer ─ one cursor per statement ─ grammar ─► ParsedStatement(text, tree)

A long ``INSERT … VALUES`` of literals is read without building a tree for its rows (``parse.literal_rows``). Syntax
errors have CrateDB's error class and ``line L:C:`` prefix. The rest of the message is ours, because CrateDB's lists the
tokens of its parser generator.
"""

from __future__ import annotations

from cratepy.errors import ParsingError
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, run_path
from cratepy.nested_comments import blank_nested_comments
from cratepy.sql.parse.grammar.statements import parse_statement
from cratepy.sql.parse.literal_rows import scan_insert
from cratepy.sql.parse.other_systems import explain_syntax_error
from cratepy.sql.parse.statement_tree import ParsedStatement
from cratepy.sql.parse.tokens import Cursor, tokenize_statements
from cratepy.work_budget import count_text


def parse(text: str, paths: PlanningScope | None = None) -> list[ParsedStatement]:
    """Parse all statements in the text. Text with only whitespace and comments gives an empty list.

    Raises ParsingError, StatementTooLong or StatementTooComplex. Parsing costs about 5 µs per token.
    """
    count_text(len(text))
    scanned = run_path(AccessPath.LITERAL_ROWS, paths or PlanningScope(), scan_insert, text)
    if scanned is not None:
        return [ParsedStatement(text, scanned)]
    try:
        return [_parse_one_statement(cursor) for cursor in tokenize_statements(text)]
    except ParsingError:
        # Comments nest only in text that is invalid otherwise, so no statement of CrateDB changes its meaning.
        blanked = blank_nested_comments(text)
        if blanked == text:
            raise
    return [_parse_one_statement(cursor) for cursor in tokenize_statements(blanked)]


def is_valid_without_nested_comments(text: str) -> bool:
    """Return True if :func:`parse` ends each comment of the text at its first ``*/``."""
    count_text(len(text))
    try:
        for cursor in tokenize_statements(text):
            parse_statement(cursor)
    except ParsingError:
        return False
    return True


def parse_to_cursor(text: str) -> Cursor:
    """Parse one stored statement, and return its cursor, on which the grammar has noted where it found names."""
    (cursor,) = tokenize_statements(text)
    parse_statement(cursor)
    return cursor


def _parse_one_statement(cursor: Cursor) -> ParsedStatement:
    """Parse the statement at the cursor, and return it with its source text and number of parameters."""
    start = cursor.start
    try:
        tree = parse_statement(cursor)
    except ParsingError as error:
        raise explain_syntax_error(cursor) or error from None
    return ParsedStatement(cursor.snippet(start, cursor.index), tree, cursor.parameters, tuple(cursor.unenforced))

"""Parses SQL text into statements. This is the entry point of the parser.

::

    text ─ tokenizer ─ one cursor per statement ─ grammar ─► ParsedStatement(text, tree)

A long ``INSERT … VALUES`` of literals is read without building a tree for its rows (``parse.literal_rows``), and so
is any that exceeds the default limit of a statement's length (``parse.long_values``). Syntax errors have CrateDB's
error class and ``line L:C:`` prefix. The rest of the message is ours, because CrateDB's lists the tokens of its parser
generator.
"""

from __future__ import annotations

from cratepy import limits
from cratepy.errors import ParsingError, StatementTooLong, UnsupportedFeature
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, run_path
from cratepy.resources.work_budget import count_text
from cratepy.sql.parse.grammar.statements import parse_statement
from cratepy.sql.parse.literal_rows import scan_insert
from cratepy.sql.parse.long_values import scan_long_insert
from cratepy.sql.parse.other_systems import explain_syntax_error
from cratepy.sql.parse.statement_tree import ParsedStatement
from cratepy.sql.parse.tokens import Cursor, tokenize_statements
from cratepy.sql.parse.unsupported_syntax import name_unsupported_syntax
from cratepy.support.nested_comments import blank_nested_comments


def parse(text: str, paths: PlanningScope | None = None, *, chars_max: int | None = None) -> list[ParsedStatement]:
    """Parse all statements in the text. Text with only whitespace and comments gives an empty list.

    Only an INSERT … VALUES may be longer than ``chars_max``. Raises ParsingError, StatementTooLong or
    StatementTooComplex. Parsing costs about 5 µs per token.
    """
    if len(text) > limits.STATEMENT_CHARS_MAX and (long_insert := scan_long_insert(text)) is not None:
        return [long_insert]
    if chars_max is not None and len(text) > chars_max:
        raise statement_too_long(len(text), chars_max)
    count_text(len(text))
    scanned = run_path(AccessPath.LITERAL_ROWS, paths or PlanningScope(), scan_insert, text)
    if scanned is not None:
        return [ParsedStatement(text, scanned)]
    try:
        return [_parse_one_statement(cursor) for cursor in tokenize_statements(text)]
    except ParsingError, UnsupportedFeature:
        # Comments nest only in text that is invalid otherwise, so no statement of CrateDB changes its meaning.
        blanked = blank_nested_comments(text)
        if blanked == text:
            raise
    return [_parse_one_statement(cursor) for cursor in tokenize_statements(blanked)]


def statement_too_long(chars: int, chars_max: int) -> StatementTooLong:
    """Return the error for a statement of ``chars`` characters, for the caller to raise."""
    return StatementTooLong(
        f"Statement exceeds `statement_max_length` ({chars_max} allowed, {chars} provided). "
        "Try replacing inline values with parameter placeholders (`?`). With the default, an INSERT may "
        f"have {limits.INSERT_CHARS_MAX} characters if its VALUES are rows of equal width without subqueries"
    )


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
        raise explain_syntax_error(cursor) or name_unsupported_syntax(cursor) or error from None
    text = cursor.snippet(start, cursor.index)
    places = sorted(cursor.parameter_places.items()) if cursor.needs_constants else []
    return ParsedStatement(
        text,
        tree,
        cursor.parameters,
        tuple(cursor.unenforced),
        tuple(cursor.new_syntax),
        tuple(cursor.collations),
        tuple((first - start, end - start, index) for first, (end, index) in places),
    )

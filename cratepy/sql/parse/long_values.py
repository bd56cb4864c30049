"""Parses an ``INSERT … VALUES`` that is too long for a syntax tree, such as a seed of dbt or a table of a dump.

The grammar reads what precedes and follows the rows. Regular expressions check the rows and cut them into chunks, so
that no call keeps the GIL for long. The analyzer then takes the texts of the values chunk by chunk, and parses only
those that are more than a literal (``analyze.dml.long_inserts``). A value may be any expression without a subquery.
"""

from __future__ import annotations

import functools
import re
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import ParsingError
from cratepy.resources.work_budget import allow_for_values, count_text
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.dml import parse_insert, parse_insert_tail
from cratepy.sql.parse.grammar.expressions import parse_expression
from cratepy.sql.parse.literal_rows import CHECKED_LITERAL, LITERAL
from cratepy.sql.parse.statement_tree import LongValues, ParsedStatement
from cratepy.sql.parse.tokens import Cursor, syntax_error, tokenize_statements

#: The patterns for long lists of VALUES that stay compiled.
LONG_VALUES_PATTERNS_CACHED_MAX: Final = 64

_FLAGS: Final = re.ASCII | re.DOTALL | re.IGNORECASE
#: A comment that contains another one is left to the grammar.
_COMMENT: Final = r"--[^\r\n]*+|/\*(?>[^*/]++|\*(?!/)|/(?!\*))*+\*/"
_SPACE: Final = rf"\s*+(?>(?>{_COMMENT})\s*+)*+"
_QUOTED_NAME: Final = r'"[^"]*+"'
ESCAPED_STRING: Final = r"[eE]'(?>[^'\\]++|\\.|'')*+'"
#: The tags of a dollar-quoted string are not compared here. If they differ, the parser refuses the value.
_STRING: Final = rf"'[^']*+'|{ESCAPED_STRING}|\$\$.*?\$\$|\$[a-z_]\w*+\$.*?\$[a-z_]\w*+\$"
_PIECE: Final = (
    rf"{_STRING}|(?!(?:select|values|table)\b)\w[\w$]*+|[^\w'\"$()\[\]{{}},;/-]++|{_QUOTED_NAME}|{_COMMENT}"
    r"|-|/(?!\*)|\$\d++"
)
#: The levels of brackets within one value.
_DEPTH_MAX: Final = 16
_VALUE: Final = "(?>{})++".format(
    functools.reduce(lambda inner, _: rf"{_PIECE}|[(\[{{](?>,|{inner})*+[)\]}}]", range(_DEPTH_MAX), _PIECE)
)
_HEAD: Final = rf"{_SPACE}(insert\b(?>{_QUOTED_NAME}|{_COMMENT}|(?!(?:values|select)\b)\w++|[^\w\";])*+values)\b"


@functools.lru_cache(LONG_VALUES_PATTERNS_CACHED_MAX)
def _compile(pattern: str) -> re.Pattern[str]:
    return re.compile(pattern, _FLAGS)


def scan_long_insert(text: str) -> ParsedStatement | None:
    """Parse a text that is one INSERT … VALUES. Return None for any other, and if a row has a subquery or an error."""
    head = _compile(_HEAD).match(text, 0, limits.STATEMENT_CHARS_MAX)
    if head is None:
        return None
    first_row = _compile(rf"{_SPACE}(?=\()").match(text, head.end())
    if first_row is None:
        return None
    # The grammar reads "INSERT INTO t (a, b) VALUES", with a made-up row in place of the real ones.
    count_text(head.end())
    (cursor,) = tokenize_statements(f"{head[0]} (NULL)")
    node = parse_insert(cursor)
    if cursor.key or cursor.parameters:
        return None
    position = first_row.end()
    width = _count_values(text, position)
    if width is None:
        return None
    chunks: list[tuple[int, int, bool]] = []
    with_parameters: dict[int, tree.Node] = {}
    chunk_rows = max(limits.INSERT_CHUNK_VALUES // width, 1)
    count = 0
    more = _compile(rf"{_SPACE},{_SPACE}(?=\()")
    while True:
        # A chunk is simple if it has only literals, as in "(1, 'a'), (2, 'b')". One "(3, now())" makes it another.
        literals = _compile_rows(LITERAL, r"\s*+", width, chunk_rows).match(text, position)
        is_simple = literals is not None and _ends_chunk(literals, more)
        found = literals if is_simple else _compile_rows(_VALUE, _SPACE, width, chunk_rows).match(text, position)
        if found is None:
            return None
        chunks.append((position, found.end(), is_simple))
        allow_for_values(len(found[0]))
        if not is_simple and not _parse_with_parameters(cursor, text, chunks[-1], count, with_parameters):
            return None
        count += chunk_rows * width
        separator = more.match(text, found.end())
        if separator is None:
            break
        position = separator.end()
    values = LongValues(source=text, width=width, chunks=tuple(chunks), with_parameters=with_parameters)
    if len(text) - found.end() > limits.STATEMENT_CHARS_MAX:
        return None
    # The grammar also reads what follows the rows, such as "ON CONFLICT DO NOTHING RETURNING a".
    tails = tokenize_statements(f"VALUES {text[found.end() :]}")
    tail = _continue_numbering(tails[0], cursor)
    tail.advance()
    try:
        conflict, returning = parse_insert_tail(tail)
    except ParsingError:
        return None
    if tail.key or len(tails) > 1 or tail.selects_into:
        return None
    node = replace(node, query=None, long_values=values, conflict=conflict, returning=returning)
    return ParsedStatement(text[head.start(1) :], node, tail.parameters)


def _compile_rows(value: str, space: str, width: int, rows: int) -> re.Pattern[str]:
    """Return the pattern of up to ``rows`` rows. Its group matches only if there are that many."""
    row = rf"\((?>\s*+{value}\s*+(?>,(?!\s*+\))|(?=\)))){{{width}}}\)"
    return _compile(rf"{row}(?:((?>{space},{space}{row}){{{rows - 1}}})|(?>{space},{space}{row})*+)")


def _ends_chunk(rows: re.Match[str], more: re.Pattern[str]) -> bool:
    """Return True if the matched rows are a full chunk, or the last ones."""
    return rows[1] is not None or more.match(rows.string, rows.end()) is None


def _count_values(text: str, start: int) -> int | None:
    """Return the number of values in the row at ``start``, or None if it is malformed or wider than a chunk."""
    for count in range(1, limits.INSERT_CHUNK_VALUES + 1):
        if (found := _compile(rf"{_VALUE}[,)]").match(text, start + 1)) is None:
            return None
        start = found.end() - 1
        if text[start] == ")":
            return count
    return None


def _parse_with_parameters(
    numbering: Cursor, text: str, chunk: tuple[int, int, bool], first: int, parsed: dict[int, tree.Node]
) -> bool:
    """Parse the values of a chunk that have parameters, which are numbered in order, into ``parsed``.

    ``first`` is the number of the chunk's first value. Return False if a value is an expression that is too long.
    """
    start, end, _ = chunk
    if end - start <= limits.STATEMENT_CHARS_MAX and max(text.find(mark, start, end) for mark in "?$") < 0:
        return True
    for number, value in enumerate(list_values(text, chunk), first):
        if len(value) > limits.STATEMENT_CHARS_MAX or "?" in value or "$" in value:
            code = _compile(rf"{_STRING}|{_COMMENT}").sub("", value)
            if len(code) > limits.STATEMENT_CHARS_MAX:
                return False
            if "?" in code or "$" in code:
                parsed[number] = parse_value_text(value, text, start, numbering)
    return True


def list_values(text: str, chunk: tuple[int, int, bool]) -> list[str]:
    """Return the texts of all values of a chunk, row by row."""
    start, end, is_simple = chunk
    if is_simple:
        return _compile(CHECKED_LITERAL).findall(text, start, end)
    pattern = _compile(rf"({_VALUE})(?:,|\){_SPACE},{_SPACE}\(|\))")
    return list(map(str.strip, pattern.findall(text, start + 1, end)))


def parse_all_values(values: LongValues) -> tree.Query:
    """Return the syntax tree of the whole list. Raises StatementTooComplex if it exceeds the budget of a statement."""
    count_text(len(values.source))
    nodes: list[tree.Node] = []
    for chunk in values.chunks:
        for text in list_values(values.source, chunk):
            nodes.append(values.with_parameters.get(len(nodes)) or parse_value_text(text, values.source, chunk[0]))
    rows = (tuple(nodes[first : first + values.width]) for first in range(0, len(nodes), values.width))
    return tree.Query(tree.ValuesNode(tuple(rows)))


def parse_value_text(value: str, source: str, start: int, numbering: Cursor | None = None) -> tree.Node:
    """Parse one value of the chunk at the offset ``start`` of ``source``, to which a ParsingError then refers.

    Its parameters are numbered after those that ``numbering`` has counted, and are added to them.
    """
    try:
        cursors = tokenize_statements(value)
        if len(cursors) != 1:
            raise syntax_error(value, 0, "no viable alternative at input ','")
        cursor = cursors[0] if numbering is None else _continue_numbering(cursors[0], numbering)
        node = parse_expression(cursor)
        if cursor.key:
            raise cursor.error("expecting ')'")
    except ParsingError as error:
        position = source.find(value, start) + (error.position or 1) - 1
        raise syntax_error(source, position, error.message.partition(": ")[2]) from None
    if numbering is not None:
        _continue_numbering(numbering, cursor)
    return node


def _continue_numbering(cursor: Cursor, earlier: Cursor) -> Cursor:
    """Return the cursor, which has taken over the counts of parameters from the one for the earlier text."""
    cursor.parameters, cursor.positional = earlier.parameters, earlier.positional
    return cursor

"""Parses a long ``INSERT … VALUES`` of simple literals directly into columns of values, without a syntax tree for the
rows.

The grammar allocates a node per literal. This fast path matches each row with one compiled regular expression and
converts whole columns. On anything unusual (an expression, a parameter, a comment, another kind of string, rows of
different widths) it gives up and leaves the statement to the grammar, which reports any syntax error.
"""

from __future__ import annotations

import functools
import math
import re
import sys
from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.errors import ParsingError
from cratepy.model.catalog.keywords import RESERVED
from cratepy.sql.parse import statement_tree, tree

#: The widths of rows in VALUES whose patterns stay compiled.
ROW_PATTERNS_CACHED_MAX: Final = 256
#: Shorter statements gain nothing.
_CHARS_MIN: Final = 400
_HEAD: Final = re.compile(
    r'\s*insert\s+into\s+((?:[a-z_]\w*|"(?:[^"]|"")+")(?:\s*\.\s*(?:[a-z_]\w*|"(?:[^"]|"")+"))?)\s*'
    r'(?:\(\s*((?:[a-z_]\w*|"(?:[^"]|"")+")(?:\s*,\s*(?:[a-z_]\w*|"(?:[^"]|"")+"))*)\s*\)\s*)?values\s*(?=\()',
    re.IGNORECASE | re.ASCII,
)
_NAME: Final = re.compile(r'[a-z_]\w*|"(?:[^"]|"")+"', re.IGNORECASE | re.ASCII)
#: Matches a literal. The quantifiers are possessive, so that checking a long text never backtracks.
LITERAL: Final = (
    r"(?:'[^']*+(?>''[^']*+)*+'|-?\d++(?:\.\d*+)?(?:[eE][+-]?\d++)?|-?\.\d++(?:[eE][+-]?\d++)?"
    r"|[nN][uU][lL]{2}|[tT][rR][uU][eE]|[fF][aA][lL][sS][eE])"
)
#: A simpler pattern for a literal, for text that has already been validated.
CHECKED_LITERAL: Final = r"('[^']*+(?>''[^']*+)*+'|[-+.\deE]++|[a-zA-Z]++)"
_WORDS: Final[dict[str, bool | None]] = {"null": None, "true": True, "false": False}
#: The maximum number of literals in a row. Wider rows are left to the grammar.
_WIDTH_MAX: Final = 90


def scan_insert(text: str) -> statement_tree.InsertNode | None:
    """Parse a long INSERT whose rows are all simple literals. Return None if the text is short or is anything else."""
    if len(text) < _CHARS_MIN:
        return None
    head = _HEAD.match(text)
    if head is None:
        return None
    name = _parse_identifiers(head[1])
    targets = _parse_identifiers(head[2]) if head[2] else ()
    if name is None or targets is None:
        return None
    rows = _parse_rows(text, head.end())
    if rows is None:
        return None
    return statement_tree.InsertNode(name=name, columns=tuple(tree.Name((target,)) for target in targets), rows=rows)


def find_first_row(text: str) -> int:
    """Return the offset of the first row in a text that :func:`scan_insert` has accepted."""
    head = _HEAD.match(text)
    assert head is not None
    return head.end()


def _parse_identifiers(text: str) -> tuple[str, ...] | None:
    """Split text into identifiers, removing the quotes of quoted ones and folding the others to lower case.

    Return None if an unquoted one is a reserved word.
    """
    names: list[str] = []
    for word in _NAME.findall(text):
        if word[0] == '"':
            names.append(word[1:-1].replace('""', '"'))
        elif word.lower() in RESERVED:
            return None
        else:
            names.append(word.lower())
    return tuple(names)


@functools.lru_cache(ROW_PATTERNS_CACHED_MAX)
def _compile_row_patterns(width: int) -> tuple[re.Pattern[str], re.Pattern[str]]:
    """Return two patterns for rows of ``width`` literals: one validates all rows, and one captures the literals of a
    row.
    """
    row = rf"\(\s*+{LITERAL}(?:\s*+,\s*+{LITERAL}){{{width - 1}}}\s*+\)"
    groups = r"\s*+,\s*+".join([CHECKED_LITERAL] * width)
    return (
        re.compile(rf"{row}(?>\s*+,\s*+{row})*+\s*+;?\s*+\Z", re.ASCII),
        re.compile(rf"[\s,]*+\(\s*+{groups}\s*+\)", re.ASCII),
    )


_FIRST: Final = re.compile(rf"\s*+({LITERAL})\s*+(,|\))", re.ASCII)


def _count_first_row(text: str, start: int) -> int | None:
    """Count the literals in the first row. Return None if it has anything else or is too wide."""
    offset, width = start + 1, 0
    while width <= _WIDTH_MAX:
        found = _FIRST.match(text, offset)
        if found is None:
            return None
        width += 1
        offset = found.end()
        if found[2] == ")":
            return width
    return None


def _parse_rows(text: str, start: int) -> statement_tree.LiteralRows | None:
    """Parse the rows of a VALUES list, from ``start`` to the end of the text, into columns.

    Return None unless the text consists only of literal rows of equal width. Also return None if the rows are too wide,
    or if a column mixes strings with non-integer numbers.
    """
    width = _count_first_row(text, start)
    if width is None:
        return None
    whole, row = _compile_row_patterns(width)
    if whole.match(text, start) is None:
        return None
    found = row.findall(text, start)
    return convert_literals([tuple(found)] if width == 1 else list(zip(*found, strict=True)))


def convert_literals(columns: Sequence[Sequence[str]]) -> statement_tree.LiteralRows | None:
    """Convert columns of the texts of simple literals. Return None if a column needs the grammar and the analyzer."""
    converted = [_convert_column(column) for column in columns]
    values: list[list[object]] = []
    kinds: list[frozenset[str]] = []
    for converted_column in converted:
        if converted_column is None or ("n" in converted_column[1] and _has_huge_number(converted_column[0])):
            return None
        values.append(converted_column[0])
        kinds.append(converted_column[1])
    return statement_tree.LiteralRows(tuple(values), tuple(kinds))


def _convert_column(texts: Sequence[str]) -> tuple[list[object], frozenset[str]] | None:
    """Convert one column of literals to Python values, and return them with the kinds of literal that occur.

    The kinds are ``s`` (string), ``i`` (integer), ``n`` (other number) and ``b`` (boolean); NULL has none. Returns None
    if the column mixes strings with non-integer numbers, since those are kept as strings too.
    """
    heads = {text[0] for text in texts}
    joined = "".join(texts)
    if heads == {"'"}:
        if "''" in joined and any("''" in text for text in texts):
            return [text[1:-1].replace("''", "'") for text in texts], frozenset("s")
        return [text[1:-1] for text in texts], frozenset("s")
    if heads <= _DIGITS:
        if joined.replace("-", "").isdigit() and len(max(texts, key=len)) <= limits.NUMBER_CHARS_MAX:
            return list(map(int, texts)), frozenset("i")
        numbers: list[object] = [_parse_number(text) for text in texts]
        return numbers, frozenset("i" if isinstance(number, int) else "n" for number in numbers)
    values: list[object] = []
    kinds: set[str] = set()
    for text in texts:
        head = text[0]
        if head == "'":
            values.append(text[1:-1].replace("''", "'"))
            kinds.add("s")
        elif head in _DIGITS:
            number = _parse_number(text)
            values.append(number)
            kinds.add("i" if isinstance(number, int) else "n")
        else:
            word = _WORDS[text.lower()]
            values.append(word)
            if word is not None:
                kinds.add("b")
    return None if {"n", "s"} <= kinds else (values, frozenset(kinds))


_DIGITS: Final = frozenset("0123456789-.")


def _parse_number(text: str) -> int | str:
    """Parse an integer literal. A number with a point or an exponent stays a string until its type is known."""
    if len(text) > limits.NUMBER_CHARS_MAX:
        raise ParsingError(f"a number has more than {limits.NUMBER_CHARS_MAX} characters")
    return text if "." in text or "e" in text or "E" in text else int(text)


def _has_huge_number(values: list[object]) -> bool:
    """Return True if one of the numbers that are still strings is beyond the range of a double."""
    texts = [value for value in values if type(value) is str]
    is_short = "e" not in "".join(texts).lower() and max(map(len, texts)) <= sys.float_info.max_10_exp
    return not is_short and any(map(math.isinf, map(float, texts)))

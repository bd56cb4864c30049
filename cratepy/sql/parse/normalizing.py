"""Takes the values and comments out of a statement, for ``pg_stat_statements``.

::

    select * from t where a IN (1, 2, 3) and b = 'x' -- page 7
    select * from t where a IN ($1 /*, ... */) and b = $2

The result is built from the parser's own tokens, so no spelling of a string or comment can slip through. The options of
a command may be bare words, as in ``WITH (password = hunter2)``, so a command is cut off where its options begin.

The shapes of plan templates would not do, because they keep the literals on which a plan depends. A hash of the plan
would change with the index whose effect the user wants to see.

There are three stages. ``_without_rows`` shortens a long INSERT, ``_read_pieces`` turns tokens into *pieces* and hides
the values, and ``_fold_lists`` shortens lists. A token's *key* is its kind, such as STRING, or else the word or symbol
itself in lower case. The keys of the pieces make the id, and their texts make what is shown.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import xxhash

from cratepy.model.catalog.keywords import RESERVED
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.masking import mask_secrets
from cratepy.sql.parse.literal_rows import find_first_row
from cratepy.sql.parse.statement_tree import InsertNode, LiteralRows, LongValues, ParsedStatement
from cratepy.sql.parse.tokens import BITS, END, NUMBER, PARAMETER, QUOTED, STRING, Cursor, tokenize_statements

#: The bytes of a statement's text that ``pg_stat_statements`` keeps. Its id is made from the whole text.
NORMALIZED_BYTES_MAX: Final = 8_192

_VALUE: Final = "?"
_MORE_ITEMS: Final = "/*, ... */"
#: The first tokens of the statements that are kept whole. Any other is a command.
_DATA_STATEMENTS: Final = frozenset(
    {"select", "with", "values", "table", "(", "insert", "update", "delete", "merge", "explain", "declare"}
)
#: The tokens after which a command is cut off.
_BEFORE_OPTIONS: Final = frozenset({"with", "set", "options", "password", "connection", "="})
#: After an operand, "-" subtracts. After an operator word, it is the sign of a number.
_OPERAND_ENDS: Final = frozenset({_VALUE, ")", "]", "}", "end", "current_date", "current_time", "current_timestamp"})
_OPERATOR_WORDS: Final = RESERVED | {"like", "ilike", "between", "limit", "offset"}
#: A *position* is a column's number, as in ``ORDER BY 1 DESC, 2``. It is kept, but a longer number counts as a value.
_AFTER_POSITION: Final = frozenset({",", "asc", "desc"})
_POSITION_DIGITS_MAX: Final = 2


class _Piece(NamedTuple):
    """A token as it is compared and as it is shown."""

    key: str
    text: str
    follows_space: bool


@dataclass(slots=True)
class _Brackets:
    """A pair of brackets that is still open, or the whole statement."""

    #: The index of the piece at which the current item begins, or None if the brackets hold no list of values.
    item_start: int | None = None
    #: True for the rows of VALUES, which have no brackets around them.
    has_rows: bool = False
    #: The keys of each distinct item so far. ``IN (1, 2, f(3))`` has ``("?",)`` and ``("f", "(", "?", ")")``.
    items: set[tuple[str, ...]] = field(default_factory=set)

    def end_item(self, pieces: list[_Piece]) -> None:
        """Replace the item at the end of the pieces by a mark, if the list has had one like it."""
        if self.item_start is None:
            return
        item = tuple([piece.key for piece in pieces[self.item_start :] if piece.key])
        if item in self.items:
            # The comma before the item goes too. The mark has no key, so it is added once and is not part of the id.
            del pieces[self.item_start - 1 :]
            if pieces[-1].key:
                pieces.append(_Piece("", _MORE_ITEMS, follows_space=True))
        self.items.add(item)
        # The next item begins after the comma that the caller is about to add.
        self.item_start = len(pieces) + 1


def normalize_statement(
    parsed: ParsedStatement, schemas: Sequence[str], is_subcolumn: Callable[[Sequence[str]], bool]
) -> tuple[int, str]:
    """Return the id and the text of a statement's shape. ``schemas`` is the search path, which is part of the id.

    The subscript in ``address['city']`` is kept if it names a sub-column. Any other subscript may be a value.
    """
    cursor = tokenize_statements(_without_rows(parsed))[0]
    pieces = _fold_lists(_read_pieces(cursor, is_subcolumn))
    compared = mask_secrets(" ".join([piece.key for piece in pieces if piece.key]))
    digest = xxhash.xxh3_64_digest("\0".join((compared, *schemas)).encode(errors="replace"))
    numbers = itertools.count(1)
    # A value has no text, and is shown as the next placeholder.
    shown = [" " * piece.follows_space + (piece.text or f"${next(numbers)}") for piece in pieces]
    text = mask_secrets("".join(shown).lstrip()).encode(errors="replace")
    return int.from_bytes(digest, signed=True), text[:NORMALIZED_BYTES_MAX].decode(errors="ignore")


def _without_rows(parsed: ParsedStatement) -> str:
    """Return the text with two made-up rows in place of those that were too many for the tokenizer."""
    match parsed.tree:
        # Each chunk of rows begins with its start and end in the source. Keep what is before and after all chunks.
        case InsertNode(long_values=LongValues(source=source, chunks=chunks, width=width)):
            head, tail = source[: chunks[0][0]], source[chunks[-1][1] :]
        case InsertNode(rows=LiteralRows(columns=columns)):
            head, tail, width = parsed.text[: find_first_row(parsed.text)], "", len(columns)
        case _:
            return parsed.text
    row = ", ".join("0" * width)
    return f"{head}({row}), ({row}){tail}"


def _read_pieces(cursor: Cursor, is_subcolumn: Callable[[Sequence[str]], bool]) -> Iterator[_Piece]:
    """Yield the tokens of a statement. A value, with its sign, is one piece without a text."""
    source, is_command = cursor.source, cursor.key not in _DATA_STATEMENTS
    previous, is_in_positions = "", False
    # The latest name with the fields after it, such as ("address", "city").
    path: tuple[str, ...] = ("",)
    while key := cursor.key:
        is_field = key == STRING and previous == "[" and cursor.peek() == "]" and is_subcolumn((*path, cursor.text))
        if key not in ("[", "]"):
            path = (*path, cursor.text) if is_field else (cursor.text,)
        start = cursor.start
        follows_space = source[start - 1 : start].isspace() or source.endswith("*/", 0, start)
        # The numbers of `GROUP BY 1, 2` name columns.
        is_position = is_in_positions and key == NUMBER and len(cursor.text) <= _POSITION_DIGITS_MAX
        # The number has to be a whole item: the 1 of "ORDER BY 1 + x" is a value.
        is_position = is_position and (cursor.peek() in (",", ")", END) or cursor.peek().isalpha())
        begins_positions = key == "by" and previous in ("group", "order")
        is_in_positions = begins_positions or is_position or (is_in_positions and key in _AFTER_POSITION)
        if is_position:
            key = text = cursor.advance()
        elif is_field:
            key = text = quote_literal(cursor.advance())
        elif _take_value(cursor, previous):
            key, text = _VALUE, ""
        elif key == QUOTED:
            key = text = '"{}"'.format(cursor.advance().replace('"', '""'))
        else:
            # Show a word in the case in which it was written.
            written = source[start : start + len(cursor.advance())]
            text = written if written.lower() == key else key
        yield _Piece(key, text, follows_space)
        # The first word never cuts a command off, so that SET keeps the name of its setting.
        if is_command and previous and key in _BEFORE_OPTIONS:
            yield _Piece("", "...", follows_space=True)
            return
        previous = key


def _take_value(cursor: Cursor, previous: str) -> bool:
    """Move past the literal or parameter at the cursor. Return False if there is none."""
    if cursor.key in ("-", "+") and cursor.peek() in (NUMBER, ".") and not _ends_operand(previous):
        cursor.advance()
    # A number such as .5 has two tokens.
    if cursor.key == "." and cursor.peek() == NUMBER:
        cursor.advance()
    key = cursor.key
    if key == NUMBER:
        end = cursor.start + len(cursor.advance())
        if cursor.start == end and cursor.is_name():
            cursor.advance()  # The tokenizer cuts 0xFF in two.
        return True
    if key in ("null", "true", "false"):
        # In IS NULL and NOT NULL, the word is syntax and not a value.
        return previous not in ("is", "not") and cursor.take(key)
    if key == "?":  # After an operand, it is the operator of jsonb.
        return not _ends_operand(previous) and cursor.take(key)
    return key in (STRING, BITS, PARAMETER) and cursor.take(key)


def _ends_operand(key: str) -> bool:
    is_name = key[:1].isalnum() or key.startswith(("_", QUOTED))
    return key in _OPERAND_ENDS or (is_name and key not in _OPERATOR_WORDS)


def _fold_lists(given: Iterable[_Piece]) -> list[_Piece]:
    """Keep one item of each form in the lists of IN and VALUES and in arrays, so that their lengths do not matter."""
    pieces: list[_Piece] = []
    stack = [_Brackets()]
    for piece in given:
        key, inner = piece.key, stack[-1]
        previous = pieces[-1].key if pieces else ""
        # Between the rows of VALUES there are only commas, so any other token ends that list.
        if inner.has_rows and key not in (",", "("):
            inner.end_item(pieces)
            inner = stack[-1] = _Brackets()
        if key in ("(", "[", "{"):
            if previous == "values":
                # The rows are the items of a list at the present level, and this bracket begins the first.
                stack[-1] = _Brackets(len(pieces), has_rows=True)
            is_list = key == "[" or previous == "in"
            stack.append(_Brackets(len(pieces) + 1 if is_list else None))
        elif key in (")", "]", "}") and len(stack) > 1:
            stack.pop().end_item(pieces)
        elif key == ",":
            inner.end_item(pieces)
        elif key == "select":
            # "IN (SELECT a, b …)" has a subquery, and not a list of values.
            inner.item_start = None
        pieces.append(piece)
    stack[-1].end_item(pieces)
    return pieces

"""Reads and writes values of ``tsquery``, which are conditions on the lexemes of a ``tsvector``.

A value is the string that PostgreSQL prints, such as ``'fat' & !( 'cat':* | 'old' <-> 'rat' )``. The empty string is
the query without lexemes, which matches nothing. A chain of one operator is a single node, so only parentheses and
negations make a tree deep.
"""

from __future__ import annotations

import functools
import re
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from cratepy.errors import BadRequest, StatementTooComplex, TextSearchLimit
from cratepy.resources.work_budget import spend_work
from cratepy.resources.working_memory import WorkingMemory
from cratepy.types.parsing import Unparsable
from cratepy.types.text_vectors import (
    PARSED_CHARACTER_NS,
    POSITION_MAX,
    QUOTED_LEXEME,
    WEIGHT_LETTERS,
    check_lexeme,
    quote_lexeme,
    unquote_lexeme,
)

#: The depth of a query's tree, which is walked recursively.
QUERY_DEPTH_MAX: Final = 64
#: PostgreSQL's limit on the lexemes and operators of a query.
QUERY_NODES_MAX: Final = 32_767
#: The longest query, and the longest text of which one is made.
QUERY_CHARS_MAX: Final = 1_048_576
#: The memory of Python's objects for a node while a query is made.
_NODE_BYTES: Final = 150
#: PostgreSQL's limit on the ``N`` of ``<N>``.
DISTANCE_MAX: Final = POSITION_MAX + 1
#: The parsed queries that are kept, because a scan asks for its query once for each row, and their greatest length.
QUERIES_CACHED_MAX: Final = 64
CACHED_QUERY_CHARS_MAX: Final = 16_384

OR: Final = "|"
AND: Final = "&"
PHRASE: Final = "<->"
#: The binary operators, from the one that binds least.
_OPERATORS: Final = (OR, AND, PHRASE)


class Lexeme(msgspec.Struct, frozen=True):
    """A lexeme that a vector has to contain."""

    text: str
    #: The bit ``1 << weight`` for each weight that counts, or 0 if all do.
    weights: int = 0
    is_prefix: bool = False

    def accepts(self, weight: int) -> bool:
        return not self.weights or bool(self.weights >> weight & 1)


class Not(msgspec.Struct, frozen=True):
    operand: Query


class Chain(msgspec.Struct, frozen=True):
    """At least two operands that one operator joins, from the left."""

    operator: str
    operands: tuple[Query, ...]
    #: For a phrase, the distance of each operand but the first from the one before it.
    distances: tuple[int, ...] = ()


Query = Lexeme | Not | Chain


class Piece(NamedTuple):
    """A part of a query whose stop words are removed. In a phrase, the gaps that they leave add to the distances."""

    #: None if nothing is left. Both gaps then are the width of what was removed.
    query: Query | None
    gap_before: int = 0
    gap_after: int = 0


class NodeCount:
    """Counts the nodes of a query while it is made, so that a long text is refused before its tree is built."""

    __slots__ = ("_memory", "_nodes")

    def __init__(self) -> None:
        self._nodes, self._memory = -1, WorkingMemory("a tsquery")  # No operator precedes the first lexeme.

    def add_lexeme(self) -> None:
        """Count a lexeme, and the operator that joins it to the others."""
        self.add_operators(2)

    def add_operators(self, count: int) -> None:
        self._nodes += count
        if self._nodes > QUERY_NODES_MAX:
            raise TextSearchLimit(f"A tsquery may have at most {QUERY_NODES_MAX} lexemes and operators")
        self._memory.add(_NODE_BYTES * count)


#: Matches a lexeme (group 1) and the weights or the star after its colon (group 2), as in ``cat:AB*``. Without quotes,
#: a lexeme has no white space, operator or colon unless a backslash escapes it.
_OPERAND: Final = re.compile(rf"({QUOTED_LEXEME}|(?![':])(?>[^\s!&|()<:\\]++|\\.)++)(?::([a-dA-D*]*+))?", re.DOTALL)
#: Matches ``&``, ``|``, ``<->`` or ``<N>``, whose distance is group 1.
_OPERATOR: Final = re.compile(r"[&|]|<(?:-|([0-9]{1,9}))>")
_SPACE: Final = re.compile(r"\s*")
#: The codes of the binary format.
_LEXEME_ITEM, _OPERATOR_ITEM, _NOT_CODE = 1, 2, 1
_CODES: Final = {AND: 2, OR: 3, PHRASE: 4}


def parse_query(text: str) -> str:
    """Return the canonical string of a query. Raises Unparsable or a CrateError."""
    return format_query(read_query(text))


def read_query(text: str) -> Query | None:
    """Return the tree of a query, or None if it is empty. Raises Unparsable or a CrateError."""
    return _read_cached(text) if len(text) <= CACHED_QUERY_CHARS_MAX else _read_cached.__wrapped__(text)


@functools.lru_cache(QUERIES_CACHED_MAX)
def _read_cached(text: str) -> Query | None:
    return read_query_with(text, _keep_operand)


def _keep_operand(operand: Lexeme) -> Query:
    check_lexeme(operand.text)
    return operand


def read_query_with(text: str, convert: Callable[[Lexeme], Query | None]) -> Query | None:
    """Parse a query, and replace each operand by what ``convert`` gives for it, which is None for a stop word."""
    check_query_length(len(text))
    spend_work(10 * PARSED_CHARACTER_NS * len(text))
    if not text.strip():
        return None
    parser = _Parser(text, convert)
    query = parser.parse_chain(0, depth=0).query
    if parser.peek():
        raise Unparsable(text)
    return query


class _Parser:
    """Parses a query by recursive descent."""

    def __init__(self, text: str, convert: Callable[[Lexeme], Query | None]) -> None:
        self._text, self._convert, self._at = text, convert, 0
        self._count = NodeCount()

    def peek(self) -> str:
        """Skip white space, and return the next character, or "" at the end."""
        space = _SPACE.match(self._text, self._at)
        assert space is not None
        self._at = space.end()
        return self._text[self._at : self._at + 1]

    def parse_chain(self, level: int, *, depth: int) -> Piece:
        """Parse the operands that ``_OPERATORS[level]`` joins."""
        if level == len(_OPERATORS):
            return self._parse_operand(depth)
        pieces, distances = [self.parse_chain(level + 1, depth=depth)], []
        while self.peek() == _OPERATORS[level][0]:
            operator = _OPERATOR.match(self._text, self._at)
            if operator is None:
                raise Unparsable(self._text)
            self._at = operator.end()
            distances.append(check_distance(int(operator[1] or 1)))
            pieces.append(self.parse_chain(level + 1, depth=depth))
        return join_pieces(_OPERATORS[level], pieces, distances)

    def _parse_operand(self, depth: int) -> Piece:
        check_depth(depth)
        first = self.peek()
        if first == "!":
            self._at += 1
            self._count.add_operators(1)
            piece = self._parse_operand(depth + 1)
            return piece if piece.query is None else piece._replace(query=Not(piece.query))
        if first == "(":
            self._at += 1
            piece = self.parse_chain(0, depth=depth + 1)
            if self.peek() != ")":
                raise Unparsable(self._text)
            self._at += 1
            return piece
        if (operand := _OPERAND.match(self._text, self._at)) is None:
            raise Unparsable(self._text)
        self._count.add_lexeme()
        self._at, marks = operand.end(), (operand[2] or "").upper()
        weights = sum(1 << weight for weight, letter in enumerate(WEIGHT_LETTERS) if letter in marks)
        return Piece(self._convert(Lexeme(unquote_lexeme(operand[1]), weights, "*" in marks)))


def check_distance(distance: int) -> int:
    if not 0 <= distance <= DISTANCE_MAX:
        raise BadRequest(f"distance in phrase operator must be an integer value between zero and {DISTANCE_MAX}")
    return distance


def check_query_length(length: int) -> None:
    if length > QUERY_CHARS_MAX:
        raise TextSearchLimit(f"string is too long for tsquery ({length} characters, max {QUERY_CHARS_MAX})")


def check_depth(depth: int) -> None:
    if depth > QUERY_DEPTH_MAX:
        raise StatementTooComplex(f"A tsquery may be nested at most {QUERY_DEPTH_MAX} levels deep")


def join_pieces(operator: str, pieces: Sequence[Piece], distances: Sequence[int]) -> Piece:
    """Join some pieces by an operator, without those that are empty. Only a phrase needs ``distances``."""
    if len(pieces) == 1:
        return pieces[0]
    operands = [piece.query for piece in pieces if piece.query is not None]
    if operator != PHRASE:
        if len(operands) > 1:
            return Piece(join_queries(operator, operands))
        for piece in pieces:
            if piece.query is not None:
                return piece
        return max(pieces, key=lambda piece: (piece.gap_before, piece.gap_after))  # The widest one remains.
    # A removed word adds its distance to the next one, so ``cat <-> the <-> rat`` becomes ``cat <2> rat``.
    gaps, gap = [], 0
    for piece, distance in zip(pieces, (0, *distances), strict=True):
        gap += distance + piece.gap_before
        if piece.query is not None:
            gaps.append(min(gap, DISTANCE_MAX))
            gap = piece.gap_after
    # The first gap lies before the phrase, the others are its distances, and what is left in ``gap`` follows it.
    return Piece(join_queries(PHRASE, operands, gaps[1:]), gaps[0] if gaps else gap, gap)


def join_queries(operator: str, operands: Sequence[Query], distances: Sequence[int] = ()) -> Query | None:
    """Return the chain of some queries, the only one, or None if there is none."""
    if len(operands) < 2:
        return operands[0] if operands else None
    flat: list[Query] = []
    for operand in operands:
        # Only the first operand of a phrase can do without its parentheses.
        if isinstance(operand, Chain) and operand.operator == operator and not (operator == PHRASE and flat):
            flat += operand.operands
            distances = (*operand.distances, *distances)
        else:
            flat.append(operand)
    return Chain(operator, tuple(flat), tuple(distances) if operator == PHRASE else ())


def list_operands(query: Query | None) -> Iterator[Lexeme]:
    """Yield the lexemes of a query from the left, including the negated ones."""
    if isinstance(query, Lexeme):
        yield query
    elif query is not None:
        for operand in (query.operand,) if isinstance(query, Not) else query.operands:
            yield from list_operands(operand)


def format_query(query: Query | None) -> str:
    """Return the canonical string of a query. Raises a CrateError if that could not be parsed again."""
    text = "" if query is None else _format(query, 0, NodeCount(), depth=0)
    check_query_length(len(text))
    return text


def _format(query: Query, lowest_level: int, count: NodeCount, *, depth: int) -> str:
    """Format a query, in parentheses if its operator binds less than ``_OPERATORS[lowest_level]``."""
    check_depth(depth)
    if isinstance(query, Lexeme):
        count.add_lexeme()
        letters = [letter for weight, letter in enumerate(WEIGHT_LETTERS) if query.weights >> weight & 1]
        marks = "*" * query.is_prefix + "".join(reversed(letters))
        return quote_lexeme(query.text) + (f":{marks}" if marks else "")
    if isinstance(query, Not):
        count.add_operators(1)
        return "!" + _format(query.operand, len(_OPERATORS), count, depth=depth + 1)
    level = _OPERATORS.index(query.operator)
    has_parentheses = level < lowest_level
    texts = [_format(operand, level + 1, count, depth=depth + has_parentheses) for operand in query.operands]
    for at, distance in enumerate(query.distances, 1):
        operator = PHRASE if distance == 1 else f"<{distance}>"
        texts[at] = f"{operator} {texts[at]}"
    text = (" " if query.distances else f" {query.operator} ").join(texts)
    return f"( {text} )" if has_parentheses else text


def list_items(query: Query | None) -> Iterator[bytes]:
    """Yield the nodes of PostgreSQL's binary tree as it sends them: an operator, its right operand, its left one."""
    match query:
        case Lexeme(text, weights, is_prefix):
            yield bytes([_LEXEME_ITEM, weights, is_prefix]) + text.encode() + b"\0"
        case Not(operand):
            yield bytes([_OPERATOR_ITEM, _NOT_CODE])
            yield from list_items(operand)
        case Chain(operator, operands, distances):
            for at in reversed(range(1, len(operands))):
                distance = struct.pack(">H", distances[at - 1]) if distances else b""
                yield bytes([_OPERATOR_ITEM, _CODES[operator]]) + distance
                yield from list_items(operands[at])
            yield from list_items(operands[0])


def encode_query(text: str) -> bytes:
    """Return a query in PostgreSQL's binary format."""
    items = list(list_items(read_query(text)))
    return struct.pack(">i", len(items)) + b"".join(items)


def decode_query(data: bytes) -> str:
    """Return the query that is given in PostgreSQL's binary format. Raises ValueError or a CrateError."""
    check_query_length(len(data))
    spend_work(10 * PARSED_CHARACTER_NS * len(data))
    try:
        (count,) = struct.unpack_from(">I", data)
        query, end = _decode_node(data, 4, NodeCount(), depth=0) if count else (None, 4)
    except (struct.error, IndexError) as error:
        raise Unparsable("a tsquery is incomplete") from error
    if end != len(data):
        raise Unparsable("a tsquery is followed by other bytes")
    return format_query(query)


def _decode_node(data: bytes, at: int, count: NodeCount, *, depth: int) -> tuple[Query, int]:
    """Return the query that begins at an offset, and the offset of its end."""
    check_depth(depth // len(_OPERATORS))  # Each pair of parentheses can hold a chain of each operator.
    if data[at] == _LEXEME_ITEM:
        count.add_lexeme()
        end = data.index(b"\0", at + 3)
        if data[at + 1] >> len(WEIGHT_LETTERS):
            raise Unparsable("a weight of a tsquery is unknown")
        return Lexeme(check_lexeme(data[at + 3 : end].decode()), data[at + 1], bool(data[at + 2])), end + 1
    header = data[at : at + 2]
    if header == bytes([_OPERATOR_ITEM, _NOT_CODE]):
        count.add_operators(1)
        operand, at = _decode_node(data, at + 2, count, depth=depth + 1)
        return Not(operand), at
    operator = next((name for name, code in _CODES.items() if header == bytes([_OPERATOR_ITEM, code])), None)
    if operator is None:
        raise Unparsable("an operator of a tsquery is unknown")
    operands, distances = [], []
    while data.startswith(header, at):
        at += len(header)
        if operator == PHRASE:
            distances.append(min(struct.unpack_from(">H", data, at)[0], DISTANCE_MAX))
            at += 2
        operand, at = _decode_node(data, at, count, depth=depth + 1)
        operands.append(operand)
    first, at = _decode_node(data, at, count, depth=depth + 1)
    chain = join_queries(operator, [first, *reversed(operands)], distances[::-1])
    assert chain is not None
    return chain, at

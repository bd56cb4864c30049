"""Makes a ``tsquery`` of what a user has typed, in the four ways that PostgreSQL offers.

With ``english``, the text ``fat rats`` gives ``'fat' & 'rat'`` as words and ``'fat' <-> 'rat'`` as a phrase. The web
search ``fat or -rats`` gives ``'fat' | !'rat'``, as does ``fat | !rats`` in the syntax of ``to_tsquery``.

A *configuration* names the language whose stop words and stemmer turn words into *lexemes*. A query is None if nothing
is left of it, as of a stop word. A ``Piece`` wraps such a query, and ``join_pieces`` drops the empty ones.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterator
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.functions.text_search.lexemes import split_lexemes
from cratepy.resources.work_budget import spend_work
from cratepy.types.parsing import Unparsable
from cratepy.types.text_queries import (
    AND,
    CACHED_QUERY_CHARS_MAX,
    DISTANCE_MAX,
    OR,
    PHRASE,
    QUERIES_CACHED_MAX,
    Lexeme,
    NodeCount,
    Not,
    Piece,
    Query,
    check_query_length,
    format_query,
    join_pieces,
    join_queries,
    read_query_with,
)

#: The rough time in nanoseconds for analyzing a character of a search.
_CHARACTER_NS: Final = 3_000
#: A longer row of minus signs loses pairs of them, so that no search is nested too deeply.
_NEGATIONS_MAX: Final = 16
#: Matches an operand of a web search. Group 1 is what precedes it: minus signs, spaces, and the signs of
#: ``to_tsquery``, which count as spaces. Group 2 is a text in double quotes, and group 3 is a word without them.
_WEB_OPERAND: Final = re.compile(r'([\s!&|()<-]*+)(?:"([^"]*+)"?|(.[^\s!&|()<":]*+))', re.DOTALL)
#: Matches the word "or", provided that it is a whole word and that something follows it.
_WEB_OR: Final = re.compile(r"[\s!&|()<]*+or(?=[^\w-]\s*+\S)", re.IGNORECASE)

MakeQuery = Callable[[str, str], Query | None]


def make_query(make: MakeQuery, configuration: str, text: str) -> str:
    """Return the canonical string of a search. It is cached, because a scan may ask for it once for each row."""
    if len(text) <= CACHED_QUERY_CHARS_MAX:
        return _make_cached(make, configuration, text)
    return _make_cached.__wrapped__(make, configuration, text)


@functools.lru_cache(QUERIES_CACHED_MAX)
def _make_cached(make: MakeQuery, configuration: str, text: str) -> str:
    check_query_length(len(text))
    spend_work(_CHARACTER_NS * len(text))
    return format_query(make(configuration, text))


def read_operators(configuration: str, text: str) -> Query | None:
    """Implement ``to_tsquery``, whose text has the syntax of the type."""
    try:
        return read_query_with(text, functools.partial(_analyze_operand, configuration, NodeCount()))
    except Unparsable:
        raise SQLParseError(f'syntax error in tsquery: "{text}"') from None


def read_words(configuration: str, text: str) -> Query | None:
    """Implement ``plainto_tsquery``, which asks for all words."""
    return join_queries(AND, [Lexeme(lexeme) for _, lexeme in _list_lexemes(configuration, text, NodeCount())])


def read_phrase(configuration: str, text: str) -> Query | None:
    """Implement ``phraseto_tsquery``, which asks for the words in their order."""
    return _analyze_operand(configuration, NodeCount(), Lexeme(text))


def read_web_search(configuration: str, text: str) -> Query | None:
    """Implement ``websearch_to_tsquery``, which knows quotes, ``or`` and minus signs, and accepts any text."""
    # The word "or" begins a new branch, and all operands within a branch are required.
    branches: list[list[Piece]] = [[]]
    count, at = NodeCount(), 0
    while operand := _WEB_OPERAND.match(text, at):
        query = _analyze_operand(configuration, count, Lexeme(operand[3] or operand[2]))
        negations = operand[1].count("-")
        # Beyond the limit, only the parity counts: 19 minus signs give 17 negations, and 20 give 16.
        if query is not None:
            for _ in range(min(negations, _NEGATIONS_MAX + negations % 2)):
                count.add_operators(1)
                query = Not(query)
            branches[-1].append(Piece(query))
        at = operand.end()
        if separator := _WEB_OR.match(text, at):
            if branches[-1]:
                branches.append([])
            at = separator.end()
    pieces = [join_pieces(AND, branch, ()) for branch in branches if branch]
    return join_pieces(OR, pieces, ()).query if pieces else None


def _analyze_operand(configuration: str, count: NodeCount, operand: Lexeme) -> Query | None:
    """Return the phrase of the lexemes in an operand. Each gets the operand's weights, and is a prefix if that is."""
    # A stop word is "" but keeps its position, so "fat the rats" gives 'fat' <2> 'rat'.
    found = list(_list_lexemes(configuration, operand.text, count))
    distances = [min(found[at][0] - found[at - 1][0], DISTANCE_MAX) for at in range(1, len(found))]
    return join_queries(PHRASE, [Lexeme(lexeme, operand.weights, operand.is_prefix) for _, lexeme in found], distances)


def _list_lexemes(configuration: str, text: str, count: NodeCount) -> Iterator[tuple[int, str]]:
    """Yield the position and the lexeme of each word that is no stop word, and count them."""
    for at, lexeme in enumerate(split_lexemes(configuration, text)):
        if lexeme:
            count.add_lexeme()
            yield at, lexeme

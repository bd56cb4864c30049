"""Implements ``ts_headline``, which shows the passage of a text that fits a query best, with its matches marked.

A *cover* is a shortest stretch of tokens that satisfies the query. It is cut or extended to the wanted number of words,
so that it does not end in a short word or a number. All ranges here include their last token.

A *hit* is a token that the query names. For ``fat & rat`` in "a fat cat ate a rat today", the hits are ``fat`` and
``rat``, and the cover is "fat cat ate a rat". By default one *passage* is shown. With MaxFragments, several shorter
*fragments* are.

A token is a triple of its text, its kind and ``is_split``, which is true if the next tokens repeat it in parts, as for
``e-mail``. Blanks are tokens too, so the index of a token differs from its *position*, which counts only words. The
*operands* of a query are its lexemes (stemmed words).
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from cratepy.errors import BadRequest, SQLParseError
from cratepy.functions.text_search.allowance import Allowance
from cratepy.functions.text_search.lexemes import find_lexeme
from cratepy.functions.text_search.matching import NODE_NS, POSITION_NS, is_satisfied
from cratepy.functions.text_search.tokens import Kind, Token, split_tokens
from cratepy.resources.working_memory import WorkingMemory
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.memory_checks import check_result
from cratepy.types.parsing import BOOLEANS
from cratepy.types.text_queries import Lexeme, list_operands, read_query

#: A cover may have this many tokens for each word of the headline, and always a hundred.
_COVER_TOKENS_PER_WORD: Final = 10
_COVER_TOKENS_MIN: Final = 100
#: The memory of Python's objects for a token, and for a hit or a possible fragment.
_TOKEN_BYTES: Final = 150
_HIT_BYTES: Final = 250
#: Matches ``name = value``. The groups are the name, and the value in double quotes, in single quotes or without any.
_OPTION: Final = re.compile(
    r"""[\s,]*+("[^"]*+"|[^\s=]++)\s*+=\s*+(?:"((?>[^"]|"")*+)"|E?'((?>[^']|'')*+)'|([^\s,]++))""", re.DOTALL
)


class _Options(NamedTuple):
    """The options of ``ts_headline``, under their names in lower case."""

    maxwords: int = 35
    minwords: int = 15
    shortword: int = 3
    maxfragments: int = 0
    highlightall: bool = False
    startsel: str = "<b>"
    stopsel: str = "</b>"
    fragmentdelimiter: str = " ... "


#: The indexes of the first and the last token.
_Range = tuple[int, int]


def make_headline(configuration: str, text: str, query: str, options: str = "") -> str:
    """Implement ``ts_headline``."""
    chosen = _read_options(options)
    document = _Document(configuration, text, query, chosen)
    added = len(document.hits) * len(chosen.startsel + chosen.stopsel + chosen.fragmentdelimiter)
    check_result("ts_headline", len(text) + added, largest_argument=len(text))
    if chosen.maxfragments:
        ranges = document.choose_fragments()
    elif chosen.highlightall:
        ranges = [(0, len(document.tokens) - 1)]
    else:
        ranges = document.choose_passage()
    return chosen.fragmentdelimiter.join(map(document.format, ranges or [document.find_beginning()]))


def _read_options(text: str) -> _Options:
    values: dict[str, Any] = {}
    at = 0
    while option := _OPTION.match(text, at):
        end_if_abandoned()
        at, name = option.end(), option[1].strip('"').lower()
        value = option[4] or (option[2] or "").replace('""', '"') or (option[3] or "").replace("''", "'")
        if name not in _Options._fields:
            raise BadRequest(f'unrecognized headline parameter: "{option[1]}"')
        if name == "highlightall":
            values[name] = BOOLEANS.get(value.lower(), False)
        elif isinstance(_Options._field_defaults[name], str):
            values[name] = value
        elif re.fullmatch(r"\s*[-+]?[0-9]{1,9}\s*", value):
            values[name] = int(value)
        else:
            raise BadRequest(f'The headline parameter "{option[1]}" needs an integer, and not "{value}"')
    if text[at:].replace(",", "").strip():
        raise SQLParseError(f'invalid parameter list format: "{text}"')
    options = _Options(**values)
    if not options.highlightall:
        if not 0 < options.minwords < options.maxwords:
            raise BadRequest("MinWords should be positive and less than MaxWords")
        if options.shortword < 0 or options.maxfragments < 0:
            raise BadRequest("ShortWord and MaxFragments should be >= 0")
    return options


class _Document:
    """The tokens of a text, and which of them a query asks for."""

    def __init__(self, configuration: str, text: str, query: str, options: _Options) -> None:
        self._query, self._options = read_query(query), options
        self._allowance, self._memory = Allowance("ts_headline", text, query), WorkingMemory("ts_headline")
        #: The operands of the query by their texts, and the lengths of those that are prefixes.
        self._operands: dict[str, list[Lexeme]] = {}
        for operand in dict.fromkeys(list_operands(self._query)):
            self._operands.setdefault(operand.text, []).append(operand)
        self._prefix_lengths = sorted(
            {len(operand.text) for operand in list_operands(self._query) if operand.is_prefix}
        )
        self.tokens: list[Token] = []
        #: For each token that the query names, by its index, its position and the operands that name it.
        self._named: dict[int, tuple[int, list[Lexeme]]] = {}
        #: The number of words before each token, and finally that of all words.
        self._words_before = [0]
        position = 0
        for index, token in enumerate(split_tokens(text)):
            written, kind, is_split = token
            self._memory.add(_TOKEN_BYTES + len(written))
            self.tokens.append(token)
            self._words_before.append(self._words_before[-1] + (kind not in (Kind.BLANK, Kind.TAG) and not is_split))
            # The lexeme is None for a token without a position, such as a blank, and "" for a stop word.
            if (lexeme := find_lexeme(configuration, written, kind)) is not None:
                position += 1
                if lexeme and (named := self._find_operands(lexeme)):
                    self._memory.add(_HIT_BYTES + 8 * len(named))
                    self._named[index] = position, named
        #: The indexes of the hits, in ascending order.
        self.hits = list(self._named)

    def _find_operands(self, lexeme: str) -> list[Lexeme]:
        """Return the operands of the query that name a lexeme."""
        named = list(self._operands.get(lexeme, ()))
        for length in self._prefix_lengths:
            if length >= len(lexeme):
                break
            named += [operand for operand in self._operands.get(lexeme[:length], ()) if operand.is_prefix]
        return named

    def _count_words(self, first: int, last: int) -> int:
        self._allowance.spend(NODE_NS)
        return self._words_before[last + 1] - self._words_before[first]

    def _count_hits(self, first: int, last: int) -> int:
        return bisect_right(self.hits, last) - bisect_left(self.hits, first)

    def _is_good_end(self, index: int) -> bool:
        """Return True if a range may begin or end with this token, which is a hit or a word that is not short."""
        self._allowance.spend(NODE_NS)
        token, kind, is_split = self.tokens[index]
        is_long_word = kind in (Kind.WORD, Kind.NAME) and not is_split and len(token.encode()) > self._options.shortword
        return is_long_word or index in self._named

    def _list_covers(self) -> Iterator[_Range]:
        """Yield the shortest cover that begins at each hit, if there is one."""
        options = self._options
        tokens_max = max(_COVER_TOKENS_PER_WORD * options.maxwords, _COVER_TOKENS_MIN) * max(options.maxfragments, 1)
        for number, first in enumerate(self.hits):
            assert self._query is not None
            seen: dict[Lexeme, list[int]] = {}
            for later in range(number, bisect_left(self.hits, first + tokens_max)):
                position, operands = self._named[self.hits[later]]
                self._allowance.spend(NODE_NS * len(operands))
                for operand in operands:
                    seen.setdefault(operand, []).append(position)
                if is_satisfied(self._query, lambda operand: seen.get(operand, ()), self._allowance):  # noqa: B023
                    yield first, self.hits[later]
                    break

    def _reach(self, first: int, words: int) -> int:
        """Return the index at which a range from ``first`` has so many words, or that of the text's last token."""
        return min(bisect_left(self._words_before, self._words_before[first] + words), len(self.tokens)) - 1

    def find_beginning(self) -> _Range:
        """Return the passage for a text that does not satisfy the query."""
        return 0, self._reach(0, self._options.minwords)

    def choose_passage(self) -> list[_Range]:
        """Return the best passage, or none. It should have a whole cover, then many hits, and then a good end."""

        def judge(cover: _Range) -> tuple[bool, int, bool]:
            first, last = self._fit_passage(*cover)
            return last >= cover[1], self._count_hits(first, last), self._is_good_end(last)

        best = max(self._list_covers(), key=judge, default=None)
        return [] if best is None else [self._fit_passage(*best)]

    def _fit_passage(self, first: int, last: int) -> _Range:
        """Cut or extend a cover, so that it has between MinWords and MaxWords words."""
        fewest, most = self._options.minwords, self._options.maxwords
        furthest = self._reach(first, most)
        # A cover that is too long is cut, and then shortened to a good end.
        if self._count_words(first, last) >= most:
            if furthest < last and self._is_good_end(furthest + 1):
                return first, furthest
            last = furthest
            while self._count_words(first, last) > fewest and not self._is_good_end(last):
                last -= 1
            return first, last
        # A shorter one is extended to a good end, and also backwards if the text ends too soon.
        ends = range(max(last, self._reach(first, fewest)), furthest)
        last = next(filter(self._is_good_end, ends), furthest)
        if self._count_words(first, last) < fewest:
            while first > 0:
                first -= 1
                words = self._count_words(first, last)
                if words >= most or (words >= fewest and self._is_good_end(first)):
                    break
        return first, last

    def choose_fragments(self) -> list[_Range]:
        """Return up to MaxFragments ranges in their order. Those with the most hits in the fewest words are taken."""
        ranks: dict[_Range, tuple[int, int]] = {}
        for piece in (piece for cover in self._list_covers() for piece in self._split_cover(*cover)):
            if piece not in ranks:
                self._memory.add(_HIT_BYTES)
                ranks[piece] = -self._count_hits(*piece), self._count_words(*piece)
        chosen: list[_Range] = []
        for first, last in sorted(ranks, key=ranks.__getitem__):
            if len(chosen) == self._options.maxfragments:
                break
            self._allowance.spend(NODE_NS + 2 * POSITION_NS * len(chosen))
            # Take a piece only if it overlaps no chosen fragment. It may then grow as far as its chosen neighbours.
            if all(last < start or end < first for start, end in chosen):
                lowest = max([end + 1 for _, end in chosen if end < first], default=0)
                highest = min([start - 1 for start, _ in chosen if start > last], default=len(self.tokens) - 1)
                chosen.append(self._extend_fragment(first, last, (lowest, highest)))
        joined: list[_Range] = []
        for first, last in sorted(chosen):
            if joined and joined[-1][1] + 1 == first:  # Fragments that touch become one.
                joined[-1] = (joined[-1][0], last)
            else:
                joined.append((first, last))
        return joined

    def _split_cover(self, first: int, last: int) -> Iterator[_Range]:
        """Yield the pieces of a cover that begin and end with a hit, and have at most MaxWords words."""
        number = bisect_left(self.hits, first)
        while number < len(self.hits) and (start := self.hits[number]) <= last:
            self._allowance.spend(2 * NODE_NS)
            end = min(self._reach(start, self._options.maxwords) + 1, last)
            # Go on to the first hit after this piece. "number" counts hits, and advances by at least one.
            number = max(bisect_right(self.hits, end), number + 1)
            yield start, self.hits[number - 1]

    def _extend_fragment(self, first: int, last: int, room: _Range) -> _Range:
        """Add words on both sides of a fragment, up to MaxWords and within ``room``."""
        most = self._options.maxwords
        # Up to half of the missing words go before the fragment, and the rest after it. Each side is then shortened to
        # a good end.
        before, start = (most - self._count_words(first, last)) // 2, first
        while start > room[0] and self._count_words(start, first - 1) < before:
            start -= 1
        start = next(filter(self._is_good_end, range(start, first)), first)
        end = min(self._reach(start, most), room[1])
        return start, next(filter(self._is_good_end, range(end, last, -1)), last)

    def format(self, shown: _Range) -> str:
        """Return the text of a range with its hits marked. A tag becomes a space, unless the whole text is shown."""
        options, pieces = self._options, []
        for index in range(shown[0], shown[1] + 1):
            end_if_abandoned()
            token, kind, is_split = self.tokens[index]
            if kind is Kind.TAG and not options.highlightall:
                pieces.append(" ")
            elif not is_split:
                pieces.append(options.startsel + token + options.stopsel if index in self._named else token)
        return "".join(pieces)

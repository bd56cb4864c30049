"""Turns the tokens of a text into lexemes, with the stop words and the stemmer of a configuration.

A *lexeme* is a word in the form in which it is searched. With ``english``, "The fat rats" has a stop word and the
lexemes ``fat`` and ``rat``, so its vector is ``'fat':2 'rat':3``.

A *configuration* is the name of a language, or ``simple``, which neither stems nor drops words. A *run* is a stretch of
text between white space, and is the unit that is cached.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from cratepy.functions.analysis.words.snowball import build_snowball_stemmer
from cratepy.functions.analysis.words.stop_words import read_stop_words
from cratepy.functions.text_search.tokens import Kind, split_tokens, to_lower_case
from cratepy.resources.working_memory import WorkingMemory
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.text_vectors import (
    LEXEME_BYTES_MAX,
    LEXEME_OBJECT_BYTES,
    LEXEME_POSITIONS_MAX,
    POSITION_MAX,
    check_vector_size,
    quote_lexeme,
)

#: The runs of characters between spaces whose lexemes a node keeps, in about 10 MB, and their greatest length.
RUNS_CACHED_MAX: Final = 32_768
CACHED_RUN_CHARS_MAX: Final = 40
#: A text is split into runs in pieces of about this length, because their list takes many times its memory.
_PIECE_CHARS: Final = 8_192
_SPACE: Final = re.compile(r"\s")
#: A longer token is no word of any language, and PostgreSQL does not stem it either.
_STEMMED_BYTES_MAX: Final = 1_000

#: The languages in which PostgreSQL drops stop words, with the words that its list has beyond ours and those that it
#: lacks. Both come from Snowball, at different times. Nepali and Turkish are missing, because their lists are unlike.
_STOP_WORD_CHANGES: Final = {
    **dict.fromkeys(("danish", "dutch", "german", "hungarian", "italian", "norwegian", "portuguese"), ("", "")),
    "english": (
        "about above after again against all am any because been before being below between both can did do does "
        "doing don down during each few from further had has have having he her here hers herself him himself his how "
        "i its itself just me more most my myself nor now off once only other our ours ourselves out over own s same "
        "she should so some t than theirs them themselves those through too under until up very we were what when "
        "where which while who whom why you your yours yourself yourselves",
        "",
    ),
    "finnish": ("tallä tuotä", "tuota tällä"),
    "french": (
        "as aura auras avions ayante ayantes ayants est fût sommes son étante étantes étants été étés",
        "ceci cela celà cet cette ici ils les leurs quel quelle quelles quels sans soi",
    ),
    "russian": ("", "говорил жизнь кажется сегодня сказал сказала сказать человек"),
    "spanish": (
        "sentid sentida sentidas sentido sentidos siente sintiendo vosostras vosostros",
        "sido siendo vosotras vosotros",
    ),
    "swedish": ("sitta", "sitt"),
}
#: The configurations that take a word of ASCII letters for English, because their own script is another one.
_WITH_ENGLISH: Final = frozenset({"hindi", "russian"})
_INDEXED_KINDS: Final = (Kind.WORD, Kind.NAME, Kind.NUMBER)


@functools.cache
def _build_normalizer(configuration: str) -> Callable[[str], str]:
    """Return the function that gives the stem of a word in lower case, or "" for a stop word."""
    # "stem" is None for a configuration that is no language of Snowball. "str" then leaves each word as it is.
    stem = build_snowball_stemmer("dutch_porter" if configuration == "dutch" else configuration)
    if stem is None:
        return str
    stop_words: set[str] = set()
    if configuration in _STOP_WORD_CHANGES:
        added, removed = _STOP_WORD_CHANGES[configuration]
        stop_words = {*read_stop_words()[configuration].split(), *added.split()}.difference(removed.split())
    return lambda word: "" if word in stop_words else stem(word)


def find_lexeme(configuration: str, token: str, kind: Kind) -> str | None:
    """Return the lexeme of a token, "" for a stop word, which still has a position, or None if it has neither."""
    if kind not in _INDEXED_KINDS:
        return None
    word = to_lower_case(token)
    size = len(word.encode())
    if size > LEXEME_BYTES_MAX:
        return None
    if kind is not Kind.WORD or size > _STEMMED_BYTES_MAX:
        return word
    return _build_normalizer("english" if configuration in _WITH_ENGLISH and token.isascii() else configuration)(word)


def split_lexemes(configuration: str, text: str) -> Iterable[str]:
    """Return the lexeme at each position of a text, which is "" for a stop word."""
    # Each run can usually be analyzed by itself. The exceptions are a tag, which is the only token with spaces in it,
    # and a dot or a tilde at the very start of the text, which can begin a path there but not after a space.
    if "<" in text or text.startswith((".", "~")):
        return _analyze(configuration, text)
    if len(text) <= _PIECE_CHARS:
        return _analyze_runs(configuration, text)
    return chain.from_iterable(_analyze_pieces(configuration, text))


def _analyze_pieces(configuration: str, text: str) -> Iterator[Iterable[str]]:
    """Yield the lexemes of each piece of a long text. A piece ends before white space."""
    at = 0
    while at < len(text):
        space = _SPACE.search(text, at + _PIECE_CHARS)
        end = space.start() if space else len(text)
        # A very long run at the end of a piece is analyzed token by token.
        yield (_analyze_runs if end - at <= 2 * _PIECE_CHARS else _analyze)(configuration, text[at:end])
        at = end


def _analyze_runs(configuration: str, text: str) -> Iterable[str]:
    end_if_abandoned()
    return chain.from_iterable(
        [
            (_analyze_cached_run if len(run) <= CACHED_RUN_CHARS_MAX else _analyze_run)(configuration, run)
            for run in text.split()
        ]
    )


def _analyze_run(configuration: str, run: str) -> tuple[str, ...]:
    # The space keeps the run from being read as the start of a text.
    return tuple(_analyze(configuration, f" {run}"))


_analyze_cached_run: Final = functools.lru_cache(RUNS_CACHED_MAX)(_analyze_run)


def _analyze(configuration: str, text: str) -> Iterator[str]:
    for token, kind, _ in split_tokens(text):
        if (lexeme := find_lexeme(configuration, token, kind)) is not None:
            yield lexeme


def make_vector(configuration: str, *texts: str) -> str:
    """Return the vector of some texts. A free position between them keeps a phrase from spanning two."""
    positions: dict[str, list[int]] = {}
    # The size is counted as PostgreSQL does. Positions take little memory, because only 16,383 of them differ.
    last, size, memory = 0, 0, WorkingMemory("to_tsvector")
    for text in texts:
        position, has_lexemes = last, False
        for position, lexeme in enumerate(split_lexemes(configuration, text), last + 1):
            if not lexeme:
                continue
            has_lexemes = True
            if (known := positions.get(lexeme)) is None:
                size += len(lexeme.encode()) + 4
                check_vector_size(size)
                memory.add(LEXEME_OBJECT_BYTES + len(lexeme))
                positions[lexeme] = [min(position, POSITION_MAX)]
            # A lexeme has a limited number of positions. All beyond POSITION_MAX count as that one, which is listed
            # once.
            elif len(known) < LEXEME_POSITIONS_MAX - 1 and known[-1] < POSITION_MAX:
                size += 2
                known.append(min(position, POSITION_MAX))
        # Adding True leaves the free position after this text.
        last = position + has_lexemes
    check_vector_size(size)
    return " ".join([f"{quote_lexeme(key)}:{','.join(map(str, positions[key]))}" for key in sorted(positions)])

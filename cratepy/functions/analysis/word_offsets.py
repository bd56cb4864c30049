"""Finds where in a text its tokens come from.

Tokens have only positions, and a position is the number of the tokenizer's word from which the filters made the token.
The words are therefore searched for in the text, one after the other. Character filters are applied to each run of
non-blank characters separately, and a word in a run whose length they change is located as that whole run.
If filters move positions, as synonyms of several words do, they tell which words each position comes from.
"""

from __future__ import annotations

import array
import bisect
import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from cratepy.functions.analysis.budget import bounded_analysis
from cratepy.functions.analysis.filter_kinds import CharFilter
from cratepy.functions.analysis.html_strip import strip_html
from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.functions.analysis.splitting import tokenizer_kind
from cratepy.functions.analysis.words.boundaries import DIGITS, EXTENDERS, LETTERS, find_all
from cratepy.functions.analysis.words.unspaced import PairTokenizer
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.types.memory_checks import reserve

#: The memory that analysis takes for each character before the words are counted, and then for each word.
_CHARACTER_WORK_BYTES: Final = 64
_WORD_WORK_BYTES: Final = 300
_RUNS: Final = re.compile(r"\s+|\S+")
#: The tokenizers whose next word can be a longer one with the same start.
_GROWING_TOKENIZERS: Final = frozenset({"ngram", "edge_ngram", "path_hierarchy"})
#: The pieces of a text that are respelled independently: words, and other characters with their marks.
_PIECES: Final = rf"[{LETTERS}{DIGITS}][{LETTERS}{DIGITS}{EXTENDERS}]*+|\X"
_Spans = Iterator[tuple[int, int]]


class LocatedToken(NamedTuple):
    """A token, and the range of characters in the text that it was made from."""

    text: str
    position: int
    start: int
    end: int


def strip_markup(text: str, definition: AnalyzerDefinition) -> str:
    """Return the text without its HTML if the analyzer ignores HTML, and otherwise unchanged."""
    return strip_html(text).strip() if strip_html in get_analyzer(definition).char_filters else text


def locate_tokens(text: str, definition: AnalyzerDefinition) -> Iterator[LocatedToken]:
    """Analyze a text that :func:`strip_markup` has returned. Raises AnalysisTooCostly or CircuitBreaking."""
    analyzer, kind = get_analyzer(definition), tokenizer_kind(definition)
    changes: list[CharFilter] = [char_filter for char_filter in analyzer.char_filters if char_filter is not strip_html]
    respell, tokenize, is_first_version = analyzer.split
    reserve("highlight", 0, work_bytes=_CHARACTER_WORK_BYTES * len(text))
    with bounded_analysis(reserves_for="highlight"):
        runs = filtered = _RUNS.findall(text) if changes else [text]
        for change in changes:
            filtered = list(map(change, filtered))
        joined, restore_spans = respell_traceably(
            "".join(filtered), (lambda part: respell(part).lower()) if kind == "lowercase" else respell
        )
        words = tokenize(joined)
        reserve("highlight", 0, work_bytes=_WORD_WORK_BYTES * len(words))
        tokens, origins = (
            analyzer.chain.trace_words(words) if analyzer.chain.has_rewrites else (analyzer.filter_words(words), None)
        )
    spans = restore_spans(
        tokenize.locate(joined) if isinstance(tokenize, PairTokenizer) else _find_words(joined, words, kind)
    )
    if changes:
        spans = _translate_spans(spans, runs, filtered)
    offsets = array.array("q", itertools.chain.from_iterable(spans))
    starts, ends = offsets[::2], offsets[1::2]
    if origins is not None:
        return (LocatedToken(term, at, starts[origins[at][0]], ends[origins[at][1]]) for term, at in tokens)
    filters = {dict(settings).get("type", name) for name, settings in definition.token_filters}
    is_joining = "shingle" in filters or (is_first_version and "cjk_bigram" in filters)
    return (
        LocatedToken(term, at, starts[at], ends[_find_last_word(term, words, at) if is_joining else at])
        for term, at in tokens
        if at < len(starts)
    )


def respell_traceably(text: str, respell: Callable[[str], str]) -> tuple[str, Callable[[_Spans], _Spans]]:
    """Return the respelled text, and a function that translates ranges in it into ranges in the original."""
    if (respelled := respell(text)) == text:
        return text, lambda spans: spans
    reserve("highlight", 0, work_bytes=2 * _CHARACTER_WORK_BYTES * len(text))
    for pattern in (_PIECES, _RUNS.pattern):
        pieces = find_all(pattern, text)
        if "".join(changed := list(map(respell, pieces))) == respelled:
            break
    return respelled, lambda spans: _translate_spans(spans, pieces, changed)


def _find_words(text: str, words: Sequence[str], kind: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each word that a tokenizer of this kind has made of the text.

    If the tokenizer has changed a word, that word and all later ones stand for the rest of the text.
    """
    start = end = 0
    for number, word in enumerate(words):
        if not (kind in _GROWING_TOKENIZERS and len(word) > end - start and text.startswith(word, start)):
            found = text.find(word, start + 1 if kind in ("ngram", "path_hierarchy") else end)
            if found < 0:
                yield from itertools.repeat((start, len(text)), len(words) - number)
                return
            start = found
        end = start + len(word)
        yield start, end


def _translate_spans(
    spans: Iterable[tuple[int, int]], runs: Sequence[str], filtered: Sequence[str]
) -> Iterator[tuple[int, int]]:
    """Translate ranges in the concatenation of the filtered runs into ranges in that of the original runs."""
    starts = [0, *itertools.accumulate(map(len, runs))]
    filtered_starts = [0, *itertools.accumulate(map(len, filtered))]

    def translate(offset: int, *, is_last: bool) -> int:
        run = bisect.bisect_right(filtered_starts, offset, hi=len(runs)) - 1
        if len(runs[run]) == len(filtered[run]):
            return starts[run] + offset - filtered_starts[run]
        return starts[run + 1] - 1 if is_last else starts[run]

    return ((translate(start, is_last=False), translate(end - 1, is_last=True) + 1) for start, end in spans)


def _find_last_word(term: str, words: Sequence[str], first: int) -> int:
    """Return the number of the last word that a token consists of, given the first."""
    last, rest = first, term.lower().removeprefix(words[first].lower())
    while rest and last + 1 < len(words) and (following := words[last + 1].lower()) in rest:
        last, rest = last + 1, rest.partition(following)[2]
    return last if len(rest) < len(term) else first

"""Applies the token filters of an analyzer to the words of a text.

Most filters look at one word at a time, and most words of a text have occurred before. Neighbouring filters of that
kind therefore share a cache, and a known word costs one lookup however many filters there are.

The input of each step is a *reading*, which has a tuple of terms for each position. With ``lowercase``, ``stop`` and a
synonym, the words "The TV" become ``[(), ("tv", "television")]``. A ``RewritingFilter`` may make several readings of
different lengths. :mod:`cratepy.functions.analysis.readings` explains those, and the *passages* of an index and the
*stretches* of a query that hold them.

A *term* is what the filters make of a word. The kinds of filters are in :mod:`.filter_kinds`. A *native* one is
tantivy's, a ``PerTokenFilter`` changes or removes one term, and a ``StackingFilter`` or ``VariantsFilter`` puts several
terms at a word's position. Any other ``TokenFilter`` needs the whole list of tokens. To *charge* terms is to count them
against the limit for analyzing one text, beyond which AnalysisTooCostly is raised.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, cast

import tantivy

from cratepy.functions.analysis.budget import collect_cached_terms, collect_within_budget, without_charges
from cratepy.functions.analysis.filter_kinds import (
    NativeFilter,
    PerTokenFilter,
    RewritingFilter,
    StackingFilter,
    TokenFilter,
    VariantsFilter,
)
from cratepy.functions.analysis.readings import (
    POSITION_GAP,
    Reading,
    Rewrite,
    Terms,
    list_passages,
    rewrite_phrases,
    rewrite_stretches,
    to_reading,
    to_tokens,
)
from cratepy.functions.analysis.tokenizers import Token
from cratepy.limits import MIB

#: The memory of one cache of filtered words, which is enough for 60,000 words and their stems.
FILTERED_WORDS_BYTES_MAX: Final = 12 * MIB
#: The memory of an entry of that cache with its word, and of each of its terms, without their characters.
_ENTRY_BYTES: Final = 130
_TERM_BYTES: Final = 60

ChainedFilter = NativeFilter | TokenFilter | VariantsFilter | RewritingFilter
_Step = Callable[[Reading], Reading] | RewritingFilter


class FilterChain:
    """The token filters of an analyzer. It is thread-safe, and its methods raise AnalysisTooCostly."""

    def __init__(self, filters: Sequence[ChainedFilter]) -> None:
        self._steps = list(_build_steps(filters))
        self._caches = [step for step in self._steps if isinstance(step, _WordCache)]
        #: True if a text may have several readings, or positions that are not the numbers of its words.
        self.has_rewrites = any(isinstance(step, RewritingFilter) for step in self._steps)
        #: True if a filter puts alternatives of a word at its position.
        self.may_stack = self.has_rewrites or any(cache.expand for cache in self._caches)
        #: True if the terms at a position depend only on the word there.
        self.is_word_by_word = len(self._caches) == len(self._steps)
        #: Makes the first reading of the words, in which ``zip`` puts each into a tuple of its own. If the first step
        #: is a cache, it takes the words directly, which saves a pass over them.
        self._start: Callable[[Sequence[str]], Reading] = lambda words: list(zip(words))
        if self._steps and isinstance(self._steps[0], _WordCache):
            self._start = self._steps[0]
            del self._steps[0]

    def filter_word(self, word: str) -> Terms:
        """Return the terms of a word, for a chain that works word by word."""
        terms: str | Terms = word
        for cache in self._caches:
            terms = cache[terms]
        return (terms,) if isinstance(terms, str) else terms

    def sample_positions(self, words: Sequence[str]) -> Iterable[tuple[str | Terms, Terms]]:
        """Return pairs of a key and the terms that unrelated words are likely to get at one position.

        The key is the word if that alone decides the terms. Otherwise it is the terms themselves.
        """
        if self.is_word_by_word:
            return zip(words, map(self.filter_word, words), strict=True)
        reading = self._start(words)
        for step in self._steps:
            if isinstance(step, _WordCache):
                reading = step(reading)
            elif isinstance(step, RewritingFilter):
                # The order does not matter for a sample, so the replacements are simply appended.
                made = (other for rewrite in step.find(reading) for other in rewrite.readings)
                reading = list(itertools.chain(reading, *made))
        return zip(reading, reading, strict=True)

    def list_passages(self, words: Sequence[str]) -> list[Reading]:
        """Return the passages that an index holds of a text."""
        passages = [self._start(words)]
        for step in self._steps:
            if isinstance(step, RewritingFilter):
                passages = [made for passage in passages for made in list_passages(passage, step.find(passage))]
            else:
                passages = list(map(step, passages))
        return passages

    def trace_words(self, words: Sequence[str]) -> tuple[list[Token], dict[int, tuple[int, int]]]:
        """Return the tokens of the passages, and the numbers of the first and last word behind each position.

        If ``ny`` in ``cheap ny`` becomes ``new york``, both of its positions have the *origin* (1, 1).
        """
        passages = [self._start(words)]
        origins: list[Sequence[tuple[int, int]]] = [[(at, at) for at in range(len(words))]]
        for step in self._steps:
            pairs, passages, origins = zip(passages, origins, strict=True), [], []
            for passage, sources in pairs:
                if isinstance(step, RewritingFilter):
                    rewrites = step.find(passage)
                    passages += list_passages(passage, rewrites)
                    # The same splicing is repeated on the origins, which must not count as more tokens.
                    with without_charges():
                        origins += list_passages(sources, [_trace_rewrite(rewrite, sources) for rewrite in rewrites])
                else:
                    passages.append(step(passage))
                    origins.append(sources)
        # Number the origins as `to_tokens` numbers the positions, with a gap after each passage.
        first_positions = itertools.accumulate((len(sources) + POSITION_GAP for sources in origins), initial=0)
        numbered_origins = map(enumerate, origins, first_positions)
        return to_tokens(*passages), dict(itertools.chain.from_iterable(numbered_origins))

    def list_readings(self, words: Sequence[str]) -> list[Reading]:
        """Return the readings of a whole phrase."""
        readings = [self._start(words)]
        for step in self._steps:
            if isinstance(step, RewritingFilter):
                readings = rewrite_phrases(readings, step.find)
            else:
                readings = list(map(step, readings))
        return readings

    def list_stretches(self, groups: Iterable[Sequence[str]], *, may_split: bool) -> list[Sequence[Reading]]:
        """Return the readings of each stretch of a query. Each group of words starts as one stretch."""
        stretches: list[Sequence[Reading]] = [[self._start(words)] for words in groups]
        for step in self._steps:
            if isinstance(step, RewritingFilter):
                stretches = rewrite_stretches(stretches, step.find, may_split=may_split)
            else:
                stretches = [list(map(step, readings)) for readings in stretches]
        return stretches


def _trace_rewrite(rewrite: Rewrite, origins: Sequence[tuple[int, int]]) -> Rewrite:
    """Return a rewrite of the same shape that holds the origins of its positions instead of their terms."""
    replaced = origins[rewrite.start : rewrite.end]
    whole = replaced[0][0], replaced[-1][1]
    # A reading of the same length keeps the origins one by one. In any other, each position stems from all words.
    readings = [replaced if len(reading) == len(replaced) else [whole] * len(reading) for reading in rewrite.readings]
    return rewrite._replace(readings=readings)


class _WordCache(dict[str | Terms, Terms]):
    """Applies filters to a word, or to the terms of one position, and remembers the result until it is full.

    Each of ``changes`` turns a term into another, or into "" to remove it. ``last`` may then make several terms of it.
    Such a filter always ends a cache, so that the cached result shows how many terms it has made, which have to be
    charged on every use.
    """

    def __init__(self, changes: Sequence[Callable[[str], str]], last: StackingFilter | VariantsFilter | None) -> None:
        self._changes = changes
        #: Makes several terms of one changed word, if a filter does that.
        self.expand: Callable[[str], Iterable[str]] | None = None
        if isinstance(last, VariantsFilter):
            self.expand = _call_each(last)
        elif last is not None:
            self.expand = last.expand
        self._is_charged = isinstance(last, StackingFilter)
        self._bytes = 0

    def __call__(self, words: Iterable[str | Terms]) -> Reading:
        found = map(self.__getitem__, words)
        return collect_cached_terms(found) if self._is_charged else list(found)

    def __missing__(self, key: str | Terms) -> Terms:
        terms: Terms
        if isinstance(key, str):
            word = key
            for change in self._changes:
                if not (word := change(word)):
                    terms = ()
                    break
            else:
                terms = (word,)
                if self.expand is not None and (made := self.expand(word)) != terms:
                    terms = tuple(collect_within_budget(made, len) if self._is_charged else made)
        else:
            # The key is the terms of a position, each of which is looked up like a word.
            terms = tuple(itertools.chain.from_iterable(self(key)))
            if self.expand is not None and not self._is_charged:
                terms = tuple(dict.fromkeys(terms))  # Each further filter would otherwise multiply equal variants.
        self[key] = terms
        self._bytes += _ENTRY_BYTES + len(key) + _TERM_BYTES * len(terms) + len("".join(terms))
        if self._bytes > FILTERED_WORDS_BYTES_MAX:
            self._bytes = 0
            self.clear()
        return terms


def _build_steps(filters: Sequence[ChainedFilter]) -> Iterator[_Step]:
    """Turn filters into steps, with one cache for each run of those that look at one word at a time."""
    changes: list[Callable[[str], str]] = []
    for token_filter in _wrap_native_filters(filters):
        if isinstance(token_filter, PerTokenFilter):
            changes.append(token_filter.change)
            continue
        if isinstance(token_filter, StackingFilter | VariantsFilter):
            yield _WordCache(changes, token_filter)
        else:
            if changes:
                yield _WordCache(changes, None)
            yield token_filter if isinstance(token_filter, RewritingFilter) else functools.partial(_apply, token_filter)
        changes = []
    if changes:
        yield _WordCache(changes, None)


def _apply(token_filter: TokenFilter, reading: Reading) -> Reading:
    return to_reading(token_filter(to_tokens(reading)), len(reading))


def _wrap_native_filters(filters: Sequence[ChainedFilter]) -> Iterator[TokenFilter | VariantsFilter | RewritingFilter]:
    """Replace each run of tantivy's filters with one Python filter."""
    for is_native, run in itertools.groupby(filters, key=runs_in_tantivy):
        if is_native:
            yield PerTokenFilter(_call_native(cast(list[NativeFilter], list(run))))
        else:
            yield from (other for other in run if not isinstance(other, NativeFilter))


def _call_native(filters: Sequence[NativeFilter]) -> Callable[[str], str]:
    """Return a function that applies tantivy's filters to one word. ASCII needs no tantivy just for its lower case."""
    analyze = build_native_analyzer(tantivy.Tokenizer.raw(), filters).analyze
    if {token_filter.kind for token_filter in filters} - {"ascii_fold"} == {"lowercase"}:
        return lambda word: word.lower() if word.isascii() else "".join(analyze(word))
    # The raw tokenizer makes one token, so the result is one term, or "" if a filter has removed it.
    return lambda word: "".join(analyze(word))


def _call_each(variants: VariantsFilter) -> Callable[[str], Iterable[str]]:
    """Return a function that gives the distinct results of the filters for one word."""
    changes = [_call_native([part]) if isinstance(part, NativeFilter) else part.change for part in variants.filters]
    return lambda word: dict.fromkeys([change(word) or word for change in changes])


def runs_in_tantivy(token_filter: ChainedFilter) -> bool:
    return isinstance(token_filter, NativeFilter)


def build_native_analyzer(base: tantivy.Tokenizer, filters: Sequence[NativeFilter]) -> tantivy.TextAnalyzer:
    """Build a tantivy analyzer from a tokenizer and token filters."""
    builder = tantivy.TextAnalyzerBuilder(base)
    for token_filter in filters:
        builder = builder.filter(_native_filter(token_filter))
        if token_filter.kind == "stop" and token_filter.language and token_filter.words:
            builder = builder.filter(tantivy.Filter.custom_stopword(list(token_filter.words)))
    return builder.build()


def _native_filter(token_filter: NativeFilter) -> tantivy.Filter:
    """Return the tantivy filter for a filter definition."""
    match token_filter.kind:
        case "lowercase":
            return tantivy.Filter.lowercase()
        case "ascii_fold":
            return tantivy.Filter.ascii_fold()
        case "stemmer":
            return tantivy.Filter.stemmer(token_filter.language)
        case "stop":
            if token_filter.language:
                return tantivy.Filter.stopword(token_filter.language)
            return tantivy.Filter.custom_stopword(list(token_filter.words))

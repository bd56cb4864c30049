"""Turns analyzer definitions into tantivy analyzers plus the preprocessing that is done in Python.

Documents and queries go through the same :class:`Analyzer`, so their tokens match. Our tokenizer splits a text. If
tantivy has all the token filters, it applies them while it indexes. Otherwise a
:class:`~cratepy.functions.analysis.filter_chains.FilterChain` does, and tantivy receives the finished terms.

The cost of analyzing one text is limited (:mod:`cratepy.functions.analysis.budget`), and writers call
:meth:`Analyzer.check` to refuse a text that exceeds it. Indexes are built long after the write, on every copy and
possibly on busier machines. If a text exceeds the limit then, the row is kept but that text is not indexed, so no MATCH
finds it.

The texts of one row (arrays, indexes over several columns) lie 100 positions apart, as in Lucene.
"""

from __future__ import annotations

import bisect
import functools
import hashlib
import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Any, Final, cast

import pyarrow as pa
import tantivy
from msgspec.structs import replace

from cratepy.functions.analysis import budget
from cratepy.functions.analysis.analyzers import may_be_costly
from cratepy.functions.analysis.budget import AnalysisTooCostly, bounded_analysis
from cratepy.functions.analysis.char_filters import build_char_filter
from cratepy.functions.analysis.column_tokenizer import build_column_tokenizer, separate_column_words
from cratepy.functions.analysis.filter_chains import ChainedFilter, FilterChain, build_native_analyzer, runs_in_tantivy
from cratepy.functions.analysis.filter_kinds import CharFilter, NativeFilter, StackingFilter, VariantsFilter
from cratepy.functions.analysis.filters import COSTLY_FILTERS, SKIPPED_BY_SYNONYMS, build_token_filter, filter_kind
from cratepy.functions.analysis.readings import Reading, merge_readings, to_tokens
from cratepy.functions.analysis.settings import with_version
from cratepy.functions.analysis.splitting import build_tokenizer, tokenizer_kind
from cratepy.functions.analysis.synonyms import SynonymRules, build_synonym_filter
from cratepy.functions.analysis.tokenizers import Token, gram_sizes
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.resources.work_budget import leave_event_loop

#: The text analyzers that stay built.
ANALYZERS_CACHED_MAX: Final = 256
#: The factor by which an index build extends the regex timeout that applied when the text was written.
ANALYSIS_BUILD_PATIENCE: Final = 4.0
#: The most characters that normalizing makes of one (18 of U+FDFA), and as many again if the original is kept.
_NORMALIZATION_GROWTH: Final = 36
#: The tokenizers whose tokens never contain spaces.
_WORD_TOKENIZERS: Final = frozenset(
    {"standard", "classic", "thai", "logs", "letter", "lowercase", "whitespace", "uax_url_email"}
)
#: The maximum length of a term that tantivy indexes, in bytes.
TERM_BYTES_MAX: Final = 65_000

#: The number of characters that always fit in a term.
_TERM_CHARS_MAX: Final = TERM_BYTES_MAX // 4
#: Follows the prefix of a text that is too long to be a term. It sorts after every other character.
_CUT: Final = "\U0010ffff"


def _as_term(text: str) -> str:
    """Return the text as an index term.

    An overlong text becomes its prefix (for prefix queries) plus a digest (for uniqueness).
    """
    if len(text) <= _TERM_CHARS_MAX or len(text.encode()) <= TERM_BYTES_MAX:
        return text
    digest = hashlib.sha256(text.encode()).hexdigest()
    return f"{text[: _TERM_CHARS_MAX - 100]}{_CUT}{digest}"


class Analyzer:
    """Analyzes texts for indexing and for queries according to one analyzer definition. Thread-safe."""

    def __init__(self, definition: AnalyzerDefinition) -> None:
        self.split = build_tokenizer(definition)
        self.char_filters: list[CharFilter] = [
            build_char_filter(n, with_version(s, definition.version)) for n, s in definition.char_filters
        ]
        #: The entries of synonym rules that have no effect, because no token is left of them.
        self.empty_synonyms: list[str] = []
        filters = self._build_filters(definition)
        self.chain = FilterChain(filters)
        kind = tokenizer_kind(definition)
        #: True if some texts may exceed the analysis limits.
        self.may_be_costly = may_be_costly(definition)
        #: True if a word such as ``10.0.0.1`` becomes several tokens, which a query has to find next to each other.
        self.splits_words = kind == "logs"
        self.column_tokenizer = None if self.char_filters else build_column_tokenizer(definition)
        self._growth = _bound_growth(definition, filters)
        is_native = kind in (*_WORD_TOKENIZERS, "keyword") and all(map(runs_in_tantivy, filters))
        #: The token filters if tantivy applies them, and otherwise None.
        self.native_filters = cast(list[NativeFilter], filters) if is_native else None
        #: True if tantivy applies them to the whole text as one token.
        self.is_whole = is_native and kind == "keyword"
        base = tantivy.Tokenizer.raw() if self.is_whole else tantivy.Tokenizer.whitespace()
        self.native = build_native_analyzer(base, self.native_filters or ())

    def _build_filters(self, definition: AnalyzerDefinition) -> list[ChainedFilter]:
        """Build the token filters, analyzing the rules of each synonym filter with what comes before it."""
        filters: list[ChainedFilter] = []
        for_rules: list[ChainedFilter] = []
        for name, settings in definition.token_filters:
            made = build_token_filter(name, with_version(settings, definition.version))
            if isinstance(made, SynonymRules):
                leave_event_loop()
                chain = FilterChain(for_rules)
                with bounded_analysis(patience=ANALYSIS_BUILD_PATIENCE):
                    analyzed = {entry: self._analyze_entry(entry, chain) for entry in made.list_entries()}
                self.empty_synonyms += [entry for entry in analyzed if not analyzed[entry] and not made.is_lenient]
                made = build_synonym_filter(made, analyzed)
            filters.append(made)
            if filter_kind(name, dict(settings)) not in SKIPPED_BY_SYNONYMS:
                for_rules.append(made)
        return filters

    def _analyze_entry(self, entry: str, chain: FilterChain) -> list[Reading]:
        """Return the readings of an entry of a synonym rule, without the removed words at their ends."""
        try:
            readings = chain.list_readings(self._split_text(entry))
        except AnalysisTooCostly:
            return []
        return [
            tuple(reading[used[0] : used[-1] + 1])
            for reading in readings
            if (used := [at for at, terms in enumerate(reading) if terms])
        ]

    # --- indexing ----------------------------------------------------------------------------------------------------

    def check(self, rows: Sequence[Sequence[str]]) -> Iterator[tuple[int, AnalysisTooCostly]]:
        """Yield the number and the error of each row whose texts exceed the limits, and so could not be indexed."""
        doubtful = [row for row, texts in enumerate(rows) if not self.is_surely_cheap(texts)]
        for row, texts in zip(doubtful, self.prepare_rows([rows[row] for row in doubtful]), strict=True):
            try:
                with bounded_analysis():
                    for words in map(self.split_prepared, texts):
                        if self.native_filters is None:
                            self.chain.list_passages(words)
            except AnalysisTooCostly as error:
                yield row, error

    def is_surely_cheap(self, texts: Sequence[str]) -> bool:
        """Return True if the length of a row's texts shows that their analysis stays within the limits."""
        return not self.may_be_costly or (sum(map(len, texts)) + 1) * self._growth <= budget.ANALYSIS_TOKENS_MAX

    def prepare_column(self, array: pa.Array) -> list[Any]:
        """Return the texts of a column. If the tokenizer can split it at once, only blanks separate their words."""
        if self.column_tokenizer:
            return separate_column_words(array, self.column_tokenizer)
        return list(array.to_pylist())

    def prepare_rows(self, rows: Sequence[Sequence[str]]) -> Iterator[list[str]]:
        prepared = iter(self.prepare_column(pa.array([text for texts in rows for text in texts], pa.string())))
        return (list(itertools.islice(prepared, len(texts))) for texts in rows)

    def split_prepared(self, text: str) -> list[str]:
        if not self.column_tokenizer:
            return self._split_text(text)
        return text.split() if text.isascii() else list(filter(None, text.split(" ")))

    def make_whole_term(self, text: str) -> str:
        """Return what the token filters receive of a text that is one token."""
        return _as_term(self.split.respell(self._apply_char_filters(text)))

    # --- single texts ------------------------------------------------------------------------------------------------

    def tokens(self, text: str) -> list[Token]:
        """Return the tokens of a text as they appear in the index. Raises AnalysisTooCostly."""
        with bounded_analysis():
            return self.filter_words(self._split_text(text))

    def filter_words(self, words: list[str]) -> list[Token]:
        """Apply the token filters to the tokenizer's words."""
        if self.native_filters is None or not words:
            return to_tokens(*self.chain.list_passages(words))
        value = _as_term(words[0]) if self.is_whole else " ".join(words)
        return [Token(token.text, token.position) for token in self.native.pre_tokenize(value).tokens]

    def query_words(self, text: str) -> list[list[list[Token]]]:
        """Return the readings of each word of a query. A reading with several positions is a phrase.

        Words that a synonym rule replaces together, such as ``new york``, count as one. Raises AnalysisTooCostly.
        """
        if not self.chain.has_rewrites:
            grouped = self.group_by_word(text, self.tokens(text))
            if self.chain.may_stack and not self.may_be_costly and not self.splits_words:
                return [[[variant] for variant in word] for word in grouped]  # Only the best variant is to be scored.
            return [[word] for word in grouped]
        with bounded_analysis():
            words = self._split_text(text)
            ends = self._list_word_ends(text) if self.splits_words else [len(words)]
            groups = (words[start:end] for start, end in itertools.pairwise([0, *ends]))
            stretches = self.chain.list_stretches(groups, may_split=not self.splits_words)
        found: list[list[list[Token]]] = []
        for readings in stretches:
            if len(readings) == 1 and not self.splits_words:
                found += [[word] for word in self.group_by_word(text, to_tokens(readings[0]))]
            elif phrases := _to_phrases(readings):
                found.append(phrases)
        return found

    def query_phrases(self, text: str) -> list[list[Token]]:
        """Return the readings of a whole query as a phrase, or none if it has no tokens. Raises AnalysisTooCostly."""
        if not self.chain.has_rewrites:
            return [tokens] if (tokens := self.tokens(text)) else []
        with bounded_analysis():
            return _to_phrases(self.chain.list_readings(self._split_text(text)))

    def group_by_word(self, text: str, tokens: Sequence[Token]) -> list[list[Token]]:
        """Group a query's tokens by the word that they were made of. Those at one position are alternatives."""
        if not self.splits_words:
            return [list(same) for _, same in itertools.groupby(tokens, key=lambda token: token.position)]
        with bounded_analysis():
            ends = self._list_word_ends(text)
        return [
            list(same) for _, same in itertools.groupby(tokens, key=lambda token: bisect.bisect(ends, token.position))
        ]

    def _list_word_ends(self, text: str) -> list[int]:
        """Return the position after each word that the tokenizer ``logs`` splits into tokens."""
        return list(itertools.accumulate(self.split.count_log_tokens(self._apply_char_filters(text))))

    def _split_text(self, text: str) -> list[str]:
        return self.split(self._apply_char_filters(text))

    def _apply_char_filters(self, text: str) -> str:
        for change in self.char_filters:
            text = change(text)
        return text


@functools.lru_cache(ANALYZERS_CACHED_MAX)
def get_analyzer(definition: AnalyzerDefinition) -> Analyzer:
    """Return the cached analyzer for a definition.

    Creating one with stop words or a stemmer costs more than using it.
    """
    return Analyzer(definition)


def _bound_growth(definition: AnalyzerDefinition, filters: Sequence[ChainedFilter]) -> float:
    """Return the most characters that all steps make of one character. It is infinite if only trying can tell."""
    growth: float = _NORMALIZATION_GROWTH
    others = replace(definition, token_filters=())
    if tokenizer_kind(definition) in ("ngram", "edge_ngram"):
        low, high = gram_sizes(dict(definition.tokenizer_settings), (1, 2))
        growth *= 1 + sum(range(low, high + 1))
        others = replace(others, tokenizer="keyword", tokenizer_settings=())
    for (name, settings), made in zip(definition.token_filters, filters, strict=True):
        if isinstance(made, StackingFilter):
            growth *= 1 + made.growth
        elif isinstance(made, VariantsFilter):
            growth *= len(made.filters)
        elif filter_kind(name, dict(settings)) in (*COSTLY_FILTERS, "fingerprint"):
            return math.inf
    return math.inf if may_be_costly(others) else growth


def _to_phrases(readings: Sequence[Reading]) -> list[list[Token]]:
    return [tokens for tokens in map(to_tokens, merge_readings(readings)) if tokens]

"""Turns analyzer definitions into tantivy analyzers plus the preprocessing that is done in Python.

Documents and queries go through the same :class:`Analyzer`, so their tokens match. There are three modes, fastest
first:

  words   our tokenizer's words are joined with spaces; tantivy splits them and applies the filters
  whole   the text is one token; tantivy applies the filters
  tokens  all analysis runs in Python; tantivy receives tokens with positions (a sixth of the speed)

The cost of analyzing one text is limited (:mod:`cratepy.functions.analysis.budget`), and writers call
:meth:`Analyzer.check` to refuse a text that exceeds it. Indexes are built long after the write, on every copy and
possibly on busier machines. If a text exceeds the limit then, the row is kept but that text is not indexed, so no MATCH
finds it.

Multiple texts of one row (arrays, indexes over several columns) are always passed as tokens, with Lucene's gap of 100
positions.
"""

from __future__ import annotations

import bisect
import contextlib
import functools
import hashlib
import itertools
from collections.abc import Callable, Sequence
from typing import Any, Final, Literal

import pyarrow as pa
import tantivy

from cratepy.functions.analysis.analyzers import build_tokenizer, may_be_costly, tokenizer_kind
from cratepy.functions.analysis.budget import AnalysisTooCostly, bounded_analysis
from cratepy.functions.analysis.char_filters import build_char_filter
from cratepy.functions.analysis.column_tokenizer import LOGS, STANDARD, separate_column_words
from cratepy.functions.analysis.filter_kinds import CharFilter, NativeFilter, PerTokenFilter, TokenFilter
from cratepy.functions.analysis.filters import build_token_filter
from cratepy.functions.analysis.settings import with_version
from cratepy.functions.analysis.tokenizers import Token, count_log_tokens
from cratepy.model.catalog.full_text import AnalyzerDefinition

#: The text analyzers that stay built.
ANALYZERS_CACHED_MAX: Final = 256
#: The words whose filtered form each token filter remembers.
FILTERED_WORDS_CACHED_MAX: Final = 16_384
#: The factor by which an index build extends the regex timeout that applied when the text was written.
ANALYSIS_BUILD_PATIENCE: Final = 4.0
#: Elasticsearch's ``position_increment_gap``.
_POSITION_GAP: Final = 100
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

Mode = Literal["words", "whole", "tokens"]
#: A string or a ``tantivy.PreTokenizedString``.
Value = Any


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
        filters = [
            build_token_filter(name, with_version(settings, definition.version))
            for name, settings in definition.token_filters
        ]
        kind = tokenizer_kind(definition)
        #: Per-word changes (elision) that run before tantivy's filters.
        self._changes: list[Callable[[str], str]] = []
        if kind in _WORD_TOKENIZERS and filters and isinstance(filters[0], PerTokenFilter) and filters[0].keeps_words:
            self._changes.append(filters[0].change)
            del filters[0]
        native = [token_filter for token_filter in filters if isinstance(token_filter, NativeFilter)]
        self.mode: Mode = "tokens"
        if len(native) == len(filters):
            self.mode = "whole" if kind == "keyword" else "words" if kind in _WORD_TOKENIZERS else "tokens"
        #: True if some texts may exceed the analysis limits.
        self.may_be_costly = may_be_costly(definition)
        #: True if a word such as ``10.0.0.1`` becomes several tokens, which a query has to find next to each other.
        self.splits_words = kind == "logs"
        self._has_column_tokenizer = (
            self.mode == "words"
            and kind in ("standard", "classic", "thai", "logs")
            and not self.char_filters
            and not self._changes
            and "max_token_length" not in dict(definition.tokenizer_settings)
        )
        base = tantivy.Tokenizer.whitespace() if self.mode == "words" else tantivy.Tokenizer.raw()
        #: The tantivy analyzer to register for fields that use this analyzer.
        self.native: tantivy.TextAnalyzer = _build_native_analyzer(base, native if self.mode != "tokens" else [])
        self._steps = [_as_token_filter(token_filter) for token_filter in filters] if self.mode == "tokens" else []

    def column_values(self, array: pa.Array) -> Sequence[Value | None]:
        """Return the value to pass to tantivy for each row of a string column.

        The value is None for NULL, and for a text whose analysis exceeds the limits.
        """
        if self._has_column_tokenizer:
            return separate_column_words(array, LOGS if self.splits_words else STANDARD)
        make = self._bounded_value if self.may_be_costly else self._value
        return [None if text is None else make(text) for text in array.to_pylist()]

    def joined_value(self, texts: Sequence[str]) -> Value | None:
        """Return the value to pass to tantivy for a row with several texts, separated by a position gap.

        If the analysis exceeds the limits, only the texts analyzed until then are included. The result is None only if
        there is a single text and it exceeds them.
        """
        if len(texts) == 1:
            return self._bounded_value(texts[0])
        tokens: list[Token] = []
        first = 0
        with contextlib.suppress(AnalysisTooCostly), bounded_analysis(patience=ANALYSIS_BUILD_PATIENCE):
            for text in texts:
                found = self._tokens(text)
                tokens.extend(Token(token.text, token.position + first) for token in found)
                first += (found[-1].position + 1 if found else 0) + _POSITION_GAP
        return _to_pre_tokenized(tokens)

    def check(self, texts: Sequence[str]) -> None:
        """Raise AnalysisTooCostly if analyzing a row's texts exceeds the limits, so that they could not be indexed."""
        with bounded_analysis():
            for text in texts:
                if self.mode == "tokens":
                    self._tokens(text)
                elif self.mode == "words":
                    self._words(text)
                else:
                    self._apply_char_filters(text)

    def _bounded_value(self, text: str) -> Value | None:
        """Return the value to pass to tantivy for a text, or None if its analysis exceeds the limits."""
        try:
            with bounded_analysis(patience=ANALYSIS_BUILD_PATIENCE):
                return self._value(text)
        except AnalysisTooCostly:
            return None

    def _value(self, text: str) -> Value:
        """Preprocess a text into the value to pass to tantivy, according to the analyzer's mode."""
        match self.mode:
            case "words":
                return " ".join(self._words(text))
            case "whole":
                return _as_term(self._apply_char_filters(text))
            case "tokens":
                return _to_pre_tokenized(self._tokens(text))

    def tokens(self, text: str) -> list[Token]:
        """Return the tokens of a text as they appear in the index. Raises AnalysisTooCostly."""
        with bounded_analysis():
            return self._tokens(text)

    def query_words(self, text: str) -> list[list[list[Token]]]:
        """Return the readings of each word of a query. A reading with several positions is a phrase."""
        return [[word] for word in self.group_by_word(text, self.tokens(text))]

    def query_phrases(self, text: str) -> list[list[Token]]:
        """Return the readings of a whole query as a phrase, or none if it has no tokens."""
        return [tokens] if (tokens := self.tokens(text)) else []

    def group_by_word(self, text: str, tokens: Sequence[Token]) -> list[list[Token]]:
        """Group a query's tokens by the word that they were made of. Those at one position are alternatives."""
        if not self.splits_words:
            return [list(same) for _, same in itertools.groupby(tokens, key=lambda token: token.position)]
        with bounded_analysis():
            ends = list(itertools.accumulate(count_log_tokens(self._apply_char_filters(text))))
        return [
            list(same) for _, same in itertools.groupby(tokens, key=lambda token: bisect.bisect(ends, token.position))
        ]

    def _tokens(self, text: str) -> list[Token]:
        """Run the whole analyzer on the text, and return its tokens with their positions."""
        return self.filter_words(self.split(self._apply_char_filters(text)))

    def filter_words(self, words: list[str]) -> list[Token]:
        """Apply the token filters to the tokenizer's words. A token's position is the index of its first word."""
        words = self._change_words(words)
        if self.mode != "tokens":
            value = " ".join(words) if self.mode == "words" else _as_term("".join(words))
            if not value:
                return []
            return [Token(token.text, token.position) for token in self.native.pre_tokenize(value).tokens]
        tokens = [Token(word, position) for position, word in enumerate(words)]
        for step in self._steps:
            tokens = step(tokens)
        return tokens

    def _words(self, text: str) -> list[str]:
        """Apply the char filters and the tokenizer, then the filters that change one word at a time."""
        return self._change_words(self.split(self._apply_char_filters(text)))

    def _change_words(self, words: list[str]) -> list[str]:
        for change in self._changes:
            words = [change(word) for word in words]
        return words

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


def _build_native_analyzer(base: tantivy.Tokenizer, filters: Sequence[NativeFilter]) -> tantivy.TextAnalyzer:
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


def _as_token_filter(token_filter: NativeFilter | TokenFilter) -> TokenFilter:
    """Return a token filter as a Python function, wrapping it if it is one of tantivy's filters."""
    if not isinstance(token_filter, NativeFilter):
        return token_filter
    change = _word_by_word(_build_native_analyzer(tantivy.Tokenizer.raw(), [token_filter]))

    def apply(tokens: list[Token]) -> list[Token]:
        return [Token(text, token.position) for token in tokens if (text := change(token.text)) is not None]

    return apply


def _word_by_word(native: tantivy.TextAnalyzer) -> Callable[[str], str | None]:
    """Return a cached function that runs one word through a tantivy analyzer, returning None if the word is dropped."""

    @functools.lru_cache(FILTERED_WORDS_CACHED_MAX)
    def change(word: str) -> str | None:
        found = native.analyze(word)
        return found[0] if found else None

    return change


def _to_pre_tokenized(tokens: Sequence[Token]) -> tantivy.PreTokenizedString:
    """Wrap tokens in a value that tantivy indexes without analyzing it. All character offsets are 0."""
    return tantivy.PreTokenizedString("", [tantivy.Token(token.text, token.position, 0, 0) for token in tokens])

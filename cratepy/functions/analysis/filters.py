"""Implements the token filters, which transform tokens.

The names are CrateDB's and the behaviour is Lucene's. A CrateDB filter that is missing here is rejected, because
ignoring it would build a different index than the user asked for.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from cratepy.errors import UnsupportedFeature
from cratepy.functions.analysis.budget import collect_within_budget
from cratepy.functions.analysis.char_filters import pattern_replace_filter
from cratepy.functions.analysis.filter_kinds import (
    NativeFilter,
    PerTokenFilter,
    RewritingFilter,
    StackingFilter,
    TokenFilter,
    VariantsFilter,
)
from cratepy.functions.analysis.first_filters import first_synonym_filter
from cratepy.functions.analysis.language_filters import LANGUAGE_FILTERS
from cratepy.functions.analysis.settings import (
    Settings,
    boolean_setting,
    integer_setting,
    is_first_version,
    list_setting,
    recent_flag,
)
from cratepy.functions.analysis.synonyms import SynonymRules, parse_synonyms
from cratepy.functions.analysis.tokenizers import Token, gram_sizes
from cratepy.functions.analysis.word_delimiter import word_delimiter_filter
from cratepy.functions.analysis.words.spelling import add_spellings

Filter = NativeFilter | TokenFilter | VariantsFilter | RewritingFilter | SynonymRules


def build_token_filter(name: str, settings: Settings) -> Filter:
    """Build the token filter that the setting ``type`` names, or else the one called ``name``.

    Raise UnsupportedFeature for an unknown filter, and BadRequest for invalid settings.
    """
    name = filter_kind(name, settings)
    make = TOKEN_FILTERS.get(name)
    if make is None:
        raise UnsupportedFeature(f"token filter '{name}' is not supported")
    return make(settings)


def filter_kind(name: str, settings: Settings) -> str:
    """Return the name of the built-in filter that a filter uses. A custom one may name it as its ``type``."""
    name = settings.get("type", name)
    return FILTER_ALIASES.get(name, name)


def _collect_tokens(tokens: Iterable[Token]) -> list[Token]:
    """Collect the output of a filter that multiplies tokens, charging it to the analysis budget."""
    return collect_within_budget(tokens, lambda token: len(token.text))


def _folding_filter(settings: Settings) -> Filter:
    fold = NativeFilter("ascii_fold")
    return VariantsFilter((fold, PerTokenFilter(str))) if recent_flag(settings, "preserve_original", False) else fold


def _length_filter(settings: Settings) -> TokenFilter:
    """Build a filter that keeps the tokens whose length is between the settings ``min`` and ``max``."""
    low = integer_setting(settings, "min", 0, low=0, high=1 << 30)
    high = integer_setting(settings, "max", 1 << 30, low=0, high=1 << 30)
    return PerTokenFilter(lambda text: text if low <= len(text) <= high else "")


def _truncate_filter(settings: Settings) -> TokenFilter:
    """Build a filter that cuts each token to ``length`` characters."""
    length = integer_setting(settings, "length", 10, low=1, high=1 << 20)
    return PerTokenFilter(lambda text: text[:length])


def _unique_filter(settings: Settings) -> TokenFilter:
    """Build a filter that drops repeated tokens, optionally only those at the same position."""
    only_same_position = boolean_setting(settings, "only_on_same_position", False)

    def apply(tokens: list[Token]) -> list[Token]:
        seen: set[tuple[str, int]] = set()
        kept = []
        for token in tokens:
            key = (token.text, token.position if only_same_position else 0)
            if key not in seen:
                seen.add(key)
                kept.append(token)
        return kept

    return apply


def _limit_filter(settings: Settings) -> TokenFilter:
    """Build a filter that keeps the first ``max_token_count`` tokens."""
    count = integer_setting(settings, "max_token_count", 1, low=1, high=1 << 30)
    return lambda tokens: tokens[:count]


def _keep_filter(settings: Settings) -> TokenFilter:
    """Build a filter that keeps only the tokens listed in ``keep_words``."""
    fold: Callable[[str], str] = str.lower if recent_flag(settings, "keep_words_case", False) else str
    words = set(map(fold, list_setting(settings, "keep_words", "")))
    words = words if is_first_version(settings) else add_spellings(words)
    return PerTokenFilter(lambda text: text if fold(text) in words else "")


def _ngram_filter(settings: Settings, *, is_edge: bool) -> TokenFilter:
    """Build a filter that replaces each token with its n-grams, or with its edge n-grams."""
    low, high = gram_sizes(settings, (1, 2))
    side = settings.get("side", "front") if is_edge else "front"
    is_back = (side if is_first_version(settings) else side.lower()) == "back"
    keeps_original = recent_flag(settings, "preserve_original", False)

    def pieces(text: str) -> Iterator[str]:
        for at in range(1 if is_edge else len(text)):
            for size in range(low, min(high, len(text) - at) + 1):
                yield text[-size:] if is_back else text[at : at + size]
        if keeps_original and not low <= len(text) <= high:
            yield text

    return StackingFilter(pieces, keeps_original + (high - low + 1 if is_edge else sum(range(low, high + 1))))


def _shingle_filter(settings: Settings) -> TokenFilter:
    """Build a filter that joins adjacent tokens into shingles (word n-grams)."""
    low = integer_setting(settings, "min_shingle_size", 2, low=2, high=16)
    high = integer_setting(settings, "max_shingle_size", max(low, 2), low=low, high=16)
    has_unigrams = boolean_setting(settings, "output_unigrams", True)
    keeps_short_texts = recent_flag(settings, "output_unigrams_if_no_shingles", False)
    separator = settings.get("token_separator", " ")

    def joined(tokens: list[Token]) -> Iterator[Token]:
        for at, token in enumerate(tokens):
            if has_unigrams or (keeps_short_texts and len(tokens) < low):
                yield token
            for size in range(low, min(high, len(tokens) - at) + 1):
                yield Token(separator.join(other.text for other in tokens[at : at + size]), token.position)

    return lambda tokens: _collect_tokens(joined(tokens))


def _synonym_filter(settings: Settings) -> Filter:
    return first_synonym_filter(settings) if is_first_version(settings) else parse_synonyms(settings)


def _replacing_filter(settings: Settings) -> TokenFilter:
    """Build ``pattern_replace``. It is no PerTokenFilter, because a cache would hide its time from the budget."""
    replace = PerTokenFilter(pattern_replace_filter(settings))
    return replace.__call__


def _fingerprint_filter(settings: Settings) -> TokenFilter:
    """Build a filter that makes one token of the distinct tokens, sorted and joined by ``separator``."""
    separator = " " if is_first_version(settings) else settings.get("separator", " ")
    return lambda tokens: [Token(separator.join(sorted({token.text for token in tokens})), 0)] if tokens else []


def _since_second_version(name: str, make: Callable[[Settings], Filter]) -> Callable[[Settings], Filter]:
    """Make a factory refuse the first version, which nodes of earlier releases must be able to build too."""

    def build(settings: Settings) -> Filter:
        if is_first_version(settings):
            raise UnsupportedFeature(f"token filter '{name}' is not supported by version 1 of the analyzers")
        return make(settings)

    return build


#: The token filter factories by CrateDB's names.
TOKEN_FILTERS: Final[Mapping[str, Callable[[Settings], Filter]]] = {
    "standard": lambda settings: PerTokenFilter(str),
    **LANGUAGE_FILTERS,
    "asciifolding": _folding_filter,
    "reverse": lambda settings: PerTokenFilter(lambda text: text[::-1]),
    "trim": lambda settings: PerTokenFilter(str.strip),
    "pattern_replace": _replacing_filter,
    "length": _length_filter,
    "truncate": _truncate_filter,
    "unique": _unique_filter,
    "remove_duplicates": lambda settings: _unique_filter({"only_on_same_position": "true"}),
    "limit": _limit_filter,
    "keep": _keep_filter,
    "ngram": lambda settings: _ngram_filter(settings, is_edge=False),
    "edge_ngram": lambda settings: _ngram_filter(settings, is_edge=True),
    "shingle": _shingle_filter,
    "synonym": _synonym_filter,
    "synonym_graph": _since_second_version("synonym_graph", parse_synonyms),
    "word_delimiter": _since_second_version("word_delimiter", word_delimiter_filter),
    "word_delimiter_graph": _since_second_version("word_delimiter_graph", word_delimiter_filter),
    "flatten_graph": _since_second_version("flatten_graph", lambda settings: PerTokenFilter(str)),
    "fingerprint": _fingerprint_filter,
}
#: The filters that run user-supplied patterns or produce several tokens from one.
COSTLY_FILTERS: Final = frozenset(
    {
        "pattern_replace",
        "mapping",
        "ngram",
        "edge_ngram",
        "shingle",
        "synonym",
        "synonym_graph",
        "word_delimiter",
        "word_delimiter_graph",
    }
)
#: The filters that the entries of later synonym rules skip, because their tokens are not the words of the entry.
SKIPPED_BY_SYNONYMS: Final = frozenset({"ngram", "edge_ngram", "shingle", "limit"})
#: Other spellings that CrateDB accepts.
FILTER_ALIASES: Final[Mapping[str, str]] = {
    "nGram": "ngram", "edgeNGram": "edge_ngram", "porterStem": "porter_stem",
}  # fmt: skip

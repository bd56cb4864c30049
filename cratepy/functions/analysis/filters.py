"""Implements the token filters, which transform tokens.

A token filter is either a :class:`NativeFilter`, which the index applies itself and is fast, or a Python function over
tokens. The names are CrateDB's and the behaviour is Lucene's. A CrateDB filter that is missing here is rejected,
because ignoring it would build a different index than the user asked for.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.functions.analysis.budget import collect_within_budget
from cratepy.functions.analysis.char_filters import pattern_replace_filter
from cratepy.functions.analysis.filter_kinds import WORDS_MAX, NativeFilter, PerTokenFilter, TokenFilter
from cratepy.functions.analysis.language_filters import LANGUAGE_FILTERS
from cratepy.functions.analysis.settings import Settings, boolean_setting, integer_setting, list_setting
from cratepy.functions.analysis.tokenizers import Token, gram_sizes

#: The total expansions of a synonym filter. A thousand mutual synonyms are a million expansions.
_SYNONYMS_MAX: Final = 1_000_000


def build_token_filter(name: str, settings: Settings) -> NativeFilter | TokenFilter:
    """Build the token filter that the setting ``type`` names, or else the one called ``name``.

    Raise UnsupportedFeature for an unknown filter, and BadRequest for invalid settings.
    """
    name = settings.get("type", name)
    name = FILTER_ALIASES.get(name, name)
    make = TOKEN_FILTERS.get(name)
    if make is None:
        raise UnsupportedFeature(f"token filter '{name}' is not supported")
    return make(settings)


def _collect_tokens(tokens: Iterable[Token]) -> list[Token]:
    """Collect the output of a filter that multiplies tokens, charging it to the analysis budget."""
    return collect_within_budget(tokens, lambda token: len(token.text))


def _length_filter(settings: Settings) -> TokenFilter:
    """Build a filter that keeps the tokens whose length is between the settings ``min`` and ``max``."""
    low = integer_setting(settings, "min", 0, low=0, high=1 << 30)
    high = integer_setting(settings, "max", 1 << 30, low=0, high=1 << 30)
    return lambda tokens: [token for token in tokens if low <= len(token.text) <= high]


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
    words = set(list_setting(settings, "keep_words", ""))
    return lambda tokens: [token for token in tokens if token.text in words]


def _ngram_filter(settings: Settings, *, is_edge: bool) -> TokenFilter:
    """Build a filter that replaces each token with its n-grams, or with its edge n-grams."""
    low, high = gram_sizes(settings, (1, 2))
    is_back = settings.get("side", "front") == "back"

    def pieces(text: str) -> Iterable[str]:
        if is_edge:
            sizes = range(low, min(high, len(text)) + 1)
            return [text[len(text) - size :] if is_back else text[:size] for size in sizes]
        starts = range(len(text))
        return [text[at : at + size] for at in starts for size in range(low, min(high, len(text) - at) + 1)]

    return lambda tokens: _collect_tokens(
        Token(piece, token.position) for token in tokens for piece in pieces(token.text)
    )


def _shingle_filter(settings: Settings) -> TokenFilter:
    """Build a filter that joins adjacent tokens into shingles (word n-grams)."""
    low = integer_setting(settings, "min_shingle_size", 2, low=2, high=16)
    high = integer_setting(settings, "max_shingle_size", max(low, 2), low=low, high=16)
    has_unigrams = boolean_setting(settings, "output_unigrams", True)
    separator = settings.get("token_separator", " ")

    def joined(tokens: list[Token]) -> Iterator[Token]:
        for at, token in enumerate(tokens):
            if has_unigrams:
                yield token
            for size in range(low, min(high, len(tokens) - at) + 1):
                yield Token(separator.join(other.text for other in tokens[at : at + size]), token.position)

    return lambda tokens: _collect_tokens(joined(tokens))


def _synonym_filter(settings: Settings) -> TokenFilter:
    """Build a synonym filter from Solr's rules: ``a, b, c`` are equivalent, and ``a, b => c`` replaces.

    Only single words are supported, not phrases.
    """
    ignore_case = boolean_setting(settings, "ignore_case", False)
    table: dict[str, dict[str, None]] = {}
    rules = [
        rule.strip()
        for rule in re.split(r"[;\n]|\",\s*\"", settings.get("synonyms", "").strip("[]\"'"))
        if rule.strip()
    ]
    count = 0
    for rule in rules:
        left, arrow, right = rule.strip("\"'").partition("=>")
        words = [word.strip() for word in left.split(",") if word.strip()]
        targets = [word.strip() for word in right.split(",") if word.strip()] if arrow else words
        if any(" " in word for word in (*words, *targets)):
            raise UnsupportedFeature(f"synonyms of more than one word are not supported: {rule}")
        for word in words:
            known = table.setdefault(word.lower() if ignore_case else word, {})
            count -= len(known)
            known.update(dict.fromkeys(targets))
            count += len(known)
            if len(table) > WORDS_MAX or count > _SYNONYMS_MAX:
                raise BadRequest(f"synonyms of more than {WORDS_MAX} words, or more than {_SYNONYMS_MAX} in all")

    def replaced(tokens: list[Token]) -> Iterator[Token]:
        for token in tokens:
            found = table.get(token.text.lower() if ignore_case else token.text)
            yield from (token,) if found is None else (Token(word, token.position) for word in found)

    return lambda tokens: _collect_tokens(replaced(tokens))


#: The token filter factories by CrateDB's names.
TOKEN_FILTERS: Final[Mapping[str, Callable[[Settings], NativeFilter | TokenFilter]]] = {
    "standard": lambda settings: PerTokenFilter(str),
    **LANGUAGE_FILTERS,
    "asciifolding": lambda settings: NativeFilter("ascii_fold"),
    "reverse": lambda settings: PerTokenFilter(lambda text: text[::-1]),
    "trim": lambda settings: PerTokenFilter(str.strip),
    "pattern_replace": lambda settings: PerTokenFilter(pattern_replace_filter(settings)),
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
    "fingerprint": lambda settings: _fingerprint,
}
#: The filters that run user-supplied patterns or produce several tokens from one.
COSTLY_FILTERS: Final = frozenset({"pattern_replace", "mapping", "ngram", "edge_ngram", "shingle", "synonym"})
#: Other spellings that CrateDB accepts.
FILTER_ALIASES: Final[Mapping[str, str]] = {
    "nGram": "ngram", "edgeNGram": "edge_ngram", "porterStem": "porter_stem",
}  # fmt: skip


def _fingerprint(tokens: list[Token]) -> list[Token]:
    """Return one token that holds the distinct tokens, sorted and joined by spaces, or no token for no input."""
    words = sorted({token.text for token in tokens})
    return [Token(" ".join(words), 0)] if words else []

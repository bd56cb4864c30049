"""Implements the token filters, which transform tokens, and the char filters, which transform the text before that.

A token filter is either a :class:`NativeFilter`, which the index applies itself and is fast, or a Python function over
tokens. The names are CrateDB's and the behaviour is Lucene's. A CrateDB filter that is missing here is rejected,
because ignoring it would build a different index than the user asked for.
"""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, Literal

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.functions.analysis.budget import BoundedRegex, collect_within_budget
from cratepy.functions.analysis.html_strip import strip_html
from cratepy.functions.analysis.languages import STEMMERS, STOP_LANGUAGES, STOP_WORDS
from cratepy.functions.analysis.tokenizers import (
    Settings,
    Token,
    boolean_setting,
    gram_sizes,
    integer_setting,
    parse_list_setting,
)
from cratepy.support.records import dataclass
from cratepy.types.normal_forms import normalize

#: Distinct words of a synonym or stop filter.
WORDS_MAX: Final = 10_000
#: The total expansions of a synonym filter. A thousand mutual synonyms are a million expansions.
_SYNONYMS_MAX: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class NativeFilter:
    """A filter that the index applies itself.

    ``words`` are stop words, and ``language`` is for ``stop`` and ``stemmer``.
    """

    kind: Literal["lowercase", "ascii_fold", "stop", "stemmer"]
    language: str = ""
    words: tuple[str, ...] = ()


TokenFilter = Callable[[list[Token]], list[Token]]
CharFilter = Callable[[str], str]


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


def build_char_filter(name: str, settings: Settings) -> CharFilter:
    """Build the character filter that the setting ``type`` names, or else the one called ``name``.

    Raise UnsupportedFeature for an unknown filter.
    """
    name = settings.get("type", name)
    make = CHAR_FILTERS.get(name)
    if make is None:
        raise UnsupportedFeature(f"char filter '{name}' is not supported")
    return make(settings)


@dataclass(frozen=True, slots=True)
class PerTokenFilter:
    """A token filter that transforms each token independently and drops those that become empty."""

    change: Callable[[str], str]
    #: True if the change never empties a token or puts a space into it.
    keeps_words: bool = False

    def __call__(self, tokens: list[Token]) -> list[Token]:
        change = self.change
        return [Token(text, token.position) for token in tokens if (text := change(token.text))]


def _per_token(change: Callable[[str], str]) -> TokenFilter:
    """Return a token filter that applies ``change`` to the text of each token."""
    return PerTokenFilter(change)


# --- filters of the index --------------------------------------------------------------------------------------------


def stop_filter(settings: Settings, default: str = "_english_") -> NativeFilter:
    """Build the filter that removes stop words, given as a list or as a language such as ``_english_``."""
    language: list[str] = []
    words: list[str] = []
    for item in parse_list_setting(settings.get("stopwords", default)):
        if item.startswith("_") and item.endswith("_"):
            language.append(item.strip("_"))
        else:
            words.append(item)
    if language == ["none"]:
        return NativeFilter("stop")
    for name in language:
        if name in STOP_WORDS:
            words.extend(STOP_WORDS[name])
        elif name not in STOP_LANGUAGES:
            raise BadRequest(f"no stop words for '{name}'")
    if boolean_setting(settings, "ignore_case", False):
        words.extend([word.lower() for word in words])
    if len(words) > WORDS_MAX:
        raise BadRequest(f"{len(words)} stop words are more than {WORDS_MAX}")
    native = [name for name in language if name in STOP_LANGUAGES and name not in STOP_WORDS]
    if len(native) > 1 or (native and words):
        raise BadRequest("stopwords may name one language, or words")
    return NativeFilter("stop", language=native[0] if native else "", words=tuple(dict.fromkeys(words)))


def stemmer_filter(settings: Settings) -> NativeFilter:
    """Build the stemming filter for the configured language, English by default."""
    wanted = settings.get("language", settings.get("name", "english")).lower()
    language = STEMMERS.get(wanted)
    if language is None:
        raise BadRequest(f"Invalid stemmer class specified: {wanted}")
    return NativeFilter("stemmer", language=language)


# --- filters over tokens ---------------------------------------------------------------------------------------------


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
    return _per_token(lambda text: text[:length])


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
    words = set(parse_list_setting(settings.get("keep_words", "")))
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


def _pattern_replace_filter(settings: Settings) -> CharFilter:
    """Build a char filter that replaces the matches of a regular expression."""
    pattern = BoundedRegex(settings.get("pattern", ""), settings.get("flags", ""))
    replacement = pattern.compile_replacement(settings.get("replacement", ""))
    return lambda text: pattern.replace(text, replacement)


def _elision_filter(settings: Settings) -> TokenFilter:
    """Build a filter that strips elided articles, such as the ``l'`` of ``l'avion``."""
    articles = parse_list_setting(settings.get("articles", "l,m,t,qu,n,s,j,d,c,jusqu,quoiqu,lorsqu,puisqu"))
    return elide(articles)


def elide(articles: Sequence[str]) -> TokenFilter:
    """Build a filter that strips these articles and their apostrophe from the start of tokens, as in "l'avion"."""
    known = {article.lower() for article in articles}

    def change(text: str) -> str:
        at = min((place for mark in "'\u2019" if (place := text.find(mark)) >= 0), default=-1)
        return text[at + 1 :] if 0 < at < len(text) - 1 and text[:at].lower() in known else text

    return PerTokenFilter(change, keeps_words=True)


def _apostrophe(text: str) -> str:
    """Remove the first apostrophe and everything after it."""
    at = min((place for mark in "'\u2019" if (place := text.find(mark)) >= 0), default=-1)
    return text[:at] if at >= 0 else text


def _classic(text: str) -> str:
    """Remove a trailing possessive ``'s``, or the dots of an acronym."""
    if text.endswith(("'s", "'S")):
        return text[:-2]
    return text.replace(".", "") if re.fullmatch(r"(?:[^\W\d_]\.)+[^\W\d_]?", text) else text


def _fold_digits(text: str) -> str:
    """Replace the decimal digits of any script with ASCII digits."""
    return "".join(str(unicodedata.digit(char)) if char.isdecimal() else char for char in text)


def _fold_scandinavian(text: str) -> str:
    """Replace å, ä and æ with a, and ö and ø with o, keeping the case."""
    return text.translate(str.maketrans("åäæöøÅÄÆÖØ", "aaaooAAAOO"))


def _normalize_german(text: str) -> str:
    """Replace ß with ss, and reduce umlauts and their spellings ae, oe and ue to a, o and u."""
    return re.sub("ae|oe|(?<![aeq])ue", lambda m: m.group()[0], text.replace("ß", "ss")).translate(
        str.maketrans("äöü", "aou")
    )


#: The token filter factories by CrateDB's names.
TOKEN_FILTERS: Final[Mapping[str, Callable[[Settings], NativeFilter | TokenFilter]]] = {
    "standard": lambda settings: _per_token(str),
    "lowercase": lambda settings: NativeFilter("lowercase"),
    "asciifolding": lambda settings: NativeFilter("ascii_fold"),
    "stop": stop_filter,
    "stemmer": stemmer_filter,
    "snowball": stemmer_filter,
    "porter_stem": lambda settings: NativeFilter("stemmer", language="english"),
    "kstem": lambda settings: NativeFilter("stemmer", language="english"),
    "arabic_stem": lambda settings: NativeFilter("stemmer", language="arabic"),
    "dutch_stem": lambda settings: NativeFilter("stemmer", language="dutch"),
    "french_stem": lambda settings: NativeFilter("stemmer", language="french"),
    "german_stem": lambda settings: NativeFilter("stemmer", language="german"),
    "russian_stem": lambda settings: NativeFilter("stemmer", language="russian"),
    "uppercase": lambda settings: _per_token(str.upper),
    "reverse": lambda settings: _per_token(lambda text: text[::-1]),
    "trim": lambda settings: _per_token(str.strip),
    "apostrophe": lambda settings: _per_token(_apostrophe),
    "classic": lambda settings: _per_token(_classic),
    "decimal_digit": lambda settings: _per_token(_fold_digits),
    "scandinavian_folding": lambda settings: _per_token(_fold_scandinavian),
    "german_normalization": lambda settings: _per_token(_normalize_german),
    "cjk_width": lambda settings: _per_token(lambda text: normalize("NFKC", text)),
    "pattern_replace": lambda settings: _per_token(_pattern_replace_filter(settings)),
    "elision": _elision_filter,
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
    "cjk_bigram": lambda settings: cjk_bigrams,
    "fingerprint": lambda settings: _fingerprint,
}
#: The filters that run user-supplied patterns or produce several tokens from one.
COSTLY_FILTERS: Final = frozenset({"pattern_replace", "mapping", "ngram", "edge_ngram", "shingle", "synonym"})
#: Other spellings that CrateDB accepts.
FILTER_ALIASES: Final[Mapping[str, str]] = {
    "nGram": "ngram", "edgeNGram": "edge_ngram", "porterStem": "porter_stem",
}  # fmt: skip


def cjk_bigrams(tokens: list[Token]) -> list[Token]:
    """Combine adjacent CJK characters into overlapping pairs. An isolated character stays as it is."""
    result: list[Token] = []
    run: list[Token] = []

    def flush() -> None:
        if len(run) == 1:
            result.append(run[0])
        result.extend(Token(first.text + two.text, first.position) for first, two in itertools.pairwise(run))
        run.clear()

    for token in tokens:
        if len(token.text) == 1 and "\u2e80" <= token.text <= "\U0003ffff":
            if run and token.position != run[-1].position + 1:
                flush()
            run.append(token)
        else:
            flush()
            result.append(token)
    flush()
    return result


def _fingerprint(tokens: list[Token]) -> list[Token]:
    """Return one token that holds the distinct tokens, sorted and joined by spaces, or no token for no input."""
    words = sorted({token.text for token in tokens})
    return [Token(" ".join(words), 0)] if words else []


# --- char filters ----------------------------------------------------------------------------------------------------


def _mapping_filter(settings: Settings) -> CharFilter:
    """Build a char filter that replaces strings by the ``from=>to`` rules in ``mappings``."""
    table: dict[str, str] = {}
    for rule in parse_list_setting(settings.get("mappings", "")):
        left, arrow, right = rule.partition("=>")
        if not arrow or not left.strip():
            raise BadRequest(f"Invalid Mapping Rule : [{rule}]")
        table[left.strip()] = right.strip()
    if not table:
        raise BadRequest("mapping requires either `mappings` or `mappings_path` to be configured")
    if len(table) > WORDS_MAX:
        raise BadRequest(f"{len(table)} mappings are more than {WORDS_MAX}")
    # The longest rule wins, as in Lucene.
    pattern = BoundedRegex("|".join(re.escape(key) for key in sorted(table, key=len, reverse=True)))
    return lambda text: pattern.replace(text, lambda found: (table[found.group()],))


CHAR_FILTERS: Final[Mapping[str, Callable[[Settings], CharFilter]]] = {
    "mapping": _mapping_filter,
    "html_strip": lambda settings: strip_html,
    "htmlStrip": lambda settings: strip_html,
    "pattern_replace": _pattern_replace_filter,
}

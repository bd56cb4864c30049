"""Implements the token filters that know a script or a language: case, normalization, stop words and stemming.

A ``NativeFilter`` runs in tantivy. A ``PerTokenFilter`` calls a Python function for each token, and drops the token if
that returns "". A ``VariantsFilter`` puts the results of several filters at one position. Indexes that were built with
version 1 of the analyzers keep that version's filters (``first_languages``).
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.functions.analysis import first_languages
from cratepy.functions.analysis.filter_kinds import WORDS_MAX, NativeFilter, PerTokenFilter, TokenFilter, VariantsFilter
from cratepy.functions.analysis.settings import Settings, boolean_setting, is_first_version, list_setting
from cratepy.functions.analysis.words.light_stemmers import LIGHT_STEMMERS
from cratepy.functions.analysis.words.normalization import LOWER_CASES, NORMALIZATIONS
from cratepy.functions.analysis.words.snowball import build_snowball_stemmer
from cratepy.functions.analysis.words.spelling import add_spellings
from cratepy.functions.analysis.words.stop_words import read_stop_words
from cratepy.types.normal_forms import normalize

#: The languages whose stemmer is tantivy's, which needs no Python.
_NATIVE_STEMMERS: Final = frozenset(first_languages.STEMMERS.values())
#: The languages of one stemming filter.
STEMMER_LANGUAGES_MAX: Final = 2

_Filter = NativeFilter | TokenFilter | VariantsFilter
_Factory = Callable[[Settings], _Filter]


def _lowercase_filter(settings: Settings) -> NativeFilter | TokenFilter:
    lower = LOWER_CASES.get(settings.get("language", "").lower())
    return NativeFilter("lowercase") if lower is None else PerTokenFilter(lower)


def _stop_filter(settings: Settings) -> NativeFilter | TokenFilter:
    """Build the filter that removes stop words, given as words or as languages such as ``_english_``."""
    words: set[str] = set()
    items = dict.fromkeys(list_setting(settings, "stopwords", "_english_"))
    if len(items) > WORDS_MAX:
        raise BadRequest(f"{len(items)} stop words are more than {WORDS_MAX}")
    for item in items:
        if not (item.startswith("_") and item.endswith("_")):
            words.add(item)
        elif (language := item.strip("_")) != "none":
            if language not in read_stop_words():
                raise BadRequest(f"no stop words for '{language}'")
            words.update(read_stop_words()[language].split())
    # Add the forms that the words have after Unicode normalization, and with a straight apostrophe.
    words = add_spellings(words)
    if not boolean_setting(settings, "ignore_case", False):
        return NativeFilter("stop", words=tuple(sorted(words)))
    lowered = {word.lower() for word in words}
    return PerTokenFilter(lambda word: "" if word.lower() in lowered else word)


def _stemmer_filter(settings: Settings) -> _Filter:
    """Build the filter that gives a word its stem in each configured language, English by default."""
    names = list_setting(settings, "language", settings.get("name", "english"))
    if not 1 <= len(names) <= STEMMER_LANGUAGES_MAX:
        raise BadRequest(f"A stemmer takes 1 to {STEMMER_LANGUAGES_MAX} languages, not {len(names)}")
    stemmers = tuple(_build_stemmer(name.lower()) for name in names)
    return VariantsFilter(stemmers) if stemmers[1:] else stemmers[0]


def _build_stemmer(name: str) -> NativeFilter | PerTokenFilter:
    if name in LIGHT_STEMMERS:
        return PerTokenFilter(LIGHT_STEMMERS[name])
    language = first_languages.STEMMERS.get(name, name)
    if language in _NATIVE_STEMMERS:
        return NativeFilter("stemmer", language=language)
    if (stem := build_snowball_stemmer(language)) is None:
        raise BadRequest(f"Invalid stemmer class specified: {name}")
    return PerTokenFilter(stem)


def _elision_filter(settings: Settings) -> TokenFilter:
    """Build a filter that strips elided articles, such as the ``l'`` of ``l'avion``."""
    articles = list_setting(settings, "articles", "l,m,t,qu,n,s,j,d,c,jusqu,quoiqu,lorsqu,puisqu")
    return elide(articles)


def elide(articles: Sequence[str]) -> TokenFilter:
    """Build a filter that strips these articles and their apostrophe from the start of tokens, as in "l'avion"."""
    known = {article.lower() for article in articles}

    def change(text: str) -> str:
        at = min((place for mark in "'\u2019" if (place := text.find(mark)) >= 0), default=-1)
        return text[at + 1 :] if 0 < at < len(text) - 1 and text[:at].lower() in known else text

    return PerTokenFilter(change)


def _apostrophe(text: str) -> str:
    """Remove the first apostrophe and everything after it."""
    at = min((place for mark in "'\u2019" if (place := text.find(mark)) >= 0), default=-1)
    return text[:at] if at >= 0 else text


def _classic(text: str) -> str:
    """Remove a trailing possessive ``'s``, or the dots of an acronym."""
    if text.endswith(("'s", "'S")):
        return text[:-2]
    # An acronym is single letters with dots between them, such as "U.S.A." or "U.S.A".
    return text.replace(".", "") if re.fullmatch(r"(?:[^\W\d_]\.)+[^\W\d_]?", text) else text


def _fold_digits(text: str) -> str:
    """Replace the decimal digits of any script with ASCII digits."""
    return "".join(str(unicodedata.digit(char)) if char.isdecimal() else char for char in text)


def _fold_scandinavian(text: str) -> str:
    """Replace å, ä and æ with a, and ö and ø with o, keeping the case."""
    return text.translate(str.maketrans("åäæöøÅÄÆÖØ", "aaaooAAAOO"))


def _stem_by(language: str) -> _Factory:
    return lambda settings: _build_stemmer(language)


def _change_by(change: Callable[[str], str]) -> _Factory:
    return lambda settings: PerTokenFilter(change)


def _build_for_version(name: str, settings: Settings) -> _Filter:
    if not is_first_version(settings) or name in first_languages.UNCHANGED_FILTERS:
        return _FILTERS[name](settings)
    if name not in first_languages.FILTERS:
        raise UnsupportedFeature(f"token filter '{name}' is not supported by version 1 of the analyzers")
    return first_languages.FILTERS[name](settings)


_FILTERS: Final[Mapping[str, _Factory]] = {
    "lowercase": _lowercase_filter,
    "stop": _stop_filter,
    "stemmer": _stemmer_filter,
    "snowball": _stemmer_filter,
    "porter_stem": _stem_by("english"),
    "brazilian_stem": _stem_by("light_brazilian"),
    "kstem": _stem_by("english"),
    **{f"{name}_stem": _stem_by(name) for name in ("arabic", "czech", "dutch", "french", "german", "russian")},
    **{f"{name}_normalization": _change_by(change) for name, change in NORMALIZATIONS.items()},
    "uppercase": lambda settings: PerTokenFilter(str.upper),
    "apostrophe": lambda settings: PerTokenFilter(_apostrophe),
    "classic": lambda settings: PerTokenFilter(_classic),
    "decimal_digit": lambda settings: PerTokenFilter(_fold_digits),
    "scandinavian_folding": lambda settings: PerTokenFilter(_fold_scandinavian),
    "cjk_width": lambda settings: PerTokenFilter(lambda text: normalize("NFKC", text)),
    "elision": _elision_filter,
    # The tokenizer has made the pairs (see ``splitting``), so this filter changes nothing.
    "cjk_bigram": lambda settings: NativeFilter("stop"),
}
#: The factories of these filters by CrateDB's names.
LANGUAGE_FILTERS: Final[Mapping[str, _Factory]] = {name: partial(_build_for_version, name) for name in _FILTERS}

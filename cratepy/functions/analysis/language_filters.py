"""Implements the token filters that know a script or a language: case, normalization, stop words and stemming."""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.analysis.filter_kinds import WORDS_MAX, NativeFilter, PerTokenFilter, TokenFilter
from cratepy.functions.analysis.languages import STEMMERS, STOP_LANGUAGES, STOP_WORDS
from cratepy.functions.analysis.settings import Settings, boolean_setting, list_setting
from cratepy.functions.analysis.tokenizers import Token
from cratepy.types.normal_forms import normalize


def stop_filter(settings: Settings, default: str = "_english_") -> NativeFilter:
    """Build the filter that removes stop words, given as a list or as a language such as ``_english_``."""
    language: list[str] = []
    words: list[str] = []
    for item in list_setting(settings, "stopwords", default):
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


#: The factories of these filters by CrateDB's names.
LANGUAGE_FILTERS: Final[Mapping[str, Callable[[Settings], NativeFilter | TokenFilter]]] = {
    "lowercase": lambda settings: NativeFilter("lowercase"),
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
    "uppercase": lambda settings: PerTokenFilter(str.upper),
    "apostrophe": lambda settings: PerTokenFilter(_apostrophe),
    "classic": lambda settings: PerTokenFilter(_classic),
    "decimal_digit": lambda settings: PerTokenFilter(_fold_digits),
    "scandinavian_folding": lambda settings: PerTokenFilter(_fold_scandinavian),
    "german_normalization": lambda settings: PerTokenFilter(_normalize_german),
    "cjk_width": lambda settings: PerTokenFilter(lambda text: normalize("NFKC", text)),
    "elision": _elision_filter,
    "cjk_bigram": lambda settings: cjk_bigrams,
}

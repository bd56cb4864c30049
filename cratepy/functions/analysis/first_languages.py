"""Keeps the languages of version 1: their analyzers, and the filters that differ from today's. They never change.

That version has only tantivy's stemmers and stop words, and analyzes CrateDB's other languages like ``standard``.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Mapping
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.analysis.filter_kinds import WORDS_MAX, NativeFilter, PerTokenFilter, TokenFilter
from cratepy.functions.analysis.settings import Settings, boolean_setting, list_setting
from cratepy.functions.analysis.tokenizers import Token
from cratepy.model.catalog.full_text import AnalyzerDefinition

#: Languages with a stop-word list in the index.
STOP_LANGUAGES: Final = frozenset({
    "danish", "dutch", "english", "finnish", "french", "german", "hungarian", "italian", "norwegian", "portuguese",
    "russian", "spanish", "swedish",
})  # fmt: skip

#: Names of stemmers → Snowball's language. Lucene's "light" and "minimal" ones are Snowball's here.
STEMMERS: Final[Mapping[str, str]] = {
    **{
        language: language
        for language in (
            "arabic",
            "danish",
            "dutch",
            "english",
            "finnish",
            "french",
            "german",
            "greek",
            "hungarian",
            "italian",
            "norwegian",
            "portuguese",
            "romanian",
            "russian",
            "spanish",
            "swedish",
            "tamil",
            "turkish",
        )
    },
    **{
        f"{prefix}_{language}": language
        for language in (
            "english",
            "german",
            "french",
            "spanish",
            "italian",
            "portuguese",
            "hungarian",
            "finnish",
            "swedish",
            "norwegian",
            "russian",
        )
        for prefix in ("light", "minimal")
    },
    "porter": "english",
    "porter2": "english",
    "german2": "german",
    "kp": "dutch",
    "dutch_kp": "dutch",
    "brazilian": "portuguese",
}

STOP_WORDS: Final[Mapping[str, tuple[str, ...]]] = {
    "english": (
        "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not",
        "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was", "will",
        "with",
    ),
}  # fmt: skip

#: The language analyzers.
LANGUAGES: Final = (
    "arabic", "armenian", "basque", "bengali", "brazilian", "bulgarian", "catalan", "chinese", "cjk", "czech", "danish",
    "dutch", "english", "finnish", "french", "galician", "german", "greek", "hindi", "hungarian", "indonesian",
    "italian", "latvian", "lithuanian", "norwegian", "persian", "portuguese", "romanian", "russian", "sorani",
    "spanish", "swedish", "turkish", "thai",
)  # fmt: skip
#: Articles that are joined to the following word by an apostrophe.
ELISIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "french": ("l", "m", "t", "qu", "n", "s", "j", "d", "c", "jusqu", "quoiqu", "lorsqu", "puisqu"),
    "italian": (
        "c", "l", "all", "dall", "dell", "nell", "sull", "coll", "pell", "gl", "agl", "dagl", "degl", "negl", "sugl",
        "un", "m", "t", "s", "v", "d",
    ),
    "catalan": ("d", "l", "m", "n", "s", "t"),
}  # fmt: skip


def define_analyzer(name: str) -> AnalyzerDefinition:
    """Build the definition of the built-in analyzer for a language."""
    filters: list[tuple[str, tuple[tuple[str, str], ...]]] = []
    if name in ELISIONS:
        filters.append(("elision", (("articles", ",".join(ELISIONS[name])),)))
    filters.append(("lowercase", ()))
    if name == "cjk":
        filters = [("cjk_width", ()), ("lowercase", ()), ("cjk_bigram", ())]
    language = "portuguese" if name == "brazilian" else name
    if language in STOP_LANGUAGES or name == "cjk":
        stop_language = "english" if name == "cjk" else language
        filters.append(("stop", (("stopwords", f"_{stop_language}_"),)))
    if language in STEMMERS:
        filters.append(("stemmer", (("language", language),)))
    return AnalyzerDefinition(name=name, token_filters=tuple(filters))


def _stop_filter(settings: Settings, default: str = "_english_") -> NativeFilter:
    """Build the filter that removes stop words, given as a list or as a language such as ``_english_``."""
    language: list[str] = []
    words: list[str] = []
    for item in list_setting(settings, "stopwords", default):
        if item.startswith("_") and item.endswith("_"):
            language.append(item.strip("_"))
        else:
            words.append(item)
    if language == ["none"]:
        return NativeFilter("stop")  # Without words, it removes nothing.
    for name in language:
        if name in STOP_WORDS:
            words.extend(STOP_WORDS[name])
        elif name not in STOP_LANGUAGES:
            raise BadRequest(f"no stop words for '{name}'")
    if boolean_setting(settings, "ignore_case", False):
        words.extend([word.lower() for word in words])
    if len(words) > WORDS_MAX:
        raise BadRequest(f"{len(words)} stop words are more than {WORDS_MAX}")
    # These are the languages whose stop words tantivy supplies, because `STOP_WORDS` has no list for them.
    native = [name for name in language if name in STOP_LANGUAGES and name not in STOP_WORDS]
    if len(native) > 1 or (native and words):
        raise BadRequest("stopwords may name one language, or words")
    return NativeFilter("stop", language=native[0] if native else "", words=tuple(dict.fromkeys(words)))


def _stemmer_filter(settings: Settings) -> NativeFilter:
    """Build the stemming filter for the configured language, English by default."""
    wanted = settings.get("language", settings.get("name", "english")).lower()
    language = STEMMERS.get(wanted)
    if language is None:
        raise BadRequest(f"Invalid stemmer class specified: {wanted}")
    return NativeFilter("stemmer", language=language)


def _normalize_german(text: str) -> str:
    """Replace ß with ss, and reduce umlauts and their spellings ae, oe and ue to a, o and u."""
    text = text.replace("ß", "ss")
    # The "ue" of "aue", "eue" and "que" is no umlaut.
    text = re.sub("ae|oe|(?<![aeq])ue", lambda found: found.group()[0], text)
    return text.translate(str.maketrans("äöü", "aou"))


def _cjk_bigrams(tokens: list[Token]) -> list[Token]:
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


FILTERS: Final[Mapping[str, Callable[[Settings], NativeFilter | TokenFilter]]] = {
    "lowercase": lambda settings: NativeFilter("lowercase"),
    "stop": _stop_filter,
    "stemmer": _stemmer_filter,
    "snowball": _stemmer_filter,
    "arabic_stem": lambda settings: NativeFilter("stemmer", language="arabic"),
    "dutch_stem": lambda settings: NativeFilter("stemmer", language="dutch"),
    "french_stem": lambda settings: NativeFilter("stemmer", language="french"),
    "german_stem": lambda settings: NativeFilter("stemmer", language="german"),
    "russian_stem": lambda settings: NativeFilter("stemmer", language="russian"),
    "german_normalization": lambda settings: PerTokenFilter(_normalize_german),
    "cjk_bigram": lambda settings: _cjk_bigrams,
}
#: The other filters of ``language_filters`` that this version has.
UNCHANGED_FILTERS: Final = frozenset({
    "apostrophe", "cjk_width", "classic", "decimal_digit", "elision", "kstem", "porter_stem", "scandinavian_folding",
    "uppercase",
})  # fmt: skip

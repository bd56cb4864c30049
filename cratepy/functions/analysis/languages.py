"""Defines the built-in analyzer of each language, with the steps of CrateDB's."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.functions.analysis import first_languages
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, NEWEST_ANALYZER_VERSION, AnalyzerDefinition

_USUAL_STEPS: Final = "lowercase stop stemmer"
#: The token filters of the languages that need others than the usual ones. A colon precedes a filter's main setting,
#: which is otherwise that of the language.
_STEPS: Final = {
    "arabic": "lowercase decimal_digit stop arabic_normalization stemmer",
    "bengali": "lowercase decimal_digit indic_normalization bengali_normalization stop stemmer",
    "catalan": "elision lowercase stop stemmer",
    "chinese": "lowercase",
    "cjk": "lowercase cjk_bigram stop",
    "french": "elision lowercase stop stemmer:light_french",
    "german": "lowercase stop german_normalization stemmer:light_german",
    "greek": "lowercase:greek stop stemmer",
    "hindi": "lowercase decimal_digit indic_normalization hindi_normalization stop stemmer",
    "irish": "elision:d,m,b lowercase:irish stop:_irish_,h,n,t stemmer",
    "italian": "elision lowercase stop stemmer:light_italian",
    "persian": "lowercase decimal_digit arabic_normalization persian_normalization stop stemmer",
    "portuguese": "lowercase stop stemmer:light_portuguese",
    "romanian": "lowercase stop romanian_normalization stemmer",
    "sorani": "sorani_normalization lowercase decimal_digit stop stemmer",
    "spanish": "lowercase stop stemmer:light_spanish",
    "thai": "lowercase decimal_digit stop",
    "turkish": "apostrophe lowercase:turkish stop stemmer",
}
_MAIN_SETTINGS: Final = {"elision": "articles", "lowercase": "language", "stemmer": "language", "stop": "stopwords"}


def _define(language: str) -> AnalyzerDefinition:
    articles = ",".join(first_languages.ELISIONS.get(language, ()))
    defaults = {"elision": articles, "stemmer": language, "stop": f"_{language}_"}
    filters: list[tuple[str, tuple[tuple[str, str], ...]]] = []
    for step in _STEPS.get(language, _USUAL_STEPS).split():
        name, _, given = step.partition(":")
        value = given or defaults.get(name)
        filters.append((name, ((_MAIN_SETTINGS[name], value),) if value else ()))
    return AnalyzerDefinition(
        name=language,
        tokenizer="thai" if language == "thai" else "standard",
        token_filters=tuple(filters),
        version=NEWEST_ANALYZER_VERSION,
    )


LANGUAGE_ANALYZERS: Final[Mapping[str, AnalyzerDefinition]] = {
    language: _define(language) for language in (*first_languages.LANGUAGES, "irish")
}


def describe_missing_stemmer(analyzer: AnalyzerDefinition) -> list[str]:
    """Return a notice if an index has a version of a language's analyzer that knows no word forms, as for ``czech``."""
    name = analyzer.name
    if analyzer.version != FIRST_ANALYZER_VERSION or name not in first_languages.LANGUAGES:
        return []
    if name in first_languages.STEMMERS or name in ("chinese", "cjk"):
        return []
    return [f"In this index, the analyzer {name} does not stem words or remove stop words. REINDEX TABLE updates it"]

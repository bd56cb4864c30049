"""Defines the built-in analyzer of each language, with the steps of CrateDB's.

Where CrateDB has another stemmer than Snowball's, a word gets both stems. Only Snowball's unites the French ``manger``
and ``mangeait``, and only the other unites ``sécurité`` and ``securite``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.functions.analysis import first_languages
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, NEWEST_ANALYZER_VERSION, AnalyzerDefinition

_USUAL_STEPS: Final = "lowercase stop stemmer"
#: The token filters of the languages that need others than the usual ones. A colon precedes a filter's main setting,
#: which is otherwise that of the language.
_STEPS: Final = {
    "arabic": "lowercase decimal_digit stop stemmer:arabic,light_arabic",
    "bengali": "lowercase decimal_digit indic_normalization bengali_normalization stop stemmer",
    "brazilian": "lowercase stop stemmer:portuguese,light_brazilian",
    "catalan": "elision lowercase stop stemmer",
    "chinese": "lowercase",
    "cjk": "cjk_width lowercase cjk_bigram stop:_english_",
    "dutch": "lowercase stop stemmer:dutch,dutch_porter",
    "french": "elision lowercase stop stemmer:french,light_french",
    "german": "lowercase stop stemmer",
    "greek": "lowercase:greek stop stemmer",
    "hindi": "lowercase decimal_digit indic_normalization hindi_normalization stop stemmer",
    "irish": "elision:d,m,b lowercase:irish stop:_irish_,h,n,t stemmer",
    "italian": "elision lowercase stop stemmer:italian,light_italian",
    "persian": "lowercase decimal_digit arabic_normalization persian_normalization stop stemmer",
    "portuguese": "lowercase stop stemmer:portuguese,light_portuguese",
    "romanian": "lowercase stop romanian_normalization stemmer",
    "sorani": "sorani_normalization lowercase decimal_digit stop stemmer",
    "spanish": "lowercase stop stemmer:spanish,light_spanish",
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

"""Defines CrateDB's built-in analyzers, looks analyzers up by name, and validates custom ones.

Every analyzer, built-in or custom, is an :class:`~cratepy.model.catalog.full_text.AnalyzerDefinition` of char filters,
a tokenizer and token filters.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec

from cratepy.errors import BadRequest
from cratepy.functions.analysis import first_languages
from cratepy.functions.analysis.char_filters import CHAR_FILTERS, build_char_filter
from cratepy.functions.analysis.filters import COSTLY_FILTERS, FILTER_ALIASES, TOKEN_FILTERS, build_token_filter
from cratepy.functions.analysis.languages import LANGUAGE_ANALYZERS
from cratepy.functions.analysis.settings import with_version
from cratepy.functions.analysis.splitting import build_tokenizer, tokenizer_kind
from cratepy.functions.analysis.tokenizers import COSTLY_TOKENIZERS, TOKENIZERS
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, NEWEST_ANALYZER_VERSION, AnalyzerDefinition

#: Filters of an analyzer that CREATE ANALYZER makes, of each kind.
ANALYZER_FILTERS_MAX: Final = 64

#: The custom analyzers whose definition for a version is remembered.
_VERSIONED_CACHED_MAX: Final = 256

DEFAULT_ANALYZER: Final = "standard"
LOGS_ANALYZER: Final = "logs"

_Settings = tuple[tuple[str, str], ...]
_LOWERCASE: Final[tuple[str, _Settings]] = ("lowercase", ())


_STANDARD: Final = AnalyzerDefinition(name="standard", token_filters=(_LOWERCASE,))
_HTML: Final = msgspec.structs.replace(_STANDARD, name="standard_html_strip", char_filters=(("html_strip", ()),))
_ENGLISH_STOP: Final[tuple[str, _Settings]] = ("stop", (("stopwords", "_english_"),))
_KEYWORD: Final = AnalyzerDefinition(name="keyword", tokenizer="keyword")

#: The built-in analyzers of the first version. Existing indexes depend on them, so they never change.
_FIRST_ANALYZERS: Final[Mapping[str, AnalyzerDefinition]] = {
    "standard": _STANDARD,
    "default": msgspec.structs.replace(_STANDARD, name="default"),
    LOGS_ANALYZER: AnalyzerDefinition(name=LOGS_ANALYZER, tokenizer="logs", token_filters=(_LOWERCASE,)),
    "simple": AnalyzerDefinition(name="simple", tokenizer="letter", token_filters=(_LOWERCASE,)),
    "plain": msgspec.structs.replace(_KEYWORD, name="plain"),
    "keyword": _KEYWORD,
    "whitespace": AnalyzerDefinition(name="whitespace", tokenizer="whitespace"),
    "stop": AnalyzerDefinition(name="stop", tokenizer="letter", token_filters=(_LOWERCASE, _ENGLISH_STOP)),
    "pattern": AnalyzerDefinition(name="pattern", tokenizer="pattern", token_filters=(_LOWERCASE,)),
    "snowball": AnalyzerDefinition(
        name="snowball", token_filters=(_LOWERCASE, _ENGLISH_STOP, ("stemmer", (("language", "english"),)))
    ),
    "fingerprint": AnalyzerDefinition(
        name="fingerprint", token_filters=(_LOWERCASE, ("asciifolding", ()), ("fingerprint", ()))
    ),
    **{name: first_languages.define_analyzer(name) for name in first_languages.LANGUAGES},
}
#: The built-in analyzers of the newest version by name. ``extend_builtin`` derives variants with parameters.
BUILTIN_ANALYZERS: Final[Mapping[str, AnalyzerDefinition]] = {
    name: msgspec.structs.replace(definition, version=NEWEST_ANALYZER_VERSION)
    for name, definition in {**_FIRST_ANALYZERS, **LANGUAGE_ANALYZERS, _HTML.name: _HTML}.items()
}
_BUILTIN_BY_VERSION: Final = {
    FIRST_ANALYZER_VERSION: {**BUILTIN_ANALYZERS, **_FIRST_ANALYZERS},
    NEWEST_ANALYZER_VERSION: BUILTIN_ANALYZERS,
}

#: The names that no custom analyzer may have. Earlier releases left those of the other built-in ones to users.
RESERVED_ANALYZER_NAMES: Final = frozenset(_FIRST_ANALYZERS) - {LOGS_ANALYZER}
#: The names that CREATE ANALYZER accepts.
TOKENIZER_NAMES: Final = tuple(sorted(TOKENIZERS))
TOKEN_FILTER_NAMES: Final = tuple(sorted(TOKEN_FILTERS))
CHAR_FILTER_NAMES: Final = tuple(sorted(CHAR_FILTERS))


def find_analyzer(
    name: str | None, custom: Iterable[AnalyzerDefinition] = (), version: int = NEWEST_ANALYZER_VERSION
) -> AnalyzerDefinition | None:
    """Return a version of the custom or built-in analyzer with this name, or None. No name means ``standard``.

    Whatever is compared with the tokens of an index needs the ``analyzer_version`` of that index.
    """
    name = DEFAULT_ANALYZER if name is None else name
    for definition in custom:
        if definition.name == name:
            return definition if definition.version == version else _with_version(definition, version)
    return _BUILTIN_BY_VERSION[version].get(name)


@functools.lru_cache(_VERSIONED_CACHED_MAX)
def _with_version(custom: AnalyzerDefinition, version: int) -> AnalyzerDefinition:
    """Return a later version of a custom analyzer. One that extends ``french`` gets that version's French filters."""
    if base := _find_base(custom):
        return extend_builtin(custom.name, base, dict(custom.settings), version)
    return msgspec.structs.replace(custom, version=version)


def _find_base(custom: AnalyzerDefinition) -> str:
    """Return the built-in analyzer that a custom one extends, or "". Earlier releases kept only its components."""
    if custom.base is not None:
        return custom.base
    if not custom.settings:
        return ""  # EXTENDS needs a setting, so its author has listed these components.
    for base in sorted(_FIRST_ANALYZERS, key=lambda name: name in ("snowball", "brazilian")):  # These have twins.
        with contextlib.suppress(BadRequest):
            if extend_builtin(custom.name, base, dict(custom.settings)) == msgspec.structs.replace(custom, base=base):
                return base
    return ""


def is_builtin(definition: AnalyzerDefinition | None, *names: str) -> bool:
    """Return True for any version of these built-in analyzers. A custom analyzer may be called ``logs`` too."""
    return (
        definition is not None
        and definition.name in names
        and msgspec.structs.replace(definition, base=None) == find_analyzer(definition.name, (), definition.version)
    )


def has_log_words(names: Iterable[str | None], custom: Collection[AnalyzerDefinition]) -> bool:
    """Return True if an analyzer with one of these names has the tokenizer ``logs``, which earlier versions lack."""
    found = (find_analyzer(name, custom) for name in names if name is not None)
    return any(analyzer is not None and tokenizer_kind(analyzer) == "logs" for analyzer in found)


def extend_builtin(
    name: str, base: str, settings: Mapping[str, str], version: int = FIRST_ANALYZER_VERSION
) -> AnalyzerDefinition:
    """Build the analyzer for ``CREATE ANALYZER name EXTENDS base WITH (settings)``, where ``base`` is built in."""
    found = _BUILTIN_BY_VERSION[version][base]
    kept = tuple(settings.items())
    tokenizer_settings: list[tuple[str, str]] = list(found.tokenizer_settings)
    filters = list(found.token_filters)
    for option, value in kept:
        match base, option:
            case ("standard" | "default", "max_token_length"):
                tokenizer_settings.append((option, value))
            case ("pattern", "pattern" | "flags"):
                tokenizer_settings.append((option, value))
            case ("pattern", "lowercase"):
                filters = [_LOWERCASE] if value.lower() == "true" else []
            case ("snowball", "language"):
                filters = [("stemmer", ((option, value.lower()),)) if f[0] == "stemmer" else f for f in filters]
                stop = value.lower() if value.lower() in first_languages.STOP_LANGUAGES else "none"
                filters = [("stop", (("stopwords", f"_{stop}_"),)) if f[0] == "stop" else f for f in filters]
            case (_, "stopwords"):
                at = next((i + 1 for i, f in enumerate(filters) if f[0] == "lowercase"), 0)
                if version != FIRST_ANALYZER_VERSION and f"_{base}_" in value:  # That list may be normalized.
                    at = next((i for i, f in enumerate(filters) if f[0] == "stop"), at)
                filters = [f for f in filters if f[0] != "stop"]
                filters.insert(at, ("stop", ((option, value),)))
            case _:
                raise BadRequest(f"analyzer '{base}' has no parameter '{option}'")
    return AnalyzerDefinition(
        name=name,
        tokenizer=found.tokenizer,
        tokenizer_settings=tuple(tokenizer_settings),
        token_filters=tuple(filters),
        char_filters=found.char_filters,
        settings=kept,
        base=base,
        version=version,
    )


def check_analyzer(definition: AnalyzerDefinition) -> None:
    """Raise BadRequest or UnsupportedFeature if an analyzer's tokenizer or filters are unknown or have invalid
    settings.
    """
    build_tokenizer(definition)
    for filters in (definition.token_filters, definition.char_filters):
        if len(filters) > ANALYZER_FILTERS_MAX:
            raise BadRequest(f"an analyzer may have {ANALYZER_FILTERS_MAX} filters of a kind, not {len(filters)}")
    for name, settings in definition.token_filters:
        build_token_filter(name, with_version(settings, definition.version))
    for name, settings in definition.char_filters:
        build_char_filter(name, with_version(settings, definition.version))


def may_be_costly(definition: AnalyzerDefinition) -> bool:
    """Return True if the analyzer's cost may grow faster than the length of its input, so that it needs a budget.

    See :mod:`cratepy.functions.analysis.budget`.
    """
    settings = dict(definition.tokenizer_settings)
    if tokenizer_kind(definition) in COSTLY_TOKENIZERS and ("pattern" in settings or definition.tokenizer != "pattern"):
        return True
    filters = (*definition.token_filters, *definition.char_filters)
    kinds = {dict(settings).get("type", name) for name, settings in filters}
    return any(FILTER_ALIASES.get(kind, kind) in COSTLY_FILTERS for kind in kinds)

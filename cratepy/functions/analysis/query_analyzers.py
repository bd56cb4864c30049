"""Chooses the analyzer for the text of a MATCH: the one that it names, the ``search_analyzer``, or the index's own.

A shard knows only the analyzers that its table has copied. The node that compiles the statement therefore puts any
other definition into an option of the MATCH, and so all shards use the same one even while it is being replaced.

An analyzer is built in the *version* of the index that it searches, because versions split and stem differently. A
*source* is the name of an indexed column in storage.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.functions.analysis.analyzers import check_analyzer, find_analyzer
from cratepy.functions.analysis.language_filters import LANGUAGE_FILTERS
from cratepy.functions.analysis.match_options import MatchOptions
from cratepy.functions.analysis.settings import VERSION
from cratepy.model.catalog.full_text import NEWEST_ANALYZER_VERSION, AnalyzerDefinition
from cratepy.support.decoders import make_json_decoder

#: The results that are kept, because each shard of each search asks for them again.
_ANALYZERS_CACHED_MAX: Final = 64


class SentAnalyzers(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a MATCH tells the shards about analyzers."""

    #: The name of the ``search_analyzer`` of each index source that has one.
    names: dict[str, str] = {}
    #: The custom analyzers that the MATCH may need and the table lacks.
    definitions: tuple[AnalyzerDefinition, ...] = ()


def find_query_analyzer(
    options: MatchOptions, source: str, indexing: AnalyzerDefinition, copied: Sequence[AnalyzerDefinition]
) -> AnalyzerDefinition:
    """Return the analyzer for a search of one index, given its own and those of its table. Raises BadRequest."""
    sent = _decode(options.sent_analyzers)
    name = sent.names.get(source) if options.analyzer is None else options.analyzer
    if name is None:
        return indexing
    custom = (*copied, *sent.definitions)
    found = find_analyzer(name, custom, indexing.version)
    if found is None:
        raise BadRequest(f"No analyzer found for [{name}]")
    if found.version == NEWEST_ANALYZER_VERSION:
        return found
    return _fit_to_older_index(found, is_sent=any(other.name == name for other in sent.definitions))


def describe_missing_search_analyzer(name: str) -> str:
    return f"The search_analyzer {name} has no effect as long as there is no analyzer of that name"


@functools.lru_cache(_ANALYZERS_CACHED_MAX)
def _decode(encoded: str) -> SentAnalyzers:
    return make_json_decoder(SentAnalyzers).decode(encoded or "{}")


@functools.lru_cache(_ANALYZERS_CACHED_MAX)
def _fit_to_older_index(older: AnalyzerDefinition, *, is_sent: bool) -> AnalyzerDefinition:
    """Return an analyzer that splits and stems words as an older index does, but has today's synonyms.

    The table's own analyzers stay as they are if that version has them, so that existing queries keep their results.
    """
    if not is_sent and is_valid(older):
        return older
    newest = (VERSION, str(NEWEST_ANALYZER_VERSION))
    # A filter's own ``VERSION`` setting overrides that of its analyzer. All but the language filters get the newest.
    filters = ((kind, given if kind in LANGUAGE_FILTERS else (*given, newest)) for kind, given in older.token_filters)
    mixed = replace(older, token_filters=tuple(filters))
    return mixed if is_valid(mixed) else replace(older, version=NEWEST_ANALYZER_VERSION)


def is_valid(definition: AnalyzerDefinition) -> bool:
    """Return True if the definition's version has all its components and accepts their settings."""
    try:
        check_analyzer(definition)
    except BadRequest, UnsupportedFeature:
        return False
    return True

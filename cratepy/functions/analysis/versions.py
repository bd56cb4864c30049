"""Tells which full-text indexes would get other tokens from the newest version of their analyzers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cratepy.functions.analysis.analyzers import DEFAULT_ANALYZER, find_analyzer
from cratepy.functions.analysis.query_analyzers import is_valid
from cratepy.functions.analysis.splitting import tokenizer_kind
from cratepy.model.catalog.full_text import (
    FIRST_ANALYZER_VERSION,
    NEWEST_ANALYZER_VERSION,
    AnalyzerDefinition,
    IndexDefinition,
)
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition

#: The components that do the same in all versions, whatever their settings. Any other one is assumed to differ.
_UNCHANGED_TOKENIZERS: Final = frozenset(
    {"keyword", "whitespace", "path_hierarchy", "simple_pattern", "simple_pattern_split"}
)
_UNCHANGED_FILTERS: Final = frozenset(
    {"standard", "trim", "reverse", "length", "truncate", "unique", "remove_duplicates", "limit", "uppercase"}
)


def list_outdated_indexes(table: TableDefinition) -> list[ColumnDefinition | IndexDefinition]:
    """Return the full-text indexes that REINDEX would rebuild."""
    return [
        index
        for index in table.text_indexes
        if index.analyzer_version < NEWEST_ANALYZER_VERSION
        and (analyzer := find_analyzer(index.analyzer, table.analyzers)) is not None
        and depends_on_version(analyzer)
    ]


def depends_on_version(analyzer: AnalyzerDefinition) -> bool:
    """Return False if every text gets the same tokens from all versions of the analyzer, as from ``keyword``."""
    filters = {name for name, _ in (*analyzer.token_filters, *analyzer.char_filters)}
    return tokenizer_kind(analyzer) not in _UNCHANGED_TOKENIZERS or not filters <= _UNCHANGED_FILTERS


def has_first_version(name: str | None, custom: Iterable[AnalyzerDefinition]) -> bool:
    """Return False for an analyzer that the first version lacks or refuses, such as ``irish``."""
    analyzer = find_analyzer(name, custom, FIRST_ANALYZER_VERSION)
    return analyzer is not None and analyzer.version == FIRST_ANALYZER_VERSION and is_valid(analyzer)


def may_have_lost_language(custom: AnalyzerDefinition) -> bool:
    """Return True if a custom analyzer may have extended a language, but now counts as extending ``standard``.

    Earlier releases did not record the ``base`` that an analyzer extends. With only stop words as settings, one that
    extended ``thai`` was stored just like one that extended ``standard``. REINDEX warns of those.
    """
    if custom.base is not None or dict(custom.settings).keys() != {"stopwords"}:
        return False
    newest = find_analyzer(custom.name, [custom])
    return newest is not None and newest.base == DEFAULT_ANALYZER

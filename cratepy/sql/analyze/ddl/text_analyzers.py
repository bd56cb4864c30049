"""Analyzes CREATE ANALYZER and DROP ANALYZER.

The components of an analyzer (tokenizer, token filters, char filters) are resolved to built-in kinds in an
AnalyzerDefinition. A component is either a built-in name (``lowercase``) or a custom name with a ``type`` and settings.
An analyzer that extends a custom one inherits the components that it omits. One that extends a built-in analyzer may
only give settings. Error messages follow CrateDB's ``CreateAnalyzerAnalyzer`` and ``FulltextAnalyzerResolver``.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Any, Final

from cratepy.errors import AnalyzerUnknown, BadRequest, SQLParseError, UnsupportedFeature
from cratepy.functions.analysis.analyzers import (
    BUILTIN_ANALYZERS,
    CHAR_FILTER_NAMES,
    RESERVED_ANALYZER_NAMES,
    TOKEN_FILTER_NAMES,
    TOKENIZER_NAMES,
    check_analyzer,
    extend_builtin,
    find_analyzer,
)
from cratepy.functions.analysis.declared_settings import describe_ignored_settings
from cratepy.functions.analysis.query_analyzers import is_valid
from cratepy.functions.analysis.splitting import STANDARD_TOKENIZERS
from cratepy.functions.analysis.tokenizers import TOKENIZER_ALIASES
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.cluster.commands import CreateAnalyzer, DropAnalyzer
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.parse import statement_tree, tree

Settings = tuple[tuple[str, str], ...]
Component = tuple[str, Settings]

_ENTRIES_SHOWN_MAX: Final = 10
#: The built-in kinds of each component category, keyed by the category's name in error messages.
_KINDS: Final[dict[str, Collection[str]]] = {
    "tokenizer": (*TOKENIZER_NAMES, *TOKENIZER_ALIASES),
    "token-filter": TOKEN_FILTER_NAMES,
    "char-filter": CHAR_FILTER_NAMES,
}


def create_analyzer(context: Context, node: statement_tree.CreateAnalyzerNode) -> CreateAnalyzer:
    """Return the command for CREATE ANALYZER. Raise SQLParseError, AnalyzerUnknown or UnsupportedFeature."""
    if node.name == "default":
        raise SQLParseError("Overriding the default analyzer is forbidden")
    if node.name in RESERVED_ANALYZER_NAMES:
        raise SQLParseError(f"Cannot override builtin analyzer '{node.name}'")
    try:
        analyzer = _build_definition(context, node)
        newest = find_analyzer(node.name, [analyzer])
        assert newest is not None
        check_analyzer(newest)
    except BadRequest as error:
        raise SQLParseError(error.message) from error
    if not is_valid(analyzer):
        context.require("This use of the analyzer {}", node.name)
    context.notices += _describe_empty_synonyms(newest)
    if "cjk_bigram" in dict(newest.token_filters) and newest.tokenizer not in STANDARD_TOKENIZERS:
        context.notices.append(f"The token filter cjk_bigram has no effect after the tokenizer {newest.tokenizer}")
    return CreateAnalyzer(analyzer)


def _describe_empty_synonyms(analyzer: AnalyzerDefinition) -> list[str]:
    """Return a notice if the analyzer leaves nothing of some entries of its synonym rules, such as ``&``."""
    from cratepy.functions.analysis.index_analyzers import get_analyzer  # imports tantivy

    entries = get_analyzer(analyzer).empty_synonyms
    shown = ", ".join(map(repr, entries[:_ENTRIES_SHOWN_MAX])) + ", …" * (len(entries) > _ENTRIES_SHOWN_MAX)
    return [f"These synonyms have no effect, because the analyzer leaves no word of them: {shown}"] if entries else []


def _build_definition(context: Context, node: statement_tree.CreateAnalyzerNode) -> AnalyzerDefinition:
    """Build the text analyzer that CREATE ANALYZER defines, inheriting from the one that it extends."""
    settings = _evaluate_settings(context, node.settings)
    extended = None if node.extends is None else context.catalog.analyzer(node.extends)
    if node.extends is not None and extended is None:
        if node.extends not in BUILTIN_ANALYZERS:
            raise AnalyzerUnknown(f"Analyzer '{node.extends}' unknown")
        if node.tokenizer is not None or node.token_filters is not None or node.char_filters is not None:
            raise UnsupportedFeature(f"Cannot extend built-in analyzer '{node.extends}' with anything but settings")
        return extend_builtin(node.name, node.extends, dict(settings))
    if extended is None:
        if node.tokenizer is None:
            raise UnsupportedFeature("Tokenizer missing from non-extended analyzer")
        extended = AnalyzerDefinition(name=node.name)
    context.notices += [
        f"The setting {name} has no effect, because the analyzer does not extend a built-in one"
        for name, value in settings
        if (name, value) != ("type", "custom")
    ]
    tokenizer = None if node.tokenizer is None else _resolve_component(context, "tokenizer", node.tokenizer)
    token_filters = _resolve_components(context, "token-filter", node.token_filters)
    char_filters = _resolve_components(context, "char-filter", node.char_filters)
    kind, kind_settings = tokenizer or (extended.tokenizer, extended.tokenizer_settings)
    return AnalyzerDefinition(
        name=node.name,
        tokenizer=kind,
        tokenizer_settings=kind_settings,
        token_filters=extended.token_filters if token_filters is None else token_filters,
        char_filters=extended.char_filters if char_filters is None else char_filters,
        settings=tuple({**dict(extended.settings), **dict(settings)}.items()),
        base=extended.base if (tokenizer, token_filters, char_filters, settings) == (None, None, None, ()) else "",
    )


def drop_analyzer(context: Context, node: statement_tree.DropAnalyzerNode) -> DropAnalyzer:
    """Return the command for DROP ANALYZER. Raise AnalyzerUnknown if there is no such custom analyzer."""
    if context.catalog.analyzer(node.name) is None:
        raise AnalyzerUnknown(f"Analyzer '{node.name}' unknown")
    return DropAnalyzer(node.name)


def _resolve_components(
    context: Context, category: str, written: tuple[statement_tree.AnalyzerComponent, ...] | None
) -> tuple[Component, ...] | None:
    """Resolve a list of token filters or character filters, or return None if the list was omitted."""
    return None if written is None else tuple(_resolve_component(context, category, part) for part in written)


def _resolve_component(context: Context, category: str, written: statement_tree.AnalyzerComponent) -> Component:
    """Resolve a tokenizer or filter to its built-in kind and its settings."""
    settings = dict(_evaluate_settings(context, written.settings))
    kind = settings.pop("type", None)
    if kind is not None and kind not in _KINDS[category]:
        raise SQLParseError(f"Non-existing built-in {category} type '{kind}'")
    kind = kind or written.name
    if kind not in _KINDS[category]:
        raise SQLParseError(f"Non-existing {category} '{kind}'")
    context.notices += describe_ignored_settings(category, kind, settings)
    return kind, tuple(settings.items())


def _evaluate_settings(context: Context, written: tuple[tuple[str, tree.Node], ...]) -> Settings:
    """Evaluate analyzer settings into pairs with lower-case names. The last of a repeated name wins."""
    return tuple({name.lower(): _format_setting(evaluate_constant(context, value)) for name, value in written}.items())


def _format_setting(value: Any) -> str:
    """Convert a setting's value to the string that an AnalyzerDefinition stores. Lists become JSON."""
    if isinstance(value, list):
        return json.dumps([_format_setting(item) for item in value], ensure_ascii=False)
    if isinstance(value, bool):
        return str(value).lower()
    return str(value)

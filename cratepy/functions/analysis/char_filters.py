"""Implements the char filters, which transform a text before the tokenizer splits it."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.functions.analysis.budget import BoundedRegex
from cratepy.functions.analysis.filter_kinds import WORDS_MAX, CharFilter
from cratepy.functions.analysis.html_strip import strip_html
from cratepy.functions.analysis.settings import Settings, rules_setting


def build_char_filter(name: str, settings: Settings) -> CharFilter:
    """Build the character filter that the setting ``type`` names, or else the one called ``name``.

    Raise UnsupportedFeature for an unknown filter.
    """
    name = settings.get("type", name)
    make = CHAR_FILTERS.get(name)
    if make is None:
        raise UnsupportedFeature(f"char filter '{name}' is not supported")
    return make(settings)


def pattern_replace_filter(settings: Settings) -> CharFilter:
    """Build a char filter that replaces the matches of a regular expression."""
    pattern = BoundedRegex(settings.get("pattern", ""), settings.get("flags", ""))
    replacement = pattern.compile_replacement(settings.get("replacement", ""))
    return lambda text: pattern.replace(text, replacement)


def _mapping_filter(settings: Settings) -> CharFilter:
    """Build a char filter that replaces strings by the ``from=>to`` rules in ``mappings``."""
    table = rules_setting(settings, "mappings")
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
    "pattern_replace": pattern_replace_filter,
}

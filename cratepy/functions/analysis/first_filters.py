"""Keeps the synonym filter of the first version of the analyzers, whose tokens existing indexes hold."""

from __future__ import annotations

import re

from cratepy.errors import UnsupportedFeature
from cratepy.functions.analysis.filter_kinds import StackingFilter
from cratepy.functions.analysis.settings import Settings, boolean_setting
from cratepy.functions.analysis.synonyms import check_synonym_count


def first_synonym_filter(settings: Settings) -> StackingFilter:
    """Build a synonym filter from Solr's rules: ``a, b, c`` are equivalent, and ``a, b => c`` replaces.

    Only single words are supported, not phrases.
    """
    ignore_case = boolean_setting(settings, "ignore_case", False)
    # The replacements of each word, as an ordered set. ``count`` is their total.
    table: dict[str, dict[str, None]] = {}
    # A rule ends at a semicolon, at a line break, or at the `", "` between two elements of a JSON array.
    rules = [
        rule.strip()
        for rule in re.split(r"[;\n]|\",\s*\"", settings.get("synonyms", "").strip("[]\"'"))
        if rule.strip()
    ]
    count = 0
    for rule in rules:
        left, arrow, right = rule.strip("\"'").partition("=>")
        words = [word.strip() for word in left.split(",") if word.strip()]
        targets = [word.strip() for word in right.split(",") if word.strip()] if arrow else words
        if any(" " in word for word in (*words, *targets)):
            raise UnsupportedFeature(f"synonyms of more than one word are not supported: {rule}")
        for word in words:
            known = table.setdefault(word.lower() if ignore_case else word, {})
            count -= len(known)
            known.update(dict.fromkeys(targets))
            count += len(known)
            check_synonym_count(len(table), count)
    # The most characters that replace one character of a word.
    growth = max((sum(map(len, found)) / len(word) for word, found in table.items()), default=0)
    return StackingFilter(lambda text: table.get(text.lower() if ignore_case else text, (text,)), 1 + growth)

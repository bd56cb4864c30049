"""Implements ``_has_term(value, term, has_wildcards)``, which tests whether a value has a word or a phrase."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.functions.analysis.search_terms import HAS_TERM, analyze_term
from cratepy.functions.analysis.tokenizers import COLORS, ESCAPE
from cratepy.functions.scalar.text.patterns import contains_match
from cratepy.functions.signatures import Declaration, signatures


@functools.lru_cache(limits.RE2_PATTERNS_CACHED_MAX)
def _spell(term: str, has_wildcards: bool) -> str:
    return analyze_term(term, has_wildcards=has_wildcards).regex


def has_term(value: Any, term: str, has_wildcards: bool) -> bool:
    """Return True if a SQL value, or any scalar within it, has the term. Keys are not searched."""
    regex = _spell(term, has_wildcards)
    return any(contains_match(re.sub(COLORS, ESCAPE, text), regex) for text in _list_texts(value))


def _list_texts(value: Any) -> Iterator[str]:
    """Yield each string within a value, and the JSON of each other scalar but NULL."""
    pending = [value]
    while pending:
        if isinstance(value := pending.pop(), str):
            yield value
        elif isinstance(value, dict | list | tuple):
            pending.extend(value.values() if isinstance(value, dict) else value)
        elif value is not None:
            yield msgspec.json.encode(value).decode() if isinstance(value, int | float) else str(value)


DECLARATIONS: Final = (
    Declaration(
        name=HAS_TERM,
        signatures=signatures("V,text,boolean -> boolean", protocol_level=18),
        row=has_term,
        is_costly=True,
    ),
)

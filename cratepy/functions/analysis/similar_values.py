"""Implements a fuzzy MATCH on a column without a full-text index, whose whole value counts as one word."""

from __future__ import annotations

from typing import Final

from cratepy.functions.analysis.match_options import match_options
from cratepy.functions.signatures import Declaration, signatures

IS_SIMILAR: Final = "_is_similar"


def _is_similar(value: str, term: str, names: list[str | None], settings: list[str | None]) -> bool:
    """Return True if a value is within the edits of the term that the options of the MATCH allow."""
    given = [(str(name), setting) for name, setting in zip(names, settings, strict=False) if setting is not None]
    options = match_options(None, given)
    return value == term or (options.edits(term) > 0 and options.is_similar(term, value))


DECLARATIONS: Final = (
    Declaration(
        name=IS_SIMILAR,
        signatures=signatures("text,text,text[],text[] -> boolean", protocol_level=19),
        row=_is_similar,
        is_costly=True,
    ),
)

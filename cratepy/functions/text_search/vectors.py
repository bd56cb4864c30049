"""Implements the functions that join and change values of ``tsvector``.

A vector is a string such as ``'cat':3 'fat':2A,4``, which lists *lexemes* (stemmed words) with their positions.
``read_vector`` turns that into ``{"cat": {3: 0}, "fat": {2: 3, 4: 0}}``, in which each position has its *weight*, from
0 for the default D to 3 for A. ``format_vector`` is the inverse.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from cratepy.errors import BadRequest
from cratepy.functions.text_search.lexemes import make_vector
from cratepy.resources.working_memory import WorkingMemory
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.canonical_strings import json_document
from cratepy.types.parsing import Unparsable
from cratepy.types.text_vectors import (
    LEXEME_BYTES_MAX,
    WEIGHT_LETTERS,
    Positions,
    add_positions,
    find_or_add_lexeme,
    format_vector,
    read_vector,
)


def concatenate(left: str, right: str) -> str:
    """Implement ``||``. The positions of the right vector continue after the last one of the left."""
    if not left or not right:
        return left or right
    lexemes = read_vector(left)
    offset = max([max(positions, default=0) for positions in lexemes.values()])
    for lexeme, positions in read_vector(right).items():
        end_if_abandoned()
        moved = [(position + offset, weight) for position, weight in positions.items()]
        add_positions(lexemes.setdefault(lexeme, {}), moved)
    return format_vector(lexemes)


def set_weight(vector: str, letter: str, chosen: Sequence[str | None] | None = None) -> str:
    """Give a weight to all positions of a vector, or to those of the ``chosen`` lexemes."""
    weight, lexemes = _read_weight(letter), read_vector(vector)
    for lexeme in lexemes.keys() & (lexemes if chosen is None else chosen):
        assert lexeme is not None
        lexemes[lexeme] = dict.fromkeys(lexemes[lexeme], weight)
    return format_vector(lexemes)


def keep_weights(vector: str, letters: Sequence[str | None]) -> str:
    """Implement ``ts_filter``, which keeps only the positions with some weights."""
    weights = set(map(_read_weight, letters))
    kept = {
        lexeme: {position: weight for position, weight in positions.items() if weight in weights}
        for lexeme, positions in read_vector(vector).items()
    }
    return format_vector({lexeme: positions for lexeme, positions in kept.items() if positions})


def delete_lexemes(vector: str, deleted: str | Sequence[str | None]) -> str:
    unwanted = {deleted} if isinstance(deleted, str) else set(deleted)
    return format_vector({lexeme: found for lexeme, found in read_vector(vector).items() if lexeme not in unwanted})


def strip_positions(vector: str) -> str:
    return from_lexemes(list(read_vector(vector)))


def from_lexemes(lexemes: Sequence[str | None]) -> str:
    found: dict[str, Positions] = {}
    memory = WorkingMemory("a tsvector")
    try:
        for lexeme in lexemes:
            find_or_add_lexeme(found, lexeme or "", memory)
    except Unparsable:
        raise BadRequest(f"A lexeme cannot be NULL or empty, and has at most {LEXEME_BYTES_MAX} bytes") from None
    return format_vector(found)


def from_json(configuration: str, document: str) -> str:
    """Return the vector of the strings among the values of a JSON document."""
    return make_vector(configuration, *_list_strings(json_document(document)))


def _list_strings(document: Any) -> Iterator[str]:
    waiting = [document]
    while waiting:
        end_if_abandoned()
        value = waiting.pop()
        if isinstance(value, str):
            yield value
        elif isinstance(value, dict | list):
            waiting += reversed(value.values() if isinstance(value, dict) else value)


def _read_weight(letter: str | None) -> int:
    if not letter or letter[0].upper() not in list(WEIGHT_LETTERS):
        raise BadRequest(f"unrecognized weight: {letter}")
    return WEIGHT_LETTERS.index(letter[0].upper())

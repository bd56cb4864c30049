"""Converts analyzed texts into the values that tantivy indexes.

A string with blanks between its terms is several times faster to index than a list of tokens. It serves wherever each
position has at most one term, and no term has a blank. A filler, which tantivy drops, stands for an empty position.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import tantivy

from cratepy.functions.analysis.filter_kinds import NativeFilter
from cratepy.functions.analysis.readings import POSITION_GAP, Reading

#: Our tokenizers of words take this control character for a blank, and tantivy takes it for a word.
_FILLER: Final = "\x1f"
DROP_FILLERS: Final = NativeFilter("stop", words=(_FILLER,))
#: Separates two texts of a row.
GAP: Final = f" {_FILLER}" * POSITION_GAP + " "

#: A string or a ``tantivy.PreTokenizedString``.
Value = Any


def encode_passages(passages: Sequence[Reading]) -> Value:
    """Return the cheapest value for the passages of a row, for a field that splits at blanks and only drops fillers."""
    lines = []
    for passage in passages:
        terms = [term for same in passage for term in same]
        empty_count = passage.count(())
        if len(terms) + empty_count > len(passage) or " " in (joined := "".join(terms)) or not joined.isprintable():
            return encode_tokens(passages)
        lines.append(" ".join([same[0] if same else _FILLER for same in passage] if empty_count else terms))
    return GAP.join(lines)


def encode_tokens(passages: Sequence[Reading]) -> Value:
    """Return a value that tantivy indexes without analyzing it. All character offsets are 0."""
    make = tantivy.Token
    tokens = []
    first = 0
    for passage in passages:
        tokens += [make(term, position, 0, 0) for position, terms in enumerate(passage, first) for term in terms]
        first += len(passage) + POSITION_GAP
    return tantivy.PreTokenizedString("", tokens)

"""Finds the words of many texts in any script at once, with NumPy on their code points.

It follows the patterns of :mod:`~cratepy.functions.analysis.words.boundaries` at a fraction of their cost, and leaves
them the few texts with emoji sequences, quotes between letters, isolated underscores or very long words.

The texts are joined, and each character gets a *kind*, such as letter or separator. A word is a run of one kind.
Separators become spaces, and a space is inserted where two words touch: ``it's, 東京`` becomes ``it's  東 京``. A
``_SINGLE`` character is a word by itself, and a ``_HARD`` one leaves its text to the patterns.

An *extender*, such as a combining accent, belongs to the character before it. The ``_MID_`` kinds are the punctuation
that stays between two letters or two digits, and a *connector* is an underscore.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

import numpy as np

from cratepy.functions.analysis.words import boundaries

#: The kinds from ``_LETTER`` on are parts of words.
_UNKNOWN, _SEPARATOR, _EXTENDER, _QUOTE, _MID_LETTER, _MID_NUMBER, _MID_BOTH, _CONNECTOR = range(8)
_LETTER, _DIGIT, _KATAKANA, _SOUTH_EAST, _SINGLE, _HARD = range(8, 14)
#: The first class that has a character gives its kind.
_CLASSES: Final = (
    (r"\u200d\p{WB=RI}", _HARD),
    (boundaries.EXTENDERS, _EXTENDER),
    (boundaries.LETTERS, _LETTER),
    (boundaries.DIGITS, _DIGIT),
    (boundaries.SOUTH_EAST, _SOUTH_EAST),
    (boundaries.IDEOGRAPHS + boundaries.PICTURES, _SINGLE),
    (boundaries.KATAKANA, _KATAKANA),
    (boundaries.CONNECTORS, _CONNECTOR),
    (boundaries.MID_LETTER, _MID_LETTER),
    (boundaries.MID_NUMBER, _MID_NUMBER),
    (boundaries.MID_BOTH, _MID_BOTH),
    ('"', _QUOTE),
)
_BLANK: Final = np.uint32(32)
#: The kind of each code point that has occurred. Threads that fill in the same entry write the same value.
_kinds: Final[np.ndarray] = np.zeros(0x110000, np.uint8)


def separate_texts(texts: Sequence[str], *, has_inner_marks: bool, word_chars_max: int) -> list[str | None]:
    """Return each text with only spaces between its words, or None if it needs the pattern.

    With ``has_inner_marks``, punctuation may stay inside a word, as in ``it's`` and ``3.14``.
    """
    points = np.frombuffer(f" {' '.join(texts)} ".encode("utf-32-le"), "<u4")
    starts = np.cumsum([1, *(len(text) + 1 for text in texts)])
    kinds = _classify(points)
    # The rules skip extenders. From here on, ``kinds`` has only the other characters, whose indexes are ``offsets``.
    offsets = np.flatnonzero(kinds != _EXTENDER)
    kinds = kinds.take(offsets)
    is_hard = kinds == _HARD
    if len(offsets) < len(points):
        # An emoji keeps the extenders after it, and an ideograph does not. Both are `_SINGLE`, so the pattern decides.
        is_hard[:-1] |= (kinds[:-1] == _SINGLE) & (np.diff(offsets) > 1)
    if has_inner_marks:
        is_hard[_join_at_marks(kinds)] = True
    # Letters and digits form one word, as in "a1".
    kinds[kinds == _DIGIT] = _LETTER
    is_kept = kinds >= _LETTER
    begins_word = (kinds[1:] != kinds[:-1]) | (kinds[1:] == _SINGLE)
    # ``gaps`` are the offsets in ``points`` at which two words touch, and ``edges`` those at which any run begins.
    gaps = offsets[1:][begins_word & is_kept[1:] & is_kept[:-1]]
    edges = offsets[1:][begins_word]
    # A run that is longer than a word may be also needs the pattern.
    hard = np.concatenate([offsets[is_hard], edges[:-1][np.diff(edges) > word_chars_max]])
    if len(offsets) < len(points):
        # Each extender is kept if the character before it is.
        is_kept = is_kept.repeat(np.diff(offsets, append=len(points)))
    joined = np.insert(np.where(is_kept, points, _BLANK), gaps, _BLANK).tobytes().decode("utf-32-le")
    # The inserted spaces have moved the start of each text.
    cuts = (starts + gaps.searchsorted(starts)).tolist()
    separated: list[str | None] = [joined[start : end - 1] for start, end in itertools.pairwise(cuts)]
    # Find the text that each hard character lies in.
    for row in np.unique(starts.searchsorted(hard, side="right") - 1).tolist():
        separated[row] = None
    return separated


def _classify(points: np.ndarray) -> np.ndarray:
    """Return the kind of each code point. Those that have never occurred are looked up, and remembered."""
    kinds: np.ndarray = _kinds.take(points)
    if kinds.all():
        return kinds
    # Each class is a group of the pattern, so the number of the matching group tells the kind.
    match = boundaries.compile_once("|".join(f"([{members}])" for members, _ in _CLASSES)).match
    for point in np.unique(points[kinds == _UNKNOWN]).tolist():
        found = match(chr(point), concurrent=False)
        _kinds[point] = _CLASSES[found.lastindex - 1][1] if found and found.lastindex else _SEPARATOR
    return np.asarray(_kinds.take(points))


def _join_at_marks(kinds: np.ndarray) -> np.ndarray:
    """Turn the punctuation within words into letters. Return the indexes of marks whose neighbors do not decide."""
    at = np.flatnonzero((kinds >= _QUOTE) & (kinds <= _CONNECTOR))
    mark, before, after = kinds[at], kinds[at - 1], kinds[at + 1]
    in_letters, in_digits = (before == _LETTER) & (after == _LETTER), (before == _DIGIT) & (after == _DIGIT)
    touches_word = (before == _LETTER) | (before == _DIGIT) | (after == _LETTER) | (after == _DIGIT)
    is_inner = in_letters & ((mark == _MID_LETTER) | (mark == _MID_BOTH))
    is_inner |= in_digits & ((mark == _MID_NUMBER) | (mark == _MID_BOTH))
    kinds[at[is_inner | (mark == _CONNECTOR)]] = _LETTER
    return np.asarray(at[((mark == _CONNECTOR) & ~touches_word) | ((mark == _QUOTE) & in_letters)])

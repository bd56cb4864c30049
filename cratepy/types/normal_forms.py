"""Brings text of any length into a normal form of Unicode, in short calls of ``unicodedata``.

That module orders a run of combining marks in quadratic time, and holds the interpreter's lock meanwhile.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable
from typing import Any, Final

from cratepy.resources.work_budget import spend_work

#: The characters that are normalized in one call, whose time can grow with their square.
NORMALIZED_PIECE_CHARS: Final = 512

_CHARACTER_NS: Final = 500


def normalize(form: str, text: str, normalize_piece: Callable[[Any, str], str] = unicodedata.normalize) -> str:
    """Return what ``normalize_piece`` would return for the whole text."""
    step = NORMALIZED_PIECE_CHARS
    if len(text) <= step or text.isascii():
        return normalize_piece(form, text)
    spend_work(_CHARACTER_NS * len(text))
    pieces = [normalize_piece(form.replace("C", "D"), text[at : at + step]) for at in range(0, len(text), step)]
    classes = b"".join([bytes(map(unicodedata.combining, piece)) for piece in pieces])
    text, pieces, start, last = "".join(pieces), [], 0, ""
    while start < len(text):
        # A piece ends before a character that is no mark, which can combine only with the one right before it.
        end = found if (found := classes.find(0, start + step)) >= 0 else len(text)
        marks = max(classes.rfind(0, start, end) + 1, start)
        piece = normalize_piece(form, last + text[start:marks] + _order_marks(text[marks:end]))
        pieces.append(piece[:-1])
        start, last = end, piece[-1]
    return "".join(pieces) + last


def _order_marks(marks: str) -> str:
    """Sort marks stably by their combining class, without keeping an object for each."""
    by_class: dict[int, bytearray] = {}
    for mark in marks:
        by_class.setdefault(unicodedata.combining(mark), bytearray()).extend(mark.encode())
    return "".join(by_class[number].decode() for number in sorted(by_class))

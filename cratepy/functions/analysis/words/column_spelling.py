"""Respells a column of texts, and calls Python only for the rows that have something unusual.

Most texts are in normal form already, and need at most a few frequent characters replaced, which Arrow does.

To *respell* is to give texts that look alike the same characters (see ``spelling``). The distinct characters of the
column, its *alphabet*, are respelled once. In ``it’s``, ``café`` and ``ｆｕｌｌ``, Arrow replaces the frequent
apostrophe, ``é`` does not change, and only the last row goes to Python.

A *point* is the number of a Unicode character, and a *mark* is a combining character, such as an accent on its own.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.words.boundaries import find_all
from cratepy.types import lazy_compute as pc

#: The Turkish I's, the long s, the final sigma and the curly apostrophe. Only a mark after them affects their spelling.
_FREQUENT_CHARACTERS: Final = "\u0130\u0131\u017f\u03c2\u2019"
#: The characters whose spelling may depend on those before them: marks (whose combining class is not 0), and all others
#: that normal form C may compose with a preceding character.
_DEPENDENT: Final = r"[\P{ccc=0}\p{NFC_QC=M}]"
#: Every code point fits in so many bits, and so three fit in one 64-bit key.
_POINT_BITS: Final = 21
_ASCII_COUNT: Final = 128


def replace_frequent_characters(strings: pa.Array, content: bytes, respell: Callable[[str], str]) -> pa.Array:
    """Respell only the frequent characters of an array whose bytes are ``content``."""
    for old in _FREQUENT_CHARACTERS:
        encoded = old.encode()
        if encoded[:1] in content and encoded in content and (new := respell(old)) != old:  # One byte is found fastest.
            strings = pc.replace_substring(strings, old, new)
    return strings


def respell_column(strings: pa.Array, content: bytes, respell: Callable[[str], str]) -> tuple[pa.Array, str]:
    """Return the respelled strings, and a text that has at least all their characters beyond ASCII.

    No string may be NULL. ``content`` is the bytes of all strings, one after the other.
    """
    points = _to_points(content.decode())
    alphabet = _list_alphabet(points)
    respelled = replace_frequent_characters(strings, content, respell)
    # This collects the texts that may bring new characters. All but this first one are the respelled unusual rows.
    changed = [respell(_FREQUENT_CHARACTERS)]
    if len(places := _find_unusual(points, alphabet, respell)):
        is_unusual: np.ndarray = np.zeros(len(strings), bool)
        # The running total of the lengths tells to which row each unusual character belongs.
        is_unusual[np.cumsum(pc.utf8_length(strings).to_numpy()).searchsorted(places, side="right")] = True
        mask = pa.array(is_unusual)
        changed += map(respell, strings.filter(mask).to_pylist())
        respelled = pc.replace_with_mask(respelled, mask, pa.array(changed[1:], strings.type))
    return respelled, alphabet + _list_alphabet(_to_points("".join(changed)))


def _to_points(text: str) -> np.ndarray:
    return np.frombuffer(text.encode("utf-32-le"), "<u4")


def _list_alphabet(points: np.ndarray) -> str:
    """Return the distinct characters beyond ASCII, in ascending order."""
    is_present: np.ndarray = np.zeros(int(points.max(initial=0)) + 1, bool)
    is_present[points] = True
    return str((np.flatnonzero(is_present[_ASCII_COUNT:]) + _ASCII_COUNT).astype("<u4").tobytes().decode("utf-32-le"))


def _find_unusual(points: np.ndarray, alphabet: str, respell: Callable[[str], str]) -> np.ndarray:
    """Return the indexes of the characters that may change, alone or after the two before them."""

    def locate(characters: list[str]) -> np.ndarray:
        is_wanted: np.ndarray = np.zeros(ord(alphabet[-1]) + 1, bool)
        is_wanted[_to_points("".join(characters))] = True
        return np.flatnonzero(is_wanted.take(points)) if characters else np.zeros(0, np.int64)

    # The newlines keep the characters from affecting each other.
    pairs = zip(alphabet, respell("\n".join(alphabet)).split("\n"), strict=True)
    alone = locate([old for old, new in pairs if old != new and old not in _FREQUENT_CHARACTERS])
    at = locate(find_all(_DEPENDENT, alphabet))
    if not len(at):
        return alone
    # Take each dependent character with the two before it, and respell each distinct triple once.
    triples = points.take(at[:, None] + np.arange(-2, 1), mode="clip")
    # Pack the points a, b and c into the one number a + (b << 21) + (c << 42).
    keys = triples.astype(np.int64) @ (1 << _POINT_BITS * np.arange(3))
    _, firsts, triple_numbers = np.unique(keys, return_index=True, return_inverse=True)
    joined = triples[firsts].tobytes().decode("utf-32-le")
    texts = (joined[start : start + 3] for start in range(0, len(joined), 3))
    # A triple of only marks lacks the letter that they belong to, so it counts as changed to be safe.
    is_changed = np.array([respell(text) != text or all(map(unicodedata.combining, text)) for text in texts])
    return np.concatenate([alone, at[is_changed[triple_numbers]]])

"""Finds the terms of a segment that resemble a word.

A segment never changes, so its terms are listed once and kept in the column cache, each with a *signature*: a bit for
each of its characters. An edit adds at most one bit and removes at most one, which rules out nearly all terms before
any is compared. A dictionary that is too large to keep, such as one with the ids of logs, is walked for each word.

The signatures of "cat" and "cart" differ only in the bit of r, so the two may be one edit apart. "dog" has three bits
that "cat" lacks, and is ruled out.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.storage.segment.segment import Segment
from cratepy.storage.text.term_dictionary import TermDictionary
from cratepy.types import lazy_compute as pc

#: The terms of a field in one segment that are cached for fuzzy searches. A larger dictionary is walked each time.
VOCABULARY_TERMS_MAX: Final = 500_000
#: Longer terms are not cached.
_TERM_CHARS_MAX: Final = 40


class _Vocabulary(NamedTuple):
    """The terms of a dictionary, ordered by their number of characters."""

    terms: pa.Array
    signatures: np.ndarray
    #: The index of the first term that has at least each length.
    starts: list[int]


def list_near_terms(
    segment: Segment, source: str, dictionary: TermDictionary, word: str, *, edits: int, prefix_length: int
) -> Iterator[list[str]]:
    """Yield lists that have all terms within some edits of the word that share its prefix, and some other terms."""
    longest = len(word) + edits
    if longest <= _TERM_CHARS_MAX and (vocabulary := _load(segment, source, dictionary)) is not None:
        first, wanted = vocabulary.starts[max(len(word) - edits, 0)], _sign(word)
        signatures = vocabulary.signatures[first : vocabulary.starts[longest + 1]]
        # Of the terms of a suitable length, keep those with few extra characters, and then those that lack few.
        near = np.flatnonzero(np.bitwise_count(signatures & ~wanted) <= edits)
        near = near[np.bitwise_count(wanted & ~signatures[near]) <= edits]
        yield vocabulary.terms.take(first + near).to_pylist() if len(near) else []
        return
    # A character that the word does not have at about the same place takes an edit.
    # ``costs[i, byte]`` is the cost of that byte in a term's character i. In the prefix, any mismatch is too much.
    costs: np.ndarray = np.ones((longest, 256), np.int64)
    costs[:prefix_length] = edits + 1
    for at in range(longest):
        reach = 0 if at < prefix_length else edits
        costs[at, list(word[max(at - reach, 0) : at + reach + 1].encode())] = 0
    for terms in dictionary.list_terms(costs, edits):
        yield terms.to_pylist()


def list_containing_terms(segment: Segment, source: str, dictionary: TermDictionary, word: str) -> list[str]:
    """Return the terms that contain the word, as far as they are cached."""
    if (vocabulary := _load(segment, source, dictionary)) is None:
        return []
    wanted = _sign(word)
    has_all_characters = (vocabulary.signatures & wanted) == wanted
    terms = vocabulary.terms.take(np.flatnonzero(has_all_characters))
    return list(terms.filter(pc.match_substring(terms, word)).to_pylist())


def _load(segment: Segment, source: str, dictionary: TermDictionary) -> _Vocabulary | None:
    if dictionary.term_count > VOCABULARY_TERMS_MAX:
        return None
    return segment.blocks[0].cached((source, "vocabulary"), lambda: _build(dictionary))


def _build(dictionary: TermDictionary) -> tuple[_Vocabulary, int]:
    """List the terms of a dictionary, and return them with their size in the cache."""
    pieces = list(dictionary.list_terms(np.zeros((_TERM_CHARS_MAX, 256), np.int64), 0))
    terms = pa.concat_arrays([pa.array([], pa.string()), *pieces])
    signatures = np.concatenate([np.empty(0, np.uint64), *map(_sign_all, pieces)])
    lengths = pc.utf8_length(terms).to_numpy()
    order = lengths.argsort(kind="stable")
    starts = lengths[order].searchsorted(np.arange(_TERM_CHARS_MAX + 2)).tolist()
    return _Vocabulary(terms.take(order), signatures[order], starts), terms.nbytes + signatures.nbytes


def _sign(word: str) -> np.uint64:
    """Return the signature of a word."""
    return np.uint64(sum({1 << (ord(character) % 64) for character in word}))


def _sign_all(terms: pa.Array) -> np.ndarray:
    """Return the signature of each term."""
    characters = np.frombuffer(terms.buffers()[2].to_pybytes().decode().encode("utf-32-le"), "<u4")
    lengths = pc.utf8_length(terms).to_numpy()
    return np.bitwise_or.reduceat(np.uint64(1) << characters % 64, lengths.cumsum() - lengths)

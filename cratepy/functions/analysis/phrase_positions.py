"""Decides where the words of a phrase are near enough to each other, with Lucene's meaning of ``slop``.

A word's *shift* is its position in the text less its position in the phrase. The *distance* of a match is the largest
shift less the smallest, and must not exceed the slop. In ``solid dark oak dining table``, the words of ``solid oak
table`` have the shifts 0, 1 and 2. Swapping two neighbours also costs 2. Words that have a term in common need
different positions, so ``very very`` does not find a single ``very``.

``find_phrase`` takes every shift of any word as a candidate for the smallest shift of a match (``starts``). It then
gives each word its first position that is not before that, which raises the largest shift (``ends``), and drops the
candidates whose distance exceeds the slop. All candidates are handled at once, in arrays.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

#: Ends each list of positions, so that a search for the next position always finds one.
_FAR: Final = 1 << 62


class PhraseWord(NamedTuple):
    """A position in a phrase, and the terms of which any may stand there. With ``is_prefix``, they may go on."""

    offset: int
    terms: tuple[str, ...]
    is_prefix: bool = False


def group_repeats(words: Sequence[PhraseWord]) -> list[list[PhraseWord]]:
    """Group the words that are linked by common terms. Each group is in the order of the phrase."""
    groups: list[tuple[set[str], list[PhraseWord]]] = []
    for word in words:
        terms, members = set(word.terms), [word]
        if word.is_prefix:
            terms.update(term for other in words for term in other.terms if term.startswith(word.terms))
        for linked in [group for group in groups if not terms.isdisjoint(group[0])]:
            groups.remove(linked)
            terms |= linked[0]
            members += linked[1]
        groups.append((terms, members))
    return [sorted(members) for _, members in groups]


def merge_positions(lists: Sequence[np.ndarray]) -> np.ndarray:
    """Return the distinct values of some ascending arrays, in ascending order."""
    merged = np.sort(np.concatenate(lists), kind="stable")
    is_new: np.ndarray = np.ones(len(merged), bool)
    is_new[1:] = merged[1:] != merged[:-1]
    return merged.compress(is_new)


def find_phrase(positions: Mapping[PhraseWord, np.ndarray], slop: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the smallest shift and the distance of each match, in order, given each word's ascending positions.

    A match that merely stretches a tighter one is left out.
    """
    starts: np.ndarray = np.empty(0, np.int64)
    for word, found in positions.items():
        starts = merge_positions([starts, found - word.offset])
    ends = starts
    for group in group_repeats(list(positions)):
        positions_by_terms = {(word.terms, word.is_prefix): positions[word] for word in group}
        lists = list(positions_by_terms.values())
        shared = merge_positions(lists) if len(lists) > 1 else lists[0]
        starts, ends = _place_in_order(group, shared, starts, ends, slop)
        # That is exact only if all words of the group can stand at the same positions.
        if any(not np.array_equal(found, lists[0]) for found in lists[1:]):
            place = _place_prefix if _ends_with_common_prefix(group) else _place_overlapping
            starts, ends = place({word: positions[word] for word in group}, starts, ends, slop)
    # Of the matches that end alike, the last one starts latest.
    is_tight = ends != np.append(ends[1:], _FAR)
    return starts[is_tight], (ends - starts)[is_tight]


def _place_in_order(
    words: Sequence[PhraseWord], positions: np.ndarray, starts: np.ndarray, ends: np.ndarray, slop: int
) -> tuple[np.ndarray, np.ndarray]:
    """Give each word the first free position, and return the smallest and largest shifts of the matches that remain."""
    positions = np.append(positions, _FAR)
    taken: np.ndarray = starts + words[0].offset - 1
    for word in words:
        taken = positions[positions.searchsorted(np.maximum(starts + word.offset, taken + 1))]
        ends = np.maximum(ends, taken - word.offset)
        kept = np.flatnonzero(ends - starts <= slop)
        starts, ends, taken = starts[kept], ends[kept], taken[kept]
    return starts, ends


def _ends_with_common_prefix(words: Sequence[PhraseWord]) -> bool:
    """Return True if the last word is a prefix of all others, of which any two share all their terms or none."""
    terms = [term for alternatives in {word.terms for word in words[:-1]} for term in alternatives]
    is_common = words[-1].is_prefix and all(term.startswith(words[-1].terms) for term in terms)
    return is_common and len(set(terms)) == len(terms)


def _place_prefix(
    positions: Mapping[PhraseWord, np.ndarray], starts: np.ndarray, ends: np.ndarray, slop: int
) -> tuple[np.ndarray, np.ndarray]:
    """Place such words. In ``to the t``, the prefix is a second ``to``, a second ``the``, or another word."""
    *words, prefix = positions
    choices = [(group, positions[group[0]]) for group in group_repeats(words)]
    others = positions[prefix]
    for group, found in choices:
        starts, ends = _place_in_order(group, found, starts, ends, slop)
        others = np.setdiff1d(others, found, assume_unique=True)
    nearest: np.ndarray = np.full(len(starts), _FAR)
    for group, found in (*choices, ([], others)):
        kept, reached = _place_in_order([*group, prefix], found, starts, ends, slop)
        np.minimum.at(nearest, starts.searchsorted(kept), reached)
    return starts[nearest < _FAR], nearest[nearest < _FAR]


def _place_overlapping(
    positions: Mapping[PhraseWord, np.ndarray], starts: np.ndarray, ends: np.ndarray, slop: int
) -> tuple[np.ndarray, np.ndarray]:
    """Place words that share only some positions, as overlapping sets of synonyms do."""
    for word, found in positions.items():
        starts, ends = _place_in_order([word], found, starts, ends, slop)
    # Each word takes its first possible position. Only the matches in which two words collide need a search.
    firsts = np.array([found.searchsorted(starts + word.offset) for word, found in positions.items()])
    taken = np.sort([found[first] for found, first in zip(positions.values(), firsts, strict=True)], axis=0)
    for match in np.flatnonzero((taken[1:] == taken[:-1]).any(axis=0)).tolist():
        limit = int(starts[match]) + slop
        choices = {
            word.offset: [at for at in found[first : first + len(positions)].tolist() if at - word.offset <= limit]
            for (word, found), first in zip(positions.items(), firsts[:, match].tolist(), strict=True)
        }
        ends[match] = max(ends[match], _assign_positions(choices))
    return starts[ends < _FAR], ends[ends < _FAR]


def _assign_positions(choices: Mapping[int, Sequence[int]]) -> int:
    """Give each offset another of its positions, and return the largest shift, or ``_FAR`` if that is impossible.

    This is a bipartite matching: an offset whose positions are all taken moves their owners on.
    """
    owners: dict[int, int] = {}
    for offset, wanted in choices.items():
        # Search breadth first for a chain of positions that ends at a free one. Each owner then moves one link on.
        chains, seen = [[position] for position in wanted], set(wanted)
        for chain in chains:
            if chain[-1] not in owners:
                owners |= {new: owners[old] for old, new in itertools.pairwise(chain)} | {chain[0]: offset}
                break
            further = [position for position in choices[owners[chain[-1]]] if position not in seen]
            seen.update(further)
            chains.extend([*chain, position] for position in further)
        else:
            return _FAR
    return max(position - offset for position, offset in owners.items())

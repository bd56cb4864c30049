"""Decides where the words of a phrase are near enough to each other, with Lucene's meaning of ``slop``.

A word's *shift* is its position in the text less its position in the phrase. The *distance* of a match is the largest
shift less the smallest, and must not exceed the slop. In ``solid dark oak dining table``, the words of ``solid oak
table`` have the shifts 0, 1 and 2. Swapping two neighbours also costs 2. Words that have a term in common need
different positions, so ``very very`` does not find a single ``very``.

``find_phrase`` takes every shift of any word as a candidate for the smallest shift of a match (``starts``). It then
gives each word its first position that is not before that, which raises the largest shift (``ends``), and drops the
candidates whose distance exceeds the slop. All candidates are handled at once, in arrays.

A word's ``offset`` is its position in the phrase. For the phrase ``solid table`` in ``solid oak solid table``, the
candidates are 0 and 2, and both end at the shift 2 of ``table``. The first only stretches the second, so the result is
the start 2 with the distance 0.

Each ``_place_`` function takes ``starts`` and ``ends``, places further words, and returns both arrays for the
candidates that survive. ``_place_in_order`` is the usual one. The other two are for words that compete for some of
their positions but not for all, which takes a prefix or synonyms.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

#: A position beyond any text. It ends each list of positions, so that a search for the next position always finds one.
#: As a shift, it means that there is no match.
_FAR: Final = 1 << 62


class PhraseWord(NamedTuple):
    """A position in a phrase, and the terms of which any may stand there.

    With ``is_prefix``, any term of the text that starts with one of them may stand there too.
    """

    offset: int
    terms: tuple[str, ...]
    is_prefix: bool = False


def group_repeats(words: Sequence[PhraseWord]) -> list[list[PhraseWord]]:
    """Group the words that are linked by common terms. Each group is in the order of the phrase.

    ``to be or not to be`` has the groups ``to to``, ``be be``, ``or`` and ``not``. Only the words of one group can
    compete for a position.
    """
    # Each group has the terms of all its words, and those words. A new word absorbs all groups that share a term.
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
        # That has let each word use the positions of the whole group. If their own positions differ, it has only ruled
        # out some candidates, and the words have to be placed exactly.
        if any(not np.array_equal(found, lists[0]) for found in lists[1:]):
            place = _place_prefix if _ends_with_common_prefix(group) else _place_overlapping
            starts, ends = place({word: positions[word] for word in group}, starts, ends, slop)
    # Both arrays ascend. Of the matches with the same end, keep the last, which has the smallest distance.
    is_tight = ends != np.append(ends[1:], _FAR)
    return starts[is_tight], (ends - starts)[is_tight]


def _place_in_order(
    words: Sequence[PhraseWord], positions: np.ndarray, starts: np.ndarray, ends: np.ndarray, slop: int
) -> tuple[np.ndarray, np.ndarray]:
    """Give each word the first free position, and return the smallest and largest shifts of the matches that remain."""
    positions = np.append(positions, _FAR)
    # For each candidate, the position of the previous word. At first, it is just before the earliest allowed one.
    taken: np.ndarray = starts + words[0].offset - 1
    for word in words:
        # The word needs a shift of at least ``starts``, and a position after that of the previous word.
        taken = positions[positions.searchsorted(np.maximum(starts + word.offset, taken + 1))]
        ends = np.maximum(ends, taken - word.offset)
        kept = np.flatnonzero(ends - starts <= slop)
        starts, ends, taken = starts[kept], ends[kept], taken[kept]
    return starts, ends


def _ends_with_common_prefix(words: Sequence[PhraseWord]) -> bool:
    """Return True if the last word is a prefix of all others, of which any two share all their terms or none.

    An example is ``to the t`` with an unfinished last word. Such a group needs no search for each candidate.
    """
    terms = [term for alternatives in {word.terms for word in words[:-1]} for term in alternatives]
    is_common = words[-1].is_prefix and all(term.startswith(words[-1].terms) for term in terms)
    return is_common and len(set(terms)) == len(terms)


def _place_prefix(
    positions: Mapping[PhraseWord, np.ndarray], starts: np.ndarray, ends: np.ndarray, slop: int
) -> tuple[np.ndarray, np.ndarray]:
    """Place a group that ``_ends_with_common_prefix``, by trying each kind of position for the prefix.

    In ``to the t``, the prefix is a second ``to``, a second ``the``, or another word, such as ``tea``.
    """
    *words, prefix = positions
    choices = [(group, positions[group[0]]) for group in group_repeats(words)]
    # These become the positions of the prefix that no other word of the group can take.
    unshared = positions[prefix]
    for group, found in choices:
        starts, ends = _place_in_order(group, found, starts, ends, slop)
        unshared = np.setdiff1d(unshared, found, assume_unique=True)
    # For each candidate, keep the smallest end that any of the choices for the prefix gives.
    nearest: np.ndarray = np.full(len(starts), _FAR)
    for group, found in (*choices, ([], unshared)):
        kept, reached = _place_in_order([*group, prefix], found, starts, ends, slop)
        np.minimum.at(nearest, starts.searchsorted(kept), reached)
    return starts[nearest < _FAR], nearest[nearest < _FAR]


def _place_overlapping(
    positions: Mapping[PhraseWord, np.ndarray], starts: np.ndarray, ends: np.ndarray, slop: int
) -> tuple[np.ndarray, np.ndarray]:
    """Place words that share only some positions, as overlapping sets of synonyms do."""
    for word, found in positions.items():
        starts, ends = _place_in_order([word], found, starts, ends, slop)
    # Each word takes its first possible position. Both arrays have a row for each word and a column for each candidate:
    # ``firsts`` has indexes into the word's positions, and ``taken`` the positions, sorted in each column.
    firsts = np.array([found.searchsorted(starts + word.offset) for word, found in positions.items()])
    taken = np.sort([found[first] for found, first in zip(positions.values(), firsts, strict=True)], axis=0)
    # Only the candidates in which two words have taken the same position need a search.
    for match in np.flatnonzero((taken[1:] == taken[:-1]).any(axis=0)).tolist():
        limit = int(starts[match]) + slop
        # Among n words, each needs at most its next n positions, because the others can take only n - 1 of them.
        choices = {
            word.offset: [at for at in found[first : first + len(positions)].tolist() if at - word.offset <= limit]
            for (word, found), first in zip(positions.items(), firsts[:, match].tolist(), strict=True)
        }
        ends[match] = max(ends[match], _assign_positions(choices))
    return starts[ends < _FAR], ends[ends < _FAR]


def _assign_positions(choices: Mapping[int, Sequence[int]]) -> int:
    """Give each word a position of its own, and return the largest shift, or ``_FAR`` if that is impossible.

    ``choices`` has the possible positions by the word's offset. This is a bipartite matching. With ``{0: [5, 6], 1:
    [5]}``, word 0 first takes 5. Word 1 then finds the chain [5, 6], so word 0 moves to 6, and word 1 gets 5.
    """
    # The offset of the word that has taken each position.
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

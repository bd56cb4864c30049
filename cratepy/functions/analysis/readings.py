"""Represents a text that can be read in several ways, as ``ny pizza`` can also be read as ``new york pizza``.

An index gives each token one position, so it cannot hold readings of different lengths side by side. Laying them over
each other would lose some phrases and invent others, such as ``new pizza``. The index therefore holds the first reading
of the whole text, and then each other reading with its neighbouring words as a passage of its own. A query looks for
any of its readings.

The price is that the words near another reading are counted more than once, which raises their score.

For ``cheap ny pizza``, a filter finds one *rewrite*, which gives position 1 the readings ``ny`` and ``new york``. A
rewrite with several readings is a *fork*. The index gets the *passages* ``cheap ny pizza`` and ``cheap new york
pizza``. A query that is no phrase is cut into *stretches*, which are searched separately: ``cheap``, then ``ny`` or
``new york``, and then ``pizza``.

As data, the reading ``new york`` is ``[("new",), ("york",)]``. A stretch is a list of readings, so the middle one above
is ``[[("ny",)], [("new",), ("york",)]]``. ``charge_tokens`` counts tokens against the limit for analyzing one text, and
raises AnalysisTooCostly beyond it.
"""

from __future__ import annotations

import itertools
import math
import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from cratepy.functions.analysis.budget import charge_tokens
from cratepy.functions.analysis.tokenizers import Token

#: The positions between two passages or texts of a row, as with Elasticsearch's ``position_increment_gap``.
POSITION_GAP: Final = 100
#: The words on each side of another reading that the index repeats, so that a phrase can continue into them.
CONTEXT_WORDS: Final = 8
#: The most combinations of neighbouring rewrites that an index holds, and that a phrase looks for.
INDEXED_COMBINATIONS_MAX: Final = 9
QUERY_COMBINATIONS_MAX: Final = 256
#: Beyond those, the most combinations that are made so that any two neighbours occur in all of theirs.
PAIR_COMBINATIONS_MAX: Final = 25
#: The most rewrites in a row for which that is done, since each combination repeats all of them.
PAIRED_REWRITES_MAX: Final = 32

#: The terms at one position. A removed stop word leaves none.
Terms = tuple[str, ...]
#: The terms at consecutive positions.
Reading = Sequence[Terms]


class Rewrite(NamedTuple):
    """The readings that replace the positions from ``start`` up to, but not including, ``end``."""

    start: int
    end: int
    readings: Sequence[Sequence[Any]]


#: Returns the rewrites of a reading, in order and without overlaps.
FindRewrites = Callable[[Reading], list[Rewrite]]


def merge_readings(readings: Iterable[Reading]) -> list[Reading]:
    """Drop repeated readings, and merge those of one position into one. The first reading stays first.

    ``tv``, ``television set`` and ``telly`` become ``[("tv", "telly")]`` and ``[("television",), ("set",)]``.
    """
    distinct = dict.fromkeys(map(tuple, readings))
    terms = tuple(dict.fromkeys(term for reading in distinct if len(reading) == 1 for term in reading[0]))
    return list(dict.fromkeys((terms,) if len(reading) == 1 else reading for reading in distinct))


def list_passages(reading: Sequence[Any], rewrites: Sequence[Rewrite]) -> list[Sequence[Any]]:
    """Return what an index holds of a rewritten text: its first reading, and passages with the other readings."""
    if not rewrites:
        return [reading]
    first = _splice(reading, rewrites, [rewrite.readings[0] for rewrite in rewrites], 0, len(reading))
    # Forks that lie in each other's context share their passages.
    groups: list[list[Rewrite]] = []
    for fork in _list_forks(rewrites):
        if not groups or fork.start - groups[-1][-1].end > CONTEXT_WORDS:
            groups.append([])
        groups[-1].append(fork)
    passages = [first]
    for group in groups:
        start, end = max(0, group[0].start - CONTEXT_WORDS), group[-1].end + CONTEXT_WORDS
        # The first combination is part of the first reading already.
        others = itertools.islice(_combine(group, INDEXED_COMBINATIONS_MAX), 1, None)
        passages.extend(_splice(first, group, chosen, start, end) for chosen in others)
    return passages


def rewrite_phrases(readings: Sequence[Reading], find: FindRewrites) -> list[Reading]:
    """Return the readings that a filter makes of the readings of a phrase."""
    return merge_readings(
        _splice(reading, rewrites, chosen, 0, len(reading))
        for reading, rewrites in zip(readings, map(find, readings), strict=True)
        for chosen in _combine(rewrites, QUERY_COMBINATIONS_MAX // len(readings))
    )


def rewrite_stretches(
    stretches: Sequence[Sequence[Reading]], find: FindRewrites, *, may_split: bool
) -> list[Sequence[Reading]]:
    """Rewrite a query that is a sequence of stretches, each with its readings.

    With ``may_split``, the words that get several readings become a stretch of their own: ``cheap ny pizza`` has three.
    """
    result: list[Sequence[Reading]] = []
    for readings in _join_stretches(stretches, find):
        # A stretch that already has several readings stays whole, and is rewritten like a phrase.
        if len(readings) > 1 or not may_split:
            result.append(rewrite_phrases(readings, find))
            continue
        rewrites, done = find(readings[0]), 0
        first = _splice(readings[0], rewrites, [rewrite.readings[0] for rewrite in rewrites], 0, len(readings[0]))
        for fork in _list_forks(rewrites):
            # Add the words before the fork as a stretch with one reading, and then the fork with all of its readings.
            result += [[first[done : fork.start]], fork.readings]
            done = fork.end
        result.append([first[done:]])
    return result


def to_tokens(*passages: Reading) -> list[Token]:
    """Number the positions of some passages, with a gap between them."""
    tokens: list[Token] = []
    first = 0
    for passage in passages:
        tokens += [Token(term, position) for position, terms in enumerate(passage, first) for term in terms]
        first += len(passage) + POSITION_GAP
    return tokens


def to_reading(tokens: Sequence[Token], length: int) -> Reading:
    """Group ordered tokens into at least ``length`` positions."""
    reading: list[Terms] = [()] * max(length, tokens[-1].position + 1 if tokens else 0)
    for position, same in itertools.groupby(tokens, key=operator.itemgetter(1)):
        reading[position] += tuple([token.text for token in same])
    return reading


def _list_forks(rewrites: Sequence[Rewrite]) -> Iterator[Rewrite]:
    """Yield the rewrites that have several readings, with the positions that they have in the first reading."""
    # How far the earlier rewrites have moved the positions, by being longer or shorter than what they replace.
    shift = 0
    for start, end, readings in rewrites:
        if len(readings) > 1:
            yield Rewrite(start + shift, start + shift + len(readings[0]), readings)
        shift += len(readings[0]) - (end - start)


def _combine(rewrites: Sequence[Rewrite], count_max: int) -> Iterable[Sequence[Sequence[Any]]]:
    """Return the ways to choose a reading of each rewrite, starting with the first of each.

    If there are more than ``count_max``, return those in which every second rewrite makes the same choice, which still
    has all pairs of neighbours. If even they are too many, return only enough for every reading to occur.

    Four rewrites with the readings 0 and 1 have 16 ways. The second kind is 0000, 0101, 1010 and 1111, and the third is
    0000 and 1111.
    """
    choices = [rewrite.readings for rewrite in rewrites]
    if math.prod(float(len(readings)) for readings in choices) <= max(count_max, 1):
        return itertools.product(*choices)
    # A pick is the number of the reading for the rewrites at even indexes, and of that for those at odd ones.
    counts = [max(map(len, choices[parity::2]), default=1) for parity in (0, 1)]
    has_room = count_max >= INDEXED_COMBINATIONS_MAX and len(choices) <= PAIRED_REWRITES_MAX
    if has_room and math.prod(counts) <= PAIR_COMBINATIONS_MAX:
        picks = list(itertools.product(*map(range, counts)))
    else:
        picks = [(pick, pick) for pick in range(max(counts))]
    return ([readings[pick[at % 2] % len(readings)] for at, readings in enumerate(choices)] for pick in picks)


def _splice(
    reading: Sequence[Any], rewrites: Sequence[Rewrite], chosen: Sequence[Sequence[Any]], start: int, end: int
) -> Sequence[Any]:
    """Return a range of a reading, with the chosen reading of each rewrite put in. Raises AnalysisTooCostly."""
    result: list[Any] = []
    for rewrite, replacement in zip(rewrites, chosen, strict=True):
        result += reading[start : rewrite.start]
        result += replacement
        start = rewrite.end
    result += reading[start:end]
    charge_tokens(max(len(result), sum(map(len, result))), 0)
    return result


def _join_stretches(stretches: Sequence[Sequence[Reading]], find: FindRewrites) -> list[Sequence[Reading]]:
    """Join the neighbouring stretches that one rewrite spans."""
    first = [terms for readings in stretches for terms in readings[0]]
    # These are the positions that a rewrite covers together with the one before them.
    spanned = {at for rewrite in find(first) for at in range(rewrite.start + 1, rewrite.end)}
    joined: list[Sequence[Reading]] = []
    at = 0
    for readings in stretches:
        if at in spanned:
            pairs = itertools.islice(itertools.product(joined.pop(), readings), QUERY_COMBINATIONS_MAX)
            joined.append([[*left, *right] for left, right in pairs])
        else:
            joined.append(readings)
        at += len(readings[0])
    return joined


def charge_rewrite(rewrite: Rewrite) -> Rewrite:
    """Charge the terms of a rewrite to the analysis budget, and return it. Raises AnalysisTooCostly."""
    lengths = [len(term) for reading in rewrite.readings for terms in reading for term in terms]
    charge_tokens(len(lengths), sum(lengths))
    return rewrite

"""Implements ``ts_rank`` and ``ts_rank_cd``, whose results programs compare with thresholds and with each other.

They therefore have the values that PostgreSQL gives. We compute in doubles, so the last digit of a rank can differ.

Each occurrence of a lexeme has a *weight* from D to A, and each weight has a *worth* from 0 to 1. For ``fat & rat`` in
``'fat':1 'rat':3``, both have the worth 0.1. ``ts_rank_cd`` finds one shortest stretch that matches, with one other
word in it, and so gives 0.1 / (1 + 1).

A *lexeme* is a stemmed word, and the *operands* of a query are the lexemes or prefixes that it asks for. Weights are
numbered from 0 for D to 3 for A, and the parameter ``weights`` has the worth of each. A *stripped* lexeme has no
positions. ``VectorEntries.find`` gives pairs of a lexeme and a mapping from its positions to their weights.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise, product
from typing import Final, NamedTuple

from cratepy.errors import BadRequest
from cratepy.functions.text_search.allowance import Allowance
from cratepy.functions.text_search.matching import LOOKUP_NS, NODE_NS, POSITION_NS, is_satisfied
from cratepy.resources.working_memory import WorkingMemory
from cratepy.types.text_queries import OR, Chain, Lexeme, Query, list_operands, read_query
from cratepy.types.text_vectors import POSITION_MAX, VectorEntries, count_entries

#: The worth of the weights D, C, B and A.
DEFAULT_WEIGHTS: Final = (0.1, 0.2, 0.4, 1.0)
#: The bits of the argument that says by what a rank is divided (PostgreSQL's manual, section 12.3.3).
_BY_LOG_LENGTH, _BY_LENGTH, _BY_COVER_DISTANCE, _BY_LEXEMES, _BY_LOG_LEXEMES, _BY_ITSELF = 1, 2, 4, 8, 16, 32
#: The sum of 1 / n², which is the most that the occurrences of one lexeme can add up to.
_SERIES_LIMIT: Final = math.pi**2 / 6
#: Two lexemes that are further apart count as almost nothing, and a text without any pair as a little more.
_NEAR_DISTANCE_MAX: Final = 100
_FAR_CLOSENESS: Final = 1e-30
_RANK_WITHOUT_PAIRS: Final = 1e-20
#: Further pairs only raise a rank, and from here on it is 1 as a ``real``.
_FULL_RANK: Final = 1 - 1e-9
#: The memory of Python's objects for an occurrence.
_OCCURRENCE_BYTES: Final = 300


_Entry = Sequence[tuple[int, float]]


class _Occurrence(NamedTuple):
    position: int
    weight: int
    lexeme: str


def read_weights(given: Sequence[float | None]) -> Sequence[float]:
    """Return the worth of each weight. A negative number stands for the default."""
    if len(given) < len(DEFAULT_WEIGHTS):
        raise BadRequest("array of weight is too short")
    weights = []
    for weight, default in zip(given, DEFAULT_WEIGHTS, strict=False):
        if weight is None:
            raise BadRequest("array of weight must not contain nulls")
        if weight > 1:
            raise BadRequest("weight out of range")
        weights.append(weight if weight >= 0 else default)
    return weights


def rank_by_frequency(weights: Sequence[float], vector: str, query: str, normalization: int = 0) -> float:
    """Implement ``ts_rank``. It measures how near the lexemes of an AND or a phrase are, and otherwise counts them."""
    tree = read_query(query)
    if tree is None or not vector:
        return 0.0
    operands = sorted({operand.text: operand for operand in list_operands(tree)}.items())
    # For each operand, this has an *entry* for each lexeme that it names, which lists pairs of a position and a worth.
    # The prefix "ca:*" in "'car':1 'cat':2,5A" has the entries [(1, 0.1)] and [(2, 0.1), (5, 1.0)].
    # A stripped lexeme gets the position 0 and the lowest weight.
    vector_entries, allowance = VectorEntries(vector), Allowance("ts_rank", vector, query)

    def list_entries(operand: Lexeme) -> Iterator[_Entry]:
        allowance.spend(LOOKUP_NS)
        for _, positions in vector_entries.find(operand.text, is_prefix=operand.is_prefix):
            allowance.spend(LOOKUP_NS + 3 * POSITION_NS * len(positions))
            yield [(position, weights[weight]) for position, weight in positions.items()] or [(0, weights[0])]

    found = (list_entries(operand) for _, operand in operands)
    if isinstance(tree, Chain) and tree.operator != OR and len(operands) > 1:
        rank = _measure_nearness(found, allowance)
    else:
        rank = sum(_measure_frequency(entry) for entries in found for entry in entries) / len(operands)
    return _normalize(rank, vector, normalization, log_base=2)


def _measure_frequency(entry: _Entry) -> float:
    """Add up the worth of a lexeme's occurrences. The n-th counts 1 / n², except that the best one counts in full."""
    worths = [worth for _, worth in entry]
    shares = [worth / number**2 for number, worth in enumerate(worths, 1)]
    best = worths.index(max(worths))
    shares[best] = worths[best]
    return sum(shares) / _SERIES_LIMIT


def _measure_nearness(found: Iterable[Iterable[_Entry]], allowance: Allowance) -> float:
    """Combine the closeness of all pairs of occurrences of different operands, like independent probabilities.

    ``found`` has the entries of each operand. The position 0 stands for a stripped lexeme.
    """
    rank: float | None = None
    earlier: list[tuple[int, float]] = []
    for entries in found:
        entry: _Entry = ()
        for entry in entries:
            allowance.spend(NODE_NS * len(entry) * len(earlier))
            for (position, worth), (other, other_worth) in product(entry, earlier):
                distance = abs((position or POSITION_MAX) - (other or POSITION_MAX))
                # Two occurrences at the same real position are no pair. Two stripped lexemes count as a far one.
                if distance == 0 and position and other:
                    continue
                is_near = 0 < distance <= _NEAR_DISTANCE_MAX
                # This is PostgreSQL's curve. It falls from almost 1 for neighbours to below half at a distance of 8.
                closeness = 1 / (1.005 + 0.05 * math.exp(distance / 1.5 - 2)) if is_near else _FAR_CLOSENESS
                pair = math.sqrt(worth * other_worth * closeness)
                rank = pair if rank is None else 1 - (1 - rank) * (1 - pair)
            if rank is not None and rank > _FULL_RANK:
                return rank
        earlier += entry  # As in PostgreSQL, only the last lexeme with a prefix meets the later operands.
    return _RANK_WITHOUT_PAIRS if rank is None else rank


def rank_by_covers(weights: Sequence[float], vector: str, query: str, normalization: int = 0) -> float:
    """Implement ``ts_rank_cd``. It adds up the density of the *covers*, the shortest stretches that match."""
    tree = read_query(query)
    # For each occurrence in the vector, these are the operands of the query that it satisfies.
    operands: dict[_Occurrence, list[Lexeme]] = {}
    entries, allowance = VectorEntries(vector), Allowance("ts_rank_cd", vector, query)
    memory = WorkingMemory("ts_rank_cd")
    for operand in dict.fromkeys(list_operands(tree)):
        allowance.spend(LOOKUP_NS)
        for lexeme, positions in entries.find(operand.text, is_prefix=operand.is_prefix):
            allowance.spend(NODE_NS + 2 * NODE_NS * len(positions))
            memory.add(_OCCURRENCE_BYTES * len(positions))
            for position, weight in positions.items():
                if operand.accepts(weight):
                    operands.setdefault(_Occurrence(position, weight, lexeme), []).append(operand)
    if tree is None or not operands:
        return 0.0
    occurrences = sorted(operands)
    rank, middles = 0.0, []
    for first, last in _list_covers(tree, [(found.position, operands[found]) for found in occurrences], allowance):
        cover = occurrences[first : last + 1]
        worths = [weights[found.weight] for found in cover]
        harmonic_mean = len(cover) / sum(1 / worth for worth in worths) if all(worths) else 0.0
        # These are the positions within the cover at which no lexeme of the query stands.
        other_words = cover[-1].position - cover[0].position - (last - first)
        if other_words < 0:  # Several lexemes share a position.
            other_words = (last - first) // 2
        rank += harmonic_mean / (1 + other_words)
        middles.append((cover[0].position + cover[-1].position) / 2)
    nearness = sum(1 / (later - earlier) for earlier, later in pairwise(middles) if later > earlier)
    if normalization & _BY_COVER_DISTANCE and nearness:
        rank *= nearness / len(middles)
    return _normalize(rank, vector, normalization, log_base=math.e)


def _list_covers(
    query: Query, occurrences: Sequence[tuple[int, Sequence[Lexeme]]], allowance: Allowance
) -> Iterator[tuple[int, int]]:
    """Yield the indexes of the first and the last occurrence of each cover.

    ``occurrences`` has the position of each occurrence and the operands that it satisfies, in the order of the text.
    """

    def extend_until_match(indexes: range) -> int | None:
        seen: dict[Lexeme, list[int]] = {}
        for index in indexes:
            position, operands = occurrences[index]
            allowance.spend(NODE_NS * len(operands))
            for operand in operands:
                seen.setdefault(operand, []).append(position)
            if is_satisfied(query, lambda operand: seen.get(operand, ()), allowance):
                return index
        return None

    # Go forward until the query matches, and then back from there to find the latest possible beginning.
    start = 0
    while (last := extend_until_match(range(start, len(occurrences)))) is not None:
        first = extend_until_match(range(last, start - 1, -1))
        assert first is not None  # The whole range matches.
        yield first, last
        start = first + 1


def _normalize(rank: float, vector: str, normalization: int, *, log_base: float) -> float:
    """Divide a rank as the bits of ``normalization`` ask. The two ranks differ in the ``log_base`` of the length."""
    if normalization & (_BY_LOG_LENGTH | _BY_LENGTH | _BY_LEXEMES | _BY_LOG_LEXEMES):
        lexemes, length = count_entries(vector)
        divisors = {
            _BY_LOG_LENGTH: math.log(length + 1, log_base),
            _BY_LENGTH: length,
            _BY_LEXEMES: lexemes,
            _BY_LOG_LEXEMES: math.log2(lexemes + 1),
        }
        rank /= math.prod(divisor for bit, divisor in divisors.items() if normalization & bit)
    return rank / (rank + 1) if normalization & _BY_ITSELF else rank

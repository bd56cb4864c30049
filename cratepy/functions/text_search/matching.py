"""Decides whether a ``tsvector`` satisfies a ``tsquery``, for one row and for an array.

A single row is decided by walking the query's tree. Within a phrase, each part gives the positions at which its matches
end. For ``fat <-> rat`` in ``'fat':2,7 'rat':3``, those of ``fat`` are moved on by one to 3 and 8, and 3 is also a
position of ``rat``, so the phrase matches.

For an array, a regular expression finds the vectors that contain each lexeme. That decides most rows, and the others go
to the row function.

A vector is a string of *lexemes* (stemmed words) with their positions. A position may have a *weight* from A to D, and
a *stripped* lexeme has no positions. A query is a tree of ``Lexeme``, ``Not`` and ``Chain``, which joins several
operands by AND, OR or PHRASE. The *row function* is ``is_match``, and the *kernel* for arrays is ``match_array``.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Callable, Collection
from functools import reduce
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    null_mask,
    string_scalar,
    to_mask,
)
from cratepy.functions.text_search.allowance import Allowance
from cratepy.functions.text_search.vectors import concatenate
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import batch_bytes_max
from cratepy.types.text_queries import AND, OR, PHRASE, Chain, Lexeme, Not, Query, list_operands, read_query
from cratepy.types.text_vectors import VectorEntries, can_find_as_text, quote_lexeme

#: The kernel reads all vectors once for each lexeme, so it leaves longer queries to the row function.
KERNEL_LEXEMES_MAX: Final = 64
#: For fewer rows, the row function is faster than compiling the kernel's patterns.
_KERNEL_ROWS_MIN: Final = 32
#: The rough times in nanoseconds for looking a lexeme up in a vector, for visiting a node of a query, and for handling
#: a position.
LOOKUP_NS: Final = 3_000
NODE_NS: Final = 500
POSITION_NS: Final = 100

#: Returns the positions of a lexeme in a text, or None if it occurs there but has been stripped of them.
FindPositions = Callable[[Lexeme], Collection[int] | None]


class _Matches(NamedTuple):
    """The positions at which the matches of a part of a phrase end."""

    ends: frozenset[int]
    #: True if it matches everywhere except at ``ends``.
    is_negated: bool = False
    #: The distance from the first position of a match to its last.
    width: int = 0

    @property
    def is_empty(self) -> bool:
        return not (self.ends or self.is_negated)


def is_match(vector: str, query: str, *appended: str) -> bool:
    """Implement ``vector @@ query``, or ``vector || appended @@ query``."""
    tree = read_query(query)
    if tree is None:
        return False
    # A proper concatenation renumbers the positions, which matters only to phrases and weights.
    if appended and _reads_positions(tree):
        vector = reduce(concatenate, appended, vector)
    elif appended:
        vector = " ".join((vector, *appended))  # Lexemes are found in any order, and joining them properly is slow.
    entries, allowance = VectorEntries(vector), Allowance("@@", vector, query)
    found: dict[Lexeme, Collection[int] | None] = {}

    def find(lexeme: Lexeme) -> Collection[int] | None:
        if lexeme not in found:
            found[lexeme] = _find_positions(entries, lexeme, allowance)
        return found[lexeme]

    return is_satisfied(tree, find, allowance)


def _reads_positions(query: Query) -> bool:
    if isinstance(query, Chain):
        return query.operator == PHRASE or any(map(_reads_positions, query.operands))
    return _reads_positions(query.operand) if isinstance(query, Not) else bool(query.weights)


def _find_positions(entries: VectorEntries, lexeme: Lexeme, allowance: Allowance) -> Collection[int] | None:
    allowance.spend(LOOKUP_NS)
    found: set[int] = set()
    named = entries.find(lexeme.text, is_prefix=lexeme.is_prefix)
    for _, positions in named:
        if not positions:
            allowance.spend(POSITION_NS * len(named))
            return None
        allowance.spend(NODE_NS + POSITION_NS * len(positions))
        found.update([position for position, weight in positions.items() if lexeme.accepts(weight)])
    return array("H", found)  # It is kept for each operand, so it should be small.


def is_satisfied(query: Query, find: FindPositions, allowance: Allowance) -> bool:
    """Return True if a text satisfies a query. A phrase is false if one of its lexemes has no positions."""
    allowance.spend(NODE_NS)
    if isinstance(query, Lexeme):
        return (positions := find(query)) is None or bool(positions)
    if isinstance(query, Not):
        return not is_satisfied(query.operand, find, allowance)
    if query.operator == PHRASE:
        return (matches := _locate(query, find, allowance)) is not None and not matches.is_empty
    return (all if query.operator == AND else any)(is_satisfied(part, find, allowance) for part in query.operands)


def _locate(query: Query, find: FindPositions, allowance: Allowance) -> _Matches | None:
    """Return where a part of a phrase matches, or None if that depends on a lexeme without positions."""
    if isinstance(query, Lexeme):
        return None if (positions := find(query)) is None else _Matches(frozenset(positions))
    if isinstance(query, Not):
        matches = _locate(query.operand, find, allowance)
        return None if matches is None else _negate(matches)
    left = _locate(query.operands[0], find, allowance)
    for at in range(len(query.operands) - 1):
        right = _locate(query.operands[at + 1], find, allowance)
        allowance.spend(LOOKUP_NS + POSITION_NS * sum(len(side.ends) for side in (left, right) if side is not None))
        # An AND or a phrase with a part that matches nowhere is false, even if its other part is unknown.
        if query.operator != OR and any(side is not None and side.is_empty for side in (left, right)):
            return _Matches(frozenset())
        left = None if left is None or right is None else _combine(query, at, left, right)
    return left


def _combine(chain: Chain, at: int, left: _Matches, right: _Matches) -> _Matches:
    """Combine ``left``, the matches of a chain's operands up to the index ``at``, with ``right``, those of the next."""
    if chain.operator == PHRASE:
        # Move the ends of the left matches to where the right ones would have to end.
        width = left.width + chain.distances[at] + right.width
        return _intersect(_widen(left, width), right._replace(width=width))
    # The operands of AND and OR begin at the same position, and the narrower one is taken to be as wide as the other.
    width = max([side.width for side in (left, right) if not side.is_empty], default=0)
    left, right = _widen(left, width), _widen(right, width)
    if chain.operator == AND:
        return _intersect(left, right)
    return _negate(_intersect(_negate(left), _negate(right)))  # This is OR, by De Morgan's law.


def _negate(matches: _Matches) -> _Matches:
    return _Matches(matches.ends, not matches.is_negated, matches.width)


def _widen(matches: _Matches, width: int) -> _Matches:
    """Return matches that begin where these do, but have another width, which moves their ends."""
    return _Matches(frozenset([end + width - matches.width for end in matches.ends]), matches.is_negated, width)


def _intersect(left: _Matches, right: _Matches) -> _Matches:
    """Return the matches that both sides have. The sides must have the same width."""
    if left.is_negated and right.is_negated:
        return _Matches(left.ends | right.ends, True, left.width)
    if left.is_negated:
        left, right = right, left
    return _Matches(left.ends - right.ends if right.is_negated else left.ends & right.ends, False, left.width)


def match_array(vectors: pa.Array, queries: pa.Array, *appended: pa.Array) -> PartialResult | None:
    """Match many vectors with one query, or return None to leave all of them to the row function.

    The result marks the rows that the row function still has to decide, such as those with all lexemes of a phrase.
    """
    if len(vectors) < _KERNEL_ROWS_MIN or (text := constant_value_of(queries)) is None:
        return None
    query = read_query(text)
    if query is None or (count := len(list(list_operands(query)))) > KERNEL_LEXEMES_MAX:
        return None
    vectors = as_large_string(vectors)
    if appended:
        # An array of one row stands for a constant, which is copied into each row.
        if sum(part.nbytes for part in appended if len(part) == 1) * len(vectors) > batch_bytes_max():
            return None
        others = [as_large_string(part) if len(part) > 1 else string_scalar(part[0].as_py()) for part in appended]
        vectors = pc.binary_join_element_wise(vectors, *others, string_scalar(" "))
    spend_work(count * vectors.nbytes)
    is_certain, is_possible = _bound_matches(query, vectors)
    is_null = null_mask(vectors)
    is_open = is_possible & ~is_certain
    return PartialResult(pa.array(is_certain, mask=is_null), is_open if is_null is None else is_open & ~is_null)


def _bound_matches(query: Query, vectors: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the masks of the vectors that certainly match, and of those that may."""
    if isinstance(query, Not):
        is_certain, is_possible = _bound_matches(query.operand, vectors)
        return ~is_possible, ~is_certain
    nowhere: np.ndarray = np.zeros(len(vectors), bool)
    if isinstance(query, Lexeme):
        end_if_abandoned()
        # Each character is given by its number, so that none has a meaning in the pattern.
        opening = re.sub(r"[^A-Za-z0-9]", lambda found: rf"\x{{{ord(found[0]):x}}}", quote_lexeme(query.text)[:-1])
        # "opening" is the lexeme without its closing quote, so a prefix can end there. A whole lexeme is followed by
        # that quote, and then by its positions, the next lexeme or the end.
        pattern = f"(?:^| ){opening}" + ("" if query.is_prefix else "'(?:[: ]|$)")
        is_present = to_mask(pc.match_substring_regex(vectors, pattern))
        # A find proves nothing if only some weights count, or if the lexeme begins with a space, a colon or a quote,
        # which the pattern could also find in the middle of an entry.
        is_certain = is_present if can_find_as_text(query.text) and not query.weights else nowhere
        return is_certain, is_present
    if query.operator == PHRASE:
        required = find_required(query)
        is_possible = ~nowhere if required is None else _bound_matches(required, vectors)[1]
        return nowhere, is_possible
    certain, possible = zip(*(_bound_matches(operand, vectors) for operand in query.operands), strict=True)
    join = np.logical_and if query.operator == AND else np.logical_or
    return join.reduce(certain), join.reduce(possible)


def find_required(query: Query) -> Query | None:
    """Return a query of only AND and OR that holds wherever this one does, or None if it needs no lexeme."""
    if isinstance(query, Lexeme):
        return query
    if isinstance(query, Not):
        return None
    operands = [required for operand in query.operands if (required := find_required(operand)) is not None]
    # An OR requires nothing if one of its branches does not.
    if not operands or (query.operator == OR and len(operands) < len(query.operands)):
        return None
    return operands[0] if len(operands) == 1 else Chain(OR if query.operator == OR else AND, tuple(operands))

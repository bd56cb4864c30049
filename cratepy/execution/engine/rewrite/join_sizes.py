"""Estimates from a fragment's inputs whether a join has enough pairs for a search, and whether its index fits.

:mod:`.range_joins` asks this before it replaces the test of all pairs by a *search* in a sorted index of the right
side. A row's *peers* are the rows of its own side that have its join keys, and they are estimated from a sample. Two
sides of 100,000 rows with 10 peers each have at most a million pairs, which is too few for 200,000 rows to be indexed
or searched for. With 1,000 peers each, the search pays.

A *fragment* is the part of a plan that one node runs in the *engine*, DataFusion. Each leaf is an ``ExchangeInput``,
whose ``phase`` is the index of its input here. ``keys`` are a join's equalities, with the left operand first, and
``places`` is its test of points or shapes. :mod:`.held_rows` uses ``count_rows`` and ``has_few_values`` too.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.inputs import EngineInput, FragmentInput
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.search.collected_rows import VALUE_COPIES, estimate_row_bytes
from cratepy.execution.engine.search.sorted_join import Search
from cratepy.execution.lazy_batches import chain_batches
from cratepy.functions.kernel_utils import as_large_string, to_numbers
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Project,
    ProjectSet,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import column_ids, output_ids
from cratepy.plan_analysis.can_raise import strip_widening
from cratepy.plan_analysis.join_bounds import JoinTerms, is_searchable
from cratepy.plan_analysis.place_tests import JoinedPlaces
from cratepy.types.value_sizes import has_variable_size

#: The engine tests this many pairs in the time that it takes to plan a search.
SEARCHED_PAIRS_MIN: Final = 1_000_000
#: It tests this many pairs in the time that it takes to index one row or to search for one.
_PAIRS_PER_ROW_MIN: Final = 32
#: A distance takes at least as long as this many comparisons.
_DISTANCE_COST: Final = 16
#: The engine would repeat an outline for each pair, so a search pays even for a single shape.
_SHAPE_PAIRS_MIN: Final = 1_000
#: Keys are frequent if two random rows have the same one with at least this chance.
_FREQUENT_SHARE_MIN: Final = 0.02
#: Values are few if each has at least this many rows of a sample, on average.
_FEW_VALUES_ROWS_MIN: Final = 16
#: The rows that a set-returning call or a recursion is assumed to make of one.
_SET_ROWS: Final = 1_000
#: What is assumed for a value of a fixed size, and for one of a variable size.
_NUMBER_BYTES, _STRING_BYTES = 8, 32
#: The keys of an input are sampled from this many of its batches, and this many rows of each.
_SAMPLE_BATCHES, _SAMPLE_ROWS = 3, 2_048


class JoinSizes:
    """The estimates for the joins of one fragment, whose leaves are the numbered ``inputs``."""

    def __init__(self, inputs: Sequence[EngineInput], memory_bytes: int, status: FragmentStatus) -> None:
        self._inputs, self._memory_bytes, self._status = inputs, memory_bytes, status

    def has_many_pairs(self, join: Join, keys: Sequence[Call], places: JoinedPlaces | None) -> bool:
        """Return True unless testing all pairs with equal keys is likely to be cheaper than a search.

        Filters are assumed to keep all rows, because a needless search costs little and a missing one much.
        """
        left, right = self.count_rows(join.left), self.count_rows(join.right)
        enough = max(SEARCHED_PAIRS_MIN, _PAIRS_PER_ROW_MIN * (left + right))
        if places is not None:
            if places.has_shapes:
                return left * right >= _SHAPE_PAIRS_MIN
            enough /= _DISTANCE_COST
        # Keys only reduce the pairs. So no sample is needed if there are no keys, or if even all pairs are too few.
        if left * right < enough or not keys:
            return left * right >= enough
        left_self_pairs = left * self._count_peers(join.left, [key.arguments[0] for key in keys])
        right_self_pairs = right * self._count_peers(join.right, [key.arguments[1] for key in keys])
        # By the inequality of Cauchy and Schwarz, the joins of each side with itself bound this one.
        return math.sqrt(left_self_pairs * right_self_pairs) >= enough

    def has_frequent_key(self, join: Join, keys: Sequence[Call]) -> bool:
        """Return True if a sample shows that a few keys fill much of the right side, which statistics cannot tell."""
        rows = self.count_rows(join.right)
        if math.prod(self.estimate_sides(join)) * _FREQUENT_SHARE_MIN < SEARCHED_PAIRS_MIN:
            return False
        peers = self._count_peers(join.right, [key.arguments[1] for key in keys])
        # Without a sample, all rows count as peers.
        return rows * _FREQUENT_SHARE_MIN <= peers < rows

    def can_index_right(self, join: Join, terms: JoinTerms) -> bool:
        """Return True if an index of the right side is likely to fit in memory."""
        values = sum(_STRING_BYTES if has_variable_size(c.type) else _NUMBER_BYTES for c in output_columns(join.right))
        row_bytes = VALUE_COPIES * values + estimate_row_bytes(Search(bounds=tuple(terms.bounds), places=terms.places))
        return self.estimate_sides(join)[1] * row_bytes <= self._memory_bytes

    def estimate_sides(self, join: Join) -> tuple[float, float]:
        """Estimate the rows of the left and the right side, after their filters."""
        left, right = join.likely_rows or (math.inf, math.inf)
        return min(left, self.count_rows(join.left)), min(right, self.count_rows(join.right))

    def count_rows(self, relation: Relation) -> float:
        """Estimate the rows of a relation, as if its filters kept them all."""
        counts = [self.count_rows(child) for child in children(relation)]
        match relation:
            case ExchangeInput():
                return self._inputs[relation.phase].row_count
            case Aggregation(keys=()):
                return 1
            case Limit(count=Literal(int(count))):
                return min(count, *counts)
            case ProjectSet() | RecursiveQuery():
                return _SET_ROWS * max(counts)
            case Join(condition=None):
                return math.prod(counts)
            case Join(kind="semi" | "anti"):
                return counts[0]
            case SetOperation():
                return sum(counts)
        # This includes a join with a condition, which is assumed to have as many rows as its larger side.
        return max(counts, default=1)

    def has_few_values(self, relation: Relation, ids: frozenset[int]) -> bool:
        """Return True if a sample shows that these columns have few distinct values. They must come from one input."""
        match relation:
            case ExchangeInput() if isinstance(given := self._inputs[relation.phase], FragmentInput):
                names = [f"c{c.id}" for c in output_columns(relation) if c.id in ids and is_searchable(c.type)]
                counts = self._sample_counts(given, names) if len(names) == len(ids) else None
                return counts is not None and len(counts) * _FEW_VALUES_ROWS_MIN <= int(counts.sum())
            case Project(child, items) | Aggregation(child, items) if ids <= {item.id for item in items}:
                return self.has_few_values(child, column_ids(*(item.expression for item in items if item.id in ids)))
            case Filter() | Sort() | Limit() | WindowCalculation() | Join():
                return any(ids <= output_ids(side) and self.has_few_values(side, ids) for side in children(relation))
        return False

    def _count_peers(self, relation: Relation, keys: Sequence[Expression]) -> float:
        """Estimate how many rows have the keys of a random row. Keys that cannot be traced to an input are ignored."""
        columns = [column for column in map(strip_widening, keys) if isinstance(column, Column)]
        ids = column_ids(*columns)
        match relation:
            case ExchangeInput() if isinstance(given := self._inputs[relation.phase], FragmentInput):
                return self._sample_peers(given, [f"c{column.id}" for column in columns if is_searchable(column.type)])
            case Filter() | Sort() | Limit() | WindowCalculation() if ids <= output_ids(relation.child):
                return self._count_peers(relation.child, columns)
            case Aggregation() if ids >= {key.id for key in relation.keys}:
                return 1
            case Project(child, items) | Aggregation(child, items):
                values = {item.id: item.expression for item in items}
                return self._count_peers(child, [values[column.id] for column in columns if column.id in values])
            case Join():
                # The rows of the join are assumed to be spread evenly over those of each side.
                shares = [
                    self._count_peers(side, known) / max(1, self.count_rows(side))
                    for side in children(relation)
                    if (known := [column for column in columns if column.id in output_ids(side)])
                ]
                return self.count_rows(relation) * min(shares, default=1)
        return self.count_rows(relation)

    def _sample_peers(self, given: FragmentInput, names: Sequence[str]) -> float:
        """Estimate how many rows have the values of a random row, from the equal pairs in a sample."""
        if (counts := self._sample_counts(given, names)) is None:
            return given.row_count
        # A value that occurs n times gives n * (n - 1) ordered pairs. The share of equal pairs is the chance that
        # another row is a peer, and the 1 is the row itself.
        equal_pairs = int(counts @ (counts - 1))
        all_pairs = max(1, int(counts.sum())) ** 2
        return 1 + given.row_count * equal_pairs / all_pairs

    def _sample_counts(self, given: FragmentInput, names: Sequence[str]) -> np.ndarray | None:
        """Return how often each combination of the columns' values occurs in a sample, or None if there is none."""
        if not names or given.is_streamed:
            return None
        batches = list(chain_batches(given.partitions))
        if not (parts := [*batches, *given.unread]):
            return None
        samples = []
        # Rows at a fixed distance could hide keys that repeat in a cycle. The seed is fixed, so the choice is too.
        chance = np.random.default_rng(0)
        for part in parts[:: math.ceil(len(parts) / _SAMPLE_BATCHES)]:
            batch = part if isinstance(part, pa.RecordBatch) else self._status.call_checked(part.read)
            rows = chance.choice(len(batch), min(len(batch), _SAMPLE_ROWS), replace=False)
            samples.append([as_large_string(take(batch.column(name), rows)) for name in names])
        # Each combination gets one number, whose digits are the dictionary codes of its values. The base is at least
        # the size of the sample, which exceeds every code. It is odd, so that an overflow shifts no digit out.
        codes: np.ndarray = np.zeros(1, np.int64)
        for chunks in zip(*samples, strict=True):
            column = pa.concat_arrays(chunks)
            codes = codes * (len(column) | 1) + to_numbers(column.dictionary_encode("encode").indices)
        return np.asarray(np.unique(codes, return_counts=True)[1])

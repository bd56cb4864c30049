"""Finds the rows with the highest scores that pass a filter, without listing all hits.

The text index finds its best hits quickly, but knows nothing of the filter. So each round asks it for more of them and
tests the new ones, until no hit that is left can beat the rows that have passed. With a filter that keeps one row in
fifty, the top ten take about 700 hits, however many there are. If the comparisons leave so few rows that scoring those
is cheaper, that is done instead. The shards take their rounds together, so each supplies only its share.

Suppose that two rows are wanted, and that a round takes the hits with the scores 9, 8, 7 and 6. No untested hit scores
more than 6, which is the shard's *ceiling*. If the hits with 9 and 7 pass the filter, a row needs 7 to be in the
result. That *cutoff* is above the ceiling, so the search is over. If only the hit with 9 passes, another round follows.

A *hit* is a row that the text index finds, and a *neighbour* one that ``knn_match`` has found. A shard's ``selection``
(:mod:`.selection`) has the bitmap ``rows`` of those that may still be in the result, and tests conditions on subsets of
it. The *comparisons* are the conditions such as ``price < 5``, which are cheap enough to test on all rows.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import compress
from typing import Final

import numpy as np
from pyroaring import BitMap

from cratepy.execution.scan.searches.selection import COMPARED_ROWS_PER_HIT, ShardSelection
from cratepy.storage.text.row_search import to_bitmap

#: Each round takes this many hits more than it expects to need, so that it usually sees the end of the ties.
_SPARE_HITS: Final = 24
#: A round takes at least this many times the hits of the one before, which bounds the number of rounds.
_GROWTH: Final = 4
#: Another round costs more than taking this many times the expected hits.
_MARGIN: Final = 1.6
#: The share of the hits that is assumed to pass an untried filter. With the margin, the first round then takes four
#: hits for each wanted row, which is cheap and suffices for a mild filter.
_FIRST_SELECTIVITY: Final = 0.4
#: This is added to the number of rows that have passed, so that the selectivity is not 0 after a round without any.
_PASSED_ROWS_SMOOTHING: Final = 0.5
#: Testing the comparisons on all rows tells their selectivity, and so saves rounds. It may therefore cost this many
#: times as much as listing the hits that the next round is expected to need.
_COUNTING_COST_FACTOR: Final = 16


def select_best(selections: Sequence[ShardSelection], count: int, *, keeps_ties: bool) -> list[BitMap]:
    """Return rows of each shard that pass the filter, among which are the ``count`` best of all shards.

    Unless it ``keeps_ties``, an earlier row beats a later one with the same score, so that pages do not overlap.
    """
    shards = [_ShardSearch(selection) for selection in selections]
    unfinished = shards
    while unfinished:
        for shard in unfinished:
            shard.run_round(count / len(unfinished))
        scores = [shard.selection.compute_scores(shard.passed) for shard in shards]
        cutoff, tie_winners = _find_cutoff(scores, count, keeps_ties=keeps_ties)
        unfinished = []
        for index, shard in enumerate(shards):
            may_win_tie = shard.ceiling == cutoff and index < tie_winners
            if shard.ceiling > cutoff or may_win_tie:
                unfinished.append(shard)
    best = []
    for shard, of_shard in zip(shards, scores, strict=True):
        reaches_cutoff = (of_shard >= cutoff).tolist()
        best.append(BitMap(compress(shard.passed, reaches_cutoff)))
    return best


def _find_cutoff(scores: Sequence[np.ndarray], count: int, *, keeps_ties: bool) -> tuple[float, int]:
    """Return the score of the last of the ``count`` best rows, and how many shards would win a tie with that row.

    ``scores`` has an array for each shard. The shards before that of the last row win a tie, or all if ties are kept.
    While there are too few rows, the cutoff is minus infinity.
    """
    joined = np.concatenate(scores)
    if len(joined) < count:
        return -math.inf, 0
    last_row = np.argsort(-joined, kind="stable")[count - 1]
    cutoff = float(joined[last_row])
    if cutoff == -math.inf:
        return cutoff, 0  # A finished shard has this ceiling, and must not count as tied.
    if keeps_ties:
        return cutoff, len(scores)
    shard_ends = np.cumsum(list(map(len, scores)))
    return cutoff, int(shard_ends.searchsorted(last_row, "right"))


class _ShardSearch:
    """The progress of the search in one shard."""

    def __init__(self, selection: ShardSelection) -> None:
        self.selection = selection
        # A neighbour's score is more than the text index knows, so all neighbours are tested.
        neighbours = (to_bitmap(found.numbers) for found in selection.neighbours.values())
        self._tested = BitMap().union(*neighbours)
        #: The tested rows that pass the filter.
        self.passed = selection.filter(self._tested & selection.rows)
        #: No untested row has a higher score. It is minus infinity once no untested row can pass.
        self.ceiling = math.inf
        #: The number of hits that the last round asked for.
        self._hit_limit = 0
        #: The number of rows that pass the comparisons, once it is known.
        self._compared_count: int | None = None
        self._has_more_hits = True

    def run_round(self, wanted: float) -> None:
        """Test enough further rows that ``wanted`` have probably passed."""
        selection, search = self.selection, self.selection.search
        self._hit_limit = limit = self._choose_hit_limit(wanted)
        best = None
        if search is not None and self._has_more_hits and not selection.rows.issubset(self._tested):
            # Scoring the rows themselves can only pay if the filter has already removed most of the shard.
            row_count = len(selection.rows)
            has_few_rows = row_count < search.row_count / 2 and row_count < limit
            is_scoring_cheaper = has_few_rows and search.estimate_cost(selection.rows) < limit
            if not is_scoring_cheaper:
                best = search.find_best(limit)
        if best is None:
            # The index has no more hits, cannot rank them or is not worth asking, so all remaining rows are tested.
            untested = selection.rows - self._tested
            matching = selection.select_required(untested, with_scores=True)
            self.passed |= selection.filter(matching)
            self.ceiling = -math.inf
            return
        hits = selection.add_scores(best)
        new_hits = (hits & selection.rows) - self._tested
        # ``of_any_text`` are the conditions that every hit passes, such as `MATCH (a, …) OR MATCH (b, …)`.
        self.passed |= selection.filter(new_hits, skipped=selection.plan.of_any_text)
        self._tested |= hits
        self._has_more_hits = len(hits) >= limit
        # In `MATCH (…) OR price < 5`, a row that is no hit may pass with the score 0.
        self.ceiling = -math.inf if selection.plan.needs_hit else 0.0
        if self._has_more_hits:
            self.ceiling = max(self.ceiling, float(best.scores.min()))

    def _choose_hit_limit(self, wanted: float) -> int:
        """Return how many hits the next round takes, judging by the selectivity: the share of the hits that pass."""
        selection = self.selection
        if self._hit_limit:
            selectivity = (len(self.passed) + _PASSED_ROWS_SMOOTHING) / self._hit_limit
        elif selection.is_filtered:
            selectivity = 1.0  # The indexes have already decided the whole filter.
        else:
            selectivity = _FIRST_SELECTIVITY
        if selection.search is not None:
            expected_hits = wanted / selectivity + _SPARE_HITS
            # Comparing this many rows costs `_COUNTING_COST_FACTOR` times as much as listing the expected hits.
            affordable_rows = _COUNTING_COST_FACTOR * COMPARED_ROWS_PER_HIT * expected_hits
            if self._compared_count is None and len(selection.rows) <= affordable_rows:
                self._compared_count = selection.try_comparisons()
            possible_rows = self._compared_count or len(selection.rows)
            # One row is added, again so that the selectivity is not 0.
            selectivity = min(selectivity, (possible_rows + 1) / selection.search.row_count)
        needed_hits = int(_MARGIN * wanted / selectivity) + _SPARE_HITS
        return max(_GROWTH * self._hit_limit, needed_hits)

"""Finds the rows with the highest scores that pass a filter, without listing all hits.

The text index finds its best hits quickly, but knows nothing of the filter. So each round asks it for more of them and
tests the new ones, until no hit that is left can beat the rows that have passed. With a filter that keeps one row in
fifty, the top ten take about 700 hits, however many there are. If the comparisons leave so few rows that scoring those
is cheaper, that is done instead. The shards take their rounds together, so each supplies only its share.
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


def select_best(selections: Sequence[ShardSelection], count: int, *, keeps_ties: bool) -> list[BitMap]:
    """Return rows of each shard that pass the filter, among which are the ``count`` best of all shards.

    Unless it ``keeps_ties``, an earlier row beats a later one with the same score, so that pages do not overlap.
    """
    unfinished = shards = [_Rounds(selection) for selection in selections]
    while unfinished:
        for shard in unfinished:
            shard.advance(count / len(unfinished))
        scores = [shard.selection.compute_scores(shard.passed) for shard in shards]
        joined, cutoff, last_shard = np.concatenate(scores), -math.inf, 0
        if len(joined) >= count:
            last = np.argsort(-joined, kind="stable")[count - 1]
            cutoff = float(joined[last])
            last_shard = (
                len(shards) if keeps_ties else int(np.cumsum(list(map(len, scores))).searchsorted(last, "right"))
            )
        unfinished = [
            shard
            for index, shard in enumerate(shards)
            if shard.ceiling > cutoff or (shard.ceiling == cutoff > -math.inf and index < last_shard)
        ]
    pairs = zip(shards, scores, strict=True)
    return [BitMap(compress(shard.passed, (of_shard >= cutoff).tolist())) for shard, of_shard in pairs]


class _Rounds:
    """The progress of the search in one shard."""

    def __init__(self, selection: ShardSelection) -> None:
        self.selection = selection
        # A neighbour's score is more than the text index knows, so all neighbours are tested.
        self._tested = BitMap().union(*(to_bitmap(found.numbers) for found in selection.neighbours.values()))
        self.passed = selection.filter(self._tested & selection.rows)
        #: No untested row has a higher score.
        self.ceiling = math.inf
        self._taken = 0
        #: The number of rows that pass the comparisons, once it is known.
        self._allowed: int | None = None
        self._has_more_hits = True

    def advance(self, wanted: float) -> None:
        """Test enough further rows that ``wanted`` have probably passed."""
        selection, search = self.selection, self.selection.search
        self._taken = taken = self._choose_hits(wanted)
        best = None
        if search is not None and self._has_more_hits and not selection.rows.issubset(self._tested):
            is_narrowed = 2 * len(selection.rows) < search.row_count and len(selection.rows) < taken
            best = None if is_narrowed and search.estimate_cost(selection.rows) < taken else search.find_best(taken)
        if best is None:
            self.passed |= selection.filter(selection.select_required(selection.rows - self._tested, with_scores=True))
            self.ceiling = -math.inf
            return
        hits = selection.add_scores(best)
        self.passed |= selection.filter((hits & selection.rows) - self._tested, skipped=selection.plan.of_any_text)
        self._tested |= hits
        self._has_more_hits = len(hits) >= taken
        # In `MATCH (…) OR price < 5`, a row that is no hit may pass with the score 0.
        self.ceiling = -math.inf if selection.plan.needs_hit else 0.0
        if self._has_more_hits:
            self.ceiling = max(self.ceiling, float(best.scores.min()))

    def _choose_hits(self, wanted: float) -> int:
        """Return how many hits the next round takes, judging by the share of the rows that pass."""
        selection = self.selection
        share = (len(self.passed) + 0.5) / self._taken if self._taken else 1 if selection.is_filtered else 0.4
        if selection.search is not None:
            # Testing all rows tells the share, and so saves rounds. It may cost a few times as much as the next one.
            if self._allowed is None and len(selection.rows) <= 16 * COMPARED_ROWS_PER_HIT * (
                wanted / share + _SPARE_HITS
            ):
                self._allowed = selection.try_comparisons()
            share = min(share, ((self._allowed or len(selection.rows)) + 1) / selection.search.row_count)
        return max(_GROWTH * self._taken, int(_MARGIN * wanted / share) + _SPARE_HITS)

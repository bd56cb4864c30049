"""Narrows the rows of a search to those that ORDER BY with LIMIT can return, before their other columns are read.

A *rank* is a number that is lower the earlier a row sorts (:mod:`cratepy.execution.scan.cutoffs`). The sort above the
scan stays in the plan, so keeping too many rows is harmless.

For ``ORDER BY price, name LIMIT 2`` and the prices 3, 5, 5, 9, 9 and so on, ``keep_first`` keeps the 3 and drops the
nines. The rows that tie at 5 are ranked by name if they are many. ``probe_first`` avoids even listing all hits.

A *hit* is a row that the text index finds. Each shard has a *selection* (:mod:`.selection`), which tests conditions on
bitmaps of row numbers. Its *comparisons* are the cheap conditions such as ``price < 5``. A *probe* is a round that
takes a certain number of the first rows in the sort order, and asks which of them are hits.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy.execution.scan.cutoffs import Cutoff, RankedRows, can_rank_blocks, has_bounds
from cratepy.execution.scan.searches.conditions import SearchPlan
from cratepy.execution.scan.searches.selection import ShardSelection
from cratepy.model.plan.expressions import Column, SortKey
from cratepy.storage.text.hits import SCANNED_ROWS_PER_HIT
from cratepy.storage.text.row_search import FEW_HITS, to_bitmap, to_numbers
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import FLOAT_KINDS, TEXT, TypeKind
from cratepy.types.fixed_width import to_numpy

#: Reading this many needless rows costs less than ranking them.
_SPARE_ROWS: Final = 8


def keep_first(
    selections: Sequence[ShardSelection], found: Sequence[BitMap], keys: Sequence[SortKey], count: int
) -> list[BitMap]:
    """Return those of each shard's rows that may be among the first ``count`` of all. A later key sees only ties."""
    # ``kept`` are certainly among the first. ``tied`` compete for the ``count`` places that are still open.
    kept, tied = [BitMap() for _ in found], list(found)
    for key in keys:
        if sum(map(len, tied)) <= count + _SPARE_ROWS or (ranks := _rank(selections, tied, key)) is None:
            break
        if np.isnan(ranks).any():
            break  # NaN cannot be compared with a cutoff, so all tied rows are left to the sort.
        cutoff = np.partition(ranks, count - 1)[count - 1]
        start = 0
        count -= int(np.count_nonzero(ranks < cutoff))
        for index, rows in enumerate(tied):
            numbers, of_shard = to_numbers(rows), ranks[start : start + len(rows)]
            kept[index] |= to_bitmap(numbers[of_shard < cutoff])
            tied[index] = to_bitmap(numbers[of_shard == cutoff])
            start += len(rows)
        if abs(cutoff) >= 2**53 or (cutoff == 0 and key.expression.type.kind in FLOAT_KINDS):
            break  # Different values may share this rank: large integers, NULL and infinity, or 0.0 and -0.0.
    return [rows | ties for rows, ties in zip(kept, tied, strict=True)]


def _rank(selections: Sequence[ShardSelection], found: Sequence[BitMap], key: SortKey) -> np.ndarray | None:
    """Return the ranks of the rows of all shards, or None if only the engine can order the key's type."""
    kind, pairs = key.expression.type, zip(selections, found, strict=True)
    if is_score(key, selections[0].plan):
        scores = np.concatenate([selection.compute_scores(rows) for selection, rows in pairs])
        return -scores if key.is_descending else scores
    if not (kind == TEXT or kind.is_integer or kind.is_timestamp or kind.kind in (TypeKind.DATE, *FLOAT_KINDS)):
        return None
    values = pa.concat_arrays([part for selection, rows in pairs for part in selection.evaluate(key.expression, rows)])
    # Texts are replaced by their places in sorted order, where equal texts share a place.
    sortable = pc.rank(values.cast(pa.large_string()), tiebreaker="dense").cast(pa.int64()) if kind == TEXT else values
    numbers, _ = to_numpy(sortable)
    ranks: np.ndarray = np.multiply(numbers, -1 if key.is_descending else 1, dtype=np.float64)
    if values.null_count:
        ranks[np.asarray(values.is_null())] = -math.inf if key.nulls_first else math.inf
    return ranks


def is_score(key: SortKey, plan: SearchPlan) -> bool:
    return isinstance(key.expression, Column) and key.expression.id in plan.score_ids


def plan_probes(plan: SearchPlan, count: int, *, hits: int, rows: int) -> list[int]:
    """Return how many of the first rows :func:`probe_first` takes in each round, or nothing if it would not pay.

    All rounds together cost less than listing the hits.
    """
    assert plan.order is not None
    key = plan.order[0].keys[0]
    # Probing needs a stored column with a minimum and a maximum for each block. It does not pay for a few hits, and
    # it knows nothing of `knn_match` (``plan.nearest``).
    if not (isinstance(key.expression, Column) and can_rank_blocks(key)) or hits <= 4 * FEW_HITS or plan.nearest:
        return []
    if not has_bounds(plan.columns[key.expression.id].source):
        return []
    # The number of hits among the first rows varies by about its square root, so the first round allows for 1.5 times
    # that. The next two double it.
    share = hits / max(rows, hits)
    expected = (count + 1.5 * math.sqrt(count)) / share
    # At worst, each probed row costs a range query, which is as dear as listing ``rows / SCANNED_ROWS_PER_HIT`` hits. A
    # round is planned only if even that is no more than all hits.
    return [int(expected * factor) for factor in (1, 2, 4) if expected * factor <= SCANNED_ROWS_PER_HIT * share]


def probe_first(
    selections: Sequence[ShardSelection], key: SortKey, count: int, probes: Sequence[int]
) -> list[BitMap] | None:
    """Ask the text index only about the first rows by a column. Return those that pass, or None if they are too few.

    If a third of all rows match, the ten cheapest hits are probably among the 45 cheapest rows.
    """
    passed, tested = [BitMap() for _ in selections], [BitMap() for _ in selections]
    for taken in probes:
        first = _find_first(selections, key, taken)
        # Ties can make the first rows far more than were planned.
        if first is None or sum(map(len, first)) > 2 * probes[-1]:
            return None
        for index, selection in enumerate(selections):
            hits = selection.select_required(first[index] - tested[index], with_scores=True)
            passed[index] |= selection.filter(hits, skipped=selection.comparisons.conditions)
        tested = first
        # Stop if enough rows have passed, or if the shards have no further rows.
        if sum(map(len, passed)) >= count or sum(map(len, first)) < taken:
            return passed
    return None


def _find_first(selections: Sequence[ShardSelection], key: SortKey, count: int) -> list[BitMap] | None:
    """Return the first rows that pass the comparisons, with their ties. Return None if a value is NaN."""
    assert isinstance(key.expression, Column)
    cutoff = Cutoff(selections[0].plan.columns[key.expression.id].source, key, count)
    blocks = [
        (cutoff.rank_block(rows), index, rows)
        for index, selection in enumerate(selections)
        for rows in selection.numbering.blocks
    ]
    # Visit the blocks in the order of their best possible rank, until none can beat the rows that were seen.
    # ``cutoff.add`` tightens the cutoff and returns the rows before it, and ``trim`` applies its final value.
    ranked: list[tuple[int, RankedRows]] = []
    for bound, index, rows in sorted(blocks, key=lambda block: block[0]):
        if cutoff.excludes_all(bound):
            break
        if (compared := selections[index].comparisons.select(rows)).row_count:
            ranked.append((index, cutoff.add(compared)))
    first = [BitMap() for _ in selections]
    for index, (rows, ranks) in ranked:
        if ranks is None or np.isnan(ranks).any():
            return None
        first[index] |= selections[index].numbering.join([cutoff.trim(rows, ranks)])
    return first

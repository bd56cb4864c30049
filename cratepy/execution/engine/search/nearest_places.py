"""Narrows the candidates of each left row of a join to its nearest matches, by searching in growing circles.

Suppose that each customer needs the three nearest shops. The first round looks within 30 m of each customer, the next
within 85 m, and so on. A customer is done once a circle holds three shops that match, since all others are further
away. :mod:`.join_index` calls this, and explains groups, positions and runs.

In short, a *group* is the right rows with equal join keys, a *position* is an index among the sorted right rows, and a
*run* pairs a left row with a range of positions. Boxes are arrays with the four rows west, south, east and north, so
``boxes[:2]`` are the coordinates of points.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from cratepy.execution.engine.batch_sizes import check_batch
from cratepy.execution.engine.search.runs import Runs, join_pairs, merge_runs
from cratepy.execution.engine.search.sorted_places import SidePlaces, SortedPlaces
from cratepy.functions.scalar.geo.boxes import bound_circles
from cratepy.functions.scalar.geo.points import measure_distances
from cratepy.runtime.abandonment import end_if_abandoned

#: The radii of the rounds. The last one covers the earth.
_RADII_M: Final = np.geomspace(30, 21e6, 14)
#: Distances this close count as ties, because they may be equal after a division.
_TIE_M: Final = 1e-3
#: Fewer rows than this, beyond those that are wanted, are sorted faster than they are searched.
_SPARE_ROWS_MIN: Final = 8


def find_nearest(
    index: SortedPlaces,
    rows: np.ndarray,
    groups: np.ndarray,
    left: SidePlaces,
    wanted: int,
    list_matches: Callable[[Runs], Iterator[tuple[np.ndarray, np.ndarray]]],
) -> Runs:
    """Return runs that include the nearest matches of some rows of a batch, with their ties.

    A row with too few matches at a known distance gets its whole group, because NULL distances come next.

    ``rows`` are the left rows to search for, and ``groups`` has the group of every row of the batch. ``list_matches``
    tests the rest of the join's condition, and yields the index of the run and the position of each pair that passes.
    """
    count = len(groups)
    found: list[Runs] = []
    size_bytes = 0
    is_done: np.ndarray = np.zeros(count, bool)
    # If the points of a side could not be computed, no distance is known, and each row gets its whole group.
    if left.places is not None and index.right.places is not None:
        centres, points = left.places.boxes[:2], index.right.places.boxes[:2]
        # Each left row has a round of its own. The active rows are those that are still searched.
        rounds: np.ndarray = np.zeros(count, np.int64)
        has_spare_rows = index.sizes[groups[rows]] > wanted + _SPARE_ROWS_MIN
        active = rows[has_spare_rows]
        while len(active):
            end_if_abandoned()
            radii = _RADII_M.take(rounds, mode="clip")
            runs = index.find_runs(active, groups, bound_circles(centres[:, active], radii[active]))
            # The number of matches within each left row's circle.
            inside: np.ndarray = np.zeros(count, np.int64)
            chunks = []
            for indexes, positions in list_matches(runs):
                left_rows = runs.rows[indexes]
                metres = measure_distances(centres[:, left_rows], points[:, index.rows[positions]])
                inside += np.bincount(left_rows[metres <= radii[left_rows]], minlength=count)
                (kept,) = (metres <= radii[left_rows] + _TIE_M).nonzero()
                kept = kept[_are_nearest(left_rows[kept], metres[kept], wanted)]
                chunks.append(join_pairs(left_rows[kept], positions[kept]))
                size_bytes += sum(part.nbytes for part in chunks[-1])
                check_batch(size_bytes)
            is_done |= inside >= wanted
            # The pairs of the rows that are not done are dropped, because a larger circle finds them again.
            found += [chunk.select(is_done[chunk.rows]) for chunk in chunks]
            has_larger_radius = rounds[active] < len(_RADII_M) - 1
            active = active[~is_done[active] & has_larger_radius]
            # Once a circle holds most of a group, further small steps would only repeat its tests. Such a row jumps to
            # the last radius.
            tested = np.bincount(runs.rows, runs.ends - runs.starts, minlength=count)[active]
            covers_most = 2 * tested > index.sizes[groups[active]]
            rounds[active] += np.where(covers_most, len(_RADII_M), 1)
    rest = rows[~is_done[rows]]
    everywhere = np.tile([-np.inf, -np.inf, np.inf, np.inf], (len(rest), 1)).T
    return merge_runs([*found, index.find_runs(rest, groups, everywhere)])


def _are_nearest(left_rows: np.ndarray, metres: np.ndarray, wanted: int) -> np.ndarray:
    """Return a mask of the pairs that are among the nearest of their left row. Those rows must ascend."""
    (firsts,) = np.diff(left_rows, prepend=-1).nonzero()
    counts = np.diff(firsts, append=len(left_rows))
    # A left row's reach is the distance of the last pair that it wants.
    if wanted == 1:
        reaches = np.minimum.reduceat(metres, firsts)
    else:
        by_distance = np.lexsort((metres, left_rows))
        last_wanted = firsts + np.minimum(counts, wanted) - 1
        reaches = metres[by_distance[last_wanted]]
    return np.asarray(metres <= reaches.repeat(counts) + _TIE_M)

"""Answers a :class:`Search` for batches of left rows, from all right rows of a join.

For ``a JOIN b ON b.k = a.k AND b.t <= a.t AND a.x + b.x > 0``, the right rows with one ``k`` are a *group*, which is
sorted by ``t``. A row's *position* is its index in that order. A binary search for the *bound* ``b.t <= a.t`` gives
each left row *runs* of positions (:mod:`.runs`). These are its *candidates*, and those that also pass the *residual*
``a.x + b.x > 0`` are its *matches*. The entry points are ``find_first``, ``find_candidates`` and ``aggregate``.

The engine has computed whatever cannot fail. The other expressions are evaluated here, because an error counts only if
the condition, as it is written, reaches that expression for some pair. A bound that fails is therefore ignored, and the
written condition decides.

The fields of ``Search`` that matter here:

* ``guard`` is a condition on the left row alone. A row that fails it has no candidates.
* ``written`` is the bounds and the residual as the statement has them.
* ``keeps_unmatched`` is True for a left join, which pairs a left row that has no match with a row of NULLs.
* ``order`` and ``limit`` ask for only the first matches of each left row.
* ``places`` is a test of points or shapes, which replaces the bounds. Each has a *box*, the rectangle around it.
* ``unequal`` has the two operands if the residual is just ``a.id <> b.id``.

A bound is *open* for a row that passes it whatever the partner is. Values are compared as integers: a right row has a
*code*, and passes if that is at least the left row's *threshold* (:mod:`.sorted_rows`). In each entry point, ``groups``
has the number of each left row's group, and ``columns`` has the left columns by their ids.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.engine.batch_sizes import check_batch
from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.search.nearest_places import find_nearest
from cratepy.execution.engine.search.order_codes import OrderCodes
from cratepy.execution.engine.search.run_aggregates import RunAggregate
from cratepy.execution.engine.search.runs import TESTED_PAIRS_MAX, Runs, join_pairs, merge_runs
from cratepy.execution.engine.search.sorted_join import Search
from cratepy.execution.engine.search.sorted_places import SidePlaces, SortedPlaces
from cratepy.execution.engine.search.sorted_rows import BoundCodes, SortedRows, limit_span
from cratepy.execution.engine.search.unequal_rows import UnequalRows
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.functions.scalar.geo.boxes import WORLD, bound_circles
from cratepy.functions.scalar.geo.shape_kernels import read_places
from cratepy.model.plan.expressions import FALSE, TRUE, Aggregate, Column, Expression
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.place_tests import JoinedPlaces
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type

#: Computes an expression over a batch with columns ``c<id>``, without the engine. It raises CrateError.
Evaluate = Callable[[Expression, pa.RecordBatch], pa.Array]
Columns = Mapping[int, pa.Array]

#: Each round of the search for the first matches tests this many times the candidates of the one before.
_ROUND_GROWTH: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class _Probe:
    """A batch of left rows with their candidates, which are matches if they are within the bounds and pass the test."""

    columns: Columns
    #: Returns a mask of the pairs of rows and positions that are within the bounds, or pass the test of places.
    test_bounds: Callable[[np.ndarray, np.ndarray], np.ndarray]
    test: Expression
    runs: Runs
    #: True if every candidate is a match, so that none has to be tested.
    is_exact: bool


class JoinIndex:
    """The right side of a join. Any thread may search it."""

    def __init__(self, search: Search, sizes: np.ndarray, columns: Columns, evaluate: Evaluate) -> None:
        """Index groups of rows of these sizes. Each column ends with a further NULL, for rows without a match."""
        self._search, self._columns, self._evaluate = search, columns, evaluate
        count = int(sizes.sum())
        # The number of different codes that still fit into one integer together with the number of a group.
        span_max = limit_span(len(sizes))
        real_rows = {number: column[:count] for number, column in columns.items()}
        # A bound whose right values cannot be computed is left out.
        self._bounds = [
            BoundCodes(bound, *found, span_max)
            for bound in search.bounds
            if (found := self._try_bound(bound.right, bound.right_open, real_rows, count))
        ]
        keys = [
            OrderCodes(self._compute(key.expression, real_rows, count), span_max).encode_column(
                is_descending=key.is_descending, nulls_first=key.nulls_first
            )
            for key in search.order
        ]
        self._sorted: SortedRows | SortedPlaces
        if (places := search.places) is None:
            self._sorted = SortedRows(sizes, self._bounds, keys)
        else:
            # The two places of the test have the indexes 0 and 1, so this is the index of the right one.
            right_places = self._try_places(places, 1 - places.left_side, real_rows, count)
            self._sorted = SortedPlaces(sizes, places, right_places)
        #: The row at each position. The last position has the row of NULLs.
        self._rows: np.ndarray = np.append(self._sorted.rows, count)
        self._null_position = len(self._sorted.rows)
        self._unequal = None
        # Cutting the equal rows out of a run leaves only matches, provided that the whole run is within the bounds.
        if search.unequal and self._sorted.is_exact:
            self._unequal = UnequalRows(take(self._compute(search.unequal[1], real_rows, count), self._sorted.rows))
        self._aggregates = [item.expression for item in search.aggregates if isinstance(item.expression, Aggregate)]
        #: For each aggregate, the tables from which it is computed for any run.
        self._summaries: list[RunAggregate] | None
        try:
            self._summaries = self._summarize(np.arange(len(self._rows)))
        except CrateError:
            # An argument fails for some right row. That is an error only if the row has a partner, which `aggregate`
            # finds out.
            self._summaries = None

    def fetch(self, column: int, positions: np.ndarray) -> pa.Array:
        """Return the values of a right column at these positions."""
        return take(self._columns[column], self._rows.take(positions))

    def find_first(self, groups: pa.Array, columns: Columns) -> np.ndarray:
        """Return the position of each left row's first match, or that of the NULLs."""
        runs = self._cut_runs(self._probe(groups, columns), 1)
        positions = np.full(len(groups), self._null_position)
        positions[runs.rows] = runs.starts
        return positions

    def find_candidates(self, groups: pa.Array, columns: Columns) -> Runs:
        """Return runs that include the wanted matches of the left rows."""
        probe, limit = self._probe(groups, columns), self._search.limit
        if limit is None and self._search.places is not None and self._search.places.has_shapes:
            # Shapes are tested here, because a filter above the join would need a copy of the shape for each pair.
            return self._collect_matches(probe, len(groups))
        runs = probe.runs if limit is None else self._cut_runs(probe, limit)
        if not self._search.keeps_unmatched:
            return runs
        # A left row whose candidates all fail gets the row of NULLs instead. Finding one match is enough to tell.
        is_matched: np.ndarray = np.zeros(len(groups), bool)
        matched_runs = self._cut_runs(probe, 1) if limit is None else runs
        is_matched[matched_runs.rows] = True
        return merge_runs([runs.select(is_matched.take(runs.rows)), self._pair_with_nulls(is_matched)])

    def aggregate(self, groups: pa.Array, columns: Columns) -> list[pa.Array]:
        """Return each aggregate of the matches of each left row."""
        probe, count = self._probe(groups, columns), len(groups)
        summaries, needed = self._summaries, None
        if summaries is None:
            # An argument fails for some right row, so it is computed only for the positions that a run covers. Each run
            # adds 1 at its start and -1 at its end, which makes the running total positive inside of runs.
            changes: np.ndarray = np.zeros(len(self._rows) + 1, np.int64)
            for runs in self._list_matches(probe, count):
                np.add.at(changes, runs.starts, 1)
                np.add.at(changes, runs.ends, -1)
            needed = changes.cumsum().nonzero()[0]
            summaries = self._summarize(needed)
        states = [summary.start(count) for summary in summaries]
        for runs in self._list_matches(probe, count):
            # Translate the positions into indexes among the needed ones.
            moved = runs if needed is None else Runs(runs.rows, *map(needed.searchsorted, runs[1:]))
            for summary, state in zip(summaries, states, strict=True):
                summary.add(state, moved)
        return [summary.finish(state) for summary, state in zip(summaries, states, strict=True)]

    def _summarize(self, positions: np.ndarray) -> list[RunAggregate]:
        """Prepare the aggregates for the rows at these ascending positions."""
        summaries = []
        real = positions[positions != self._null_position]
        has_unmatched = self._search.keeps_unmatched and len(real) < len(positions)
        for aggregate, unmatched in zip(self._aggregates, self._search.unmatched_values, strict=True):
            values = pa.array(positions)  # count(*) has no argument, and any values that are not NULL will do.
            for argument in aggregate.arguments:
                columns = {column_id: self.fetch(column_id, real) for column_id in column_ids(argument)}
                values = self._compute(argument, columns, len(real))
                # The last value is that for the row of NULLs, such as 0 for coalesce(x, 0).
                last = self._compute(unmatched, {}, 1) if has_unmatched else pa.nulls(1, values.type)
                values = pa.concat_arrays([values, last])
            summaries.append(RunAggregate(aggregate.function, values, arrow_type(aggregate.type)))
        return summaries

    def _probe(self, groups: pa.Array, columns: Columns) -> _Probe:
        """Find the candidates of a batch of left rows. ``groups`` has NULL for a row whose keys no right row has."""
        search, count = self._search, len(groups)
        thresholds, has_all_bounds = [], len(self._bounds) == len(search.bounds)
        for codes in self._bounds:
            found = self._try_bound(codes.bound.left, codes.bound.left_open, columns, count)
            # If the bound has failed, the threshold 0 lets all right rows pass.
            thresholds.append(codes.find_thresholds(*found) if found else np.zeros(count, np.int64))
            has_all_bounds &= found is not None
        is_asked = to_mask(groups.is_valid())
        if search.guard != TRUE:
            is_asked = is_asked & to_mask(self._compute(search.guard, columns, count))
        (rows,) = is_asked.nonzero()
        if isinstance(self._sorted, SortedPlaces):
            return self._probe_places(self._sorted, rows, to_numbers(groups), columns)
        runs = self._sorted.find_runs(rows, to_numbers(groups), thresholds)
        test_bounds = partial(self._sorted.test_bounds, thresholds=thresholds)
        test = search.residual if has_all_bounds else search.written
        is_exact = self._sorted.is_exact and test == TRUE
        return _Probe(columns=columns, test_bounds=test_bounds, test=test, runs=runs, is_exact=is_exact)

    def _probe_places(self, index: SortedPlaces, rows: np.ndarray, groups: np.ndarray, columns: Columns) -> _Probe:
        """Find the candidates of some left rows for a join on points or shapes."""
        left = self._try_places(index.joined, index.joined.left_side, columns, len(groups))
        # If the places of either side could not be computed, the written condition has to decide.
        test = self._search.written if left.places is None or index.right.places is None else self._search.residual
        probe = partial(
            _Probe, columns=columns, test_bounds=partial(index.test_pairs, left=left), test=test, is_exact=False
        )
        # `nearest` is the number of nearest matches that each left row needs, or 0 if it needs all matches.
        if wanted := index.joined.nearest:
            found = find_nearest(
                index, rows, groups, left, wanted, lambda runs: self._test_pairs(probe(runs=runs), runs)
            )
        else:
            found = index.find_runs(rows, groups, left.boxes.take(rows, axis=1))
        return probe(runs=found)

    def _cut_runs(self, probe: _Probe, wanted: int) -> Runs:
        """Return the runs that have a match, each from its first match to at least its ``wanted``-th.

        Suppose that one match is wanted from the positions 0 to 9, of which 4 is the first to match. The rounds test 0,
        then 1 to 2, then 3 to 6, and the result is the run from 4 to 6.
        """
        rows, starts, ends = probe.runs
        if probe.is_exact:
            return Runs(rows, starts, np.minimum(ends, starts + wanted))
        # Each round tests a longer piece of the `active` runs, which still lack matches. For each run, `firsts` has its
        # first match (or its end), and `tested` has the position at which the next piece starts.
        firsts, tested = ends.copy(), starts.copy()
        counts: np.ndarray = np.zeros(len(rows), np.int64)
        active, length = np.arange(len(rows)), wanted
        while len(active):
            step = Runs(rows[active], tested[active], np.minimum(tested[active] + length, ends[active]))
            for indexes, positions in self._test_pairs(probe, step):
                np.minimum.at(firsts, active.take(indexes), positions)
                np.add.at(counts, active.take(indexes), 1)
            tested[active] = step.ends
            lacks_matches = counts[active] < wanted
            has_untested = step.ends < ends[active]
            active = active[lacks_matches & has_untested]
            length *= _ROUND_GROWTH
        return Runs(rows, firsts, tested).drop_empty()

    def _list_matches(self, probe: _Probe, count: int) -> Iterator[Runs]:
        """Yield runs that consist of exactly the pairs of the join."""
        is_matched: np.ndarray = np.zeros(count, bool)
        found: Iterable[Runs]
        if probe.is_exact:
            found = [probe.runs]
        elif self._unequal is not None and probe.test == self._search.residual:
            found = self._unequal.cut(probe.runs, self._compute(self._search.unequal[0], probe.columns, count))
        else:
            chunks = self._test_pairs(probe, probe.runs)
            found = (join_pairs(probe.runs.rows.take(indexes), positions) for indexes, positions in chunks)
        for runs in found:
            is_matched[runs.rows] = True
            yield runs
        if self._search.keeps_unmatched:
            yield self._pair_with_nulls(is_matched)

    def _collect_matches(self, probe: _Probe, count: int) -> Runs:
        """Return exactly the pairs of the join. Raise BatchTooLarge if they need a shorter batch."""
        # The first chunk is empty, because `merge_runs` needs at least one.
        chunks, size = [probe.runs.select(np.arange(0))], 0
        for runs in self._list_matches(probe, count):
            chunks.append(runs)
            size += sum(part.nbytes for part in runs)
            check_batch(size)
        return merge_runs(chunks)

    def _test_pairs(self, probe: _Probe, runs: Runs) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Yield the index of the run and the position of each match, in chunks."""
        ids = column_ids(probe.test)
        for indexes, positions in runs.list_pairs():
            rows = runs.rows.take(indexes)
            (kept,) = probe.test_bounds(rows, positions).nonzero()
            if probe.test != TRUE:
                left = {n: take(probe.columns[n], rows[kept]) for n in ids if n in probe.columns}
                right = {n: self.fetch(n, positions[kept]) for n in ids if n not in probe.columns}
                kept = kept[to_mask(self._compute(probe.test, left | right, len(kept)))]
            yield indexes[kept], positions[kept]

    def _pair_with_nulls(self, is_matched: np.ndarray) -> Runs:
        """Return a run of just the row of NULLs for each left row without a match."""
        (rows,) = (~is_matched).nonzero()
        starts = np.full(len(rows), self._null_position)
        return Runs(rows, starts, starts + 1)

    def _try_bound(
        self, values: Sequence[Expression], is_open: Expression, columns: Columns, count: int
    ) -> tuple[list[pa.Array], pa.Array | None] | None:
        """Compute one side's values of a bound and where it is open, or return None if that fails for some row."""
        try:
            opened = None if is_open == FALSE else self._compute(is_open, columns, count)
            return [self._compute(value, columns, count) for value in values], opened
        except CrateError:
            return None

    def _try_places(self, joined: JoinedPlaces, side: int, columns: Columns, count: int) -> SidePlaces:
        """Compute one side's places and their boxes. If that fails for some row, any row may be anywhere."""
        test, place = joined.test, joined.test.places[side]
        try:
            places = read_places(self._compute(place.value, columns, count), is_split=place.is_split)
            if test.radius is None or side != joined.radius_side:
                return SidePlaces(places, places.boxes)
            radii = self._compute(test.radius, columns, count)
        except CrateError:
            return SidePlaces(None, np.tile(WORLD, (count, 1)).T)
        # This side has the radius of a distance test, so its boxes go around circles. `boxes[:2]` are the coordinates
        # of the points, and `unit_m` converts the radii to metres. A NULL radius gets a box of NaN, which overlaps
        # nothing.
        boxes = bound_circles(places.boxes[:2], to_numbers(radii) * test.unit_m)
        return SidePlaces(places, np.where(to_mask(radii.is_valid()), boxes, np.nan), to_numbers(radii))

    def _compute(self, expression: Expression, columns: Columns, count: int) -> pa.Array:
        """Evaluate an expression for ``count`` rows, in slices between which the query can be cancelled."""
        if isinstance(expression, Column):
            return columns[expression.id]
        used = {f"c{column_id}": columns[column_id] for column_id in column_ids(expression)}
        batch = pa.record_batch(used or {"rows": pa.nulls(count)})  # A batch without columns would have no rows.
        chunks = [pa.nulls(0, arrow_type(expression.type))]
        for start in range(0, count, TESTED_PAIRS_MAX):
            end_if_abandoned()
            chunks.append(self._evaluate(expression, batch.slice(start, TESTED_PAIRS_MAX)))
        return pa.concat_arrays(chunks)

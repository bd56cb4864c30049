"""Sorts the right rows of a join, and finds the runs of them that may lie within a left row's bounds.

Every bound is brought into one form: a right row has a *code*, a left row has a *threshold*, and the pair passes if the
code is at least the threshold. In any order of the rows, a binary search in the running maximum of the codes finds the
first row that passes, and one from the other end finds the last. If the codes only rise or only fall, as the starts and
the ends of consecutive periods do, all rows in between pass too. Otherwise those are candidates.

For example, take the codes 2, 5, 3, 8, 4 and the threshold 5. The first row that passes has 5 and the last has 8, so
the run is 5, 3, 8, and its rows still have to be tested. :mod:`.join_index` calls this, and explains groups and bounds.

One long period would make all later ones candidates. The rows are therefore divided into *layers*, by how far their
rank in one bound is from their rank in another, and each layer is searched by itself.

For periods, those are the ranks of the start and of the end. They are about equal for a short period. A long one starts
before many that end earlier, so its ranks differ widely, and it goes into a layer with other long ones.

A *group* is the right rows with equal join keys, a *position* is an index in the order made here, and a *run* is a
range of positions. A ``Bound`` is the condition ``left <function> right OR left_open OR right_open``. Codes come from
``OrderCodes``, and their *span* is the number of possible codes.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.search.order_codes import CODE_MAX, OrderCodes, invert_order, search
from cratepy.execution.engine.search.runs import Runs
from cratepy.functions.kernel_utils import null_mask, to_mask
from cratepy.model.plan.expressions import FALSE
from cratepy.plan_analysis.join_bounds import Bound

#: The differences of ranks at which a new layer begins: …, -64, -8, 8, 64, …, up to 8**8.
_LAYER_EDGES: Final = np.array(sorted(sign * 8**power for sign in (-1, 1) for power in range(1, 9)))
#: The rows from which the correlation of two bounds is estimated.
_SAMPLE_ROWS: Final = 1_024
#: Two codes below this can be combined into one that stays below CODE_MAX.
_HALF_CODE_MAX: Final = 2**30


def limit_span(group_count: int) -> int:
    """Return the span of codes that leaves space for the numbers of the groups and layers."""
    return CODE_MAX // (group_count * (len(_LAYER_EDGES) + 1))


class BoundCodes:
    """The codes of the right rows for one bound.

    A bound may compare several values, as ``(b.x, b.y) >= (a.x, a.y)`` does. Their codes are then combined like the
    digits of a number. A bound is *open* for a row that passes whatever the other side has.

    If y has the span 10, the codes 3 for x and 4 for y become 34. The combined numbers are then encoded again, which
    keeps them small enough for a third value.
    """

    def __init__(self, bound: Bound, values: Sequence[pa.Array], is_open: pa.Array | None, span_max: int) -> None:
        self.bound = bound
        # Under `left > right` or `left >= right`, the small right values pass, so they must get the large codes.
        self._are_descending = [">" in function for function in bound.functions]
        span_max = span_max if len(values) == 1 else min(span_max, _HALF_CODE_MAX)
        self._columns = [OrderCodes(column, span_max) for column in values]
        self._combined: list[OrderCodes] = []
        codes = self._columns[0].encode_column(is_descending=self._are_descending[0])
        for column, is_descending in zip(self._columns[1:], self._are_descending[1:], strict=True):
            both = codes * column.span + column.encode_column(is_descending=is_descending)
            self._combined.append(OrderCodes(pa.array(both), span_max))
            codes = self._combined[-1].encode_column()
        # The further code is for open rows, which reach every threshold.
        self.span = (self._combined or self._columns)[-1].span + 1
        self.codes = codes if is_open is None else np.where(to_mask(is_open), self.span - 1, codes)
        #: A mask of the rows that pass for no left row, or None.
        self.never_pass = null_mask(values[0]) if bound.left_open == FALSE else None
        if self.never_pass is not None and is_open is not None:
            # A NULL passes no comparison, but its row still passes if the bound is open for it, or may be for a left
            # row.
            self.never_pass = self.never_pass & ~to_mask(is_open)

    def find_thresholds(self, values: Sequence[pa.Array], is_open: pa.Array | None) -> np.ndarray:
        """Return the least code that passes for each left row."""
        # The left values are encoded and combined in the same way as the right ones.
        codes, *later = (
            column.encode(array, is_descending=is_descending)
            for column, array, is_descending in zip(self._columns, values, self._are_descending, strict=True)
        )
        for column, combined, more in zip(self._columns[1:], self._combined, later, strict=True):
            codes = combined.encode(pa.array(codes * column.span + more))
        # Under < and >, an equal code does not pass.
        thresholds = codes if self.bound.functions[-1].endswith("=") else codes + 1
        # A left row for which the bound is open gets the threshold 0, which every code reaches.
        return thresholds if is_open is None else np.where(to_mask(is_open), 0, thresholds)


class _SortedCodes:
    """The codes of one bound in the order of the rows. A *section* is the part of a group that is in one layer."""

    def __init__(self, codes: np.ndarray, span: int, sections: np.ndarray) -> None:
        self._span = span
        # Each section is shifted above the one before, so that one binary search serves them all. With the span 10, the
        # codes 2, 5 of section 0 and 1, 3 of section 1 become 2, 5, 11, 13. `falling` does the same with negated codes.
        rising, falling = sections * span + codes, sections * span - codes
        #: The sorted arrays in which the starts and the ends of runs are searched. Rising codes limit only the start of
        #: a run, and falling ones only its end.
        self._for_starts: np.ndarray | None = None
        self._for_ends: np.ndarray | None = None
        #: The codes, if a run may have rows that do not pass.
        self.to_test: np.ndarray | None = None
        if _is_sorted(rising):
            self._for_starts = rising
        elif _is_sorted(falling):
            self._for_ends = falling
        else:
            # The codes have no order, but their running maximum from either end has.
            self._for_starts = np.maximum.accumulate(rising)
            self._for_ends = np.minimum.accumulate(falling[::-1])[::-1].copy()
            self.to_test = codes

    def narrow(self, runs: Runs, sections: np.ndarray, thresholds: np.ndarray) -> Runs:
        """Cut off the rows before the first that passes in each run's section, and those after the last."""
        rows, starts, ends = runs
        if self._for_starts is not None:
            starts = np.maximum(starts, search(self._for_starts, sections * self._span + thresholds))
        if self._for_ends is not None:
            ends = np.minimum(ends, search(self._for_ends, sections * self._span - thresholds, after_equal=True))
        return Runs(rows, starts, ends)


class SortedRows:
    """The order of the right rows. It is never changed, so any thread may search it."""

    def __init__(self, sizes: np.ndarray, bounds: Sequence[BoundCodes], keys: Sequence[np.ndarray]) -> None:
        """Sort the rows, which arrive group by group. ``sizes`` has the number of rows in each group.

        ``keys`` has the codes of each sort key if the join wants its first matches in some order. Without any, the rows
        are sorted as it suits the bounds.
        """
        groups = np.arange(len(sizes)).repeat(sizes)
        rows = np.arange(len(groups))
        if excluded := [bound.never_pass for bound in bounds if bound.never_pass is not None]:
            rows = rows[~np.logical_or.reduce(excluded)]
        self._layer_count = 1
        # Layers would break a wanted order, and they need two bounds whose ranks can be compared.
        if keys or len(bounds) < 2 or len(rows) < 2:
            # The sorts are stable, so the most significant key comes last.
            for codes in reversed(keys or [bound.codes for bound in bounds]):
                rows = _sort(rows, groups, codes)
            sections = groups.take(rows)
        else:
            rows, layers = _sort_into_layers(rows, groups, bounds)
            # The layers ascend, and the sections are numbered by layer and then by group.
            self._layer_count = int(layers[-1]) + 1
            sections = layers * len(sizes) + groups.take(rows)
        #: The row at each position.
        self.rows = rows
        self._group_count = len(sizes)
        #: The first position of each section, and then the end of the last.
        self._edges: np.ndarray = np.append(0, np.bincount(sections, minlength=self._layer_count * len(sizes)).cumsum())
        self._codes = [_SortedCodes(bound.codes.take(rows), bound.span, sections) for bound in bounds]
        #: True if all rows of the runs are within the bounds.
        self.is_exact = all(codes.to_test is None for codes in self._codes)

    def find_runs(self, rows: np.ndarray, groups: np.ndarray, thresholds: Sequence[np.ndarray]) -> Runs:
        """Return the candidates of some rows of a batch, given the group and the thresholds of all its rows."""
        # Each left row starts with one run in each layer, which is the whole section of its group.
        sections = (groups.take(rows)[:, None] + np.arange(self._layer_count) * self._group_count).ravel()
        runs = Runs(rows.repeat(self._layer_count), self._edges.take(sections), self._edges.take(sections + 1))
        for codes, least in zip(self._codes, thresholds, strict=True):
            runs = codes.narrow(runs, sections, least.take(runs.rows))
        return runs.drop_empty()

    def test_bounds(self, rows: np.ndarray, positions: np.ndarray, thresholds: Sequence[np.ndarray]) -> np.ndarray:
        """Return a mask of the candidates that are within all bounds."""
        passes: np.ndarray = np.ones(len(rows), bool)
        for codes, least in zip(self._codes, thresholds, strict=True):
            if codes.to_test is not None:
                passes &= codes.to_test.take(positions) >= least.take(rows)
        return passes


def _sort_into_layers(
    rows: np.ndarray, groups: np.ndarray, bounds: Sequence[BoundCodes]
) -> tuple[np.ndarray, np.ndarray]:
    """Return the rows in the order of layer, group and one bound, and the layer of each."""
    first, second = _choose_opposite_bounds(rows, bounds)
    # Sort by the second bound, descending because it runs opposite to the first. Then sort by the first. `order[i]` is
    # now the rank by the second bound of the row that has the rank i by the first.
    rows = _sort(rows, groups, second.span - second.codes)
    order = _sort(np.arange(len(rows)), groups.take(rows), first.codes.take(rows))
    rank_differences = order - np.arange(len(order))
    classes = _LAYER_EDGES.searchsorted(rank_differences)
    # Only the classes that have rows become layers: the classes 3, 8, 8, 9 give the layers 0, 1, 1, 2.
    layer_of_class = (np.bincount(classes) > 0).cumsum() - 1
    layers = layer_of_class.take(classes)
    by_layer = layers.astype(np.int8).argsort(kind="stable")
    return rows.take(order.take(by_layer)), layers.take(by_layer)


def _choose_opposite_bounds(rows: np.ndarray, bounds: Sequence[BoundCodes]) -> tuple[BoundCodes, BoundCodes]:
    """Return the two bounds whose codes are most nearly in opposite order, as those of a start and an end are."""
    sample = rows[:: 1 + len(rows) // _SAMPLE_ROWS]
    ranks = {bound: invert_order(bound.codes.take(sample).argsort()) for bound in bounds}
    # The dot product of two rankings is least if one is the reverse of the other.
    return min(itertools.combinations(bounds, 2), key=lambda pair: int(ranks[pair[0]] @ ranks[pair[1]]))


def _sort(rows: np.ndarray, groups: np.ndarray, codes: np.ndarray) -> np.ndarray:
    """Sort some rows by group and code. The sort is stable, and fast on rows that arrive in the order of time."""
    keys = (groups * (codes.max(initial=0) + 1) + codes).take(rows)
    return rows.take(keys.argsort(kind="stable"))


def _is_sorted(codes: np.ndarray) -> bool:
    return bool((codes[1:] >= codes[:-1]).all())

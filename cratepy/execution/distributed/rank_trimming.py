"""Shortens the lists from which exact percentiles are merged, to the values that may have one of the wanted ranks.

Each node sorts its list of a group, and tells the others every 256th value. The samples of all nodes place any rank
between two values, the *band*. Outside the bands only the number of values matters, so each run of them is replaced by
its first value and a weight. With a band from 40 to 50::

    values   1, 7, 20, 41, 48, 60, 75   →   values    1, 41, 48, 60
                                            weights   3,  1,  1,  2

This is selection by regular sampling (Shi and Schaeffer, 1992). The size of a band depends neither on the number of
values nor on how they are divided among the nodes. All functions here take long, and belong on a worker thread.

A row of a batch is a group. ``step.keys`` has the ids of its key columns, and each of ``step.lists`` the ids of a
column of lists (``values``) and of the column for their ``weights``. A batch names its columns ``c<id>``. Arrow keeps
all lists of a column in one array of values, and the *bounds*, or offsets, say where each list starts.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.engine.partitioning import take
from cratepy.functions.aggregate.array_collectors import sort_groups
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import RankedList, TrimmedLists
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.fixed_width import from_numpy, view_numbers

#: A row has the name of one list of one group, and the bytes of its samples.
_SAMPLES: Final = pa.schema([("list", pa.large_string()), ("samples", pa.large_binary())])


class RankTrimmer:
    """One node's work on its lists: ``sort`` each batch, exchange the samples, and ``trim`` each sorted batch."""

    def __init__(self, step: TrimmedLists, context: StatementContext, *, nodes: int) -> None:
        self._step, self._context, self._nodes = step, context, nodes
        #: By the name of each list that is long enough to have samples here: those of this node, and then the others'.
        self._samples: dict[str, list[bytes]] = {}

    def sort(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the batch with its lists sorted and without NULLs, and remember their samples."""
        step = limits.RANK_SAMPLE_STEP
        for ranked in self._step.lists:
            groups = sort_groups(batch.column(f"c{ranked.values}"))
            batch = _replace_lists(batch, ranked.values, groups.bounds, groups.values)
            for name, _, values in self._find_long_lists(batch, ranked):
                self._samples[name] = [values[step - 1 :: step].tobytes()]
        return batch

    def list_own_samples(self) -> pa.RecordBatch:
        local_samples = [of_nodes[0] for of_nodes in self._samples.values()]
        return pa.record_batch([list(self._samples), local_samples], schema=_SAMPLES)

    def add_samples(self, batch: pa.RecordBatch) -> None:
        """Remember the samples of another node."""
        for name, samples in zip(batch.column(0).to_pylist(), batch.column(1).to_pylist(), strict=True):
            if name in self._samples:
                self._samples[name].append(samples)

    def trim(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return a sorted batch with shorter lists and their weights. The samples of all nodes must have arrived."""
        for ranked in self._step.lists:
            lists, fractions = batch.column(f"c{ranked.values}"), self._list_fractions(ranked)
            is_kept: np.ndarray = np.ones(len(lists.values), bool)
            for name, start, values in self._find_long_lists(batch, ranked):
                samples = np.sort(np.frombuffer(b"".join(self._samples[name]), values.dtype))
                is_kept[start : start + len(values)] = _mark_run_starts(values, samples, fractions, self._nodes)
            kept = np.flatnonzero(is_kept)
            # Each list now starts after the kept values of the lists before it.
            bounds = np.asarray(kept.searchsorted(view_numbers(lists.offsets)))
            # Each kept value stands for itself and for those that were dropped after it.
            weights = from_numpy(np.diff(kept, append=len(is_kept)), pa.int64())
            batch = _replace_lists(batch, ranked.values, bounds, take(lists.values, kept))
            batch = _replace_lists(batch, ranked.weights, bounds, weights)
        return batch

    def _find_long_lists(self, batch: pa.RecordBatch, ranked: RankedList) -> Iterator[tuple[str, int, np.ndarray]]:
        """Yield each list that has a sample: its name on all nodes, its start in the column, and its values."""
        lists = batch.column(f"c{ranked.values}")
        bounds = view_numbers(lists.offsets)
        rows = np.flatnonzero(np.diff(bounds) >= limits.RANK_SAMPLE_STEP)
        keys = [_list_keys(take(batch.column(f"c{key}"), rows)) for key in self._step.keys]
        for row, *key in zip(rows.tolist(), *keys, strict=True):
            end_if_abandoned()
            yield (
                # The name is the column's id and the group's key, as in "(7, ['north'])".
                ascii((ranked.values, key)),
                int(bounds[row]),
                view_numbers(lists.values)[bounds[row] : bounds[row + 1]],
            )

    def _list_fractions(self, ranked: RankedList) -> list[float]:
        """Return the wanted fractions of the ascending order. The merge will refuse invalid ones."""
        fractions = []
        for rank in ranked.ranks:
            wanted = evaluate_expression(rank.fraction, NO_COLUMNS, self._context)
            is_descending = evaluate_expression(rank.is_descending, NO_COLUMNS, self._context)
            for fraction in wanted if isinstance(wanted, list) else [wanted]:
                if fraction is not None and 0 <= fraction <= 1:
                    fractions.append(1 - fraction if is_descending else fraction)  # noqa: PERF401
        return fractions


def _mark_run_starts(values: np.ndarray, samples: np.ndarray, fractions: Sequence[float], nodes: int) -> np.ndarray:
    """Return a mask of the sorted values that are in a band, or begin a run between bands."""
    # A band reaches `margin` samples beyond the sample at the wanted fraction, on both sides. Each sample stands for
    # 256 values, and each node may have up to 255 that its samples do not show, which makes one sample for each node.
    # The other two cover the ways in which the functions round a rank.
    # functions round a rank.
    margin = nodes + 2
    # The extra element takes the marks at the end of the list, and is cut off again.
    is_start: np.ndarray = np.zeros(len(values) + 1, bool)
    is_start[0] = True
    for fraction in fractions:
        low = math.floor(fraction * len(samples)) - margin
        high = math.ceil(fraction * len(samples)) + margin
        # Any number of values can equal an end of the band, so those form a run too.
        low_start, low_end = _find_equal(values, samples[low]) if low >= 0 else (0, 0)
        high_start, high_end = _find_equal(values, samples[high]) if high < len(samples) else (len(values),) * 2
        is_start[low_end:high_start] = True
        is_start[[low_start, high_start, high_end]] = True
    return is_start[:-1]


def _find_equal(values: np.ndarray, wanted: Any) -> tuple[int, int]:
    return int(values.searchsorted(wanted, "left")), int(values.searchsorted(wanted, "right"))


def _list_keys(keys: pa.Array) -> list[object]:
    """Return group keys as Python values. Times become integers, because Python's have a smaller range."""
    if pa.types.is_temporal(keys.type):
        keys = keys.view(f"int{keys.type.bit_width}")
    return list(keys.to_pylist())


def _replace_lists(batch: pa.RecordBatch, column_id: int, bounds: np.ndarray, values: pa.Array) -> pa.RecordBatch:
    field = batch.schema.field(f"c{column_id}")
    lists = pa.ListArray.from_arrays(pa.array(bounds, pa.int32()), values, type=field.type)
    return batch.set_column(batch.schema.get_field_index(field.name), field, lists)

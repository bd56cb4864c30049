"""Implements ``counter_agg``, which summarizes the readings of a counter, and the functions that read its summary.

A counter only grows. A reading below the previous one means that the counter was reset, so the whole reading counts as
an increase. The summary is an array of doubles, with one element for each function in ``_ACCESSORS``.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import null_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.temporal import unit_of_arrow

#: The functions that read a summary, with their result types, in the order of its elements.
_ACCESSORS: Final = (
    ("delta", "double"),
    ("rate", "double"),
    ("time_delta", "double"),
    ("idelta_right", "double"),
    ("irate_right", "double"),
    ("num_resets", "bigint"),
    ("num_elements", "bigint"),
)


def summarize_counters(time_lists: Any, value_lists: Any) -> Any:
    """Return the summary of each group's readings, or NULL for a group without any.

    Both arguments are list arrays with one list per group, in any order. Readings with a NULL time or value are
    ignored, and readings of the same time are taken in ascending order.
    """
    count, times, values = len(time_lists), time_lists.flatten(), value_lists.flatten()
    groups: np.ndarray = np.repeat(np.arange(count), to_numbers(pc.list_value_length(time_lists)))
    ticks, readings = to_numbers(times), to_numbers(values)
    order = np.lexsort((readings, ticks, groups))
    if (is_null := null_mask(times, values)) is not None:
        order = order[~is_null[order]]
    groups, ticks, readings = groups[order], ticks[order], readings[order]
    sizes = np.bincount(groups, minlength=count)
    lasts = np.cumsum(sizes)[sizes > 0] - 1
    firsts = lasts + 1 - sizes[sizes > 0]
    per_second = unit_of_arrow(times.type).per_second
    with np.errstate(all="ignore"):
        previous = np.roll(readings, 1)
        previous[firsts] = readings[firsts]
        is_reset = readings < previous
        lost = np.bincount(groups[is_reset], previous[is_reset], count)[sizes > 0]
        delta = readings[lasts] - readings[firsts] + lost
        seconds = (ticks[lasts] - ticks[firsts]) / per_second
        last_delta = np.where(is_reset[lasts], readings[lasts], readings[lasts] - previous[lasts])
        last_seconds = (ticks[lasts] - ticks[np.maximum(lasts - 1, firsts)]) / per_second
        resets = np.bincount(groups[is_reset], minlength=count)[sizes > 0]
        elements = (delta, delta / seconds, seconds, last_delta, last_delta / last_seconds, resets, sizes[sizes > 0])
    # A rate is undefined if no time has passed.
    is_undefined: np.ndarray = np.zeros((len(lasts), len(_ACCESSORS)), np.bool_)
    is_undefined[:, 1], is_undefined[:, 4] = seconds == 0, last_seconds == 0
    offsets: np.ndarray = np.append(0, np.cumsum(sizes > 0) * len(_ACCESSORS))
    flat = pa.array(np.stack(elements, axis=1).ravel(), pa.float64(), mask=is_undefined.ravel())
    return pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), flat, mask=pa.array(sizes == 0))


def _declare_accessor(index: int, name: str, result: str) -> Declaration:
    """Build the declaration of a function that reads one element of a summary."""

    def read(summary: list[float | None]) -> float | None:
        element = summary[index] if index < len(summary) else None
        if element is None or result == "double":
            return element
        return int(element) if 0 <= element < 2**63 else None

    element = f"array_element({{0}}, {index + 1})"
    as_count = f"CASE WHEN {element} >= 0 OR {element} = 0 THEN TRY_CAST({element} AS BIGINT) END"
    return Declaration(
        name=name,
        signatures=signatures(f"double[] -> {result}", is_strict=True),
        row=read,
        sql=element if result == "double" else as_count,
        can_raise=False,
    )


DECLARATIONS: Final = tuple(_declare_accessor(index, *accessor) for index, accessor in enumerate(_ACCESSORS))

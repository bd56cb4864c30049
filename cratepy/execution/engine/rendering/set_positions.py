"""Numbers the rows that set-returning calls make of each row, by an array that is unnested beside theirs."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.functions.kernel_utils import to_numbers
from cratepy.model.plan.relations import Item
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, array_of


def render_positions(calls: Sequence[Item], ctx: RenderContext) -> str:
    """Render the array of positions for the calls, whose values are in the arrays ``s<id>``."""
    types = [arrow_type(array_of(item.expression.type)) for item in calls]
    name = ctx.add_kernel(
        ("positions", *types), lambda: list_positions, types, arrow_type(array_of(BIGINT)), checks_sizes=True
    )
    return f"{name}({', '.join(f's{item.id}' for item in calls)})"


def list_positions(*sets: pa.Array) -> pa.Array:
    """Return for each row the numbers from 1 to the length of its longest list."""
    lengths = np.max([to_numbers(pc.list_value_length(lists).fill_null(0)) for lists in sets], axis=0)
    offsets: np.ndarray = np.append(0, np.cumsum(lengths, dtype=np.int64))
    numbers = np.arange(1, offsets[-1] + 1) - np.repeat(offsets[:-1], lengths)
    return pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), pa.array(numbers), arrow_type(array_of(BIGINT)))

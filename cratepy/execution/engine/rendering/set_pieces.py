"""Keeps ``unnest`` from repeating a wide row millions of times in one batch.

The engine builds all the rows that one input row becomes before it cuts them into batches, and its memory pool does not
see them. Each set is therefore cut into pieces, and unnested twice: into its pieces, and then into their elements.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.functions.kernel_utils import to_numbers
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import DataType, array_of

#: The elements of a piece of a set: about the square root of the longest set, so that neither step repeats a row often.
SET_PIECE_ROWS: Final = 2_048


def render_pieces(array: str, element: DataType, ctx: RenderContext) -> str:
    """Render the pieces of an array, as an array of arrays."""
    given = arrow_type(array_of(element))
    name = ctx.add_kernel(("pieces", given), lambda: cut_into_pieces, [given], pa.list_(given), checks_sizes=True)
    return f"{name}({array})"


def cut_into_pieces(lists: pa.Array) -> pa.Array:
    """Cut each list into lists of ``SET_PIECE_ROWS`` elements and a rest. An empty or NULL list has no pieces."""
    lengths: np.ndarray = to_numbers(pc.list_value_length(lists).fill_null(0)).astype(np.int64)
    counts: np.ndarray = -(-lengths // SET_PIECE_ROWS)
    first_pieces: np.ndarray = np.append(0, np.cumsum(counts))
    shifts = np.cumsum(lengths) - lengths - first_pieces[:-1] * SET_PIECE_ROWS
    starts = np.arange(first_pieces[-1]) * SET_PIECE_ROWS + np.repeat(shifts, counts)
    pieces = pa.ListArray.from_arrays(pa.array(np.append(starts, lengths.sum()), pa.int32()), lists.flatten())
    return pa.ListArray.from_arrays(pa.array(first_pieces, pa.int32()), pieces)

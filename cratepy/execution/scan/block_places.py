"""Finds the rows of a block whose point or shape touches a box, from arrays that the column cache keeps.

The arrays include deleted rows, so they outlast updates. They have single precision, which halves what a search reads.
That loses no row, because the searched box is rounded in the same way, and rounding keeps the order of numbers.

A *place* is a point or a shape, and a *box* is a rectangle of longitudes and latitudes. ``indexes.bounding_boxes`` and
``nearest_points`` call this, and then test the found rows exactly. A *stored position* counts all rows of a block, and
a *live position* only those that are not deleted.

A *block* is a slice of a shard's rows, and ``BlockRows`` selects some of them by their live ``positions``, where None
means all. A *source* is a column's name in storage. ``is_split`` says that shapes are split at the date line.
``spend_work`` announces nanoseconds of work, and ``leave_event_loop`` work of unknown length. Both move a scan to a
worker thread if it is too much for the event loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.programs import ScanProgram
from cratepy.functions.scalar.geo.boxes import NOWHERE, Boxes, bound_shape, overlap
from cratepy.functions.scalar.geo.points import read_coordinates
from cratepy.model.plan.expressions import Column, Expression, OuterColumn
from cratepy.model.plan.walk import subexpressions
from cratepy.plan_analysis.place_tests import Place
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.storage.chunks.column_cache import take_rows

#: Rough times in nanoseconds: for searching any block, and for each point that is picked from it and tested.
_BLOCK_NS, _POINT_NS = 40_000, 100
#: What an entry of the cache counts beyond its arrays.
_ENTRY_BYTES: Final = 512


class _Points(msgspec.Struct, frozen=True):
    """The longitudes and latitudes of a block in double and in single precision, and the box around them."""

    exact: np.ndarray
    rounded: np.ndarray
    box: Boxes


def find_stored_place(program: ScanProgram, places: Sequence[Place]) -> tuple[int, str] | None:
    """Return which of two places is a stored column, and its source, if the other is a constant."""
    for side, place in enumerate(places):
        if isinstance(place.value, Column) and is_constant(places[1 - side].value):
            for column in program.plan.columns:
                # Sources with an underscore are system columns.
                if column.id == place.value.id and not column.source.startswith("_"):
                    return side, column.source
    return None


def is_constant(value: Expression) -> bool:
    return not any(isinstance(part, Column | OuterColumn) for part in subexpressions(value))


def find_points(rows: BlockRows, source: str, box: Boxes) -> BlockRows | None:
    """Return those of the rows whose point may lie in a box, or None if there are none."""
    points = _load_points(rows, source)
    if not overlap(points.box, box):
        return None
    xs, ys = points.rounded
    west, south, east, north = np.array(box, np.float32)
    # Comparing takes about half a nanosecond for each point.
    spend_work(_BLOCK_NS + len(xs) // 2)
    (stored,) = ((ys >= south) & (ys <= north)).nonzero()
    xs = xs.take(stored)
    return _keep_stored(rows, stored[(xs >= west) & (xs <= east)])


def read_points(rows: BlockRows, source: str) -> np.ndarray:
    """Return the longitudes and the latitudes of some rows, and announce the work of testing them."""
    assert rows.positions is not None
    spend_work(_POINT_NS * rows.row_count)
    return _load_points(rows, source).exact.take(rows.block.stored_positions(rows.positions), axis=1)


def find_shapes(rows: BlockRows, source: str, box: Boxes, *, is_split: bool) -> BlockRows | None:
    """Return those of the rows whose shape may touch a box, or None if there are none.

    A shape is parsed when a scan first asks for its row. Threads that do so at once write the same numbers.
    """
    leave_event_loop()
    block = rows.block.with_deleted

    def make() -> tuple[tuple[np.ndarray, np.ndarray], int]:
        arrays: tuple[np.ndarray, np.ndarray]
        arrays = np.full((4, block.row_count), np.nan, np.float32), np.ones(block.row_count, bool)
        return arrays, sum(array.nbytes for array in arrays) + _ENTRY_BYTES

    # The cache calls `make` only once for a block. `boxes` has the rows west, south, east and north, and `is_missing`
    # marks the shapes that have not been parsed yet.
    boxes, is_missing = block.compute_cached(source, ("boxes", is_split), make)
    # The mask is copied, because another thread may change it meanwhile.
    if (missing := _keep_stored(rows, is_missing.copy().nonzero()[0])) is not None:
        assert missing.positions is not None
        found = []
        for text in read_shapes(missing, source):
            end_if_abandoned()
            found.append(
                bound_shape(msgspec.json.decode(text.as_py()), is_split=is_split) if text.is_valid else NOWHERE
            )
        stored = rows.block.stored_positions(missing.positions)
        boxes[:, stored] = np.array(found).T
        is_missing[stored] = False
    return _keep_stored(rows, overlap(boxes, np.array(box, np.float32)).nonzero()[0])


def read_shapes(rows: BlockRows, source: str) -> pa.Array:
    """Return the texts of some rows' shapes. ``BlockRows.column`` would parse a few of them and print them again."""
    assert rows.positions is not None
    return take_rows(rows.block.with_deleted.column(source), rows.block.stored_positions(rows.positions))


def _load_points(rows: BlockRows, source: str) -> _Points:
    def make() -> tuple[_Points, int]:
        exact = read_coordinates(block.column_once(source)).copy()
        # fmin and fmax ignore the NaN of a NULL. The rounded copy takes half as many bytes again.
        box = *np.fmin.reduce(exact, axis=1).tolist(), *np.fmax.reduce(exact, axis=1).tolist()
        return _Points(exact, exact.astype(np.float32), box), exact.nbytes * 3 // 2 + _ENTRY_BYTES

    end_if_abandoned()
    block = rows.block.with_deleted
    return block.compute_cached(source, "points", make)


def _keep_stored(rows: BlockRows, stored: np.ndarray) -> BlockRows | None:
    """Return those of the rows that are at some ascending stored positions, or None if there are none."""
    if not len(stored) or not rows.row_count:
        return None
    selection = rows.block.selection
    # `selection` lists the stored positions of the live rows, or is None if none is deleted. `live_positions` searches
    # it, and NumPy would copy all of it if the searched numbers had another type.
    positions = rows.block.live_positions(stored if selection is None else stored.astype(selection.dtype))
    if rows.positions is not None:
        # Both arrays ascend, so a binary search intersects them.
        nearest = rows.positions.take(rows.positions.searchsorted(positions), mode="clip")
        positions = positions[nearest == positions]
    return rows.with_positions(positions) if len(positions) else None

"""Provides the kernels of the functions of shapes. A shape is parsed once, and boxes are compared before outlines."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.kernel_utils import is_repeated, null_mask, to_numbers, value_codes
from cratepy.functions.scalar.geo.area import area
from cratepy.functions.scalar.geo.boxes import NOWHERE, bound_shape, overlap
from cratepy.functions.scalar.geo.date_line import split_at_date_line
from cratepy.functions.scalar.geo.points import read_coordinates
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import leave_event_loop, spend_bytes, spend_work
from cratepy.runtime.abandonment import end_if_abandoned

if TYPE_CHECKING:
    from cratepy.functions.scalar.geo.shape_relations import Planar

#: The memory of the shapes that stay parsed.
SHAPE_CACHE_BYTES_MAX: Final = 64 * limits.MIB
#: The rough memory of a prepared shape: for any, and for each character of its text.
_SHAPE_BYTES, _CHARACTER_BYTES = 2_000, 5
#: Rough times in nanoseconds: for finding a shape in the cache, and for parsing one character.
_LOOKUP_NS, _CHARACTER_NS = 2_000, 100


class Shape:
    """A GeoJSON text with what has been computed from it. Several threads may share it."""

    def __init__(self, text: str) -> None:
        self.text = text
        shape = self._decode()
        self.box = bound_shape(shape)
        self.is_point = shape["type"].lower() == "point"
        pieces = split_at_date_line(shape) if self.box[2] - self.box[0] > 180 else shape
        #: The text of its pieces if it crosses the date line.
        self.split_text = None if pieces is shape else msgspec.json.encode(pieces).decode()

    @cached_property
    def area(self) -> float:
        return area(self._decode())

    @cached_property
    def planar(self) -> Planar:
        from cratepy.functions.scalar.geo.shape_relations import Planar

        return Planar(self._decode())

    def _decode(self) -> Any:
        spend_bytes(_CHARACTER_NS * len(self.text))
        end_if_abandoned()
        return msgspec.json.decode(self.text)


_SHAPES: Final = Cache[str, Shape](CacheName.SHAPES, SHAPE_CACHE_BYTES_MAX)


def load_shape(text: str, *, is_split: bool = False) -> Shape:
    """Return the shape of a GeoJSON text, or with ``is_split``, its pieces on both sides of the date line."""
    if (shape := _SHAPES.get(text)) is None:
        # Even a huge constant has to stay, or every batch would parse it.
        size = min(_SHAPE_BYTES + _CHARACTER_BYTES * len(text), SHAPE_CACHE_BYTES_MAX // 3)
        _SHAPES.put(text, shape := Shape(text), size=size)
    return load_shape(shape.split_text) if is_split and shape.split_text else shape


class Places(msgspec.Struct, frozen=True):
    """A column of points or of shapes."""

    #: The box of each row, as four rows of numbers.
    boxes: np.ndarray
    #: For shapes, the distinct ones, and the index of each row's. That of NULL is one beyond the last.
    shapes: Sequence[Shape] = ()
    codes: np.ndarray | None = None
    has_only_points: bool = True

    def take(self, rows: np.ndarray) -> Places:
        codes = None if self.codes is None else self.codes.take(rows)
        return Places(self.boxes.take(rows, axis=1), self.shapes, codes, self.has_only_points)


def read_places(array: pa.Array, *, is_split: bool = False) -> Places:
    """Read an array of points or of GeoJSON texts."""
    if pa.types.is_list(array.type):
        return Places(np.tile(read_coordinates(array), (2, 1)))
    if is_repeated(array):
        return repeat_shape(load_shape(array[0].as_py(), is_split=is_split), len(array))
    encoded = value_codes(array).dictionary_encode()
    texts = encoded.dictionary
    if texts.type != array.type:
        texts = pa.Array.from_buffers(array.type, len(texts), [None, texts.buffers()[1], *array.buffers()[2:]])
    spend_work(_LOOKUP_NS * len(texts))
    shapes = [load_shape(text, is_split=is_split) for text in texts.to_pylist()]
    codes = to_numbers(encoded.indices.fill_null(len(shapes)) if array.null_count else encoded.indices)
    boxes = np.array([*(shape.box for shape in shapes), NOWHERE]).T.take(codes, axis=1)
    return Places(boxes, shapes, codes, all(shape.is_point for shape in shapes))


def repeat_shape(shape: Shape, count: int) -> Places:
    return Places(
        np.array(shape.box)[:, None].repeat(count, axis=1), [shape], np.zeros(count, np.int32), shape.is_point
    )


def relate(function: str, first: Places, second: Places) -> np.ndarray:
    """Return a mask of the rows for which ``within`` or ``intersects`` is true. Raises SQLParseError."""
    leave_event_loop()
    from cratepy.functions.scalar.geo.shape_relations import cover_points

    if function == "intersects" and second.has_only_points:
        first, second = second, first
    found: np.ndarray = overlap(first.boxes, second.boxes)
    (rows,) = found.nonzero()
    if not len(rows):
        return found
    assert second.codes is not None
    codes = second.codes.take(rows)
    if first.has_only_points:
        is_used = np.bincount(codes) > 0
        used = [second.shapes[code].planar for code in is_used.nonzero()[0].tolist()]
        found[rows] = cover_points(used, (is_used.cumsum() - 1).take(codes), first.boxes[:2].take(rows, axis=1))
        return found
    assert first.codes is not None
    answers: dict[tuple[int, int], bool] = {}
    pairs = list(zip(first.codes.take(rows).tolist(), codes.tolist(), strict=True))
    for pair in dict.fromkeys(pairs):
        end_if_abandoned()
        inner, outer = first.shapes[pair[0]].planar, second.shapes[pair[1]].planar
        answers[pair] = outer.covers(inner) if function == "within" else inner.intersects(outer)
    found[rows] = [answers[pair] for pair in pairs]
    return found


def relation_kernel(function: str, first: pa.Array, second: pa.Array) -> pa.Array:
    return pa.array(relate(function, read_places(first), read_places(second)), mask=null_mask(first, second))


def area_kernel(array: pa.Array) -> pa.Array:
    places = read_places(array)
    return pa.array([*(shape.area for shape in places.shapes), None], pa.float64()).take(places.codes)


def split_kernel(array: pa.Array) -> pa.Array:
    places = read_places(array)
    if not any(shape.split_text for shape in places.shapes):
        return array
    texts = pa.array([*(shape.split_text or shape.text for shape in places.shapes), None], pa.string_view())
    views = value_codes(texts).take(places.codes)
    return pa.Array.from_buffers(texts.type, len(views), [*views.buffers(), *texts.buffers()[2:]])

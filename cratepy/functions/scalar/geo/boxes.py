"""Computes and compares bounding boxes, which rule out most pairs of places before an exact test.

A box is (west, south, east, north) in degrees, where each part is a number or an array. A box of NaN stands for NULL,
and overlaps nothing. No box wraps around: one that would cross the date line or a pole has all longitudes.
"""

from __future__ import annotations

import math
from typing import Any, Final

import numpy as np

from cratepy.functions.scalar.geo.date_line import split_at_date_line
from cratepy.functions.scalar.geo.points import EARTH_RADIUS_M
from cratepy.types.shapes import simple_shapes

Box = tuple[float, float, float, float]
Boxes = tuple[Any, ...] | np.ndarray

WORLD: Final[Box] = (-180.0, -90.0, 180.0, 90.0)
NOWHERE: Final[Box] = (math.nan, math.nan, math.nan, math.nan)
#: A radius is widened by more than ``distance`` can be off through rounding, which is 20 cm between antipodes.
_MARGIN_M: Final = 1.0


def overlap(first: Boxes, second: Boxes) -> Any:
    """Return whether boxes have a point in common."""
    return (first[0] <= second[2]) & (first[2] >= second[0]) & (first[1] <= second[3]) & (first[3] >= second[1])


def bound_shape(shape: dict[str, Any], *, is_split: bool = False) -> Box:
    """Return the box of a shape, or with ``is_split``, that of its pieces on both sides of the date line."""
    vertices: list[list[float]] = []
    for kind, coordinates in simple_shapes(shape):
        if kind == "polygon":
            for ring in coordinates:
                vertices += ring
        elif kind == "point":
            vertices.append(coordinates)
        else:
            vertices += coordinates
    if not vertices:
        return WORLD  # An empty shape is within every other.
    xs, ys = zip(*vertices, strict=True)
    box = min(xs), min(ys), max(xs), max(ys)
    # Only a shape that is wider than 180 degrees can have an edge that crosses the date line.
    return bound_shape(split_at_date_line(shape)) if is_split and box[2] - box[0] > 180 else box


def bound_circles(centres: Any, metres: Any) -> np.ndarray:
    """Return the boxes of all points within some metres of the centres. As in SQL, NaN is the largest radius.

    ``centres`` has the longitudes and the latitudes. The result has four rows: west, south, east and north.
    """
    x, y = centres
    # This is the radius as an angle at the earth's centre, from 0 to pi. fmin turns NaN into pi.
    angle = np.maximum(np.fmin((metres + _MARGIN_M) / EARTH_RADIUS_M, math.pi), 0)
    # The latitude of a parameter may be out of range. Such a centre gets a box without limits.
    height = np.where(abs(y) > 90, math.inf, np.degrees(angle))
    with np.errstate(invalid="ignore"):
        # This is half of the circle's extent in longitude. It exceeds angle / cos(y), because the circle is widest in
        # longitude nearer to the pole than its centre.
        width = np.degrees(np.arcsin(np.sin(angle) / np.cos(np.radians(y))))
    # A circle that reaches a pole or the date line gets all longitudes.
    is_narrow = (abs(y) + height < 90) & (abs(x) + width < 180)
    return np.array([np.where(is_narrow, x - width, -180), y - height, np.where(is_narrow, x + width, 180), y + height])

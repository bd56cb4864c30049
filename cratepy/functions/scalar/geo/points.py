"""Computes distances and geohashes, for one point and for arrays of them. Both forms give the same bits.

``distance`` uses the haversine formula on a sphere with the earth's mean radius.

A point is ``[longitude, latitude]``. The *kernels* take Arrow arrays of points. A ``PartialResult`` marks the rows that
the function for single points has to compute instead. A *geohash* names a cell of the map by twelve digits of base 32,
each of which narrows the cell further.
"""

from __future__ import annotations

import math
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, null_mask, to_numbers
from cratepy.types import lazy_compute as pc

#: Lucene's SloppyMath uses the mean radius of WGS 84.
EARTH_RADIUS_M: Final = 6_371_008.7714
_RADIANS_PER_DEGREE: Final = math.pi / 180
_GEOHASH_DIGITS: Final = "0123456789bcdefghjkmnpqrstuvwxyz"
_GEOHASH_LENGTH: Final = 12


def read_coordinates(points: pa.Array) -> np.ndarray:
    """Return one row with the longitudes of the points and one with their latitudes. Both are NaN for NULL."""
    known = to_numbers(points.flatten()).reshape(-1, 2).T
    if (is_null := null_mask(points)) is None:
        return known
    coordinates = np.full((2, len(points)), np.nan)
    coordinates[:, ~is_null] = known
    return coordinates


def coordinate_kernel(axis: int, points: pa.Array) -> pa.Array:
    """Return the longitudes for the axis 0, and the latitudes for the axis 1."""
    return pa.array(read_coordinates(points)[axis], mask=null_mask(points))


def distance(left: list[float], right: list[float]) -> float:
    """Return the great-circle distance between two points in metres."""
    (longitude1, latitude1), (longitude2, latitude2) = left, right
    phi1, phi2 = math.radians(latitude1), math.radians(latitude2)
    half_chord = (
        math.sin((phi2 - phi1) / 2) ** 2
        + math.cos(phi1) * math.cos(phi2) * math.sin(math.radians(longitude2 - longitude1) / 2) ** 2
    )
    return 2 * EARTH_RADIUS_M * math.asin(min(1.0, math.sqrt(half_chord)))


def measure_distances(left: np.ndarray, right: Any) -> np.ndarray:
    """Return the distances from an array of coordinates to another one, or to a single point. NaN gives NaN."""
    phi1, phi2 = left[1] * _RADIANS_PER_DEGREE, right[1] * _RADIANS_PER_DEGREE
    # float_power and Arrow's asin call the C library as Python does. A product and NumPy's arcsin round differently.
    with np.errstate(invalid="ignore"):
        along = np.float_power(np.sin((phi2 - phi1) / 2), 2)
        across = np.float_power(np.sin((right[0] - left[0]) * _RADIANS_PER_DEGREE / 2), 2)
        sines = np.minimum(1.0, np.sqrt(along + np.cos(phi1) * np.cos(phi2) * across))
    return 2 * EARTH_RADIUS_M * to_numbers(pc.asin(pa.array(sines)))


def distance_kernel(left: pa.Array, right: pa.Array) -> PartialResult:
    metres, is_null = measure_distances(read_coordinates(left), read_coordinates(right)), null_mask(left, right)
    # A distance of NaN between points that are not NULL is left to ``distance``.
    is_odd = np.isnan(metres)
    return PartialResult(pa.array(metres, mask=is_null), is_odd if is_null is None else is_odd & ~is_null)


def geohash(point: list[float]) -> str:
    """Return the geohash of a ``[longitude, latitude]`` point."""
    return "".join(_GEOHASH_DIGITS[digit] for digit in _list_geohash_digits(point))


def geohash_kernel(points: pa.Array) -> pa.Array:
    digits = np.stack(_list_geohash_digits(read_coordinates(points).copy()), axis=1)
    # Look up the character of each digit, and view the twelve bytes of each row as one string.
    texts = np.frombuffer(_GEOHASH_DIGITS.encode(), np.uint8)[digits].view(f"S{_GEOHASH_LENGTH}").ravel()
    return pa.array(texts, pa.string(), mask=null_mask(points))


def _list_geohash_digits(coordinates: Any) -> list[Any]:
    """Halve the ranges of longitude and latitude in turns, for two numbers or two arrays. Five halvings are a digit."""
    lows: list[Any] = [-180.0, -90.0]
    widths, digits = [360.0, 180.0], [0] * _GEOHASH_LENGTH
    for bit in range(5 * _GEOHASH_LENGTH):
        axis = bit % 2
        widths[axis] /= 2
        # Each halving gives one bit, which is 1 for the upper half. Multiplying by it works for arrays too.
        is_upper = coordinates[axis] >= lows[axis] + widths[axis]
        lows[axis] += is_upper * widths[axis]
        digits[bit // 5] = digits[bit // 5] * 2 + is_upper
    return digits

"""Implements latitude, longitude, distance, geohash, within, intersects, area and vector_similarity.

A point is ``[longitude, latitude]`` and a shape is GeoJSON. The functions follow CrateDB's. ``distance`` uses the
haversine formula on a sphere with the earth's mean radius.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.geo.area import area
from cratepy.functions.scalar.geo.outlines import SPLIT_AT_DATE_LINE, split_at_date_line
from cratepy.functions.scalar.geo.shape_kernels import points_within
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.values import float32

if TYPE_CHECKING:
    from cratepy.functions.scalar.geo.shape_relations import Planar

#: Lucene's SloppyMath uses the mean radius of WGS 84.
_EARTH_RADIUS_M: Final = 6_371_008.7714
_GEOHASH_DIGITS: Final = "0123456789bcdefghjkmnpqrstuvwxyz"
_GEOHASH_LENGTH: Final = 12


def _distance(left: list[float], right: list[float]) -> float:
    """Return the great-circle distance between two points in metres."""
    (longitude1, latitude1), (longitude2, latitude2) = left, right
    phi1, phi2 = math.radians(latitude1), math.radians(latitude2)
    half_chord = (
        math.sin((phi2 - phi1) / 2) ** 2
        + math.cos(phi1) * math.cos(phi2) * math.sin(math.radians(longitude2 - longitude1) / 2) ** 2
    )
    return 2 * _EARTH_RADIUS_M * math.asin(min(1.0, math.sqrt(half_chord)))


def _geohash(point: list[float]) -> str:
    """Return the geohash of a ``[longitude, latitude]`` point."""
    bounds = [[-180.0, 180.0], [-90.0, 90.0]]
    digits, value = "", 0
    for bit in range(5 * _GEOHASH_LENGTH):
        axis = bit % 2
        low, high = bounds[axis]
        middle = (low + high) / 2
        is_upper = point[axis] >= middle
        bounds[axis][0 if is_upper else 1] = middle
        value = value * 2 + is_upper
        if bit % 5 == 4:
            digits, value = digits + _GEOHASH_DIGITS[value], 0
    return digits


def _make_cached_preparer() -> Callable[[Any], Planar]:
    """Return a function that converts a shape or point to planar form and caches its last result.

    A constant argument is therefore converted only once.
    """
    last: tuple[Any, Planar] | None = None

    def prepare(value: Any) -> Planar:
        nonlocal last
        known = last  # read once, because several threads share this function
        if known is None or known[0] != value:
            from cratepy.functions.scalar.geo.shape_relations import Planar

            last = known = value, Planar({"type": "Point", "coordinates": value} if isinstance(value, list) else value)
        return known[1]

    return prepare


def _within_arrow(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
    """Return the Arrow kernel of ``within`` if the first argument is a point, and None otherwise."""
    return points_within if arguments[0].kind == TypeKind.GEO_POINT else None


def _within_row(_arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that tests whether the second shape covers the first."""
    inner_of, outer_of = _make_cached_preparer(), _make_cached_preparer()
    return lambda inner, outer: outer_of(outer).covers(inner_of(inner))


def _intersects_row(_arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that tests whether two shapes intersect."""
    left_of, right_of = _make_cached_preparer(), _make_cached_preparer()
    return lambda left, right: left_of(left).intersects(right_of(right))


def _vector_similarity(left: list[float], right: list[float]) -> float:
    """Return 1 / (1 + squared Euclidean distance), which is how Lucene scores vectors."""
    if len(left) != len(right):
        raise SQLParseError("Vectors must have same length")
    return float32(1 / (1 + math.fsum((a - b) ** 2 for a, b in zip(left, right, strict=True))))


def _vector_similarities(left: pa.Array, right: pa.Array) -> pa.Array:
    """Return ``1 / (1 + squared Euclidean distance)`` for each pair of vectors, or NULL if one is NULL."""
    is_known = pc.and_(left.is_valid(), right.is_valid())
    if is_known.false_count:
        left, right = left.filter(is_known), right.filter(is_known)
    if not left.value_lengths().equals(right.value_lengths()):
        raise SQLParseError("Vectors must have same length")
    with np.errstate(all="ignore"):
        squares = np.subtract(np.asarray(left.flatten()), np.asarray(right.flatten()), dtype=np.float64)
        squares *= squares
        lengths, sums = np.asarray(left.value_lengths()), np.zeros(len(left))
        sums[lengths > 0] = np.add.reduceat(squares, (lengths.cumsum() - lengths)[lengths > 0])
    found = pa.array((1 / (1 + sums)).astype(np.float32))
    return pc.replace_with_mask(pa.nulls(len(is_known), pa.float32()), is_known, found)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name="latitude", signatures=signatures("geo_point -> double"), row=lambda point: float(point[1])),
    Declaration(name="longitude", signatures=signatures("geo_point -> double"), row=lambda point: float(point[0])),
    Declaration(
        name="distance",
        signatures=signatures("geo_point,geo_point -> double"),
        row=_distance,
    ),
    Declaration(
        name="vector_similarity",
        signatures=signatures("float_vector,float_vector -> real"),
        row=_vector_similarity,
        arrow=lambda _arguments, _result: _vector_similarities,
    ),
    Declaration(
        name="within",
        signatures=signatures("geo_shape,geo_shape -> boolean", "geo_point,geo_shape -> boolean"),
        row_of=_within_row,
        arrow=_within_arrow,
        is_costly=True,
        library="shapely",
    ),
    Declaration(
        name="intersects",
        signatures=signatures("geo_shape,geo_shape -> boolean"),
        row_of=_intersects_row,
        is_costly=True,
        library="shapely",
    ),
    Declaration(
        name="area",
        signatures=signatures("geo_shape -> double"),
        row=area,
    ),
    Declaration(name=SPLIT_AT_DATE_LINE, signatures=(), row=split_at_date_line),
    Declaration(name="geohash", signatures=signatures("geo_point -> text"), row=_geohash),
)

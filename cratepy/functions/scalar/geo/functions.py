"""Implements latitude, longitude, distance, geohash, within, intersects and area.

A point is ``[longitude, latitude]`` and a shape is GeoJSON. The functions follow CrateDB's.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from cratepy.functions.scalar.geo.area import area
from cratepy.functions.scalar.geo.date_line import SPLIT_AT_DATE_LINE, split_at_date_line
from cratepy.functions.scalar.geo.points import coordinate_kernel, distance, distance_kernel, geohash, geohash_kernel
from cratepy.functions.scalar.geo.shape_kernels import area_kernel, relation_kernel, split_kernel
from cratepy.functions.signatures import ArrowMaker, Declaration, signatures
from cratepy.types.data_types import DataType

if TYPE_CHECKING:
    from cratepy.functions.scalar.geo.shape_relations import Planar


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


def _for_all_types(kernel: Callable[..., Any], *leading: object) -> ArrowMaker:
    return lambda _arguments, _result: partial(kernel, *leading)


def _within_row(_arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that tests whether the second shape covers the first."""
    inner_of, outer_of = _make_cached_preparer(), _make_cached_preparer()
    return lambda inner, outer: outer_of(outer).covers(inner_of(inner))


def _intersects_row(_arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that tests whether two shapes intersect."""
    left_of, right_of = _make_cached_preparer(), _make_cached_preparer()
    return lambda left, right: left_of(left).intersects(right_of(right))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="latitude",
        signatures=signatures("geo_point -> double"),
        row=lambda point: float(point[1]),
        arrow=_for_all_types(coordinate_kernel, 1),
    ),
    Declaration(
        name="longitude",
        signatures=signatures("geo_point -> double"),
        row=lambda point: float(point[0]),
        arrow=_for_all_types(coordinate_kernel, 0),
    ),
    Declaration(
        name="distance",
        signatures=signatures("geo_point,geo_point -> double"),
        row=distance,
        arrow=_for_all_types(distance_kernel),
    ),
    Declaration(
        name="within",
        signatures=signatures("geo_shape,geo_shape -> boolean", "geo_point,geo_shape -> boolean"),
        row_of=_within_row,
        arrow=_for_all_types(relation_kernel, "within"),
        shares_values=True,
        is_costly=True,
        library="shapely",
    ),
    Declaration(
        name="intersects",
        signatures=signatures("geo_shape,geo_shape -> boolean"),
        row_of=_intersects_row,
        arrow=_for_all_types(relation_kernel, "intersects"),
        shares_values=True,
        is_costly=True,
        library="shapely",
    ),
    Declaration(
        name="area",
        signatures=signatures("geo_shape -> double"),
        row=area,
        arrow=_for_all_types(area_kernel),
    ),
    Declaration(
        name=SPLIT_AT_DATE_LINE,
        signatures=(),
        row=split_at_date_line,
        arrow=_for_all_types(split_kernel),
        shares_values=True,
    ),
    Declaration(
        name="geohash", signatures=signatures("geo_point -> text"), row=geohash, arrow=_for_all_types(geohash_kernel)
    ),
)

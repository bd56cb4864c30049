"""Recognizes spatial conditions that hold only for two *places*, which are points or shapes, near each other.

``distance(a.p, b.p) / 1000 < 5`` becomes a ``PlaceTest`` with the function ``op_<``, the radius 5 and a unit of 1000
metres. ``within`` and ``intersects`` are recognized too. A scan or a join can then compare bounding boxes first, and
test only the rows whose boxes overlap.

`JoinedPlaces` describes such a test between the two sides of a join, or an ORDER BY of their distance, for which the
join searches the nearest neighbours.
"""

from __future__ import annotations

import math
from collections.abc import Sequence, Set
from typing import Final

import msgspec
import numpy as np

from cratepy.functions.scalar.geo.date_line import SPLIT_AT_DATE_LINE
from cratepy.model.plan.expressions import Call, Expression, Literal, SortKey
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import DOUBLE

_MIRRORED: Final = {"op_>": "op_<", "op_>=": "op_<="}


class Place(msgspec.Struct, frozen=True):
    """A point or a shape."""

    value: Expression
    #: True if the value is split at the date line before it is tested.
    is_split: bool = False


class PlaceTest(msgspec.Struct, frozen=True):
    """``within`` or ``intersects`` of two places, or ``op_<`` or ``op_<=`` of their distance and a radius."""

    function: str
    places: tuple[Place, ...]
    radius: Expression | None = None
    #: The metres in a unit of the radius, which are 1000 in ``distance(a, b) / 1000 < 5``.
    unit_m: float = 1.0

    def is_near(self, metres: np.ndarray, radius: np.ndarray | float) -> np.ndarray:
        """Return a mask of the distances that pass. As in SQL, all are below a radius of NaN."""
        distances = metres / self.unit_m
        return ~(distances >= radius if self.function == "op_<" else distances > radius)


class JoinedPlaces(msgspec.Struct, frozen=True):
    """A test between the sides of a join."""

    test: PlaceTest
    #: Indexes into ``test.places``: the place that the join's left side gives, and the one whose side also gives the
    #: radius. In ``distance(b.p, a.p) < b.r`` with ``a`` on the left, they are 1 and 0.
    left_side: int
    radius_side: int
    #: If this is not 0, the test only names two points, and each left row needs this many of its nearest matches.
    nearest: int = 0

    @property
    def has_shapes(self) -> bool:
        """True for within and intersects, which the search tests itself to avoid copying a shape for each pair."""
        return self.test.radius is None and not self.nearest


def find_joined_places(condition: Expression, left: Set[int]) -> JoinedPlaces | None:
    """Return the condition as a test between the sides of a join. ``left`` has the ids of the left side's columns."""
    test = find_place_test(condition)
    return None if test is None else _assign_sides(test, left)


def find_nearest_places(order: Sequence[SortKey], left: Set[int], count: int = 1) -> JoinedPlaces | None:
    """Return the search for the first ``count`` matches, if the order begins with a distance between the sides."""
    if not order or order[0].is_descending or order[0].nulls_first:
        return None
    found = find_distance(order[0].expression)
    if found is None:
        return None
    points, _ = found
    joined = _assign_sides(PlaceTest("distance", points), left)
    return joined and msgspec.structs.replace(joined, nearest=count)


def _assign_sides(test: PlaceTest, left: Set[int]) -> JoinedPlaces | None:
    """Return the test with the sides of its operands, or None unless each side of the join gives one place."""
    of_radius = frozenset() if test.radius is None else column_ids(test.radius)
    for side in (0, 1):
        of_left, of_right = column_ids(test.places[side].value), column_ids(test.places[1 - side].value)
        if of_left and of_right and of_left <= left and of_right.isdisjoint(left):
            if of_radius <= left or of_radius.isdisjoint(left):
                return JoinedPlaces(test, side, side if of_radius <= left else 1 - side)
    return None


def find_place_test(condition: Expression) -> PlaceTest | None:
    """Return the test that is true exactly when the condition is, if there is one."""
    match condition:
        case Call("within" | "intersects" as function, arguments) if not is_volatile(condition):
            return PlaceTest(function, tuple(map(_read_place, arguments)))
        case Call("op_<" | "op_<=" as name, (value, radius)) | Call("op_>" | "op_>=" as name, (radius, value)):
            if (found := find_distance(value)) and radius.type == DOUBLE and not is_volatile(radius):
                points, unit_m = found
                return PlaceTest(_MIRRORED.get(name, name), points, radius, unit_m)
        case Call("op_=", (Call() as inner, Literal(True))) | Call("op_is_true", (inner,)):
            return find_place_test(inner)
    return None


def find_distance(value: Expression) -> tuple[tuple[Place, ...], float] | None:
    """Return the two points whose distance the value is, and the metres in its unit."""
    unit_m = 1.0
    match value:
        # The second operand is a constant, as in "distance(a, b) / 1000". A positive one keeps the order.
        case Call("op_/", (metres, Literal(float(divisor)))) if 1 <= divisor < math.inf:
            value, unit_m = metres, divisor
    if isinstance(value, Call) and value.function == "distance" and not is_volatile(value):
        return tuple(map(Place, value.arguments)), unit_m
    return None


def _read_place(value: Expression) -> Place:
    if isinstance(value, Call) and value.function == SPLIT_AT_DATE_LINE:
        return Place(value.arguments[0], is_split=True)
    return Place(value)

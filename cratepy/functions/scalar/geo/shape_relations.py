"""Decides whether two GeoJSON shapes intersect or one covers the other, and computes a shape's area.

This is plane geometry: longitude and latitude are x and y, edges are straight, and nothing wraps around the date line.
Coordinates are snapped to a grid of 2**-60 degrees, which is finer than any double above a hundredth of a degree. Every
test then uses exact integers, so a point on an edge is found to be on it. Distant edges are discarded by a vectorized
bounding-box test, and the remaining checks are charged to a budget.

The relations are those of the OGC model, with "covers" in place of "contains" as in Spatial4j (a point on a polygon's
border is within it). The area is also Spatial4j's: the fraction of the bounding box that the shape fills on the plane,
times the area of that box on the sphere.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator, Sequence
from fractions import Fraction
from typing import Any, Final

import numpy

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.records import dataclass

#: A point on the grid; and a rational point (x, y, w), which is at (x / w, y / w).
Point = tuple[int, int]
RationalPoint = tuple[int, int, int]
Ring = tuple[Point, ...]

_GRID_BITS: Final = 60
_DEGREES_PER_RADIAN: Final = 180 / math.pi
#: Bounding boxes that NumPy compares in the time of one edge check.
_BOXES_PER_CHECK: Final = 512
#: Up to this many edges are checked faster one by one than with NumPy.
_FEW_EDGES: Final = 16
#: Points times edges that are compared at once: some 8 MiB for each of a few arrays.
_CELLS_MAX: Final = 1_000_000
#: Twice the rounding error of an orientation test in doubles, including that of the grid.
_ROUNDING: Final = 2.0**-49
_OUTSIDE, _BORDER, _INSIDE = -1, 0, 1


class Budget:
    """The number of edge checks that one comparison may still make."""

    def __init__(self, checks: int = limits.SHAPE_CHECKS_MAX) -> None:
        self._left = checks

    def spend(self, checks: int) -> None:
        """Charge edge checks to the budget. Raise SQLParseError if it is exhausted."""
        self._left -= checks
        if self._left < 0:
            raise SQLParseError(f"Shapes are too large to be compared: more than {limits.SHAPE_CHECKS_MAX} checks")


class Edges:
    """The edges of lines or rings, with their bounding boxes for quick filtering."""

    def __init__(self, paths: Iterable[Sequence[Point]]) -> None:
        self.pairs: list[tuple[Point, Point]] = [pair for path in paths for pair in itertools.pairwise(path)]
        if len(self.pairs) <= _FEW_EDGES:
            return
        ends = self.ends()
        self._west, self._east = numpy.minimum(ends[:, 0], ends[:, 2]), numpy.maximum(ends[:, 0], ends[:, 2])
        self._south, self._north = numpy.minimum(ends[:, 1], ends[:, 3]), numpy.maximum(ends[:, 1], ends[:, 3])

    def ends(self) -> Any:
        """Return the edges as a float array with rows of (x1, y1, x2, y2) in grid units."""
        return numpy.array([[*a, *b] for a, b in self.pairs], dtype=numpy.float64).reshape(-1, 4)

    def near(self, a: Point, b: Point, budget: Budget) -> list[tuple[Point, Point]]:
        """Return the edges whose bounding box touches that of the edge a–b. The result may include others."""
        if len(self.pairs) <= _FEW_EDGES:
            return self._all(budget)
        west, east = sorted((float(a[0]), float(b[0])))
        south, north = sorted((float(a[1]), float(b[1])))
        is_near = (self._west <= east) & (self._east >= west) & (self._south <= north) & (self._north >= south)
        return self._select(is_near, budget)

    def at_height(self, place: RationalPoint, budget: Budget) -> list[tuple[Point, Point]]:
        """Return the edges that a horizontal line through the point meets. The result may include others."""
        if len(self.pairs) <= _FEW_EDGES:
            return self._all(budget)
        y = place[1] / place[2]
        return self._select((self._south <= y) & (self._north >= y), budget)

    def _all(self, budget: Budget) -> list[tuple[Point, Point]]:
        budget.spend(1 + len(self.pairs))
        return self.pairs

    def _select(self, mask: Any, budget: Budget) -> list[tuple[Point, Point]]:
        found = [self.pairs[index] for index in numpy.flatnonzero(mask)]
        budget.spend(1 + len(found) + len(self.pairs) // _BOXES_PER_CHECK)
        return found


@dataclass(frozen=True, slots=True)
class Polygon:
    """An outer ring followed by the rings of its holes."""

    rings: tuple[Ring, ...]
    edges: Edges


@dataclass(frozen=True, slots=True)
class Planar:
    """A shape on the integer grid.

    ``line_edges`` are the edges of its lines, and ``edges`` also include its polygons'.
    """

    points: frozenset[Point]
    lines: tuple[Ring, ...]
    polygons: tuple[Polygon, ...]
    line_edges: Edges
    edges: Edges


def to_planar(shape: dict[str, Any]) -> Planar:
    """Convert a GeoJSON shape to the integer grid."""
    points: list[Point] = []
    lines: list[Ring] = []
    polygons: list[Polygon] = []
    for kind, coordinates in _simple_shapes(shape):
        if kind == "point":
            points.append(_to_grid(coordinates))
        elif kind == "linestring":
            lines.append(tuple(map(_to_grid, coordinates)))
        else:
            rings = tuple(tuple(map(_to_grid, ring)) for ring in coordinates)
            polygons.append(Polygon(rings, Edges(rings)))
    rings_of_all = [ring for polygon in polygons for ring in polygon.rings]
    return Planar(frozenset(points), tuple(lines), tuple(polygons), Edges(lines), Edges([*lines, *rings_of_all]))


def _simple_shapes(shape: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield (kind, coordinates) for each point, linestring and polygon in a GeoJSON shape."""
    kind = shape["type"].lower()
    if kind == "geometrycollection":
        for part in shape["geometries"]:
            yield from _simple_shapes(part)
    elif kind.startswith("multi"):
        for part in shape["coordinates"]:
            yield kind.removeprefix("multi"), part
    else:
        yield kind, shape["coordinates"]


def _to_grid(coordinates: list[float]) -> Point:
    return round(math.ldexp(coordinates[0], _GRID_BITS)), round(math.ldexp(coordinates[1], _GRID_BITS))


# --- the two relations -----------------------------------------------------------------------------------------------


def intersects(left: Planar, right: Planar) -> bool:
    """Return True if the two shapes share at least one point."""
    budget = Budget()
    if len(left.edges.pairs) > len(right.edges.pairs):
        left, right = right, left
    if any(_edges_touch(pair, other) for pair in left.edges.pairs for other in right.edges.near(*pair, budget)):
        return True
    # No edges meet, so each component is either entirely inside a polygon of the other shape or entirely outside.
    return any(_covers_point(right, (*p, 1), budget) for p in _samples(left)) or any(
        _covers_point(left, (*p, 1), budget) for p in _samples(right)
    )


def covers(outer: Planar, inner: Planar) -> bool:
    """Return True if every point of ``inner`` belongs to ``outer``."""
    budget = Budget()
    if not all(_covers_point(outer, (*point, 1), budget) for point in inner.points):
        return False
    for edge in inner.edges.pairs:
        if not all(_covers_point(outer, place, budget) for place in _piece_midpoints(edge, [outer.edges], budget)):
            return False
    return all(_covers_inside(outer, polygon, budget) for polygon in inner.polygons)


def covered_points(outer: Planar, xs: Any, ys: Any) -> Any:
    """Return a mask of the points, given as arrays of degrees, that the polygons of ``outer`` cover.

    The test uses doubles, and exact arithmetic for the points where doubles are inconclusive.
    """
    assert outer.polygons
    assert not outer.lines
    assert not outer.points
    xs, ys = (numpy.rint(numpy.ldexp(axis, _GRID_BITS)) for axis in (xs, ys))
    found: Any = numpy.zeros(len(xs), dtype=bool)
    for polygon in outer.polygons:
        ends = polygon.edges.ends()
        (west, south), (east, north) = (extreme(ends.reshape(-1, 2), axis=0) for extreme in (numpy.min, numpy.max))
        near = numpy.flatnonzero((xs >= west) & (xs <= east) & (ys >= south) & (ys <= north) & ~found)
        step = max(_CELLS_MAX // len(ends), 1)
        for start in range(0, len(near), step):
            rows = near[start : start + step]
            found[rows] = _covered_mask(polygon, ends, xs[rows], ys[rows])
    return found


def _covered_mask(polygon: Polygon, ends: Any, xs: Any, ys: Any) -> Any:
    """Return a mask of the grid points that are inside the polygon or on its border.

    This vectorizes :func:`_locate`.
    """
    ax, ay, bx, by = ends.T
    dx, dy = bx - ax, by - ay
    x, y = xs[:, None], ys[:, None]
    along, across = dx * (y - ay), dy * (x - ax)
    turn = along - across
    is_met = (numpy.minimum(ay, by) <= y) & (y <= numpy.maximum(ay, by))
    is_passed = (ay > y) != (by > y)
    is_inside = (is_passed & ((turn > 0) == (by > ay))).sum(axis=1) % 2 == 1
    doubtful = is_met & (numpy.abs(turn) <= _ROUNDING * (numpy.abs(along) + numpy.abs(across)))
    for row in numpy.flatnonzero(doubtful.any(axis=1)):
        is_inside[row] = _locate(polygon, (int(xs[row]), int(ys[row]), 1), Budget()) != _OUTSIDE
    return is_inside


def _samples(shape: Planar) -> Iterator[Point]:
    """Yield one point of each point, line and ring of a shape."""
    yield from shape.points
    yield from (path[0] for path in shape.lines)
    yield from (ring[0] for polygon in shape.polygons for ring in polygon.rings)


def _covers_inside(outer: Planar, polygon: Polygon, budget: Budget) -> bool:
    """Return True if ``outer`` covers the interior of a polygon whose rings it is known to cover.

    No border of ``outer`` may run through that interior.
    """
    place = _find_interior_point(polygon, budget)
    if place is not None and not _in_polygons(outer, place, budget):
        return False
    is_single = len(outer.polygons) == 1
    cutters = [polygon.edges] if is_single else [polygon.edges, *(other.edges for other in outer.polygons)]
    for other in outer.polygons:
        for edge in other.edges.pairs:
            for middle in _piece_midpoints(edge, cutters, budget):
                if _locate(polygon, middle, budget) != _INSIDE:
                    continue
                if is_single or not _is_covered_on_both_sides(outer, edge, middle, budget):
                    return False
    return True


def _is_covered_on_both_sides(outer: Planar, edge: tuple[Point, Point], middle: RationalPoint, budget: Budget) -> bool:
    """Return True if polygons of ``outer`` lie on both sides of the edge at ``middle``, so that it is not a real
    border.
    """
    locations = [_locate(polygon, middle, budget) for polygon in outer.polygons]
    if _INSIDE in locations:
        return True
    sides: set[int] = set()
    for polygon, at in zip(outer.polygons, locations, strict=True):
        if at == _BORDER:
            sides |= _sides(polygon, edge, middle)
    return len(sides) == 2


def _sides(polygon: Polygon, edge: tuple[Point, Point], middle: RationalPoint) -> set[int]:
    """Return the sides of the edge (1 left, -1 right) on which the polygon lies, at a point where its border runs along
    it.
    """
    (ax, ay), (bx, by) = edge
    found = set()
    for index, ring in enumerate(polygon.rings):
        inside_left = 1 if (_twice_area(ring) > 0) == (index == 0) else -1
        for p, q in itertools.pairwise(ring):
            if _is_on_edge(middle, p, q):
                along = (q[0] - p[0]) * (bx - ax) + (q[1] - p[1]) * (by - ay)
                found.add(inside_left if along > 0 else -inside_left)
    return found


def _find_interior_point(polygon: Polygon, budget: Budget) -> RationalPoint | None:
    """Return a point strictly inside the polygon, or None if it has no interior.

    The point is found on a horizontal line halfway between two vertices.
    """
    heights = sorted({y for ring in polygon.rings for _, y in ring})
    for low, high in itertools.pairwise(heights):
        line: RationalPoint = (0, low + high, 2)
        y = Fraction(low + high, 2)
        crossings = sorted(
            a[0] + (y - a[1]) * (b[0] - a[0]) / (b[1] - a[1])
            for a, b in polygon.edges.at_height(line, budget)
            if min(a[1], b[1]) < y < max(a[1], b[1])
        )
        for west, east in zip(crossings[::2], crossings[1::2], strict=False):
            if west < east:
                x = (west + east) / 2
                return 2 * x.numerator, (low + high) * x.denominator, 2 * x.denominator
    return None


# --- places, edges and polygons --------------------------------------------------------------------------------------


def _covers_point(shape: Planar, place: RationalPoint, budget: Budget) -> bool:
    """Return True if the point belongs to the shape."""
    x, y, w = place
    if w == 1 and (x, y) in shape.points:
        return True
    if _in_polygons(shape, place, budget):
        return True
    if not shape.line_edges.pairs:
        return False
    return any(_is_on_edge(place, a, b) for a, b in shape.line_edges.at_height(place, budget))


def _in_polygons(shape: Planar, place: RationalPoint, budget: Budget) -> bool:
    return any(_locate(polygon, place, budget) != _OUTSIDE for polygon in shape.polygons)


def _locate(polygon: Polygon, place: RationalPoint, budget: Budget) -> int:
    """Return _INSIDE, _BORDER or _OUTSIDE for a point and a polygon, by counting the edges east of the point."""
    y, w = place[1], place[2]
    is_inside = False
    for a, b in polygon.edges.at_height(place, budget):
        if _is_on_edge(place, a, b):
            return _BORDER
        if (a[1] * w > y) != (b[1] * w > y) and (_orientation(a, b, place) > 0) == (b[1] > a[1]):
            is_inside = not is_inside
    return _INSIDE if is_inside else _OUTSIDE


def _orientation(a: Point, b: Point, place: RationalPoint) -> int:
    """Return a positive number if the point is left of the line a→b, a negative one if right, and 0 if it is on it."""
    x, y, w = place
    return (b[0] - a[0]) * (y - a[1] * w) - (b[1] - a[1]) * (x - a[0] * w)


def _is_on_edge(place: RationalPoint, a: Point, b: Point) -> bool:
    x, y, w = place
    if _orientation(a, b, place) != 0:
        return False
    return min(a[0], b[0]) * w <= x <= max(a[0], b[0]) * w and min(a[1], b[1]) * w <= y <= max(a[1], b[1]) * w


def _edges_touch(left: tuple[Point, Point], right: tuple[Point, Point]) -> bool:
    """Return True if two edges share at least one point."""
    (a, b), (c, d) = left, right
    sides = (_sign(_orientation(a, b, (*c, 1))), _sign(_orientation(a, b, (*d, 1))))
    others = (_sign(_orientation(c, d, (*a, 1))), _sign(_orientation(c, d, (*b, 1))))
    if sides[0] * sides[1] < 0 and others[0] * others[1] < 0:
        return True
    return (
        _is_on_edge((*c, 1), a, b)
        or _is_on_edge((*d, 1), a, b)
        or _is_on_edge((*a, 1), c, d)
        or _is_on_edge((*b, 1), c, d)
    )


def _sign(number: int) -> int:
    return (number > 0) - (number < 0)


def _piece_midpoints(edge: tuple[Point, Point], cutters: Sequence[Edges], budget: Budget) -> Iterator[RationalPoint]:
    """Yield the midpoint of each piece into which the ``cutters`` split an edge, or the single point of a zero-length
    edge.
    """
    (px, py), (qx, qy) = edge
    if (px, py) == (qx, qy):
        yield px, py, 1
        return
    cuts = {Fraction(0), Fraction(1)}
    for edges in cutters:
        for other in edges.near(*edge, budget):
            cuts.update(t for t in _cut_positions(edge, other) if 0 < t < 1)
    for start, end in itertools.pairwise(sorted(cuts)):
        n, m = ((start + end) / 2).as_integer_ratio()
        yield px * m + n * (qx - px), py * m + n * (qy - py), m


def _cut_positions(edge: tuple[Point, Point], other: tuple[Point, Point]) -> Iterator[Fraction]:
    """Yield the positions along ``edge`` (0 at its start, 1 at its end) at which ``other`` meets its line.

    For a collinear edge these are both of its ends.
    """
    (px, py), (qx, qy) = edge
    (ax, ay), (bx, by) = other
    dx, dy, ex, ey = qx - px, qy - py, bx - ax, by - ay
    cross = dx * ey - dy * ex
    if cross:
        across = Fraction((ax - px) * dy - (ay - py) * dx, cross)
        if 0 <= across <= 1:
            yield Fraction((ax - px) * ey - (ay - py) * ex, cross)
    elif (ax - px) * dy == (ay - py) * dx:
        length = dx * dx + dy * dy
        yield Fraction((ax - px) * dx + (ay - py) * dy, length)
        yield Fraction((bx - px) * dx + (by - py) * dy, length)


def _twice_area(ring: Sequence[Point]) -> int:
    """Return twice the signed area of a ring, which is positive if it runs counterclockwise."""
    return sum(a[0] * b[1] - b[0] * a[1] for a, b in itertools.pairwise(ring))


# --- area ------------------------------------------------------------------------------------------------------------


def area(shape: dict[str, Any]) -> float:
    """Return the area of a GeoJSON shape on the sphere in square degrees. Points and lines have area 0."""
    if shape["type"].lower() == "geometrycollection":
        return math.fsum(area(part) for part in shape["geometries"])
    polygons = [coordinates for kind, coordinates in _simple_shapes(shape) if kind == "polygon"]
    rings = [ring for polygon in polygons for ring in polygon]
    if not rings:
        return 0.0
    flat = math.fsum(
        _planar_area(ring) if index == 0 else -_planar_area(ring) for p in polygons for index, ring in enumerate(p)
    )
    xs, ys = [x for ring in rings for x, _ in ring], [y for ring in rings for _, y in ring]
    width, height = max(xs) - min(xs), max(ys) - min(ys)
    if flat <= 0 or not width or not height:
        return 0.0
    box = _DEGREES_PER_RADIAN * width * (math.sin(math.radians(max(ys))) - math.sin(math.radians(min(ys))))
    return box * (flat / (width * height))


def _planar_area(ring: list[list[float]]) -> float:
    """Return the planar area of a ring.

    Offsets from its first vertex keep small shapes far from the origin accurate.
    """
    x0, y0 = ring[0]
    moved = [(x - x0, y - y0) for x, y in ring]
    return abs(math.fsum(a[0] * b[1] - b[0] * a[1] for a, b in itertools.pairwise(moved))) / 2

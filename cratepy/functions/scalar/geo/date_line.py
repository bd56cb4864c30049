"""Splits the lines and polygons that cross the date line, so that plane geometry can compare them.

As in Spatial4j, which CrateDB uses, an edge between longitudes that are over 180° apart takes the shorter way. The line
from 179 to -179 thus becomes one from 179 to 180 and one from -180 to -179. Two kinds of paths stay flat, because maps
draw the world and Antarctica so: those that only reach the date line, and rings that would go round the earth.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Any, Final

from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.shapes import simple_shapes

SPLIT_AT_DATE_LINE: Final = "_split_at_date_line"
#: The rough time in nanoseconds for testing a point against an edge.
_EDGE_NS: Final = 100

_Path = list[list[float]]


def split_at_date_line(shape: dict[str, Any]) -> dict[str, Any]:
    """Return the pieces of a shape on both sides of the date line, or the same object if it does not cross that."""
    pieces: list[tuple[str, Any]] = []
    is_split = False
    for kind, coordinates in simple_shapes(shape):
        found: list[Any] = [coordinates]
        if kind == "linestring" and _passes(coordinates, is_ring=False):
            found, is_split = _cut(coordinates), True
        elif kind == "polygon" and coordinates and _passes(coordinates[0], is_ring=True) and _returns(coordinates[0]):
            found, is_split = _split_polygon(coordinates), True
        pieces += [(kind, piece) for piece in found]
    if not is_split:
        return shape
    if shape["type"].lower().endswith("polygon"):
        return {"coordinates": [piece for _, piece in pieces], "type": "MultiPolygon"}
    return {
        "geometries": [{"coordinates": piece, "type": kind} for kind, piece in pieces],
        "type": "GeometryCollection",
    }


def _passes(path: _Path, *, is_ring: bool) -> bool:
    """Return True if a path gets from one side of the date line to the other."""
    if not path or max(path)[0] - min(path)[0] <= 180 or len(_cut(path)) == 1:
        return False
    longitudes = [x for x, _ in path if -180 < x < 180]
    return any(abs(a - b) > 180 for a, b in pairwise(longitudes + longitudes[:1] if is_ring else longitudes))


def _returns(ring: _Path) -> bool:
    """Return True if a ring crosses the date line as often eastward as westward, and does not run along a pole."""
    if any(abs(a - b) == 360 and abs(y) == 90 for (a, y), (b, _) in pairwise(ring)):
        return False
    return not sum(1 if a > b else -1 for (a, _), (b, _) in pairwise(ring) if abs(a - b) > 180)


def _cut(path: _Path) -> list[_Path]:
    """Cut a path wherever it crosses the date line. Both pieces get a vertex there."""
    pieces = [[path[0]]]
    for start, end in pairwise(path):
        if abs(start[0] - end[0]) > 180:
            # The direction must not affect the rounding, because neighbouring polygons share their edges.
            (low, low_y), (high, high_y) = sorted((start, end))
            y = low_y if low == -180 else high_y + (low_y - high_y) * (180 - high) / ((180 - high) + (180 + low))
            x = 180.0 if start[0] > 0 else -180.0
            pieces[-1].append([x, y])
            pieces.append([[-x, y]])
        pieces[-1].append(end)
    return pieces


def _split_polygon(rings: list[_Path]) -> list[list[_Path]]:
    """Return the polygons on both sides. A hole that crosses the date line becomes a notch in each."""
    arcs: list[_Path] = []
    holes = []
    for ring in rings:
        if len(pieces := _cut(ring)) > 1 and _returns(ring):
            arcs += [pieces[-1] + pieces[0][1:], *pieces[1:-1]]
        else:
            holes.append(ring)
    polygons = [[shell] for shell in _close_arcs(arcs)]
    for hole in holes:
        # A hole may touch its shell in one vertex, but not in the middle of an edge as well.
        tested = [hole[0], [(a + b) / 2 for a, b in zip(hole[0], hole[1], strict=True)], hole[2]]
        counts = [sum(_encloses(polygon[0], point) for point in tested) for polygon in polygons]
        polygons[counts.index(max(counts))].append(hole)
    return polygons


def _close_arcs(arcs: list[_Path]) -> list[_Path]:
    """Join paths that begin and end on the date line into rings.

    From south to north, the line is inside the polygon between the first two ends, between the next two, and so on.
    """
    ends = sorted(((number, end) for number in range(len(arcs)) for end in (0, -1)), key=lambda at: arcs[at[0]][at[1]])
    partners = {end: ends[index ^ 1] for index, end in enumerate(ends)}
    rings = []
    used: set[int] = set()
    for first in range(len(arcs)):
        ring: _Path = []
        number, end = first, 0
        while number not in used:
            used.add(number)
            ring += arcs[number][::-1] if end else arcs[number]
            number, end = partners[number, ~end]
        if ring:
            rings.append([*ring, ring[0]])
    return rings


def _encloses(ring: _Path, point: list[float]) -> bool:
    spend_work(_EDGE_NS * len(ring))
    end_if_abandoned()
    x, y = point
    sides = (x < ax + (bx - ax) * (y - ay) / (by - ay) for (ax, ay), (bx, by) in pairwise(ring) if (ay > y) != (by > y))
    return sum(sides) % 2 == 1

"""Splits the lines and polygons that cross the date line, so that plane geometry can compare them.

An edge between longitudes that are over 180° apart takes the shorter way. The line from 179 to -179 thus becomes one
from 179 to 180 and one from -180 to -179. A path that only reaches the date line stays flat, because maps draw the
world so. As in CrateDB, so does a polygon that has the right orientation on a flat map.

A ring is cut into *arcs*, which begin and end on the date line, and the arcs on each side are joined into new rings.
The *shell* of a polygon is its outer ring.

Shapes are GeoJSON. A *path* is a list of vertices ``[longitude, latitude]``, a *ring* is a closed path, and a polygon
is a list of its shell and its holes. An edge is *long* if it spans over 180°. A shape stays *flat* if its long edges
are taken as they are drawn on a map, the long way round.
"""

from __future__ import annotations

import math
from itertools import pairwise
from typing import Any, Final

from cratepy.functions.scalar.geo.outlines import has_crossing_edges
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.shape_paths import (
    Path,
    count_laps,
    follows_pole,
    list_long_edges,
    may_cross_date_line,
    passes_date_line,
    signed_area,
)
from cratepy.types.shapes import is_clockwise, list_members, simple_shapes

SPLIT_AT_DATE_LINE: Final = "_split_at_date_line"
#: The rough time in nanoseconds for testing a point against an edge.
_EDGE_NS: Final = 100


def split_at_date_line(shape: dict[str, Any]) -> dict[str, Any]:
    """Return the pieces of a shape on both sides of the date line, or the same object if it does not cross that."""
    pieces: list[tuple[str, Any]] = []
    is_split = False
    for member in list_members(shape):
        for kind, coordinates in simple_shapes(member):
            found: list[Any] = [coordinates]
            if kind == "linestring" and passes_date_line(coordinates, is_ring=False):
                found, is_split = _cut(coordinates), True
            elif kind == "polygon" and coordinates and _crosses(coordinates[0], member):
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


def _crosses(shell: Path, shape: dict[str, Any]) -> bool:
    """Return True if the long edges of an outer ring of the shape take the shorter way."""
    if not (edges := list_long_edges(shell)):
        return False
    area = signed_area(shell)
    if may_cross_date_line(shell):
        # The ring could cross the date line and come back. It does so if, on a flat map, it runs against the shape's
        # declared orientation (a positive area means counterclockwise). It also does if each long edge has an end on
        # the date line: maps for a globe, such as D3's, run clockwise but have a vertex wherever they cross.
        if (area > 0) == is_clockwise(shape) or all(180 in (abs(start[0]), abs(end[0])) for start, end in edges):
            return True
    elif count_laps(shell) != 1 or follows_pole(shell):
        # The only other ring that can cross goes round the earth once. If it runs along the upper or lower border of
        # the map, as Antarctica's often does, it was drawn for a flat map.
        return False
    # In doubt, the ring crosses only if it would make no sense on a flat map.
    return not area or has_crossing_edges([shell])


def _cut(path: Path) -> list[Path]:
    """Cut a path wherever it crosses the date line. Both pieces get a vertex there."""
    pieces = [[path[0]]]
    for start, end in pairwise(path):
        if abs(start[0] - end[0]) > 180:
            # The direction must not affect the rounding, because neighbouring polygons share their edges.
            (low, low_y), (high, high_y) = sorted((start, end))
            # Interpolate the latitude at the date line, which is 180 - high from one end and 180 + low from the other.
            y = low_y if low == -180 else high_y + (low_y - high_y) * (180 - high) / ((180 - high) + (180 + low))
            x = 180.0 if start[0] > 0 else -180.0
            pieces[-1].append([x, y])
            pieces.append([[-x, y]])
        pieces[-1].append(end)
    return pieces


def _split_polygon(rings: list[Path]) -> list[list[Path]]:
    """Return the polygons on both sides. A hole that crosses the date line becomes a notch in each."""
    arcs: list[Path] = []
    holes = []
    for ring in rings:
        if len(pieces := _cut(ring)) > 1 and not follows_pole(ring):
            # A ring is closed, so its last piece continues in its first.
            arcs += [pieces[-1] + pieces[0][1:], *pieces[1:-1]]
        else:
            holes.append(ring)
    # Count the arcs that run from one side of the map to the other. If that is odd, a ring goes round the earth. It
    # encloses the nearer pole, so an arc along that pole's border of the map closes it.
    if sum(arc[0][0] != arc[-1][0] for arc in arcs) % 2:
        pole = math.copysign(90, sum(y for _, y in rings[0]))
        arcs.append([[-180.0, pole], [180.0, pole]])
    polygons = [[shell] for shell in _close_arcs(arcs)]
    for hole in holes:
        # Give the hole to the shell that encloses most of three of its points. One point would not do, because a hole
        # may touch its shell in a vertex. It cannot do so in the middle of an edge as well.
        tested = [hole[0], [(a + b) / 2 for a, b in zip(hole[0], hole[1], strict=True)], hole[2]]
        counts = [sum(_encloses(polygon[0], point) for point in tested) for polygon in polygons]
        polygons[counts.index(max(counts))].append(hole)
    return polygons


def _close_arcs(arcs: list[Path]) -> list[Path]:
    """Join paths that begin and end on the date line into rings.

    From south to north, the date line is inside the polygon between the first two ends, between the next two, and so
    on.
    """
    # An end is the number of an arc with the index 0 or -1 of its vertex. ``~end`` gives the other index.
    ends = [(number, end) for number in range(len(arcs)) for end in (0, -1)]
    # Vertices sort by longitude and then by latitude, so each side of the map is ordered from south to north.
    ends.sort(key=lambda at: arcs[at[0]][at[1]])
    partners = {end: ends[index ^ 1] for index, end in enumerate(ends)}  # This pairs 0 with 1, 2 with 3, and so on.
    rings = []
    used: set[int] = set()
    for first in range(len(arcs)):
        ring: Path = []
        number, end = first, 0
        # Follow an arc to its other end, and go on with the arc whose end is paired with that one.
        while number not in used:
            used.add(number)
            ring += arcs[number][::-1] if end else arcs[number]
            number, end = partners[number, ~end]
        if ring:
            rings.append([*ring, ring[0]])
    return rings


def _encloses(ring: Path, point: list[float]) -> bool:
    """Return True if a ray from the point to the east crosses the ring an odd number of times."""
    spend_work(_EDGE_NS * len(ring))
    end_if_abandoned()
    x, y = point
    # For each edge that spans the point's latitude, this tells whether it passes east of the point.
    sides = (x < ax + (bx - ax) * (y - ay) / (by - ay) for (ax, ay), (bx, by) in pairwise(ring) if (ay > y) != (by > y))
    return sum(sides) % 2 == 1

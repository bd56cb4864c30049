"""Finds the edges of a polygon that cross each other.

The library shapely could do that, but this may run on the event loop, which must not wait for its import.

The search sweeps from west to east. An edge is *open* while the sweep has not passed its eastern end, and each new edge
is compared with the open ones. Two edges cross if the ends of each lie on different sides of the other.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from cratepy.resources.work_budget import spend_work
from cratepy.types.shape_paths import Path

#: The most open edges that an edge is compared with, which keeps the search linear. A meridian rarely meets more edges
#: than this. If one does, a crossing may be missed.
OPEN_EDGES_MAX: Final = 64
#: The rough time in nanoseconds for comparing an edge with the others.
_EDGE_NS: Final = 5_000

#: The western and the eastern end, each as [longitude, latitude].
_Edge = list[list[float]]


def has_crossing_edges(rings: list[Path]) -> bool:
    """Return True if two edges are found to cross on a flat map. Edges that only touch do not count."""
    spend_work(_EDGE_NS * sum(map(len, rings)))
    if len(rings) == 1 and _is_star_shaped(rings[0]):
        return False
    open_edges: list[_Edge] = []
    for edge in sorted(sorted(ends) for ring in rings for ends in pairwise(ring)):  # From west to east.
        # Keep the edges whose eastern end lies east of this edge's western end.
        open_edges = [other for other in open_edges[-OPEN_EDGES_MAX:] if other[1][0] > edge[0][0]]
        for other in open_edges:
            if _separates(edge, other) and _separates(other, edge):
                return True
        open_edges.append(edge)
    return False


def _is_star_shaped(ring: Path) -> bool:
    """Return True if a ring goes round the mean of its vertices once without turning back, as most small ones do."""
    x, y = (sum(values) / len(ring) for values in zip(*ring, strict=True))
    # The sign of each cross product tells in which direction an edge passes the mean.
    turns = [(ax - x) * (by - y) - (ay - y) * (bx - x) for (ax, ay), (bx, by) in pairwise(ring)]
    keeps_direction = min(turns) > 0 or max(turns) < 0
    # A ring that goes round once passes the mean's latitude northwards once.
    return keeps_direction and sum([a[1] <= y < b[1] for a, b in pairwise(ring)]) == 1


def _separates(edge: _Edge, other: _Edge) -> bool:
    """Return True if the ends of ``other`` lie on different sides of the line through ``edge``."""
    ((x, y), (end_x, end_y)), (first, second) = edge, other
    dx, dy = end_x - x, end_y - y
    # The sign of a cross product tells on which side of the line a point lies.
    first_side = dx * (first[1] - y) - dy * (first[0] - x)
    second_side = dx * (second[1] - y) - dy * (second[0] - x)
    return first_side * second_side < 0

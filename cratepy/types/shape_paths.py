"""Examines a line or a ring of longitudes and latitudes. A *long* edge joins longitudes that are over 180° apart."""

from __future__ import annotations

import math
from itertools import pairwise

Path = list[list[float]]


def list_long_edges(path: Path) -> list[tuple[list[float], list[float]]]:
    if not path or max(path)[0] - min(path)[0] <= 180:
        return []
    return [(start, end) for start, end in pairwise(path) if abs(start[0] - end[0]) > 180]


def passes_date_line(path: Path, *, is_ring: bool) -> bool:
    """Return True if a path gets from one side of the date line to the other when its edges take the shorter way."""
    if not list_long_edges(path):
        return False
    # A vertex on the date line itself belongs to neither side, so the test is repeated without those.
    apart = [vertex for vertex in path if -180 < vertex[0] < 180]
    return bool(list_long_edges(apart + apart[:1] if is_ring else apart))


def count_laps(ring: Path) -> int:
    """Return how often a ring goes round the earth when its edges take the shorter way."""
    # Each long edge crosses the date line, eastwards or westwards. Opposite crossings cancel out.
    return abs(sum(1 if start > end else -1 for start, end in list_long_edges(ring)))


def follows_pole(ring: Path) -> bool:
    """Return True if a ring runs along the upper or lower border of a flat map, as Antarctica's often does."""
    return any(abs(start[0] - end[0]) == 360 and abs(start[1]) == 90 for start, end in list_long_edges(ring))


def may_cross_date_line(ring: Path) -> bool:
    """Return True if a ring can be read as one that crosses the date line and comes back."""
    return passes_date_line(ring, is_ring=True) and not count_laps(ring) and not follows_pole(ring)


def signed_area(ring: Path) -> float:
    """Return the area of a ring on a flat map, which is negative if it runs clockwise.

    Offsets from its first vertex keep small shapes far from the origin accurate.
    """
    moved = [(vertex[0] - ring[0][0], vertex[1] - ring[0][1]) for vertex in ring]
    return math.fsum(a[0] * b[1] - b[0] * a[1] for a, b in pairwise(moved)) / 2

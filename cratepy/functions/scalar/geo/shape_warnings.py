"""Warns of the polygons that may cover other points than their author means."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from cratepy.functions.scalar.geo.date_line import split_at_date_line
from cratepy.functions.scalar.geo.outlines import has_crossing_edges
from cratepy.types.shapes import is_clockwise, list_members, simple_shapes

CROSSING_WARNING: Final = "A polygon crosses itself. The parts that it encloses twice count as outside of it"
DATE_LINE_WARNING: Final = (
    "A polygon with an edge of more than 180 degrees is taken to run clockwise across the date line. "
    "If you mean the long way, add a vertex in the middle of that edge"
)


def list_shape_warnings(shape: dict[str, Any]) -> Iterator[str]:
    """Yield the warnings for a GeoJSON shape, or for each member of a collection."""
    for member in list_members(shape):
        pieces = split_at_date_line(member)
        # The split returns the same object unless the shape crosses the date line.
        if pieces is not member and is_clockwise(member):
            yield DATE_LINE_WARNING
        if any(kind == "polygon" and has_crossing_edges(rings) for kind, rings in simple_shapes(pieces)):
            yield CROSSING_WARNING

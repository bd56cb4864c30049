"""Decides with shapely whether two GeoJSON shapes intersect or one covers the other.

This is plane geometry: longitude and latitude are x and y, edges are straight, and nothing wraps around the date line.
The relations are those of the OGC model, with "covers" in place of "contains" as in Spatial4j (a point on a polygon's
border is within it). Stored shapes need not be valid: their parts may overlap, and the inside of a ring that
crosses itself follows the even-odd rule.

A call of GEOS cannot be cancelled and takes quadratic time if many edges cross, so such shapes are refused first.
Import this module only when it is needed, because importing shapely is slow.
"""

from __future__ import annotations

import functools
import itertools
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import numpy
import shapely

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.geo.boxes import overlap
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.shapes import simple_shapes

#: Pairs of edges that may cross in one comparison of shapes: about a second, and far more than two countries need.
SHAPE_CHECKS_MAX: Final = 300_000
#: The pairs of edges that one query of the index may return, which bounds its memory.
_PAIRS_PER_QUERY: Final = 4_000_000


class Planar:
    """A shape as shapely geometries, which are built when first needed. Several threads may share it."""

    def __init__(self, shape: dict[str, Any]) -> None:
        parts = list(simple_shapes(shape))
        self._points = [place for kind, place in parts if kind == "point"]
        lines = [line for kind, line in parts if kind == "linestring" and line]
        polygons = [rings for kind, rings in parts if kind == "polygon"]
        # GEOS cannot handle lines and rings that stay in one place, so they become points.
        self._points += (path[0] for path in itertools.chain(lines, *polygons) if not _has_length(path))
        self._lines = _to_arrays(lines)
        self._polygons = [kept for rings in polygons if (kept := _to_arrays(rings))]
        self._paths = [*self._lines, *(ring for rings in self._polygons for ring in rings)]
        self.edge_count = sum(len(path) - 1 for path in self._paths)
        #: GEOS builds the indexes of a prepared geometry during its first uses, which is not thread-safe.
        self._lock = threading.Lock()

    @functools.cached_property
    def _parts(self) -> list[Any]:
        """The polygons, lines and points as written. The polygons may be invalid."""
        found = [shapely.Polygon(shell, holes) for shell, *holes in self._polygons]
        found += map(shapely.linestrings, self._lines)
        return [*found, shapely.multipoints(self._points)] if self._points else found

    @functools.cached_property
    def _part_boxes(self) -> Any:
        return shapely.bounds(self._parts).T

    @functools.cached_property
    def _valid_parts(self) -> Any:
        """The polygons and lines. An invalid polygon is split, with rounded vertices where its edges cross."""
        _check_crossings(self, self)
        parts = shapely.make_valid(self._parts[: len(self._polygons) + len(self._lines)])
        # A repaired polygon may be a collection of multi-part geometries.
        parts = shapely.get_parts(shapely.get_parts(parts))
        return parts[shapely.get_dimensions(parts) > 0]

    @functools.cached_property
    def _containers(self) -> dict[int, Any]:
        """For lines (1) and polygons (2), the prepared geometry of the parts that can cover them.

        GEOS gives wrong answers for a collection that also has parts of a lower dimension.
        """
        dimensions = shapely.get_dimensions(self._valid_parts)
        found = {dimension: _collect(self._valid_parts[dimensions >= dimension]) for dimension in (1, 2)}
        shapely.prepare(list(found.values()))
        return found

    @functools.cached_property
    def edges(self) -> Any:
        """An index of the bounding boxes of the edges."""
        ends = [numpy.stack((path[:-1], path[1:]), axis=1) for path in self._paths]
        return shapely.STRtree(shapely.linestrings(numpy.concatenate(ends)))

    def intersects(self, other: Planar) -> bool:
        """Return True if the two shapes share at least one point.

        Raise SQLParseError if they have too many edges that may cross.
        """
        _check_crossings(self, other)
        small, large = sorted((self, other), key=lambda shape: shape.edge_count)
        if not small._parts:
            return False
        if len(small._parts) == 1:
            with _locking([small, large]):
                shapely.prepare(large._parts)
                return bool(shapely.intersects(large._parts, small._parts[0]).any())
        index, step = shapely.STRtree(small._parts), max(_PAIRS_PER_QUERY // len(small._parts), 1)
        with large._lock:
            shapely.prepare(large._parts)
            chunks = (large._parts[start : start + step] for start in range(0, len(large._parts), step))
            return any(index.query(chunk, predicate="intersects").size for chunk in chunks)

    def covers(self, inner: Planar) -> bool:
        """Return True if every point of ``inner`` belongs to this shape, including its boundary.

        Raise SQLParseError if the shapes are too large to be compared or one is invalid.
        """
        if inner._points and not self.covered_points(*numpy.transpose(inner._points)).all():
            return False
        if not inner.edge_count or not self.edge_count:
            return not inner.edge_count
        _check_crossings(self, inner)
        try:
            containers = [self._containers[dimension] for dimension in shapely.get_dimensions(inner._valid_parts)]
            with self._lock:
                return all(map(shapely.covers, containers, inner._valid_parts))
        except shapely.errors.GEOSException as error:
            raise SQLParseError(f"Shapes cannot be compared because one is invalid: {error}") from error

    def covered_points(self, xs: Any, ys: Any) -> Any:
        """Return a mask of the points, given as arrays of degrees, that belong to the shape."""
        found: Any = numpy.zeros(len(xs), dtype=bool)
        if not len(xs) or not self._parts:
            return found
        with self._lock:
            for index in overlap(self._part_boxes, (xs.min(), ys.min(), xs.max(), ys.max())).nonzero()[0]:
                end_if_abandoned()
                (near,) = overlap(self._part_boxes[:, index], (xs, ys, xs, ys)).nonzero()
                shapely.prepare(self._parts[index])
                found[near] |= shapely.intersects_xy(self._parts[index], xs[near], ys[near])
        return found


def cover_points(shapes: Sequence[Planar], codes: Any, points: Any) -> Any:
    """Return a mask of the points that belong to their shape, which is the one at their code."""
    # All shapes of one part are tested in one call, in which None covers nothing.
    parts = numpy.fromiter((shape._parts[0] if len(shape._parts) == 1 else None for shape in shapes), object)
    with _locking(shapes):
        shapely.prepare(parts)
        found = shapely.intersects_xy(parts.take(codes), *points)
    for code in shapely.is_missing(parts).nonzero()[0].tolist():
        (rows,) = (codes == code).nonzero()
        found[rows] = shapes[code].covered_points(*points.take(rows, axis=1))
    return found


@contextmanager
def _locking(shapes: Sequence[Planar]) -> Iterator[None]:
    """Hold the locks of the shapes. All threads take them in the same order, so none waits for another forever."""
    locks = sorted({shape._lock for shape in shapes}, key=id)
    for lock in locks:
        lock.acquire()
    try:
        yield
    finally:
        for lock in locks:
            lock.release()


def _to_arrays(paths: list[list[list[float]]]) -> list[Any]:
    """Return the paths that have a length as arrays, which take an eighth of the memory."""
    return [numpy.array(path) for path in paths if _has_length(path)]


def _has_length(path: list[list[float]]) -> bool:
    """Return True if the path has at least two different vertices."""
    return any(vertex != path[0] for vertex in path)


def _collect(parts: Any) -> Any:
    """Return the only geometry in ``parts``, or a GeometryCollection of all of them."""
    return parts[0] if len(parts) == 1 else shapely.GeometryCollection(list(parts))


def _check_crossings(left: Planar, right: Planar) -> None:
    """Raise SQLParseError if too many pairs of edges have overlapping bounding boxes, and so may cross."""
    # Every edge meets itself and its two neighbours.
    remaining = SHAPE_CHECKS_MAX + 3 * min(left.edge_count, right.edge_count)
    if left.edge_count * right.edge_count <= remaining:
        return
    step = max(_PAIRS_PER_QUERY // left.edge_count, 1)
    for start in range(0, right.edge_count, step):
        remaining -= left.edges.query(right.edges.geometries[start : start + step]).shape[1]
        if remaining < 0:
            raise SQLParseError(f"Shapes are too large to be compared: more than {SHAPE_CHECKS_MAX} checks")

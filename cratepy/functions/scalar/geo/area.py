"""Computes the area of a GeoJSON shape as Spatial4j does.

It is the fraction of the bounding box that the shape fills on the plane, times the area of that box on the sphere.
"""

from __future__ import annotations

import math
from typing import Any, Final

from cratepy.types.shape_paths import signed_area
from cratepy.types.shapes import simple_shapes

_DEGREES_PER_RADIAN: Final = 180 / math.pi


def area(shape: dict[str, Any]) -> float:
    """Estimate the area of a GeoJSON shape on the sphere in square degrees. Points and lines have area 0.

    The spherical area of the bounding box is scaled by the share of that box that the shape fills in the plane.
    """
    if shape["type"].lower() == "geometrycollection":
        return math.fsum(area(part) for part in shape["geometries"])
    polygons = [coordinates for kind, coordinates in simple_shapes(shape) if kind == "polygon"]
    rings = [ring for polygon in polygons for ring in polygon]
    if not rings:
        return 0.0
    flat = math.fsum(abs(signed_area(ring)) * (-1 if index else 1) for p in polygons for index, ring in enumerate(p))
    xs, ys = [x for ring in rings for x, _ in ring], [y for ring in rings for _, y in ring]
    width, height = max(xs) - min(xs), max(ys) - min(ys)
    if flat <= 0 or not width or not height:
        return 0.0
    box = _DEGREES_PER_RADIAN * width * (math.sin(math.radians(max(ys))) - math.sin(math.radians(min(ys))))
    return box * (flat / (width * height))

"""Parses well-known text (WKT) into GeoJSON, and validates GeoJSON shapes.

A shape is a dict such as ``{"coordinates": …, "type": …}``. The structure and range of coordinates are checked, but not
the topology of polygons. Sources: RFC 7946, OGC's WKT and CrateDB's GeoJSONUtils.

A position may have a height and a measure after its longitude and latitude. They are kept, but no function uses them.

Shapely's parser is not used: casts run on the event loop, which must not wait for its import, and it accepts other
texts than this one.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterator
from typing import Any, Final

from cratepy import limits
from cratepy.errors import StatementTooComplex
from cratepy.types.parsing import Unparsable
from cratepy.types.shape_paths import may_cross_date_line, signed_area

#: WKT word → (GeoJSON type, nesting of coordinates below the list of the word's own parentheses).
_TYPES: Final = {
    "POINT": ("Point", 0),
    "LINESTRING": ("LineString", 1),
    "POLYGON": ("Polygon", 2),
    "MULTIPOINT": ("MultiPoint", 1),
    "MULTILINESTRING": ("MultiLineString", 2),
    "MULTIPOLYGON": ("MultiPolygon", 3),
}
_DEPTHS: Final[dict[str, int]] = dict(_TYPES.values())
_RING_POINTS_MIN: Final = 4
_POSITION_NUMBERS_MAX: Final = 4
_TOKEN: Final = re.compile(r"[A-Za-z]+|[(),]|[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?")


def parse_wkt(text: str) -> dict[str, Any]:
    """Parse well-known text into a GeoJSON shape. Raises Unparsable if it is invalid."""
    tokens = _tokenize(text)
    shape, rest = _parse_shape(tokens, 0, text, 0)
    if rest != len(tokens):
        raise Unparsable(text)
    return shape


def validate_shape(value: Any, depth: int = 0) -> dict[str, Any]:
    """Return a GeoJSON shape with its coordinates as floats, or raise Unparsable if it is invalid.

    ``depth`` is the number of enclosing geometry collections.
    """
    _check_depth(depth)
    if not isinstance(value, dict) or not isinstance(value.get("type"), str):
        raise Unparsable(str(value))
    kind = value["type"]
    if kind.lower() == "geometrycollection" and isinstance(value.get("geometries"), list):
        return {**value, "geometries": [validate_shape(part, depth + 1) for part in value["geometries"]]}
    names = {name.lower(): name for name in _DEPTHS}
    name = names.get(kind.lower())
    if name is None:
        raise Unparsable(kind)
    return _check_coordinates(
        {**value, "coordinates": _to_float_coordinates(value.get("coordinates"), _DEPTHS[name])}, name
    )


def _check_depth(depth: int) -> None:
    """Raise StatementTooComplex if geometry collections are nested too deeply."""
    if depth > limits.OBJECT_DEPTH_MAX:
        raise StatementTooComplex(f"A shape has more than {limits.OBJECT_DEPTH_MAX} collections inside of each other")


def _check_coordinates(shape: dict[str, Any], name: str) -> dict[str, Any]:
    """Return the shape, or raise Unparsable if a polygon ring is not closed or a coordinate is out of range."""
    for ring in (ring for polygon in _list_polygons(shape, name) for ring in polygon):
        if len(ring) < _RING_POINTS_MIN or ring[0][:2] != ring[-1][:2]:
            raise Unparsable("a ring must be closed")
    for point in _flatten_points(shape["coordinates"], _DEPTHS[name]):
        if not -180 <= point[0] <= 180 or not -90 <= point[1] <= 90:
            raise Unparsable("a point must be on the earth")
        if len(point) > 2 and not all(map(math.isfinite, point)):
            raise Unparsable("a height must be finite")
    return shape


def _list_polygons(shape: dict[str, Any], name: str) -> Any:
    return {"Polygon": [shape["coordinates"]], "MultiPolygon": shape["coordinates"]}.get(name, [])


def _flatten_points(coordinates: Any, depth: int) -> list[list[float]]:
    """Return all points of GeoJSON coordinates that are nested ``depth`` lists deep as one list."""
    if not depth:
        return [coordinates]
    points: list[Any] = coordinates
    for _ in range(depth - 1):
        points = [point for part in points for point in part]
    return points


def _to_float_coordinates(value: Any, depth: int) -> Any:
    """Convert positions nested ``depth`` lists deep to floats. Raise Unparsable for any other structure."""
    if not isinstance(value, list):
        raise Unparsable(str(value))
    if depth == 1 and set(map(type, value)) == {list} and set(map(len, value)) == {2}:
        if set(map(type, itertools.chain.from_iterable(value))) == {float}:
            return value  # Most paths need no conversion.
    if depth:
        return [_to_float_coordinates(item, depth - 1) for item in value]
    if not 2 <= len(value) <= _POSITION_NUMBERS_MAX:
        raise Unparsable(str(value))
    for part in value:
        if type(part) is not float and (not isinstance(part, int | float) or isinstance(part, bool)):
            raise Unparsable(str(value))
    return list(map(float, value))


def _tokenize(text: str) -> list[str]:
    tokens: list[str] = _TOKEN.findall(text)
    if "".join(tokens) != "".join(text.split()):
        raise Unparsable(text)  # The search has skipped something other than white space.
    return tokens


def _parse_shape(tokens: list[str], position: int, text: str, collections: int) -> tuple[dict[str, Any], int]:
    """Parse one shape, and return it as GeoJSON with the index of the next token."""
    _check_depth(collections)
    word = tokens[position].upper() if position < len(tokens) else ""
    if position + 1 < len(tokens) and tokens[position + 1].upper() in ("Z", "ZM"):
        position += 1  # M alone is refused, because GeoJSON would take its measures for heights.
    if word == "GEOMETRYCOLLECTION":
        return _parse_collection(tokens, position + 1, text, collections + 1)
    if word not in _TYPES:
        raise Unparsable(text)
    name, depth = _TYPES[word]
    if depth == 0:
        position = _expect(tokens, position + 1, "(", text)
        point, position = _parse_point(tokens, position, text)
        return _check_coordinates({"coordinates": point, "type": name}, name), _expect(tokens, position, ")", text)
    coordinates, position = _parse_coordinate_list(tokens, position + 1, depth, text)
    return _orient(_check_coordinates({"coordinates": coordinates, "type": name}, name)), position


def _orient(shape: dict[str, Any]) -> dict[str, Any]:
    """Keep the meaning of WKT, where a polygon crosses the date line whichever way it turns, unlike in GeoJSON."""
    shells = [rings[0] for rings in _list_polygons(shape, shape["type"]) if may_cross_date_line(rings[0])]
    if all(signed_area(shell) <= 0 for shell in shells):
        return shape
    for shell in shells:
        if signed_area(shell) < 0:
            shell.reverse()  # All parts of a MultiPolygon share one orientation.
    return {"coordinates": shape["coordinates"], "orientation": "clockwise", "type": shape["type"]}


def is_clockwise(shape: dict[str, Any]) -> bool:
    """Return True if a shape says that its outer rings run clockwise, by CrateDB's extension of GeoJSON."""
    return str(shape.get("orientation")).lower() in ("clockwise", "cw", "left")


def _parse_collection(tokens: list[str], position: int, text: str, collections: int) -> tuple[dict[str, Any], int]:
    """Parse the shapes of a GEOMETRYCOLLECTION, and return it with the index of the next token."""
    position = _expect(tokens, position, "(", text)
    parts = []
    while True:
        part, position = _parse_shape(tokens, position, text, collections)
        parts.append(part)
        if position < len(tokens) and tokens[position] == ",":
            position += 1
            continue
        return {"geometries": parts, "type": "GeometryCollection"}, _expect(tokens, position, ")", text)


def _parse_coordinate_list(tokens: list[str], position: int, depth: int, text: str) -> tuple[list[Any], int]:
    """Parse a list of points nested ``depth`` levels deep, and return it with the index of the next token."""
    position = _expect(tokens, position, "(", text)
    if depth == 1 and (pairs := _parse_pairs(tokens, position)):
        return pairs, position + 3 * len(pairs)
    items: list[Any] = []
    while True:
        item: Any
        if depth > 1:
            item, position = _parse_coordinate_list(tokens, position, depth - 1, text)
        elif position < len(tokens) and tokens[position] == "(":
            item, position = _parse_point(tokens, position + 1, text)
            position = _expect(tokens, position, ")", text)
        else:
            item, position = _parse_point(tokens, position, text)
        items.append(item)
        if position < len(tokens) and tokens[position] == ",":
            position += 1
            continue
        return items, _expect(tokens, position, ")", text)


def _parse_pairs(tokens: list[str], position: int) -> list[list[float]] | None:
    """Parse the usual ``x y, x y)`` at once, or return None if the list has another form."""
    try:
        path = tokens[position : tokens.index(")", position)]
        if len(path) % 3 != 2 or set(path[2::3]) != {","}:
            return None
        return [[float(x), float(y)] for x, y in zip(path[::3], path[1::3], strict=True)]
    except ValueError:
        return None


def _parse_point(tokens: list[str], position: int, text: str) -> tuple[list[float], int]:
    """Parse two to four coordinates, and return the point with the index of the next token."""
    end = position + 2
    try:
        while end < position + _POSITION_NUMBERS_MAX and tokens[end] not in ",)":
            end += 1
        return list(map(float, tokens[position:end])), end
    except (ValueError, IndexError) as error:
        raise Unparsable(text) from error


def _expect(tokens: list[str], position: int, wanted: str, text: str) -> int:
    """Return the position after the token ``wanted``, or raise Unparsable if another token is there."""
    if position >= len(tokens) or tokens[position] != wanted:
        raise Unparsable(text)
    return position + 1


def list_members(shape: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the shapes in a collection and in its nested ones. Any other shape is its own only member."""
    if shape["type"].lower() != "geometrycollection":
        return [shape]
    return [member for part in shape["geometries"] for member in list_members(part)]


def simple_shapes(shape: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield (kind, coordinates) for each point, linestring and polygon in a GeoJSON shape, without heights."""
    return ((kind, _drop_heights(kind, coordinates)) for kind, coordinates in _list_parts(shape))


def has_heights(shape: dict[str, Any]) -> bool:
    return any(coordinates != _drop_heights(kind, coordinates) for kind, coordinates in _list_parts(shape))


def _list_parts(shape: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    for member in list_members(shape):
        kind = member["type"].lower()
        for part in member["coordinates"] if kind.startswith("multi") else [member["coordinates"]]:
            yield kind.removeprefix("multi"), part


def _drop_heights(kind: str, coordinates: list[Any]) -> list[Any]:
    if kind == "point":
        return coordinates[:2]
    if kind == "polygon":
        return [_drop_heights("linestring", ring) for ring in coordinates]
    return coordinates if sum(map(len, coordinates)) == 2 * len(coordinates) else [point[:2] for point in coordinates]

"""Shapes at the date line and with heights, in the cases that random shapes do not reach."""

from __future__ import annotations

import math

import pytest

from cratepy.functions.scalar.geo.area import area
from cratepy.functions.scalar.geo.date_line import split_at_date_line
from cratepy.functions.scalar.geo.shape_relations import Planar
from cratepy.functions.scalar.geo.shape_warnings import CROSSING_WARNING, DATE_LINE_WARNING, list_shape_warnings
from cratepy.types.parsing import Unparsable
from cratepy.types.shapes import parse_wkt, validate_shape


@pytest.mark.parametrize(
    ("text", "inside", "outside"),
    [
        ("LINESTRING (179 0, -179 2)", "180 1, -180 1, -179.5 1.5", "0 1"),
        ("LINESTRING (179 0, 180 0, -180 0, -179 0)", "179.5 0, -179.5 0", "0 0"),
        ("POLYGON ((170 0, 180 0, -170 0, -170 9, -180 9, 170 9, 170 0))", "175 5, -175 5, 180 5", "0 5"),
        ("POLYGON ((170 0, -170 0, -170 2, 175 2, 175 7, -170 7, -170 9, 170 9, 170 0))", "-175 1, -175 8", "180 5"),
        ("POLYGON ((170 0, -170 0, -170 9, 170 9, 170 0), (178 4, -178 4, -178 6, 178 6, 178 4))", "180 2", "-180 5"),
        ("POLYGON ((170 0, -170 0, -170 9, 170 9, 170 0), (-170 5, -175 4, -175 6, -170 5))", "-176 5", "-174 5"),
        ("MULTIPOLYGON (((170 0, -170 0, 170 4, 170 0)), ((170 5, 170 9, -170 5, 170 5)))", "180 1, 180 6", "0 1, 0 6"),
        ("POLYGON ((0 66, 120 66, -120 66, 0 66))", "0 90, 180 70, -60 70", "0 60, 0 -80"),
        ("POLYGON ((-180 -84, -150 -86, -60 -65, 90 -66, 179 -84, -180 -84))", "0 -80, 0 -90", "-150 -85, 0 0"),
        ("POLYGON ((0 -89, 120 -89, -120 -89, 0 -89), (0 -70, -120 -75, 120 -70, 0 -70))", "0 -80", "0 -90, 0 -60"),
    ],
)
def test_a_long_edge_crosses_the_date_line(text: str, inside: str, outside: str) -> None:
    pieces = Planar(split_at_date_line(parse_wkt(text)))
    assert pieces.covers(Planar(parse_wkt(f"MULTIPOINT ({inside})")))
    assert not pieces.intersects(Planar(parse_wkt(f"MULTIPOINT ({outside})")))
    assert CROSSING_WARNING not in list_shape_warnings(parse_wkt(text))


@pytest.mark.parametrize(
    "text",
    [
        "POLYGON ((-180 -90, 180 -90, 180 90, -180 90, -180 -90))",
        "POLYGON ((-180 -90, 180 -90, 180 -80, 170 -70, 0 -70, -170 -70, -180 -80, -180 -90))",
        "POLYGON ((-180 -90, 180 -90, 180 -80, 170 -70, -170 -70, -180 -80, -180 -90))",
        "POLYGON ((-100 0, 0 0, 100 0, 100 9, -100 9, -100 0))",
        "MULTIPOLYGON (((170 0, 180 0, 180 9, 170 0)), ((-180 0, -170 0, -180 9, -180 0)))",
        "LINESTRING (-180 0, 180 0)",
    ],
)
def test_the_shapes_of_flat_maps_stay_as_they_are(text: str) -> None:
    assert split_at_date_line(shape := parse_wkt(text)) is shape


@pytest.mark.parametrize("orientation", [{}, {"orientation": "CW"}])
@pytest.mark.parametrize("step", [1, -1])
def test_the_orientation_of_geojson_decides_which_way_a_long_edge_goes(step: int, orientation: dict[str, str]) -> None:
    ring = [[-179, -85], [179, -85], [179, 85], [-179, 85], [-179, -85]][::step]
    polygon = {"type": "Polygon", "coordinates": [ring], **orientation}
    for shape in (polygon, {"type": "GeometryCollection", "geometries": [polygon]}):
        assert (split_at_date_line(shape) is shape) == (step == (-1 if orientation else 1))


def test_clockwise_wkt_crosses_the_date_line_with_its_coordinates_and_a_warning() -> None:
    shape = validate_shape(parse_wkt("POLYGON ((170 0, 170 9, -170 0, 170 0))"))
    assert shape["coordinates"] == [[[170, 0], [170, 9], [-170, 0], [170, 0]]]
    assert list(list_shape_warnings(shape)) == [DATE_LINE_WARNING]
    assert not list(list_shape_warnings(parse_wkt("POLYGON ((170 0, -170 0, 170 9, 170 0))")))


def test_a_pentagram_crosses_itself_although_it_always_turns_one_way() -> None:
    assert CROSSING_WARNING in list_shape_warnings(parse_wkt("POLYGON ((0 10, 6 -8, -9 3, 9 3, -6 -8, 0 10))"))


def test_neither_the_date_line_nor_heights_change_an_area() -> None:
    across = split_at_date_line(parse_wkt("POLYGON Z ((170 0 1, -170 3 2, 175 9 3, 170 0 4))"))
    assert math.isclose(area(across), area(parse_wkt("POLYGON ((0 0 7, 20 3 7, 5 9 7, 0 0 7))")))


def test_heights_are_kept_and_checked() -> None:
    assert parse_wkt("point zm (1 2 3 4)")["coordinates"] == [1, 2, 3, 4]
    line = {"type": "LineString", "coordinates": [[1, 2, -8000.5], [3, 4]]}
    assert validate_shape(line) == parse_wkt("LINESTRING (1 2 -8000.5, 3 4)") == line
    for text in ("POINT M (1 2 3)", "POINT (1 2 3 4 5)", "POINT (1 2 nan)", "POINT (1 2 3", "POINT Z", "POINT (1; 2)"):
        with pytest.raises(Unparsable):
            parse_wkt(text)

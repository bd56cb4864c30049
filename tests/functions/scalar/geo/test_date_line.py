"""Shapes at the date line and with heights, in the cases that random shapes do not reach."""

from __future__ import annotations

import math

import pytest

from cratepy.functions.scalar.geo.area import area
from cratepy.functions.scalar.geo.date_line import split_at_date_line
from cratepy.functions.scalar.geo.outlines import crosses_itself
from cratepy.functions.scalar.geo.shape_relations import Planar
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
    ],
)
def test_a_long_edge_crosses_the_date_line(text: str, inside: str, outside: str) -> None:
    pieces = Planar(split_at_date_line(parse_wkt(text)))
    assert pieces.covers(Planar(parse_wkt(f"MULTIPOINT ({inside})")))
    assert not pieces.intersects(Planar(parse_wkt(f"MULTIPOINT ({outside})")))
    assert not crosses_itself(parse_wkt(text))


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


def test_a_pentagram_crosses_itself_although_it_always_turns_one_way() -> None:
    assert crosses_itself(parse_wkt("POLYGON ((0 10, 6 -8, -9 3, 9 3, -6 -8, 0 10))"))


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

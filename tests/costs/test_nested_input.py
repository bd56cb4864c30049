"""Input that is nested too deeply is refused with an error for the client, not with an internal one."""

from __future__ import annotations

import json

import pytest

from cratepy.errors import CrateError, StatementTooComplex
from cratepy.execution.distributed.phases import to_client_error
from cratepy.execution.engine.failures import translate_error
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.http.replies import JsonRows
from cratepy.protocols.http.statements import parse_body
from cratepy.types.casts import convert
from cratepy.types.data_types import GEO_POINT, INTEGER, JSONB, OBJECT, TEXT, DataType, array_of
from cratepy.types.registry import TYPE_NAMES

SHAPE = TYPE_NAMES["geo_shape"]
POINT = '{"type": "Point", "coordinates": [1, 2]}'
COLLECTION = '{"type": "GeometryCollection", "geometries": ['
#: For each notation: what opens a level, the innermost value, and what closes a level.
NOTATIONS = {
    "array": ("{", "", "}"),
    "JSON array": ("[", "", "]"),
    "JSON object": ('{"a":', "1", "}"),
    "parentheses": ("(", "1", ")"),
    "WKT": ("GEOMETRYCOLLECTION(", "POINT(1 2)", ")"),
    "GeoJSON": (COLLECTION, POINT, "]}"),
}
TARGETS = [array_of(INTEGER), array_of(OBJECT), OBJECT, JSONB, SHAPE, GEO_POINT, TYPE_NAMES["int4range"]]


@pytest.mark.parametrize("notation", NOTATIONS)
@pytest.mark.parametrize("target", TARGETS, ids=lambda target: target.name)
def test_a_cast_of_nested_text_gives_a_value_or_is_refused(notation: str, target: DataType) -> None:
    opening, innermost, closing = NOTATIONS[notation]
    for depth in (150, 330, 480, 900, 950, 5_000):
        try:
            value = convert(opening * depth + innermost + closing * depth, TEXT, target)
        except CrateError as error:
            codes = {error.code}
        else:
            codes = set()
            assert JsonRows([OutputColumn(1, "x", target)]).encode([[value]])
        assert codes <= {4000, 4003}


def test_a_stored_shape_of_many_collections_can_be_read() -> None:
    """Such shapes exist in data that earlier versions stored."""
    shape = json.loads(COLLECTION * 150 + POINT + "]}" * 150)
    assert json.loads(JsonRows([OutputColumn(1, "x", SHAPE)]).encode([[shape]])) == [shape]


def test_a_nested_request_with_exact_numbers_is_refused() -> None:
    """The parser accepts 1,024 levels, and Python 1,000 calls."""
    depth = 1_010
    body = b'{"stmt": "SELECT ?", "args": [1.00000000000000000000000001, ' + b"[" * depth + b"]" * depth + b"]}"
    with pytest.raises(StatementTooComplex):
        parse_body(body)


def test_an_exhausted_stack_is_reported_as_deep_nesting() -> None:
    from_engine = ValueError("Recursion level in ArrowSchema struct exceeded")
    assert isinstance(translate_error(from_engine, kernel_error=None, job_id="j", memory_bytes=1), StatementTooComplex)
    assert isinstance(to_client_error(RecursionError(), job_id="j", name_of=str), StatementTooComplex)

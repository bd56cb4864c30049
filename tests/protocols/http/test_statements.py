"""Parsing of /_sql bodies, type inference for JSON values, and their coercion to parameter types."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import msgspec
import pytest

from cratepy.errors import ConversionError, CrateError, SQLParseError
from cratepy.protocols.http.statements import column_type, has_query_flag, parse_body, value_type
from cratepy.server.http.arguments import BulkArguments, convert_arguments
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    MIXED_NUMBERS,
    NUMERIC,
    OBJECT,
    TEXT,
    TIMESTAMPTZ,
    UNDEFINED,
    DataType,
    array_of,
    bounded_numeric,
)
from cratepy.types.input_casts import read_argument
from tests.named_limits import limits
from tests.nesting import PARSER_DEPTH_EXCEEDED


def test_args_and_bulk_args_are_parsed_and_validated() -> None:
    request = parse_body(b'{"stmt":"x","args":[1,"a",null]}')
    assert (request.text, request.arguments, request.bulk_rows) == ("x", (1, "a", None), None)
    assert parse_body(b'{"stmt":"x","bulk_args":[[1]]}').bulk_rows == [[1]]
    assert parse_body(b'{"stmt":"x","bulk_args":[]}').bulk_rows == []
    assert parse_body(b'{"stmt":"x","args":[],"bulk_args":[]}').bulk_rows is None
    for bad in (b"", b"\xff", b'{"stmt":"x","args":[NaN]}', b'{"stmt":"x","foo":1}', b'{"stmt":"x","args":{}}'):
        with pytest.raises(CrateError):
            parse_body(bad)


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (b'{"stmt":"select ?","args":["\\ud800"]}', "surrogate"),
        (b'{"stmt":"select ?","args":[1e400]}', "infinity"),
        (b'{"stmt":"select \xff"}', "UTF-8"),
    ],
)
def test_the_error_for_unreadable_json_gives_the_reason(body: bytes, reason: str) -> None:
    with pytest.raises(SQLParseError, match=f"Expecting payload with `stmt` string.* arrays .*{reason}"):
        parse_body(body)


@pytest.mark.parametrize(
    ("value", "data_type"),
    [
        (None, None), (True, BOOLEAN), (1, INTEGER), (2**31, BIGINT), (1.0, DOUBLE), ("x", TEXT), ({}, OBJECT),
        ([], array_of(UNDEFINED)), ([1, None], array_of(INTEGER)), ([1, 2.5], array_of(DOUBLE)), ([1, True], None),
        ([1, "a"], MIXED_NUMBERS),
        ([[1], [2**40]], array_of(array_of(BIGINT))),
    ],
)  # fmt: skip
def test_types_are_inferred_from_json_values(value: Any, data_type: DataType | None) -> None:
    assert value_type(value) == data_type


@pytest.mark.parametrize(
    ("value", "data_type"),
    [([1, "a"], TEXT), ([1], INTEGER), ({"a": 1}, TEXT), (1, array_of(INTEGER)), ([{}], BOOLEAN)],
)
def test_arrays_and_objects_do_not_become_other_types(value: Any, data_type: DataType) -> None:
    with pytest.raises(ConversionError, match="Cannot cast value"):
        read_argument(value, data_type)


def test_numbers_beyond_64_bits_are_numerics() -> None:
    assert value_type(2**63) == value_type(-(10**38) + 1) == bounded_numeric(38, 0)
    assert value_type(10**38) == value_type(Decimal("1.000000000000000001")) == NUMERIC
    assert column_type([1, None, 2**63]) == bounded_numeric(38, 0)
    assert column_type([1, 0.5, Decimal("1.000000000000000001")]) == NUMERIC
    assert column_type([1, None, 2**40]) == BIGINT
    assert column_type([1, "x"]) is MIXED_NUMBERS


def test_query_flags_are_read_as_in_cratedb() -> None:
    assert [
        has_query_flag(q, "types") for q in ("types", "types=", "types=true", "types=1", "types=TRUE", "foo", "types&x")
    ] == [
        True,
        True,
        True,
        False,
        False,
        False,
        True,
    ]


@pytest.mark.parametrize(
    ("value", "data_type", "expected"),
    [
        ("2020-01-01T10:00:00Z", TIMESTAMPTZ, 1577872800000), (1577872800000, TIMESTAMPTZ, 1577872800000),
        ("5", INTEGER, 5), (5, TEXT, "5"), (5, DOUBLE, 5.0), (5.0, INTEGER, 5), (True, TEXT, "true"),
        (1.5, NUMERIC, "1.5"), (None, INTEGER, None), ([1, 2], array_of(DOUBLE), [1.0, 2.0]),
        ({"a": 1}, OBJECT, {"a": 1}),
        ("true", BOOLEAN, True),
    ],
)  # fmt: skip
def test_values_are_coerced_to_the_parameter_type(value: Any, data_type: DataType, expected: Any) -> None:
    assert read_argument(value, data_type) == expected


def test_mismatched_arguments_raise_descriptive_errors() -> None:
    with pytest.raises(SQLParseError, match="Cannot cast value `x` to type `integer`"):
        BulkArguments([[1], ["x"], [3]]).convert((INTEGER,))
    with pytest.raises(SQLParseError, match="mixed number of arguments"):
        BulkArguments([[1], [1, 2]])
    with pytest.raises(SQLParseError, match=r"placeholder \$2, but there are only 1 parameter values"):
        convert_arguments((1,), (INTEGER,), (INTEGER, INTEGER))
    assert convert_arguments((1, 2), (INTEGER, INTEGER), (INTEGER,)) == (1,)


@pytest.mark.parametrize("count", [4, 15, 16, 2**16 - 1, 2**16])
def test_a_bulk_column_keeps_its_floats_and_the_values_among_them(count: int) -> None:
    floats = [-0.0, *(number / 3 for number in range(count - 2))]
    for last in (5e-324, 7, None, True, "\u00cb" * 4, "\ud800", [1.5], {"a": 1.5}):
        rows = [(value,) for value in (*floats, last)]
        assert repr(BulkArguments(rows).convert((UNDEFINED,)).rows[-15:]) == repr(rows[-15:])


def _read_bulk(body: bytes) -> Any:
    """Return the statement, types and values of a bulk request, or its error."""
    try:
        request = parse_body(body)
        arguments = BulkArguments(request.bulk_rows or (), body)
        return request.text, arguments.types, repr(arguments.convert([UNDEFINED] * len(arguments.types)).rows)
    except CrateError as error:
        return type(error), error.message


@pytest.mark.parametrize(
    "value",
    [
        b"null", b"{}", b' { "a" : [1 , {"b":-0}] , "a":1.50 }', b"[{}]", b'"{}"', b"7", b"-0", b"-0.0", b"1E2",
        b"1e999", b'{"a":1e999}', b'{"a":1e-999}', b"9223372036854775808", b'{"a":18446744073709551616}', b"01", b"NaN",
        b"0.123456789012345678901", rb'{"a":"\ud800"}', rb'"\udc00"', rb'{"\ud83d\ude00":"\u0000"}', rb'{"a":"\x"}',
        b'{"a":"\xff"}', b'"\xed\xa0\x80"', '{"ü":"€"}'.encode(), b'{"a":"\n"}', b'{"a":1,}', b'{"a":1.}', b"1,2",
        b"[" * PARSER_DEPTH_EXCEEDED + b"]" * PARSER_DEPTH_EXCEEDED,
        b'{"a":' * PARSER_DEPTH_EXCEEDED + b"1" + b"}" * PARSER_DEPTH_EXCEEDED,
    ],
    ids=lambda value: repr(value[:30]),
)  # fmt: skip
@pytest.mark.parametrize("row", [b"[1,%b]", b"[%b,{}]", b'[1,{}]],"args":[%b', b'[1,{}]],"other":[%b', b"%b"])
def test_leaving_objects_undecoded_changes_no_value_and_no_error(
    monkeypatch: pytest.MonkeyPatch, row: bytes, value: bytes
) -> None:
    start = b'{"stmt":"x","bulk_args":[' + b'[1,{"a":1}],' * 20
    body = start + row % value + b"]}"
    monkeypatch.setattr(limits, "HTTP_OBJECT_TEXTS_BYTES_MIN", len(body) + 1)
    decoded = _read_bulk(body)
    monkeypatch.setattr(limits, "HTTP_OBJECT_TEXTS_BYTES_MIN", 0)
    assert type((parse_body(start + b"[2,{}]]}").bulk_rows or ())[0][1]) is msgspec.Raw
    assert _read_bulk(body) == decoded

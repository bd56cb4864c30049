"""Long numbers in a JSON body keep their digits."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import orjson
import pytest

from cratepy.protocols.http.json_numbers import loads


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("18446744073709551617", 18446744073709551617),
        ("-9223372036854775809", -9223372036854775809),
        ("[1, 1.000000000000000001]", [1, Decimal("1.000000000000000001")]),
        ("[123456789.123456789012]", [Decimal("123456789.123456789012")]),
        ("[0.012345678901234567, 0.30000000000000004, 1e3]", [0.012345678901234567, 0.30000000000000004, 1000.0]),
        ("[1.50000000000000000000]", [1.5]),
        ('["18446744073709551617"]', ["18446744073709551617"]),
        ("9223372036854775807", 9223372036854775807),
    ],
)
def test_a_number_keeps_its_digits(text: str, value: Any) -> None:
    found = loads(f'{{"args": {text}}}'.encode())["args"]
    assert found == value
    assert repr(found) == repr(value)


@pytest.mark.parametrize("padding", range(40_000, 40_004))
def test_the_shortest_long_numbers_are_found_at_any_offset_of_a_large_body(padding: int) -> None:
    for text, value in (
        (b"-9223372036854775809", -9223372036854775809),
        (b"1.00000000000000001", Decimal("1.00000000000000001")),
        (b"0.00100000000000000001", Decimal("0.00100000000000000001")),
        (b"0.0012345678901234567", 0.0012345678901234567),
    ):
        for body in (b" " * padding + text, text + b" " * padding, b" " * padding + text + b" " * padding):
            assert repr(loads(body)) == repr(value)
        assert repr(loads(b"[" + b"0.0012345678901234567," * 100 + text + b"]")[-1]) == repr(value)


def test_fractions_inside_objects_stay_doubles() -> None:
    assert loads(b'{"args": [{"a": [1.000000000000000001, 18446744073709551617]}]}') == {
        "args": [{"a": [1.0, 18446744073709551617]}]
    }


@pytest.mark.parametrize("text", [b'{"args": [18446744073709551617}', b'{"args": [' + b"9" * 5000 + b"]}"])
def test_invalid_json_raises_orjsons_error(text: bytes) -> None:
    with pytest.raises(orjson.JSONDecodeError):
        loads(text)


def test_invalid_utf8_beside_a_long_number_is_a_parse_error() -> None:
    with pytest.raises(orjson.JSONDecodeError):
        loads(b'["\xff", 9223372036854775808]')

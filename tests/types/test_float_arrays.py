"""Formatting floats by column gives the same text as formatting them one by one."""

from __future__ import annotations

import numpy as np
import orjson
import pyarrow as pa
import pytest

from cratepy.types.float_format import float_text, float_texts, postgres_float_text
from cratepy.types.wire_columns import floats_to_json, micros_to_json
from cratepy.types.wire_formats import double_to_json, real_to_json
from cratepy.types.wire_formats import micros_to_json as micro_to_json


def draw_floats(dtype):
    """Return random bits, short decimals of every size, the powers of ten with their neighbours, and NULLs."""
    chance, width = np.random.default_rng(1), np.dtype(dtype).itemsize
    with np.errstate(all="ignore"):
        powers = np.array([float(f"1e{exponent}") for exponent in range(-324, 310)]).astype(dtype)
        decimals = (chance.integers(-999, 999, 1500) * 10.0 ** chance.integers(-9, 20, 1500)).astype(dtype)
        edges = [powers, -powers, np.nextafter(powers, dtype(0)), np.nextafter(powers, dtype("inf"))]
    numbers = np.concatenate([np.frombuffer(chance.bytes(1500 * width), dtype), decimals, *edges, [dtype("nan")]])
    numbers = chance.permutation(np.repeat(numbers, 2))
    return pa.array(numbers, mask=chance.random(len(numbers)) < 0.02)[3:]


@pytest.mark.parametrize("dtype", [np.float64, np.float32])
@pytest.mark.parametrize("is_postgres", [False, True])
def test_floats_have_the_text_of_each_value(dtype, is_postgres):
    floats, write = draw_floats(dtype), postgres_float_text if is_postgres else float_text
    wanted = [None if value is None else write(value, is_single=dtype is np.float32) for value in floats.to_pylist()]
    assert float_texts(floats, is_postgres=is_postgres).to_pylist() == wanted
    for start in range(40):
        assert float_texts(floats[start : start + 2], is_postgres=is_postgres).to_pylist() == wanted[start : start + 2]


def test_floats_are_written_as_java_and_postgresql_write_them():
    floats = pa.array([0.0, -2.0, 1e7, -12345678.9, 0.00012, 1e15, float("-inf")])
    java = ["0.0", "-2.0", "1.0E7", "-1.23456789E7", "1.2E-4", "1.0E15", "-Infinity"]
    assert float_texts(floats).to_pylist() == java
    postgres = ["0", "-2", "10000000", "-12345678.9", "0.00012", "1e+15", "-Infinity"]
    assert float_texts(floats, is_postgres=True).to_pylist() == postgres


@pytest.mark.parametrize(("number", "text"), [(np.float64(4.4721375e19), "4.4721375e+19"), (np.float32(9e9), "9e+09")])
def test_a_text_halfway_between_two_floats_is_kept_because_stored_keys_may_have_it(number, text):
    assert postgres_float_text(float(number), is_single=number.dtype == np.float32) == text
    assert float_texts(pa.array([number]), is_postgres=True).to_pylist() == [text]


@pytest.mark.parametrize(("dtype", "convert"), [(np.float64, double_to_json), (np.float32, real_to_json)])
def test_floats_have_the_json_of_each_value(dtype, convert):
    floats = draw_floats(dtype)
    wanted = [None if value is None else convert(value) for value in floats.to_pylist()]
    assert orjson.dumps(floats_to_json(floats)) == orjson.dumps(wanted)


def test_microseconds_have_the_json_of_each_value():
    micros = [0, -1, None, -1000, 1_700_000_000_000_000, 1_700_000_000_000_120, -1_500]
    wanted = [None if value is None else micro_to_json(value) for value in micros]
    assert orjson.dumps(micros_to_json(pa.array(micros, pa.timestamp("us")))) == orjson.dumps(wanted)

"""Tests that a whole vector is written exactly as its elements would be one by one."""

import struct

import numpy as np
import orjson
import pytest

from cratepy.types import wire_formats as wire

RANDOM = np.random.default_rng(1)
VECTORS = {
    "empty": [],
    "plain": [0.0, -0.0, 0.1, 1e-3, 9_999_999, 2_097_152.25, 2_097_152.75],
    "special": [np.nan, np.inf, -np.inf, 1e7, 0.0009999999, 1e-45, 1.5],
    "powers of two": 2.0 ** np.arange(-20, 30),
    "random": RANDOM.normal(size=50_000) * 10 ** RANDOM.uniform(-4, 8, 50_000),
}


@pytest.mark.parametrize("name", VECTORS)
def test_a_vector_is_written_like_its_elements(name):
    values = np.array(VECTORS[name], np.float32).tolist()
    assert orjson.dumps(wire.vector_to_json(values)) == orjson.dumps(list(map(wire.real_to_json, values)))
    assert wire.encode_vector(values, 700) == wire.encode_array(values, struct.Struct(">f").pack, 700)

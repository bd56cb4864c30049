"""The fast paths for array parameters give the same values and errors as decoding item by item."""

from __future__ import annotations

import random
import struct

import pytest

from cratepy.errors import CrateError
from cratepy.protocols.postgres import parameters
from cratepy.types.data_types import DataType, array_of
from cratepy.types.registry import type_oid
from tests import effort

WIDTHS = {"smallint": 2, "bigint": 8, "real": 4, "double precision": 8, "boolean": 1, "timestamp with time zone": 8}
ITEMS = (
    "1",
    "-7",
    "99999",
    "1.5",
    "NULL",
    "null",
    "t",
    "a b",
    " 2",
    "",
    ",",
    "é",
    "{1}",
    "a\\b",
    "2024-01-02 03:04:05",
)


def outcomes(kind, inputs, *, is_binary):
    decode = parameters.parameter_decoder(array_of(DataType(kind)), 0, is_binary=is_binary)
    for data in inputs:
        try:
            yield repr(decode(data))
        except CrateError as error:
            yield error.labelled


@pytest.mark.parametrize("kind", [*WIDTHS, "text"])
def test_the_text_fast_path_matches_the_general_path(kind, monkeypatch):
    chance, inputs = random.Random(effort.seed(1)), []
    for _ in range(500):
        items = chance.choices(chance.sample(ITEMS, chance.choice((1, 2))), k=chance.choice((1, 3, 40)))
        quote = chance.choice(("", '"'))
        inputs.append(("{" + ",".join(f"{quote}{item}{quote}" for item in items) + "}").encode())
    together = list(outcomes(kind, inputs, is_binary=False))
    monkeypatch.setattr(parameters, "_plain_array", lambda *_: None)
    assert together == list(outcomes(kind, inputs, is_binary=False))


@pytest.mark.parametrize("kind", WIDTHS)
def test_the_binary_fast_path_matches_the_general_path(kind, monkeypatch):
    chance, width, inputs = random.Random(effort.seed(1)), WIDTHS[kind], []
    for _ in range(300):
        data = struct.pack(">iiIii", 1, 0, type_oid(DataType(kind)), 3, 1)
        for size in chance.choices((width, -1, width - 1, width + 1), (20, 1, 1, 1), k=3):
            data += (
                struct.pack(">i", size) + chance.choice((chance.randbytes(9), b"\x7f" + b"\xff" * 8))[: max(size, 0)]
            )
        inputs.append(data)
    together = list(outcomes(kind, inputs, is_binary=True))
    monkeypatch.setattr(parameters, "_fixed_items", lambda *_: None)
    assert together == list(outcomes(kind, inputs, is_binary=True))

"""Tests that the array form of each cast agrees with its scalar form."""

from __future__ import annotations

from random import Random

import pyarrow as pa
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cratepy.types.arrow import from_arrow, stored_type, to_arrow
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    TEXT,
    TIMESTAMP,
    TIMESTAMP_MICROS,
    TIMESTAMPTZ,
    DataType,
    TypeKind,
    numeric,
    varchar,
)
from cratepy.types.input_casts import try_cast_column
from cratepy.types.parsing import Unparsable, parse_timestamp
from cratepy.types.registry import DEFINITIONS, definition_of
from tests.conversions.samples import DECLARED
from tests.types.samples import LOOK_ALIKES, WRITTEN


@pytest.mark.parametrize("data_type", [TIMESTAMP, TIMESTAMPTZ])
@pytest.mark.parametrize("other", ["2026-01-01T00:00:00", "2026-01-01T00:00:00Z"])
@settings(max_examples=250, deadline=None)
@given(text=st.one_of(LOOK_ALIKES, WRITTEN))
@example(text="2026-01-01T10")
@example(text="2026-01-01 10Z")
@example(text="2026-01-01T10:00:00+18:01")
@example(text="2026-01-19")
@pytest.mark.sampled(3)
def test_a_timestamp_that_arrow_parses_equals_the_result_of_the_cast(
    text: str, other: str, data_type: DataType
) -> None:
    read = try_cast_column(pa.array([text, None, other]), TEXT, data_type)
    if read is None:
        return
    try:
        expected = parse_timestamp(text, keeps_zone=data_type == TIMESTAMPTZ)
    except Unparsable:
        raise AssertionError(f"Arrow reads {text!r}, which is no timestamp") from None
    assert read.cast(pa.int64()).to_pylist()[:2] == [expected, None]


SAMPLES = {id(values): values for column in DECLARED.values() for values in column if values.source.element is None}
TARGETS = [
    *(one.type for one in DEFINITIONS.values()),
    *(TIMESTAMP_MICROS, DataType(TypeKind.TIMESTAMPTZ, precision=4), numeric(10, 2), numeric(38, 18), varchar(3)),
    DataType(TypeKind.CHARACTER, length=3),
]


@pytest.mark.parametrize("target", TARGETS, ids=lambda target: target.name)
def test_a_kernel_gives_the_value_of_the_scalar_cast_or_leaves_it(target: DataType) -> None:
    chance = Random(1)
    for source, edges, draw in SAMPLES.values():
        if source == target or (kernel := definition_of(target).find_array_cast(source, target)) is None:
            continue
        for values in (edges, *([edge] for edge in edges), [draw(chance) for _ in range(20)]):
            given = to_arrow([None, None, *values], source)[1:]  # A slice, with a NULL.
            first, *found = from_arrow(kernel(given).cast(stored_type(target)), target)
            assert first is None
            for value, result in zip(values, found, strict=True):
                assert result is None or repr(result) == repr(convert(value, source, target, is_implicit=True)), value

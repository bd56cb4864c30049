"""Tests that Arrow's conversion of a whole string column agrees with a SQL cast of each value."""

from __future__ import annotations

import pyarrow as pa
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cratepy.execution.column_values import cast_string_array
from cratepy.types.data_types import TIMESTAMP, TIMESTAMPTZ, DataType
from cratepy.types.parsing import Unparsable, parse_timestamp
from tests.types.samples import LOOK_ALIKES, WRITTEN


@pytest.mark.parametrize("data_type", [TIMESTAMP, TIMESTAMPTZ])
@settings(max_examples=500, deadline=None)
@given(text=st.one_of(LOOK_ALIKES, WRITTEN))
@example(text="2026-01-01T10")
@example(text="2026-01-01 10Z")
@example(text="2026-01-01T10:00:00+18:01")
@example(text="2026-01-19")
def test_a_timestamp_that_arrow_parses_equals_the_result_of_the_cast(text: str, data_type: DataType) -> None:
    read = cast_string_array(pa.array([text, None, "2026-01-01T00:00:00"]), data_type)
    if read is None:
        return
    try:
        expected = parse_timestamp(text, keeps_zone=data_type == TIMESTAMPTZ)
    except Unparsable:
        raise AssertionError(f"Arrow reads {text!r}, which is no timestamp") from None
    assert read.cast(pa.int64()).to_pylist()[:2] == [expected, None]

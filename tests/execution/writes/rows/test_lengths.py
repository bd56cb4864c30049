"""Tests that the length limit of the strings of keys applies to each value, whatever else is in the column."""

from __future__ import annotations

import pyarrow as pa
import pytest

from cratepy.errors import BadRequest, CrateError
from cratepy.execution.value_lengths import check_key_bytes
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.types.data_types import TEXT
from tests.named_limits import limits


@pytest.mark.parametrize(
    ("texts", "refused"),
    [
        (["x" * limits.KEY_TEXT_BYTES_MAX], []),
        (["a", "x" * (limits.KEY_TEXT_BYTES_MAX + 1)], [1]),
        (["ä" * (limits.KEY_TEXT_BYTES_MAX // 2 + 1), None, "b"], [0]),
        (["x" * 100] * 1_000, []),
    ],
)
def test_a_text_that_is_too_long_for_a_key_is_refused(texts: list[str | None], refused: list[int]) -> None:
    errors: dict[int, CrateError] = {}
    check_key_bytes(pa.array(texts), ColumnDefinition(oid=1, name="t", type=TEXT), errors)
    assert list(errors) == refused
    assert all(isinstance(error, BadRequest) for error in errors.values())

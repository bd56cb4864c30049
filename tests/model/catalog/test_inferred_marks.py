"""The marks of inferred types are stored and sent under the names that earlier versions know."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.cluster.commands import AddColumns
from cratepy.model.plan.external import FileCall, FileColumn
from cratepy.types.data_types import BIGINT, Field


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (ColumnDefinition(oid=1, name="n", type=BIGINT, is_inferred=True), "is_guessed"),
        (ColumnDefinition(oid=1, name="n", type=BIGINT, inferred_keys=(("k",),)), "guessed_keys"),
        (AddColumns(table_uuid="t", is_inferred=True), "is_guessed"),
        (FileColumn("n", "n", BIGINT, is_inferred=True), "is_guessed"),
        (FileCall(uris=(), options=(), inferred_types=(Field("n", BIGINT),)), "guessed_types"),
    ],
)
def test_a_mark_keeps_its_serialized_name(value: msgspec.Struct, name: str) -> None:
    assert msgspec.to_builtins(value)[name]

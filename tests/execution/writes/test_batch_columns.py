"""Tests the work that converting the JSON texts of a batch takes."""

from unittest import mock

import pyarrow as pa

from cratepy.execution.writes.batches.columns import ColumnReader
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.execution.writes.rows.object_cache import ObjectCache
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.protocols.decoding.batches import json_column
from cratepy.types import numeric_keys
from cratepy.types.data_types import BIGINT, DataType, Field, TypeKind


def test_the_keys_of_a_wide_column_are_not_visited_for_each_row():
    kind = DataType(TypeKind.OBJECT, fields=tuple(Field(f"k{one}", BIGINT) for one in range(100)), policy="dynamic")
    column = ColumnDefinition(name="attributes", type=kind, oid=1)
    layout = make_layout(TableDefinition(name=RelationName("otel", "logs"), uuid="", oid=0, columns=(column,)))
    reader = ColumnReader(layout, mock.Mock(), {}, ObjectCache(), {})

    def count_steps(rows):
        batch = pa.record_batch({"attributes": json_column([b'{"new":%d}' % one for one in range(rows)])})
        with mock.patch.object(numeric_keys, "innermost", wraps=numeric_keys.innermost) as visit:
            assert reader.read(batch, None, {}) == [[{"new": one} for one in range(rows)]]
        return visit.call_count

    assert count_steps(20) == count_steps(1) > 0

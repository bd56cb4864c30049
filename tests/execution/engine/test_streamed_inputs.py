"""Tests that the scans which the engine pulls make room for large blocks."""

from types import SimpleNamespace
from unittest.mock import Mock

import pyarrow as pa
import pytest
import trio

from cratepy import limits
from cratepy.execution.engine import streamed_inputs
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.model.plan.relations import ExchangeInput, OutputColumn
from cratepy.types.data_types import TEXT
from tests.execution.engine.tables import CONTEXT


@pytest.mark.parametrize("is_result", [False, True])
def test_a_scan_makes_room_for_each_large_block(tmp_path, monkeypatch, is_result):
    make_room = Mock()
    monkeypatch.setattr(streamed_inputs, "make_room", make_room)
    size_bytes = max(limits.LARGE_BATCH_BYTES, limits.WIDE_RESULT_BYTES)
    batch = pa.record_batch({"c1": pa.array(["x" * size_bytes], pa.string_view())})
    block = SimpleNamespace(
        row_count=1,
        memory_bytes=lambda: size_bytes,
        wide_bytes=lambda: size_bytes,
        value_bytes=lambda: [size_bytes],
        read=lambda: batch,
        read_slices=Mock(side_effect=lambda _rows_max: iter([batch])),
    )
    columns = (OutputColumn(1, "body", TEXT),)
    given = FragmentInput(columns, [], [block] * 3, is_streamed=True)
    engine = Engine(memory_bytes=limits.GIB, spill_path=tmp_path, partitions=2)

    async def count_rows():
        rows = 0
        async with engine.open(ExchangeInput(0, columns), [given], CONTEXT, is_result=is_result) as stream:
            while item := await stream.receive():
                rows += item[1].num_rows
        return rows

    try:
        assert trio.run(count_rows) == 3
    finally:
        engine.close()
    assert block.read_slices.called == is_result
    assert make_room.call_count == 3

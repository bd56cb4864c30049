"""Tests that the scans which the engine pulls make room for large blocks, and wait for the memory of merges."""

from types import SimpleNamespace
from unittest.mock import Mock

import pyarrow as pa
import pytest
import trio

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.engine import streamed_inputs
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.model.plan.relations import ExchangeInput, OutputColumn
from cratepy.resources import batch_gate
from cratepy.resources.memory import LEDGER, Use
from cratepy.types.data_types import TEXT
from tests.execution.engine.tables import CONTEXT
from tests.lasting_merge import start_lasting_merge


def make_large_block():
    size_bytes = max(limits.LARGE_BATCH_BYTES, limits.WIDE_RESULT_BYTES)
    batch = pa.record_batch({"c1": pa.array(["x" * size_bytes], pa.string_view())})
    return SimpleNamespace(
        row_count=1,
        memory_bytes=lambda: size_bytes,
        wide_bytes=lambda: size_bytes,
        value_bytes=lambda: [size_bytes],
        read=lambda: batch,
        read_slices=Mock(side_effect=lambda _rows_max: iter([batch])),
    )


def count_rows(directory, blocks, *, is_result=False):
    columns = (OutputColumn(1, "body", TEXT),)
    given = FragmentInput(columns, [], blocks, is_streamed=True)
    engine = Engine(memory_bytes=limits.GIB, spill_path=directory, partitions=2)

    async def scan():
        rows = 0
        async with engine.open(ExchangeInput(0, columns), [given], CONTEXT, is_result=is_result) as stream:
            while item := await stream.receive():
                rows += item[1].num_rows
        return rows

    try:
        return trio.run(scan)
    finally:
        engine.close()


@pytest.fixture
def waited(monkeypatch):
    """Fill the node for as long as a large merge runs, and return a mock that is called after each of three waits."""
    waited = start_lasting_merge(monkeypatch, run_bytes=limits.MIB, batch_bytes=limits.MIB)
    monkeypatch.setattr(batch_gate, "MERGE_CHECKS_MAX", 3)
    monkeypatch.setattr(LEDGER, "limit_bytes", limits.GIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: limits.GIB if LEDGER.accounts[Use.MERGES].reserved_bytes else 0)
    return waited


@pytest.mark.parametrize("is_result", [False, True])
def test_a_scan_makes_room_for_each_large_block(tmp_path, monkeypatch, is_result):
    make_room, block = Mock(), make_large_block()
    monkeypatch.setattr(streamed_inputs, "make_room", make_room)
    assert count_rows(tmp_path, [block] * 3, is_result=is_result) == 3
    assert block.read_slices.called == is_result
    assert make_room.call_count == 3


def test_a_scan_on_a_full_node_goes_on_when_a_large_merge_ends(tmp_path, waited):
    waited.side_effect = lambda: LEDGER.accounts[Use.MERGES].release(limits.MIB)
    assert count_rows(tmp_path, [make_large_block()]) == 1
    assert waited.call_count == 1


@pytest.mark.parametrize(("merge_bytes", "waits"), [(limits.MIB, 3), (1, 0)], ids=["endless merge", "small merge"])
def test_a_scan_on_a_full_node_is_refused_if_waiting_does_not_help(tmp_path, waited, merge_bytes, waits):
    LEDGER.accounts[Use.MERGES].reserved_bytes = merge_bytes
    with pytest.raises(CircuitBreaking, match="the rows of a scan"):
        count_rows(tmp_path, [make_large_block()])
    assert waited.call_count == waits

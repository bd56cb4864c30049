"""Buffered rows stay in memory, then spill to an unnamed file, and are refused beyond its limit."""

from __future__ import annotations

import gc
from pathlib import Path

import pyarrow as pa
import pytest
import trio

from cratepy.errors import CircuitBreaking, DiskFull
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.model.plan.relations import MaterializedScan, OutputColumn, ScanColumn
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.data_types import BIGINT
from tests.named_limits import limits


def batch(start: int) -> pa.RecordBatch:
    return pa.record_batch(
        [
            pa.array(range(start, start + 100), pa.int64()),
            pa.array([f"a text that is not inline {i}" for i in range(100)], pa.string_view()),
        ],
        names=["c1", "c2"],
    )


def buffer(path: Path, memory: int) -> BatchBuffer:
    return BatchBuffer(workers=Workers(), spill_path=path, memory_bytes_max=memory)


def test_batches_within_the_limit_stay_in_memory(tmp_path: Path) -> None:
    async def main() -> None:
        kept = buffer(tmp_path / "spill", 1_000_000)
        await kept.add(batch(0))
        assert [b.num_rows for b in await kept.batches()] == [100]
        assert kept.file_bytes == 0
        assert not (tmp_path / "spill").exists()

    trio.run(main)


def test_all_rows_come_back_in_order_from_memory_and_file(tmp_path: Path) -> None:
    async def main() -> None:
        kept = buffer(tmp_path, 10_000)
        expected = []
        for i in range(20):
            await kept.add(batch(i * 100))
            expected += batch(i * 100).to_pylist()
        assert 0 < kept.memory_bytes <= 10_000
        assert kept.file_bytes > 0
        batches = await kept.batches()
        kept.close()
        assert pa.Table.from_batches(batches).to_pylist() == expected

    trio.run(main)
    assert list(tmp_path.iterdir()) == [], "the file never had a name"


def test_batches_can_be_added_after_a_reading_and_picked_by_position(tmp_path: Path) -> None:
    async def main() -> None:
        kept = buffer(tmp_path, 10_000)
        for i in range(10):
            await kept.add(batch(i))
        earlier = await kept.batches()
        for i in range(10, 20):
            await kept.add(batch(i))
        batches, expected = await kept.batches(), [batch(i) for i in range(20)]
        kept.close()
        assert list(earlier) == expected[:10]
        for chosen in (slice(None), slice(1, None, 3), slice(8, 12), slice(19, 40), slice(30, None)):
            assert list(batches[chosen]) == expected[chosen]
        assert (len(batches), batches[-1], batches[1::2][2]) == (20, expected[-1], expected[5])

    trio.run(main)


def test_a_wide_spill_file_is_not_held_in_memory_as_batches(tmp_path: Path) -> None:
    """Arrow would need about 130 MiB to describe these columns in all batches."""
    columns = tuple(OutputColumn(number, f"n{number}", BIGINT) for number in range(900))
    wide = pa.record_batch({f"c{column.id}": pa.array([column.id, None]) for column in columns})
    scan = MaterializedScan(
        table="w", number=0, columns=tuple(ScanColumn(c.id, c.name, c.type, c.name) for c in columns)
    )

    def count_batches() -> int:
        return sum(type(held) is pa.RecordBatch for held in gc.get_objects())

    async def main() -> None:
        kept = buffer(tmp_path, 0)
        for _ in range(300):
            await kept.add(wide)
        before = count_batches()
        given = await kept.as_input(columns)
        scanned = MaterializedRows(given).read(scan)
        kept.close()
        assert count_batches() <= before
        assert (given.row_count, scanned.row_count) == (600, 600)
        assert given.partitions[0][299] == scanned.partitions[0][299] == wide

    trio.run(main)


def test_the_spill_file_has_a_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        kept = buffer(tmp_path, 0)
        await kept.add(batch(0))
        with pytest.raises(CircuitBreaking, match="10000b"):
            for _ in range(5):
                await kept.add(batch(1))
        kept.close()

    monkeypatch.setattr(limits, "EXCHANGE_FILE_BYTES_MAX", 10_000)
    trio.run(main)


def test_an_unwritable_spill_directory_fails_the_statement(tmp_path: Path) -> None:
    async def main() -> None:
        in_the_way = tmp_path / "file"
        in_the_way.write_text("")
        with pytest.raises(DiskFull, match="cannot write"):
            await buffer(in_the_way, 0).add(batch(0))

    trio.run(main)

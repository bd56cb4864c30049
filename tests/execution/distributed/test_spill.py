"""Buffered rows stay in memory, then spill to an unnamed file, and are refused beyond its limit."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest
import trio

from cratepy.errors import CircuitBreaking, DiskFull
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.shards.lifecycle.workers import Workers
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

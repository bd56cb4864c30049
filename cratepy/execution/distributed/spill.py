"""Buffers the rows that wait for a phase to start: in memory up to a limit, then in a spill file.

Batches are returned in the order they were added. The file is an Arrow IPC stream that never has a name on disk, so
nothing is left behind however the process ends. It is memory-mapped for reading, so its rows are not copied back to the
heap. If it would exceed ``EXCHANGE_FILE_BYTES_MAX``, the statement fails with CircuitBreaking.
"""

from __future__ import annotations

import mmap
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, DiskFull
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.lazy_batches import LazyBatches, chain_batches
from cratepy.model.plan.relations import OutputColumn
from cratepy.shards.lifecycle.workers import Workers


class BatchBuffer:
    """A buffer of batches with one schema that spills to disk.

    Only one task may add at a time, and the owner must call :meth:`close`.
    """

    def __init__(
        self,
        *,
        workers: Workers,
        spill_path: Path,
        memory_bytes_max: int,
        on_growth: Callable[[int], None] = lambda _: None,
        on_spill: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._workers = workers
        self._spill_path = spill_path
        self._memory_bytes_max = memory_bytes_max
        self._on_growth = on_growth
        self._on_spill = on_spill
        #: The batches before ``_batches``, up to the end of the last finished file.
        self._runs: list[Sequence[pa.RecordBatch]] = []
        self._batches: list[pa.RecordBatch] = []
        #: The number of rows in each batch of the open file.
        self._file_rows: list[int] = []
        self._file: IO[bytes] | None = None
        self._writer: pa.ipc.RecordBatchStreamWriter | None = None
        self.memory_bytes = 0
        self.file_bytes = 0

    async def add(self, batch: pa.RecordBatch) -> None:
        """Append a batch. Raise CircuitBreaking or DiskFull if it fits neither in memory nor on disk."""
        size = batch_bytes(batch)
        if self._writer is None and self.memory_bytes + size <= self._memory_bytes_max:
            self._batches.append(batch)
            self.memory_bytes += size
            self._on_growth(self.memory_bytes)
            return
        if self.file_bytes + size > limits.EXCHANGE_FILE_BYTES_MAX:
            raise CircuitBreaking(
                f"[exchange] Data too large: the rows between two phases would need more than the limit of "
                f"[{limits.EXCHANGE_FILE_BYTES_MAX}b] on disk"
            )
        await self._workers.run_file_io(self._write, batch)
        self.file_bytes += size
        self._on_spill(size)

    async def batches(self) -> Sequence[pa.RecordBatch]:
        """Return the batches in the order they were added, perhaps without the empty ones.

        Batches that are added later go to a new file.
        """
        if self._writer is not None:
            self._runs += [self._batches, await self._workers.run_file_io(self._read)]
            self._batches, self._file_rows, self._writer = [], [], None
        return chain_batches([*self._runs, self._batches]) if self._runs else self._batches

    async def as_input(self, columns: tuple[OutputColumn, ...]) -> FragmentInput:
        """Return all batches as an engine input.

        Spilled batches are streamed one at a time, because the engine copies the unaligned buffers of a memory-mapped
        batch.
        """
        return FragmentInput(columns, [await self.batches()], is_streamed=self.file_bytes > 0)

    def close(self) -> None:
        """Release the memory and the spill file. Batches that were already returned stay readable."""
        self._runs, self._batches = [], []
        if self._file is not None:
            self._file.close()
            self._file = None

    def _write(self, batch: pa.RecordBatch) -> None:
        """Append a batch to the spill file, creating the file on first use. Raises DiskFull on an I/O error."""
        try:
            if self._writer is None:
                self._spill_path.mkdir(parents=True, exist_ok=True)
                self._file = tempfile.TemporaryFile(dir=self._spill_path)  # noqa: SIM115 - closed by close()
                options = pa.ipc.IpcWriteOptions(unify_dictionaries=False)
                self._writer = pa.ipc.new_stream(self._file, batch.schema, options=options)
            self._writer.write_batch(compact(batch))
            self._file_rows.append(batch.num_rows)
        except OSError as error:
            raise DiskFull(f"cannot write the rows between two phases to {self._spill_path}: {error}") from error

    def _read(self) -> LazyBatches:
        """Finish the spill file and return its batches, backed by a memory map."""
        assert self._file is not None
        assert self._writer is not None
        self._writer.close()
        self._file.flush()
        mapped = mmap.mmap(self._file.fileno(), 0, access=mmap.ACCESS_READ)
        self._file.close()
        header, *messages = pa.ipc.MessageReader.open_stream(pa.BufferReader(pa.py_buffer(mapped)))
        assert len(messages) == len(self._file_rows), "the rows of a query have no dictionaries"
        schema = pa.ipc.read_schema(header)
        return LazyBatches(lambda index: pa.ipc.read_record_batch(messages[index], schema), self._file_rows)

"""Makes the engine's allocator, mimalloc, give up the memory that it keeps for idle threads.

Memory belongs to the thread that allocated it. If another thread frees it, as happens to most batches, the owner takes
it back only after up to a hundred further allocations of more than 1 KiB. A thread that has gone to sleep therefore
keeps its last batches, and 32 threads can keep 200 MiB. The engine does not export the allocator's functions, so the
only remedy is a query that makes every thread allocate.

The engine has two sets of threads. One runs the tasks that a query starts, and the other reads asynchronous streams,
which includes all work above the last such task, such as a final aggregation. Each needs its own run of the query.
"""

from __future__ import annotations

import contextlib
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.sessions import count_engine_threads

if TYPE_CHECKING:
    from datafusion import DataFrame, RecordBatchStream

#: Each thread computes this many columns, each of which is an allocation of 2 KiB.
_COLUMNS: Final = 110
_ROWS: Final = 256
#: Each partition holds its thread for this long, so that the next partition has to wake another.
_HOLD_S: Final = 0.005
#: How long a thread of the engine waits for the others to release their memory. They may all be busy.
ENGINE_RELEASE_WAIT_S: Final = 1.0
#: The threads for streams start on first use and take 15 MiB, so a release must not be what starts them.
_HAS_STREAMED: Final = threading.Event()


class MemoryReleaser:
    """Releases the engine's memory for its own threads, which cannot run a query. They share a release under way."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "memory-releaser")
        self._latest: Future[None] | None = None

    def release(self) -> None:
        """Block until the other threads of the engine have released their memory, or for the longest wait."""
        latest = self._latest
        if latest is None or latest.done():
            latest = self._latest = self._thread.submit(release_engine_memory)
        with contextlib.suppress(TimeoutError):
            latest.result(ENGINE_RELEASE_WAIT_S)


#: The engine's threads belong to the process.
RELEASER: Final = MemoryReleaser()


def open_stream(query: DataFrame) -> RecordBatchStream:
    """Start a query that will be read asynchronously, and include the threads for streams in all later releases."""
    _HAS_STREAMED.set()
    return query.execute_stream()


def release_engine_memory() -> None:
    """Run a small query on both sets of the engine's threads, with a partition for each thread. This blocks.

    It takes about a millisecond of processor time for each thread. A busy machine may not wake them all in one call.
    """
    from datafusion import SessionConfig, SessionContext, udf

    threads = count_engine_threads()
    session = SessionContext(SessionConfig().with_target_partitions(threads).with_batch_size(_ROWS))
    session.register_udf(udf(_hold_thread, [pa.int64()], pa.int64(), "volatile", "hold_thread"))
    session.register_record_batches("zeros", [[pa.record_batch({"zero": np.zeros(_ROWS, np.int64)})]] * threads)
    columns = ", ".join(f"held + {number}" for number in range(_COLUMNS))
    query = session.sql(f"SELECT least({columns}) AS one FROM (SELECT hold_thread(zero) AS held FROM zeros)")
    query.collect()
    if _HAS_STREAMED.is_set():
        _read_partitions_as_streams(query)


def _read_partitions_as_streams(query: DataFrame) -> None:
    """Read the first batch of all partitions at the same time, so that each takes one of the threads for streams."""
    import asyncio  # Only streams need it.

    async def read() -> None:
        await asyncio.gather(*map(anext, query.execute_stream_partitioned()))

    asyncio.run(read(), loop_factory=asyncio.new_event_loop)


def _hold_thread(values: pa.Array) -> pa.Array:
    """Keep this engine thread busy for a moment, and return the values unchanged.

    Scans and kernels use Arrow's allocator on the same thread, so this releases that allocator's free memory too.
    """
    pa.default_memory_pool().release_unused()
    time.sleep(_HOLD_S)
    return values

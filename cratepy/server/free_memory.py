"""Gives freed memory back to the system. Allocators keep it for the thread that freed it: some hundred MiB after a large load."""

from __future__ import annotations

import ctypes

import psutil
import pyarrow as pa
import trio

from cratepy import limits


async def give_back_memory() -> None:
    """Until cancelled; only a node that has grown, or is still shrinking, does anything."""
    process, settled = psutil.Process(), 0
    while True:
        await trio.sleep(limits.TRIM_INTERVAL_S)
        memory = process.memory_info()
        if abs(memory.rss - memory.shared - settled) > limits.TRIM_CHANGE_BYTES:
            settled = memory.rss - memory.shared
            await trio.to_thread.run_sync(_trim)


def _trim() -> None:
    pa.default_memory_pool().release_unused()
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):  # glibc's
        trim(ctypes.c_size_t(0))

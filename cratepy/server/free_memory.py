"""Gives freed memory back to the system. Allocators keep it for the thread that freed it: some hundred MiB after a large load."""

from __future__ import annotations

from typing import Final

import psutil
import trio

from cratepy import limits, machine
from cratepy.execution.engine.engine import Engine
from cratepy.functions.result_sizes import release_free_memory

#: Of one processor: a node that uses less has no large work.
_IDLE_SHARE: Final = 0.25
#: The engine's allocator (mimalloc) notes what is free in one round, and gives it back in another, after its delay.
_IDLE_ROUNDS: Final = 3
_PURGE_DELAY_S: Final = 0.15


async def give_back_memory(engine: Engine) -> None:
    """Until cancelled. It is done when the node's memory has changed, and once more when the work that changed it is over."""
    process, settled, is_due, worked_s = psutil.Process(), 0, False, 0.0
    while True:
        await trio.sleep(limits.TRIM_INTERVAL_S)
        memory, before_s, worked_s = process.memory_info(), worked_s, machine.processor_seconds()[1]
        has_changed = abs(memory.rss - memory.shared - settled) > limits.TRIM_CHANGE_BYTES
        if has_changed or (is_due and worked_s - before_s < limits.TRIM_INTERVAL_S * _IDLE_SHARE):
            settled, is_due = memory.rss - memory.shared, has_changed
            for _ in range(1 if has_changed else _IDLE_ROUNDS):
                await trio.to_thread.run_sync(_trim, engine, abandon_on_cancel=True)
                await trio.sleep(_PURGE_DELAY_S)


def _trim(engine: Engine) -> None:
    engine.release_unused()
    release_free_memory()

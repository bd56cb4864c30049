"""Returns freed memory to the operating system.

Allocators otherwise keep it for the thread that freed it, which adds up to several hundred MiB after a large load.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.execution.engine.engine import Engine
from cratepy.resources import machine
from cratepy.resources.caches import evict_cached_columns, sweep_dropped_tables, sweep_plan_details
from cratepy.resources.memory import (
    CRITICAL_PRESSURE,
    EVICTION_PRESSURE,
    EVICTION_ROUNDS_MAX,
    HIGH_PRESSURE,
    LEDGER,
    release_free_memory,
)
from cratepy.runtime.background import Pause, Task, TaskSupervisor

#: How often a node sweeps its caches and returns free memory, whatever its load.
SWEEP_INTERVAL_S: Final = 20.0
#: How often a node that is filling up looks at its memory. A query that reads its spill files back can take 30 MiB more
#: each second, so at the usual interval a small node would exceed its limit between two checks.
_FILLING_CHECK_INTERVAL_S: Final = 0.2
#: A small node releases memory as soon as its use has changed by its limit divided by this.
_CHANGE_FRACTION: Final = 16
#: A node that uses less than this fraction of one processor counts as idle.
_IDLE_SHARE: Final = 0.25
#: The engine's allocator (mimalloc) marks free memory in one round and releases it in a later one, after its purge
#: delay.
_IDLE_ROUNDS: Final = 3
_PURGE_DELAY_S: Final = 0.15


async def release_memory_periodically(tasks: TaskSupervisor, engine: Engine) -> None:
    """Release unused memory whenever the node's memory usage has changed, and once more when the node becomes idle.

    Runs until cancelled.
    """
    settled, is_due, worked_s = 0, False, 0.0

    async def release() -> None:
        nonlocal settled, is_due, worked_s
        memory, before_s, worked_s = machine.private_memory_bytes(), worked_s, machine.processor_seconds()[1]
        has_changed = abs(memory - settled) > LEDGER.share(_CHANGE_FRACTION, limits.TRIM_CHANGE_BYTES)
        if has_changed or (is_due and worked_s - before_s < limits.TRIM_INTERVAL_S * _IDLE_SHARE):
            settled, is_due = memory, has_changed
            for _ in range(1 if has_changed else _IDLE_ROUNDS):
                # It is not abandoned, because a query of the engine that outlasts the interpreter crashes the process.
                await trio.to_thread.run_sync(_trim, engine)
                await trio.sleep(_PURGE_DELAY_S)

    await tasks.run_every(Task.MEMORY_RELEASE, limits.TRIM_INTERVAL_S, release)


async def evict_columns_when_full(tasks: TaskSupervisor) -> None:
    """Evict cached columns whenever the node is about to exceed its limit. Runs until cancelled."""

    async def check() -> Pause:
        pressure = LEDGER.measure_pressure()
        if pressure > CRITICAL_PRESSURE:
            await trio.to_thread.run_sync(_evict_columns)
        return Pause(_FILLING_CHECK_INTERVAL_S if pressure > HIGH_PRESSURE else limits.TRIM_INTERVAL_S)

    await tasks.repeat(Task.COLUMN_EVICTION, check)


async def sweep_periodically(cluster: ClusterService, engine: Engine) -> None:
    """Drop unused cache entries and return free memory at a fixed interval, since a busy node may never be idle.

    Small queries let the engine's threads gather memory too slowly to count as a change. Runs until cancelled.
    """
    swept_fragments = 0

    async def sweep() -> None:
        nonlocal swept_fragments
        if engine.started_fragments != swept_fragments:
            swept_fragments = engine.started_fragments
            await trio.to_thread.run_sync(engine.release_unused)
        await trio.to_thread.run_sync(_sweep, cluster.state.tables)

    await cluster.tasks.run_every(Task.MEMORY_SWEEP, SWEEP_INTERVAL_S, sweep)


def _evict_columns() -> None:
    """Make room for work that cannot do so itself, such as the engine while it reads its spill files back.

    It goes well below the critical pressure, because that work is likely to go on growing.
    """
    for _ in range(EVICTION_ROUNDS_MAX):
        if LEDGER.measure_pressure() <= EVICTION_PRESSURE or not evict_cached_columns(wanted_bytes=1):
            return
        release_free_memory()


def _sweep(table_uuids: Container[str]) -> None:
    sweep_dropped_tables(table_uuids)
    sweep_plan_details()
    release_free_memory()


def _trim(engine: Engine) -> None:
    """Release the engine's unused memory and return the allocator's free memory to the operating system."""
    engine.release_unused()
    release_free_memory()

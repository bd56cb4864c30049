"""Has the shard copies that become idle summarized, one after another and in the background."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.lifecycle.refresh import describe_shard

if TYPE_CHECKING:
    from cratepy.storage.store import ShardStore

#: Seconds between checks for a copy that lacks its summary.
_TICK_S: Final = 5.0


async def summarize_idle_copies(tasks: TaskSupervisor, store: ShardStore) -> None:
    """Summarize the idle copies that need it, until cancelled. A stopping node does not wait for the current one."""

    async def summarize_next() -> Pause:
        shard = store.take_unsummarized()
        if shard is None:
            return Pause(_TICK_S)
        started = trio.current_time()
        await tasks.try_once(
            Task.SHARD_SUMMARIES, lambda: run_in_thread(shard.summarize, abandon_on_cancel=True), describe_shard(shard)
        )
        # After an upgrade all old partitions need a summary, which must leave half the time to the clients.
        return Pause(trio.current_time() - started)

    await tasks.repeat(Task.SHARD_SUMMARIES, summarize_next)

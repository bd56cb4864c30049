"""Persists cluster states on a dedicated thread and reports completion on the event loop.

This is on the critical path of every cluster state change, on every node. A dedicated thread costs half as much as a
task that waits for a pool thread, and the completion callback runs without waiting for a task to be scheduled.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable

import trio

from cratepy.cluster.state.diff import StateDiff
from cratepy.cluster.state.state_log import StateLog
from cratepy.model.cluster.state import ClusterState

type Done = Callable[[Exception | None], None]
type _Job = tuple[int, ClusterState, StateDiff | None, Done]


class StateSaver:
    """Writes to the state log on its own thread, one state at a time.

    Start ``run`` first, and call ``save`` only from the same event loop.
    """

    def __init__(self, log: StateLog) -> None:
        self._log = log
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()

    @property
    def state(self) -> ClusterState:
        """The most recently saved state."""
        return self._log.state

    def save(self, term: int, state: ClusterState, change: StateDiff | None, done: Done) -> None:
        """Queue a write of the term and state. ``done`` is called on the event loop with None once they are durable, or
        with the error.

        ``change`` is the diff from the last saved state, if the caller has it.
        """
        self._jobs.put((term, state, change, done))

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the writer thread until cancelled, then wait for the queued writes to finish."""
        token = trio.lowlevel.current_trio_token()
        ended = trio.Event()
        thread = threading.Thread(target=self._write_loop, args=(token, ended), name="cluster state", daemon=True)
        thread.start()
        try:
            task_status.started()
            await trio.sleep_forever()
        finally:
            self._jobs.put(None)
            with trio.CancelScope(shield=True):
                await ended.wait()

    def _write_loop(self, token: trio.lowlevel.TrioToken, ended: trio.Event) -> None:
        """Write the queued states until stopped, and report each result to the event loop.

        This is the thread's main loop.
        """
        failure: Exception | None = None
        while (job := self._jobs.get()) is not None:
            term, state, change, done = job
            outcome = failure
            try:
                if outcome is None:
                    self._log.write(term, state, change)
            except Exception as error:  # passed to the driver, which stops the node
                outcome = error
            token.run_sync_soon(done, outcome)
            if outcome is None:
                failure = self._prepare_log()
        token.run_sync_soon(ended.set)

    def _prepare_log(self) -> Exception | None:
        """Do the state log's slow maintenance after a write has been reported.

        Return the error, if any, to fail the next write with.
        """
        try:
            self._log.prepare()
        except Exception as error:
            return error
        return None

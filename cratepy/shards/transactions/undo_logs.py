"""Records, commits and ends the undo logs of this node's sessions, and on the master those of departed nodes.

An *undo log* has the inverses of a transaction's DDL, and is in the cluster state. After ``BEGIN; CREATE TABLE t …``,
it says "drop t". COMMIT removes the log, and ROLLBACK has the master apply it. Statements that cannot be undone *stay*,
and are reported. :mod:`cratepy.cluster.metadata.undo` is the master's side.

A log takes part in a commit like a shard: it is prepared after the ticket was issued, and has a part in the commit
table. Whoever ends a prepared log first closes it, so that it cannot be prepared again, and then asks for that part.

The *commit table* is the internal table in which one write decides a commit. A *part* is a row there, and a *ticket*
lets that table refuse a commit once somebody has asked for the part in vain. A log has these phases:

- *open*: its transaction is running.
- *prepared*: its transaction may have committed, and only the commit table knows.
- *closed*: the commit table is being asked. The log is then forgotten or undone.
- *reported*: the undo is over, and the log only keeps the statements that have stayed, until a client is told.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.command_recorder import RECORDER, Submit
from cratepy.cluster.service import ClusterService
from cratepy.errors import CommitUnknown, CrateError, PublicationTimeout, RequestTimeout
from cratepy.model.cluster.commands import (
    ChangeTable,
    ChangeUndoLog,
    Command,
    RecordedCommand,
    RollBackSteps,
    UndoAction,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.undo_logs import UndoLog, UndoStamp, UndoStep, list_steps
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.commit_table import send_to_commit_table
from cratepy.shards.transactions.handler import OpenLog
from cratepy.shards.transactions.local_drafts import make_abort_error
from cratepy.shards.transactions.messages import AskForParts, Ids, Parts, ShardId
from cratepy.shards.transactions.primaries import PASSING_ERRORS, retry_through_failover

logger = logging.getLogger(__name__)

OPEN_LOGS: Final = "transaction/open_logs"
#: How long a new transaction waits for the undo of one whose session or node is gone.
ABANDONED_LOG_WAIT_S: Final = 10.0
#: How long a session waits for a table to have its former number of shards. The master goes on without it.
REGROW_WAIT_S: Final = 30.0
#: How long the report of an incomplete undo is kept after its transaction began, if no client has got it.
REPORT_KEPT_MS: Final = 24 * 3_600_000
#: How often the master looks for reports that are older than that.
REPORT_CHECK_S: Final = 600.0


def get_log_shard(log_id: str) -> ShardId:
    """Return the name under which a log has its part in the commit table."""
    return log_id, 0


class UndoLogs:
    """The undo logs of one node's sessions. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        #: The ids of the logs that may still commit.
        self._open: set[str] = set()
        #: Until when new transactions wait for each abandoned log.
        self._deadlines: dict[str, float] = {}
        #: Is called with the user and the statements of each undo that this node has had the master make.
        self.on_undo: Callable[[str, Sequence[str]], None] = lambda _user, _statements: None
        #: The logs that this node is ending. Of several tasks that do so, the first calls ``on_undo``.
        self._ending: set[str] = set()
        self._changed = trio.Event()
        cluster.add_applier(self._apply_state)

    def register(self) -> None:
        self._cluster.transport.register(OPEN_LOGS, Ids, self._on_open_logs)

    async def run(self) -> None:
        """End the abandoned logs until cancelled."""
        await self._cluster.tasks.repeat(Task.UNDO_LOGS, self._end_abandoned)

    # --- the logs of sessions ---

    def begin(self, user: str) -> OpenLog:
        """Return a new log. The master learns of it with its first command."""
        log = OpenLog(id=self._clock.new_id(), user=user, started_ms=self._clock.wall_ms())
        self._open.add(log.id)
        return log

    @contextmanager
    def record(self, get_log: Callable[[], OpenLog], statement: int, text: str) -> Iterator[None]:
        """Add the commands that the current task submits within the block to a log."""
        is_running = True

        async def submit_recorded(command: Command, submit: Submit) -> ClusterState:
            if not is_running:  # A task that the statement has started has inherited the context.
                return await submit(command)
            log = get_log()
            stamp = self._make_stamp(log, statement, text)
            log.last_statement = max(statement, log.last_statement or 0)
            # A new unique index may shrink its table to one shard. An undo lets that grow back, and waits for it.
            if isinstance(command, ChangeTable) and any(new.former_shards for new in command.definition.unverified):
                log.shrunk_tables += (command.definition.uuid,)
            state = await submit(RecordedCommand(stamp=stamp, command=command))
            log.is_known = True
            return state

        token = RECORDER.set(submit_recorded)
        try:
            yield
        finally:
            is_running = False
            RECORDER.reset(token)

    def _make_stamp(self, log: OpenLog, statement: int, text: str) -> UndoStamp:
        if log.id not in self._open:
            raise make_abort_error("its DDL is being undone")
        return UndoStamp(
            log_id=log.id,
            node_id=self._cluster.node_id,
            process_id=self._cluster.transport.ephemeral_id,
            user=log.user,
            started_ms=log.started_ms,
            statement=statement,
            text=text,
            is_known=log.is_known,
        )

    async def roll_back_to(self, log: OpenLog, first_statement: int) -> tuple[str, ...]:
        """Undo the statements from a number on, and return those that stay. Raises CrateError."""
        if log.last_statement is None or log.last_statement < first_statement:
            return ()
        stamp = self._make_stamp(log, log.last_statement, "")
        steps = list_steps(self._cluster.state.undo_steps, log.id, first_statement)
        state = await self._cluster.submit(RollBackSteps(stamp=stamp, first_statement=first_statement))
        self._report_undo(log.user, steps)
        log.is_known = True
        await self._wait_for_regrowth(log)
        return state.undo_logs[log.id].staying if log.id in state.undo_logs else ()

    async def prepare(self, log: OpenLog) -> None:
        """Confirm that a log has not been undone, and leave its outcome to the commit table. Raises CrateError."""
        await self._change(log.id, "prepare")

    async def commit_alone(self, log: OpenLog) -> None:
        """Commit the log of a transaction without rows. Raises CommitUnknown, or another CrateError if it has not."""
        try:
            await self._change(log.id, "commit")
        except PublicationTimeout as error:
            raise CommitUnknown(f"The transaction may or may not have committed: {error.message}") from error

    async def forget(self, log_id: str) -> None:
        """Remove a log that has committed or has been reported. If that fails, it is done in the background."""
        with suppress(CrateError):
            await self._change(log_id, "forget")

    def release(self, log: OpenLog) -> None:
        """Have a log ended in the background, unless it has ended: it is undone if it has not committed."""
        self._open.discard(log.id)
        self._changed.set()

    def is_open(self, log: OpenLog) -> bool:
        return log.id in self._open

    async def finish(self, log: OpenLog) -> tuple[str, ...]:
        """End a released log now, and return the statements that stay, to tell the client. Raises CrateError."""
        ended = None if log.last_statement is None else await self._resolve(log.id)
        if ended is not None:
            await self.forget(log.id)
        await self._wait_for_regrowth(log)
        return () if ended is None else ended.staying

    async def _wait_for_regrowth(self, log: OpenLog) -> None:
        """Wait for the resizes that an undo has begun, which could roll back the client's next transaction."""

        def have_ended(state: ClusterState) -> bool:
            entries = filter(None, map(state.current, log.shrunk_tables))
            return not any(entry.definition.running_resize for entry in entries)

        with suppress(RequestTimeout):
            await self._cluster.wait_for(have_ended, timeout_s=REGROW_WAIT_S)

    async def _change(self, log_id: str, action: UndoAction) -> UndoLog | None:
        state = await self._cluster.submit(ChangeUndoLog(log_id=log_id, action=action))
        return state.undo_logs.get(log_id)

    async def _resolve(self, log_id: str) -> UndoLog | None:
        """Undo a log unless the commit table has its transaction. Return its report, if there is one."""
        before, has_committed = self._cluster.state, False
        self._ending.add(log_id)
        try:
            log = await self._change(log_id, "close")
            if log is not None and log.phase == "closed":
                has_committed = await self._has_committed(log_id)
                log = await self._change(log_id, "forget" if has_committed else "undo")
            # Of several tasks that end this log, the first to finish removes the id, so the undo is reported once.
            if log_id in self._ending and log_id in before.undo_logs and not has_committed:
                self._report_undo(before.undo_logs[log_id].user, list_steps(before.undo_steps, log_id))
        finally:
            self._ending.discard(log_id)
        return log

    async def _has_committed(self, log_id: str) -> bool:
        question = AskForParts([get_log_shard(log_id)])
        ask = partial(send_to_commit_table, self._cluster, messages.PARTS, question, Parts)
        reply: Parts = await retry_through_failover(ask, self._cluster)
        return bool(reply.parts)

    def _report_undo(self, user: str, steps: Sequence[UndoStep]) -> None:
        if statements := list(dict.fromkeys(step.text for step in steps if step.inverses)):
            self.on_undo(user, statements)

    # --- abandoned logs ---

    def _apply_state(self, old: ClusterState, new: ClusterState) -> None:
        if new.undo_logs or self._deadlines:
            self._deadlines = {key: deadline for key, deadline in self._deadlines.items() if key in new.undo_logs}
            self._changed.set()
        # The master warns once of each log that has just become a report.
        for log in new.undo_logs.values() if old.undo_logs is not new.undo_logs else ():
            known = old.undo_logs.get(log.id)
            if (
                log.phase == "reported"
                and known
                and known.phase != log.phase
                and new.master_id == self._cluster.node_id
            ):
                logger.warning("a transaction of %s was not undone in full: %s", log.user, "; ".join(log.staying))

    def _is_abandoned(self, log: UndoLog, state: ClusterState) -> bool:
        """Return True if this node knows that no session will end a log."""
        if log.process_id == self._cluster.transport.ephemeral_id:
            return log.id not in self._open
        node = state.nodes.get(log.node_id)
        # The log of another process is abandoned if its end has begun, or if its node has left or restarted.
        return log.phase == "closed" or node is None or node.ephemeral_id != log.process_id

    async def _end_abandoned(self) -> Pause:
        """End the logs that no session will end, and remove old reports. A log's own node or the master does that."""
        self._changed = trio.Event()
        state, is_master, pause_s = self._cluster.state, self._cluster.is_master, math.inf
        for log in list(state.undo_logs.values()):
            if log.phase == "reported":
                pause_s = min(pause_s, REPORT_CHECK_S)
                if is_master and self._clock.wall_ms() - log.started_ms > REPORT_KEPT_MS:
                    await self.forget(log.id)
            elif self._is_abandoned(log, state):
                pause_s = limits.SHARD_RETRY_S
                if self._cluster.has_master and (is_master or log.process_id == self._cluster.transport.ephemeral_id):
                    await self._cluster.tasks.try_once(Task.UNDO_LOGS, partial(self._resolve, log.id), log.id)
        return Pause(pause_s, self._changed.wait)

    async def wait_for_abandoned(self) -> None:
        """Wait briefly until the DDL of the sessions that have ended is undone, so that it can be run again."""
        logs = [log for log in self._cluster.state.undo_logs.values() if log.phase != "reported"]
        await run_concurrently([log for log in logs if log.id not in self._open], self._wait_if_abandoned)

    async def _wait_if_abandoned(self, log: UndoLog) -> None:
        """Wait until a log has ended, unless its session goes on. All who wait for one log share a deadline."""

        def has_ended(state: ClusterState) -> bool:
            return log.id not in state.undo_logs or state.undo_logs[log.id].phase == "reported"

        deadline = self._deadlines.get(log.id, trio.current_time() + ABANDONED_LOG_WAIT_S)
        with trio.move_on_at(deadline), suppress(RequestTimeout):
            # The deadline is kept on each path but this one, so that a log that cannot be undone delays others only
            # once.
            if not self._is_abandoned(log, self._cluster.state) and await self._is_confirmed(log):
                return
            self._deadlines[log.id] = deadline
            await self._cluster.wait_for(has_ended, timeout_s=math.inf)
            return
        self._deadlines[log.id] = deadline

    async def _is_confirmed(self, log: UndoLog) -> bool:
        """Return True if a log's node says that its session goes on."""
        with suppress(*PASSING_ERRORS, CrateError):
            reply = await self._cluster.transport.request(log.node_id, OPEN_LOGS, Ids([log.id]), reply_type=Ids)
            return bool(reply.ids)
        return False

    def _on_open_logs(self, _source: str, request: Ids) -> Ids:
        return Ids([key for key in request.ids if key in self._open])

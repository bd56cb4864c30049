"""Gives a node the two times that a wrong clock cannot move: one for stamping events, and one for deleting by age.

If the clock of one of three machines jumps a year ahead, its nodes go on stamping events with the time of the other two
(:meth:`ClusterTime.wall_ms`), and retention deletes nothing early (:meth:`ClusterTime.expiry_ms`).

Every node watches its own clock for jumps (``jumps``) and reports it in its answers to the master's checks. The master
compares the reports (``majority``) and sends its verdict with the next checks. Between verdicts, both times advance by
the monotonic clock, so a jump has no effect even before it is noticed. The delay of a message only makes them earlier.

A jump is *unproven* until the node has run with it for a while. A clock's *proven* time leaves such jumps out, and only
proven time counts for deleting. See docs/operations/clocks.md.

Earlier versions ignore the reports and abstain, so no capability is needed. Waiting for an operator after every jump
would not do, because a laptop jumps every night. Always keeping a few snapshots instead would break ``keep_for`` for
users who have to delete data by a date.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from typing import Final

import trio

from cratepy.cluster.clocks.history_file import load_history, save_history
from cratepy.cluster.clocks.jumps import ClockHistory, add_reading, note_lead
from cratepy.cluster.clocks.majority import judge_clocks
from cratepy.cluster.coordination.clock_reports import ClockReport, Verdict, WrongClock
from cratepy.cluster.state.node_directory import NodeDirectory
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.cluster_settings import CONFIRMED_DATE
from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass
from cratepy.support.stored_times import CLOCK_TOLERANCE_MS
from cratepy.types.temporal import MILLIS

logger = logging.getLogger(__name__)

#: How often a node looks at the clocks, and how often it saves the reading of its own.
CLOCK_WATCH_S: Final = 1.0
CLOCK_SAVE_S: Final = 60.0
#: How long the report of another node counts.
CLOCK_REPORT_KEPT_MS: Final = 30_000
#: A node that starts within this time of its last saved reading trusts its clock at once.
CLOCK_RESTART_TOLERANCE_MS: Final = 15 * 60_000


@dataclass(frozen=True, slots=True)
class ClockProblems:
    """The clocks that disagree, and how far the time for deleting is held back, or 0 if it is not."""

    wrong: tuple[WrongClock, ...] = ()
    held_back_ms: int = 0


class ClusterTime:
    """The :class:`Clock` of a node's services. Any thread may read the times and the problems."""

    def __init__(self, clock: Clock, directory: NodeDirectory, get_state: Callable[[], ClusterState]) -> None:
        """``clock`` is the machine's own."""
        self._clock = clock
        self._directory = directory
        self._get_state = get_state
        self.monotonic, self.random, self.new_id = clock.monotonic, clock.random, clock.new_id
        wall_ms = clock.wall_ms()
        saved = load_history(directory.files, directory.path) or ClockHistory(wall_ms)
        self._history = add_reading(saved, wall_ms=wall_ms, elapsed_ms=0, tolerance_ms=CLOCK_RESTART_TOLERANCE_MS)
        self._read_at_ms = self._read_monotonic_ms()
        #: The last report of each node, and the monotonic time of its arrival.
        self._reports: dict[str, tuple[ClockReport | None, int]] = {}
        #: The last verdict, moved back to the monotonic time 0. Adding the monotonic clock to its times gives the
        #: present ones.
        self._verdict: Verdict | None = None

    def wall_ms(self) -> int:
        """Return the machine's time, or that of the cluster if the other machines show that it is wrong."""
        own_ms, verdict = self._clock.wall_ms(), self._verdict
        if verdict is None or not verdict.is_agreed:
            return own_ms
        agreed_ms = verdict.wall_ms + self._read_monotonic_ms()
        return own_ms if abs(own_ms - agreed_ms) <= CLOCK_TOLERANCE_MS else agreed_ms

    def expiry_ms(self) -> int:
        """Return the time by which things may be deleted for their age. It is 0 until the time :attr:`is_known`."""
        verdict = self._verdict
        return 0 if verdict is None else verdict.expiry_ms + self._read_monotonic_ms()

    @property
    def is_known(self) -> bool:
        """False for the moment after a start in which the clocks have not been compared yet."""
        return self._verdict is not None

    def find_problems(self) -> ClockProblems:
        """Return what an operator should know about the clocks."""
        if (verdict := self._verdict) is None:
            return ClockProblems()
        held_back_ms = verdict.wall_ms - verdict.expiry_ms
        return ClockProblems(verdict.wrong, held_back_ms if held_back_ms > CLOCK_TOLERANCE_MS else 0)

    def make_report(self) -> ClockReport:
        """Return the report for a check or an answer that is sent now."""
        self._read_clock()
        is_master = self._get_state().master_id == self._directory.node_id
        verdict = self._verdict.advance(self._read_at_ms) if is_master and self._verdict else None
        return ClockReport(self._history.wall_ms, self._history.unproven_ms, verdict)

    def record_report(self, node_id: str, report: ClockReport | None) -> None:
        """Note the report that has just arrived from a node. Nodes of earlier versions send None."""
        self._reports[node_id] = report, self._read_monotonic_ms()
        if report is not None and report.verdict is not None and self._get_state().master_id in (node_id, None):
            self._read_clock()
            self._adopt(report.verdict)

    async def run(self, tasks: TaskSupervisor) -> None:
        """Watch the clocks until cancelled. Saving is a task of its own, because a disk can hang."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tasks.repeat, Task.CLOCK_RECORD, self._save)
            await tasks.run_every(Task.CLOCK_WATCH, CLOCK_WATCH_S, self._compare)

    def _compare(self) -> None:
        """Come to a new verdict, unless the master sends one."""
        own_report, state = self.make_report(), self._get_state()
        reports: dict[str, ClockReport | None] = {self._directory.node_id: own_report}
        for node_id, (report, arrived_ms) in list(self._reports.items()):
            if (age_ms := self._read_at_ms - arrived_ms) > CLOCK_REPORT_KEPT_MS:
                del self._reports[node_id]
            else:
                # The reported clock has run on since. A report of None, from an earlier version, stays None.
                reports[node_id] = report and ClockReport(report.wall_ms + age_ms, report.unproven_ms)
        if state.master_id == self._directory.node_id:
            if (verdict := judge_clocks(state, reports, own_report.verdict)) is not None:
                self._adopt(verdict)
        # A master of an earlier version sends no verdict, so this node goes by its own proven time.
        elif state.master_id in reports and reports[state.master_id] is None:
            self._adopt(
                Verdict(
                    expiry_ms=own_report.wall_ms - own_report.unproven_ms, wall_ms=own_report.wall_ms, is_alone=True
                )
            )

    def _adopt(self, verdict: Verdict) -> None:
        """Take a verdict for the moment at which the clock was last read, and judge that clock by it."""
        before, wall_ms = self.find_problems(), self._history.wall_ms
        self._verdict = verdict.advance(-self._read_at_ms)
        _log_changes(before, self.find_problems())
        if verdict.is_alone:
            return  # A verdict from a single clock can neither confirm nor refute this one.
        self._history = note_lead(self._history, wall_ms - verdict.wall_ms)
        if self._history.unproven_ms and abs(wall_ms - verdict.expiry_ms) <= CLOCK_TOLERANCE_MS:
            self._history = ClockHistory(wall_ms)  # The others have seen this time pass.

    def _read_clock(self) -> None:
        """Bring the history up to date."""
        wall_ms, now_ms = self._clock.wall_ms(), self._read_monotonic_ms()
        elapsed_ms, self._read_at_ms = now_ms - self._read_at_ms, now_ms
        history = add_reading(self._history, wall_ms=wall_ms, elapsed_ms=elapsed_ms, tolerance_ms=CLOCK_TOLERANCE_MS)
        self._history = ClockHistory(wall_ms) if history.unproven_ms and self._is_confirmed(wall_ms) else history

    def _is_confirmed(self, wall_ms: int) -> bool:
        """Return True if an operator has vouched for the date that the clock shows."""
        given = self._get_state().setting(CONFIRMED_DATE)
        return bool(given) and (date.fromisoformat(str(given)) - date(1970, 1, 1)).days == wall_ms // MILLIS.per_day

    def _read_monotonic_ms(self) -> int:
        return int(self.monotonic() * 1000)

    async def _save(self) -> Pause:
        with suppress(OSError):  # The disk has its own checks, and an older reading only makes the node more careful.
            await trio.to_thread.run_sync(save_history, self._directory.files, self._directory.path, self._history)
        return Pause(CLOCK_SAVE_S)


def _log_changes(before: ClockProblems, after: ClockProblems) -> None:
    for clock in after.wrong:
        if all(clock.machine != known.machine for known in before.wrong):
            logger.warning("the clock of %s differs from the others by %+d s", clock.machine, clock.ahead_ms / 1000)
    if after.held_back_ms and not before.held_back_ms:
        logger.info("the last %d s do not count yet for deleting by age; see sys.checks", after.held_back_ms / 1000)
    elif before.held_back_ms and not after.held_back_ms:
        logger.info("deleting by age follows the clock again")

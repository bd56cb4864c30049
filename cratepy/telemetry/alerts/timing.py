"""Decides for which time each rule of a group is evaluated next, and whether its sources have data up to that time.

Each rule follows the group's schedule at its own pace. While a sender stalls, the rules that read its table stay
behind, and a heartbeat or a rule over an ordinary table goes on. Nothing here does I/O.

A table's *watermark* is the time before which it has all samples, and an evaluation is *ready* once the watermarks of
its tables have passed its time. Suppose that a rule runs every minute, and that one sender stalls from 10:00:30 to
10:03::

    10:01   The evaluation of 10:01 is not ready. The rule *looks ahead*: it evaluates 10:01 provisionally, so that the
            alerts of the other senders fire in time.
    10:02   It looks ahead at 10:02.
    10:03   The sender delivers its backlog. The rule evaluates 10:01 and 10:02 again, in full.

If the sender never delivers those samples, they are a *hole*: a range of time with lost data, in which no alert ends.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from cratepy import limits
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.cluster.rule_states import NO_GROUP_STATE, NO_RULE_STATE, GroupState, RuleState
from cratepy.support.records import dataclass
from cratepy.support.stored_times import is_in_future, is_recent
from cratepy.telemetry.alerts.placement import find_next_slot
from cratepy.telemetry.alerts.profiles import Profile
from cratepy.telemetry.alerts.senders import Progress


class Stall(NamedTuple):
    """The times between which some senders have delivered their last samples."""

    first_ms: int
    last_ms: int
    #: The time that their receipts give for ``last_ms``. It is earlier if the last receipts may have been lost.
    reported_ms: int


class ScheduledEvaluation(NamedTuple):
    """The next evaluation of one rule."""

    #: The time for which the rule is evaluated.
    time_ms: int
    #: The latest time for which the rule has its data.
    ready_ms: int
    #: When to check again whether the evaluation is ready.
    wake_ms: int
    #: The number of scheduled times that are skipped before this one.
    missed: int
    #: The start of the hole in which the time lies, or 0.
    hole_ms: int = 0
    #: The stall because of which samples of this time are missing. Only the alerts that need none of them may fire.
    stall: Stall | None = None
    #: True if this evaluation only looks ahead of the stall, and is repeated after it.
    is_ahead: bool = False

    @property
    def is_ready(self) -> bool:
        return self.time_ms <= self.ready_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """Schedules the evaluations of a group's rules, from the state at one moment."""

    group: RuleGroup
    #: The states of all groups, by their ids.
    states: Mapping[str, GroupState]
    now_ms: int
    #: When the group's definition was changed, and when the node came back from its last outage.
    changed_ms: int
    resumed_ms: int
    #: See :attr:`SenderWatch.unrecorded_ms`.
    unrecorded_ms: int
    #: How far back evaluations are made up for, unless the node cannot keep up with them.
    catch_up_ms: int
    is_overloaded: bool

    def schedule_next(
        self, key: str, profile: Profile, sources: list[Progress], earlier: Mapping[str, ScheduledEvaluation]
    ) -> ScheduledEvaluation:
        """Return a rule's next evaluation, given the progress of its tables and the evaluations of earlier rules."""
        options = self.group.options
        is_delayed = bool(sources) and _is_delayed(self.group, profile)
        delay_ms = limits.RULE_DELAY_MS if is_delayed else 0
        bounds_ms = [self.now_ms - delay_ms, self._bound_by_recorders(profile, earlier)]
        for source in sources:
            # A rule without a delay waits only for the senders that are later than usual.
            watermark_ms = source.watermark_ms if is_delayed else source.stalled_ms
            bounds_ms.append(_bound_by_watermark(self.group, watermark_ms))
        ready_ms = int(min(bounds_ms))

        last_ms = self._find_last_time(self.group, key)
        if last_ms is None:
            # A new rule starts at the latest time for which it has data.
            return ScheduledEvaluation(time_ms=ready_ms, ready_ms=ready_ms, wake_ms=self.now_ms, missed=0)
        state = self._get_state(self.group, key)
        if self._must_pause(profile, state, last_ms):
            ready_ms = min(ready_ms, last_ms)  # No later time is ready then.
        if not profile.is_repeatable and last_ms < state.ahead_ms <= self.now_ms:
            last_ms = state.ahead_ms  # It does not go back to the times at which it has looked ahead.
        time_ms, missed = self._choose_time(profile, last_ms=last_ms, ready_ms=ready_ms)

        hole_ms = self._find_hole(time_ms, profile, sources)
        following_ms = time_ms + options.interval_ms
        if following_ms > ready_ms + limits.RULE_GAP_MS:
            hole_ms = 0  # The following evaluation is too far away to leave the decision to it.
        stall = None
        if hole_ms:
            query_ms = time_ms - (options.query_offset_ms or 0)
            stall = self._find_lost_stall(sources, query_ms)
        return ScheduledEvaluation(
            time_ms=time_ms, ready_ms=ready_ms, wake_ms=time_ms + delay_ms, missed=missed, hole_ms=hole_ms, stall=stall
        )

    def schedule_ahead(self, key: str, profile: Profile, sources: list[Progress]) -> ScheduledEvaluation | None:
        """Return the evaluation in which a waiting rule looks for the alerts of the running senders, if one is due."""
        stopped_ms = _find_stopped_ms(sources)
        has_running_senders = any(source.running_ms != math.inf for source in sources)
        if not stopped_ms or not has_running_senders:
            return None
        # Only these queries show which of their results depend on the stalled senders.
        can_tell_apart = profile.expansion is not None or profile.is_single_scan
        last_ms = self._find_last_time(self.group, key)
        if profile.rule.kind != "alerting" or not can_tell_apart or last_ms is None:
            return None

        state = self._get_state(self.group, key)
        last_ms = max(last_ms, state.ahead_ms)
        if not profile.is_repeatable:
            last_ms = max(last_ms, self.now_ms - self.group.options.interval_ms)  # It cannot make up for past times.
        time_ms = find_next_slot(self.group, last_ms)
        delay_ms = limits.RULE_DELAY_MS if _is_delayed(self.group, profile) else 0
        running_ms = _bound_by_running(self.group, profile, sources)
        ready_ms = int(min(self.now_ms - delay_ms, running_ms))
        if time_ms > ready_ms:
            return None
        watermark_ms = min(source.watermark_ms for source in sources)
        stall = self._make_stall(first_ms=int(min(stopped_ms, watermark_ms)), reported_ms=stopped_ms)
        return ScheduledEvaluation(
            time_ms=time_ms, ready_ms=ready_ms, wake_ms=self.now_ms, missed=0, stall=stall, is_ahead=True
        )

    def _find_lost_stall(self, sources: list[Progress], time_ms: int) -> Stall | None:
        """Return the stall with which the holes around a time have begun."""
        starts = [start_ms for source in sources for start_ms, end_ms in source.holes if start_ms < time_ms < end_ms]
        if not starts:
            return None
        # A hole begins at a watermark, which can be a batch before the last sample.
        return self._make_stall(first_ms=min(starts), reported_ms=max(starts) + limits.SENDER_BATCH_MS)

    def _make_stall(self, *, first_ms: int, reported_ms: int) -> Stall:
        """Allow for lost receipts. Otherwise a scrape just before a crash would make its series look alive."""
        return Stall(first_ms, max(reported_ms, self.unrecorded_ms), reported_ms)

    def _must_pause(self, profile: Profile, state: RuleState, last_ms: int) -> bool:
        """Return True shortly after an evaluation has failed, or after the node has come back from an outage."""
        retry_ms = 1000 * limits.RULE_RETRY_MAX_S
        if state.is_retrying and is_recent(state.evaluated_ms, self.now_ms, within_ms=retry_ms):
            return True
        # Agents retry after a pause, and not all of them are known as senders.
        has_just_resumed = is_recent(self.resumed_ms, self.now_ms, within_ms=limits.RULE_RESUME_MS)
        predates_outage = max(last_ms, self.changed_ms) < self.resumed_ms
        return profile.reads_agents and has_just_resumed and predates_outage

    def _choose_time(self, profile: Profile, *, last_ms: int, ready_ms: int) -> tuple[int, int]:
        """Return a rule's next time, and how many are skipped because they are too old and a later one is ready.

        A rule runs every minute, last ran for 10:00, and may catch up on five minutes. At 10:10 it skips four times,
        and goes on with 10:05. If it has data only up to 10:03, it skips two, and goes on with 10:03.
        """
        interval_ms = self.group.options.interval_ms
        time_ms = find_next_slot(self.group, last_ms)
        can_catch_up = profile.is_repeatable and not self.is_overloaded
        lateness_max_ms = self.catch_up_ms if can_catch_up else limits.RULE_TARDY_MS
        oldest_ms = self.now_ms - lateness_max_ms
        too_old_count = math.ceil((oldest_ms - time_ms) / interval_ms)
        later_ready_count = (ready_ms - time_ms) // interval_ms
        missed = max(min(too_old_count, later_ready_count), 0)
        if last_ms < self.changed_ms < time_ms and not missed:
            return self.changed_ms, 0  # A new definition is evaluated immediately.
        return time_ms + missed * interval_ms, missed

    def _get_state(self, group: RuleGroup, key: str) -> RuleState:
        return self.states.get(group.id, NO_GROUP_STATE).rules.get(key, NO_RULE_STATE)

    def _find_last_time(self, group: RuleGroup, key: str) -> int | None:
        """Return the time for which a rule was evaluated last, unless that came from a clock that was far ahead."""
        state = self._get_state(group, key)
        last_ms = state.scheduled_ms or state.evaluated_ms
        return None if is_in_future(last_ms, self.now_ms) else last_ms

    def _bound_by_recorders(self, profile: Profile, earlier: Mapping[str, ScheduledEvaluation]) -> float:
        """Return the latest time that the recording rules allow whose series a rule reads.

        The rule that is furthest behind never waits, so rules that read each other's series cannot block each other.
        """
        bound_ms = math.inf
        for group, key, _ in profile.recorders:
            if group.id == self.group.id and key in earlier:
                # An earlier rule of the same group runs first, so its time counts as soon as it is ready.
                recorder = earlier[key]
                recorded_ms = recorder.time_ms if recorder.is_ready else recorder.time_ms - 1
                bound_ms = min(bound_ms, recorded_ms)
            elif (last_ms := self._find_last_time(group, key)) is not None:
                next_ms = find_next_slot(group, last_ms)
                oldest_ms = self.now_ms - self.catch_up_ms  # The wait for a recording rule ends here.
                bound_ms = min(bound_ms, max(next_ms, oldest_ms))
        return bound_ms

    def _find_hole(self, time_ms: int, profile: Profile, sources: list[Progress]) -> int:
        """Return the start of the hole in which an evaluation's samples lie, or 0."""
        predates_outage = max(time_ms, self.changed_ms) < self.resumed_ms
        has_watermark = any(source.watermark_ms != math.inf for source in sources)
        if profile.reads_promql and predates_outage and not has_watermark:
            return time_ms  # No sender confirms that the samples from the node's own outage have arrived.
        query_ms = time_ms - (self.group.options.query_offset_ms or 0)
        holes = [hole for source in sources for hole in source.holes]
        return find_hole_start(holes, time_ms=query_ms, interval_ms=self.group.options.interval_ms)


def find_hole_start(holes: Sequence[tuple[int, int]], *, time_ms: int, interval_ms: int) -> int:
    """Return the start of the hole in which a time lies, or 0.

    If senders leave one after the other, their holes overlap, and could keep alerts from firing for good. The first
    time after one hole therefore ignores the holes that have begun much later. With holes from 10:00 to 10:10 and from
    10:05 to 10:15, the evaluation of 10:10 is in no hole, and the next one is in the second.
    """
    open_starts_ms = [start_ms for start_ms, end_ms in holes if start_ms < time_ms < end_ms]
    found_ms = min(open_starts_ms, default=0)
    for start_ms, end_ms in holes:
        has_just_ended = 0 <= time_ms - end_ms < interval_ms
        began_much_earlier = start_ms < found_ms - limits.RULE_GAP_MS
        if has_just_ended and began_much_earlier:
            return 0
    return found_ms


def is_still_ahead(group: RuleGroup, profile: Profile, scheduled: ScheduledEvaluation, sources: list[Progress]) -> bool:
    """Return True if the stalled senders have delivered nothing since an evaluation looked ahead of them."""
    if scheduled.stall is None or _find_stopped_ms(sources) != scheduled.stall.reported_ms:
        return False
    return scheduled.time_ms <= _bound_by_running(group, profile, sources)


def _is_delayed(group: RuleGroup, profile: Profile) -> bool:
    """Return True if a rule waits for whole scrapes even on a healthy day."""
    return profile.reads_promql and group.options.query_offset_ms is None


def _bound_by_running(group: RuleGroup, profile: Profile, sources: list[Progress]) -> float:
    """Return the latest time for which a rule has the data of the senders that have not stopped."""
    is_delayed = _is_delayed(group, profile)
    watermarks = (source.running_ms if is_delayed else source.recovering_ms for source in sources)
    return _bound_by_watermark(group, min(watermarks, default=math.inf))


def _bound_by_watermark(group: RuleGroup, watermark_ms: float) -> float:
    """Return the latest time of an evaluation that reads only samples before the watermark."""
    complete_ms = watermark_ms - 1  # The samples at the watermark itself may still be missing.
    return complete_ms + (group.options.query_offset_ms or 0)


def _find_stopped_ms(sources: Iterable[Progress]) -> int:
    """Return the newest time that the stalled senders of some tables have sent, or 0 if there are none."""
    return max((source.stopped_ms for source in sources), default=0)


class Backlog:
    """Notices that a group does not catch up. Its alerts would otherwise be late for as long as the node is busy."""

    def __init__(self) -> None:
        self.is_overloaded = False
        #: When the current measurement began, and how far the group was behind its data then.
        self._start_ms: int | None = None
        self._behind_at_start_ms = 0

    def note(self, *, now_ms: int, behind_ms: int) -> None:
        """Take note of how far the group's slowest rule is behind the data that it has.

        The group is overloaded, until the next call, if that lag has not shrunk within ``RULE_GAP_MS``.
        """
        self.is_overloaded = False
        if behind_ms <= 0:
            self._start_ms = None
            return
        if self._start_ms is not None and not is_in_future(self._start_ms, now_ms):
            if now_ms - self._start_ms < limits.RULE_GAP_MS:
                return
            self.is_overloaded = behind_ms >= self._behind_at_start_ms
        self._start_ms = now_ms
        self._behind_at_start_ms = behind_ms

"""Decides for which time each rule of a group is evaluated next, and whether its sources have data up to that time.

Each rule follows the group's schedule at its own pace. While a sender stalls, the rules that read its table stay
behind, and a heartbeat or a rule over an ordinary table goes on. Nothing here does I/O.

Suppose that a rule runs every minute, and that a sender stalls from 10:00:30 to 10:03. The *turn* of 10:01 is not
*ready* until then. Meanwhile the rule *looks ahead* at 10:01 and 10:02, for the alerts of the other senders. Afterwards
it evaluates both times in full. If the sender never delivers those samples, they are a *hole*, in which no alert ends.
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


class Turn(NamedTuple):
    """The next evaluation of one rule."""

    time_ms: int
    #: The latest time for which the rule has its data.
    ready_ms: int
    #: When it is worth looking again whether it has.
    wake_ms: int
    #: The times of the schedule that are left out before this one.
    missed: int
    #: If samples of this time are lost, so that no alert may end: when that began.
    hole_ms: int = 0
    #: The stall because of which samples of this time are missing. Only the alerts that need none of them may fire.
    stall: Stall | None = None
    #: True if this turn only looks ahead of the stall, and is repeated after it.
    is_ahead: bool = False

    @property
    def is_ready(self) -> bool:
        return self.time_ms <= self.ready_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """All that the turns of a group's rules depend on."""

    group: RuleGroup
    #: The states of all groups, by their ids.
    states: Mapping[str, GroupState]
    now_ms: int
    #: When the group's definition was changed, and when the node came back from its last outage.
    changed_ms: int
    resumed_ms: int
    #: How far back evaluations are made up for, unless the node cannot keep up with them.
    catch_up_ms: int
    is_overloaded: bool

    def find_turn(self, key: str, profile: Profile, sources: list[Progress], earlier: Mapping[str, Turn]) -> Turn:
        """Return the turn of a rule, given the progress of its tables and the turns of the rules before it."""
        options = self.group.options
        last_ms = self._find_last_time(self.group, key)
        is_delayed = bool(sources) and _is_delayed(self.group, profile)
        delay_ms = limits.RULE_DELAY_MS if is_delayed else 0
        bounds = [self.now_ms - delay_ms, self._bound_by_recorders(profile, earlier)]
        for source in sources:
            watermark_ms = source.watermark_ms if is_delayed else source.stalled_ms
            bounds.append(watermark_ms - 1 + (options.query_offset_ms or 0))
        ready_ms = int(min(bounds))
        if last_ms is None:
            return Turn(ready_ms, ready_ms, self.now_ms, missed=0)
        state = self._get_state(self.group, key)
        if self._must_pause(profile, state, last_ms):
            ready_ms = min(ready_ms, last_ms)
        if not profile.is_repeatable and last_ms < state.ahead_ms <= self.now_ms:
            last_ms = state.ahead_ms  # It does not go back to the times at which it has looked ahead.
        time_ms, missed = self._choose_time(profile, last_ms=last_ms, ready_ms=ready_ms)
        hole_ms = self._find_hole(time_ms, profile, sources)
        if time_ms + options.interval_ms > ready_ms + limits.RULE_GAP_MS:
            hole_ms = 0  # The next evaluation is too far away to leave the decision to it.
        stall = _find_lost_stall(sources, time_ms - (options.query_offset_ms or 0)) if hole_ms else None
        return Turn(time_ms, ready_ms, time_ms + delay_ms, missed, hole_ms, stall)

    def find_turn_ahead(self, key: str, profile: Profile, sources: list[Progress]) -> Turn | None:
        """Return the turn in which a waiting rule looks for the alerts of the senders that go on, if one is due."""
        stopped_ms = _find_stopped_ms(sources)
        if not stopped_ms or all(source.running_ms == math.inf for source in sources):
            return None
        can_tell_apart = profile.expansion is not None or profile.is_single_scan
        last_ms = self._find_last_time(self.group, key)
        if profile.rule.kind != "alerting" or not can_tell_apart or last_ms is None:
            return None
        last_ms = max(last_ms, self._get_state(self.group, key).ahead_ms)
        if not profile.is_repeatable:
            last_ms = max(last_ms, self.now_ms - self.group.options.interval_ms)
        delay_ms = limits.RULE_DELAY_MS if _is_delayed(self.group, profile) else 0
        ready_ms = int(min(self.now_ms - delay_ms, _bound_by_running(self.group, profile, sources)))
        stall = Stall(int(min(stopped_ms, *(source.watermark_ms for source in sources))), stopped_ms)
        turn = Turn(find_next_slot(self.group, last_ms), ready_ms, self.now_ms, missed=0, stall=stall, is_ahead=True)
        return turn if turn.is_ready else None

    def _must_pause(self, profile: Profile, state: RuleState, last_ms: int) -> bool:
        """Return True shortly after an evaluation has failed, or after the node has come back from an outage."""
        if state.is_retrying and is_recent(state.evaluated_ms, self.now_ms, within_ms=1000 * limits.RULE_RETRY_MAX_S):
            return True
        # Agents retry after a pause, and not all of them are known as senders.
        has_just_resumed = is_recent(self.resumed_ms, self.now_ms, within_ms=limits.RULE_RESUME_MS)
        return profile.reads_agents and has_just_resumed and max(last_ms, self.changed_ms) < self.resumed_ms

    def _choose_time(self, profile: Profile, *, last_ms: int, ready_ms: int) -> tuple[int, int]:
        """Return a rule's next time, and how many are left out because they are too old and a later one is ready."""
        interval_ms = self.group.options.interval_ms
        time_ms = find_next_slot(self.group, last_ms)
        reach_ms = self.catch_up_ms if profile.is_repeatable and not self.is_overloaded else limits.RULE_TARDY_MS
        too_old = math.ceil((self.now_ms - reach_ms - time_ms) / interval_ms)
        missed = max(min(too_old, (ready_ms - time_ms) // interval_ms), 0)
        if last_ms < self.changed_ms < time_ms and not missed:
            return self.changed_ms, 0  # A new definition is evaluated at once.
        return time_ms + missed * interval_ms, missed

    def _get_state(self, group: RuleGroup, key: str) -> RuleState:
        return self.states.get(group.id, NO_GROUP_STATE).rules.get(key, NO_RULE_STATE)

    def _find_last_time(self, group: RuleGroup, key: str) -> int | None:
        """Return the time for which a rule was evaluated last, unless that came from a clock that was far ahead."""
        state = self._get_state(group, key)
        last_ms = state.scheduled_ms or state.evaluated_ms
        return None if is_in_future(last_ms, self.now_ms) else last_ms

    def _bound_by_recorders(self, profile: Profile, earlier: Mapping[str, Turn]) -> float:
        """Return the time up to which the rules have come whose series a rule reads.

        The rule that is furthest behind never waits, so rules that read each other's series cannot block each other.
        """
        bound_ms = math.inf
        for group, key, _ in profile.recorders:
            if group.id == self.group.id and key in earlier:
                turn = earlier[key]
                bound_ms = min(bound_ms, turn.time_ms if turn.is_ready else turn.time_ms - 1)
            elif (last_ms := self._find_last_time(group, key)) is not None:
                bound_ms = min(bound_ms, max(find_next_slot(group, last_ms), self.now_ms - self.catch_up_ms))
        return bound_ms

    def _find_hole(self, time_ms: int, profile: Profile, sources: list[Progress]) -> int:
        """Return since when samples are lost if some of this time are, and otherwise 0."""
        if profile.reads_promql and time_ms < self.resumed_ms and self.changed_ms < self.resumed_ms:
            if all(source.watermark_ms == math.inf for source in sources):
                return time_ms  # No sender vouches for the time of the node's own outage.
        query_ms = time_ms - (self.group.options.query_offset_ms or 0)
        holes = [hole for source in sources for hole in source.holes]
        return find_hole_start(holes, time_ms=query_ms, interval_ms=self.group.options.interval_ms)


def find_hole_start(holes: Sequence[tuple[int, int]], *, time_ms: int, interval_ms: int) -> int:
    """Return the start of the hole in which a time lies, or 0.

    If senders leave one after the other, their holes overlap, and could keep alerts from firing for good. The first
    time after one hole therefore ignores the holes that have begun much later.
    """
    found_ms = min((start_ms for start_ms, end_ms in holes if start_ms < time_ms < end_ms), default=0)
    just_ended = (start_ms for start_ms, end_ms in holes if 0 <= time_ms - end_ms < interval_ms)
    if any(start_ms < found_ms - limits.RULE_GAP_MS for start_ms in just_ended):
        return 0
    return found_ms


def is_still_ahead(group: RuleGroup, profile: Profile, turn: Turn, sources: list[Progress]) -> bool:
    """Return True if the senders of which a turn has looked ahead are where they were."""
    has_stayed = turn.stall is not None and _find_stopped_ms(sources) == turn.stall.last_ms
    return has_stayed and turn.time_ms <= _bound_by_running(group, profile, sources)


def _is_delayed(group: RuleGroup, profile: Profile) -> bool:
    """Return True if a rule waits for whole scrapes even on a healthy day."""
    return profile.reads_promql and group.options.query_offset_ms is None


def _bound_by_running(group: RuleGroup, profile: Profile, sources: list[Progress]) -> float:
    """Return the latest time for which a rule has the data of the senders that have not stopped."""
    is_delayed = _is_delayed(group, profile)
    watermarks = (source.running_ms if is_delayed else source.recovering_ms for source in sources)
    return min(watermarks, default=math.inf) - 1 + (group.options.query_offset_ms or 0)


def _find_lost_stall(sources: list[Progress], time_ms: int) -> Stall | None:
    """Return the stall with which the holes around a time have begun."""
    starts = [start_ms for source in sources for start_ms, end_ms in source.holes if start_ms < time_ms < end_ms]
    # A hole begins at a watermark, which can be a batch before the last sample.
    return Stall(min(starts), max(starts) + limits.SENDER_BATCH_MS) if starts else None


def _find_stopped_ms(sources: Iterable[Progress]) -> int:
    """Return the newest time that the stalled senders of some tables have sent, or 0 if there are none."""
    return max((source.stopped_ms for source in sources), default=0)


class Backlog:
    """Notices that a group does not catch up. Its alerts would otherwise be late for as long as the node is busy."""

    def __init__(self) -> None:
        self.is_overloaded = False
        #: When the current measurement began, and how far the group was behind its data then.
        self._start: tuple[int, int] | None = None

    def note(self, *, now_ms: int, behind_ms: int) -> None:
        """Take note of how far the group's slowest rule is behind the data that it has."""
        self.is_overloaded = False
        if behind_ms <= 0:
            self._start = None
        elif self._start is None or is_in_future(self._start[0], now_ms):
            self._start = now_ms, behind_ms
        elif now_ms - self._start[0] >= limits.RULE_GAP_MS:
            self.is_overloaded = behind_ms >= self._start[1]
            self._start = now_ms, behind_ms

"""Runs one group on the node that it is assigned to: evaluates it on its schedule, and serves its receivers."""

from __future__ import annotations

import itertools
import math
import zlib
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import field
from functools import partial
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, RemoteFailed, ResourceUnknown
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.rules import Rule
from cratepy.model.cluster.repositories import Authority
from cratepy.model.cluster.rule_states import NO_GROUP_STATE, Alert, AlertEvent, Delivery, GroupState, read_identity
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.receivers import post
from cratepy.runtime.background import Pause
from cratepy.statements.session.session import SessionServices
from cratepy.support.records import dataclass
from cratepy.support.stored_times import is_in_future
from cratepy.telemetry.alerts import notifier
from cratepy.telemetry.alerts.built_in_alerts import describe_clocks, describe_rule_problems, describe_silent_sender
from cratepy.telemetry.alerts.evaluation import Evaluation, WrittenSeries
from cratepy.telemetry.alerts.group_sources import GroupSources
from cratepy.telemetry.alerts.placement import choose_node
from cratepy.telemetry.alerts.profiles import Profile
from cratepy.telemetry.alerts.queries import open_session
from cratepy.telemetry.alerts.recorders import RecorderCache
from cratepy.telemetry.alerts.sender_watch import SenderWatch, has_majority, read_sender_wait_ms
from cratepy.telemetry.alerts.store import StateStore
from cratepy.telemetry.alerts.timing import Backlog, ScheduledEvaluation, Timing, is_still_ahead
from cratepy.telemetry.alerts.transitions import LabelSet, Transitions, measure_alert, redate_alerts, to_label_set
from cratepy.telemetry.api.api_calls import run_step
from cratepy.telemetry.ingest.calls import IngestLoad

#: The history of a group's alerts. Every node has it in memory.
GROUP_HISTORY_BYTES_MAX: Final = 128 * limits.KIB
#: A group that has read more tables shows its alerts only to users who may read all that its owner may.
GROUP_TABLES_MAX: Final = 256
#: The groups of one owner that a node evaluates at once.
OWNER_EVALUATIONS_MAX: Final = 4
#: The groups whose state a node fetches from the others at once.
RULE_TAKEOVERS_MAX: Final = 16
#: The series of a removed rule end after this time, unless the rule has appeared in another group.
RULE_MOVE_MS: Final = 5_000
#: An evaluation that lasts this long is reported as stuck.
RULES_STUCK_S: Final = 300.0
#: Built-in alerts fire and end without any delay.
_BUILT_IN_RULE: Final = Rule(name="", kind="alerting", language="sql", query="")


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleResources:
    """What the groups of a node share."""

    cluster: ClusterService
    services: SessionServices
    store: StateStore
    watch: SenderWatch
    recorders: RecorderCache = field(default_factory=RecorderCache)
    load: IngestLoad
    outside: ExternalAccessPolicy
    takeovers: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(RULE_TAKEOVERS_MAX))
    #: By owner, the groups that are being evaluated, and by the key of a receiver, the threads that send to it.
    turns: defaultdict[str, trio.CapacityLimiter] = field(
        default_factory=lambda: defaultdict(partial(trio.CapacityLimiter, OWNER_EVALUATIONS_MAX))
    )
    senders: defaultdict[str, trio.CapacityLimiter] = field(
        default_factory=lambda: defaultdict(partial(trio.CapacityLimiter, limits.RECEIVER_REQUESTS_MAX))
    )


class GroupRunner:
    """The work for one group. ``evaluate`` and ``notify`` are rounds of tasks."""

    def __init__(self, resources: RuleResources, group: RuleGroup) -> None:
        self._resources = resources
        self._cluster = resources.cluster
        self._store = resources.store
        self._clock = resources.services.clock
        self.group = group
        self._checksum = _compute_checksum(group)
        #: The receivers by name. One that the group names and that does not exist is None.
        self.receivers: dict[str, Receiver | None] = {}
        #: The epoch in which this node has made sure that it has the newest state.
        self._fetched_in = -1
        self._written: WrittenSeries = {}
        self._sources = GroupSources(resources.services, resources.watch, resources.recorders)
        self._backlog = Backlog()
        #: The last definition that this node has found to be new, and when it did.
        self._changed_checksum: int | None = None
        self._changed_ms = 0
        #: Since when the group has been trying to complete a round.
        self._busy_since: float | None = None
        self._retry_s: dict[str, float] = {}
        #: By receiver, the keys of the messages that it has accepted since it last had all.
        self._accepted: dict[str, set[object]] = {}
        self._is_redefined = trio.Event()
        self._has_news = trio.Event()

    def update(self, group: RuleGroup, receivers: dict[str, Receiver | None]) -> bool:
        """Follow a change of the cluster state. Return False if it does not concern the group."""
        is_current = self._cluster.has_master and self._fetched_in == self._store.epoch
        if is_current and group is self.group and receivers == self.receivers:
            return False
        self.group = group
        self._checksum = _compute_checksum(group)
        self.receivers = receivers
        self._announce()
        self._is_redefined.set()
        return True

    @property
    def is_stuck(self) -> bool:
        """True if a takeover or an evaluation has not ended for minutes."""
        return self._busy_since is not None and trio.current_time() - self._busy_since > RULES_STUCK_S

    async def evaluate(self) -> Pause:
        """Evaluate the rules that are due and have their data, and return the time until others may be."""
        self._is_redefined = trio.Event()
        pause = partial(Pause, until=self._is_redefined.wait)
        if self._busy_since is None:
            self._busy_since = trio.current_time()
        if not await self._take_over() or not self._resources.watch.is_informed:
            return pause(limits.RULE_RETRY_FIRST_S)
        async with self._resources.turns[self.group.owner]:
            wait_s = await self._run_round()
        if wait_s is None:
            return pause(limits.RULE_RETRY_FIRST_S)
        self._busy_since = None
        return pause(wait_s)

    async def _run_round(self) -> float | None:
        """Evaluate each rule at most once. Return the seconds until the next round, or None if it is discarded."""
        group = self.group
        checksum = self._checksum
        await self._sources.update(group)
        state = self._store.get(group.id)
        now_ms = self._clock.wall_ms()
        if checksum not in (state.checksum, self._changed_checksum) or is_in_future(self._changed_ms, now_ms):
            self._changed_checksum = checksum
            self._changed_ms = now_ms
        has_ended_series = not self._written.keys() <= self._sources.profiles.keys()
        if has_ended_series and now_ms >= self._changed_ms + RULE_MOVE_MS:
            await self._end_series(group, self._sources.profiles)
        schedule = await self._schedule_rules(group, now_ms)
        by_time: dict[int, dict[str, ScheduledEvaluation]] = {}
        for key, scheduled in schedule.items():
            if scheduled.is_ready:
                by_time.setdefault(scheduled.time_ms, {})[key] = scheduled
        if not by_time:
            known = {to_label_set(alert.labels) for alert in state.built_in}
            if checksum != state.checksum or self._find_built_in(group, state).keys() != known:
                by_time[now_ms] = {}
        for time_ms in sorted(by_time):
            if not await self._evaluate_at(group, checksum, time_ms, by_time[time_ms]):
                return None
        if by_time:
            return 0
        waits_s = [(scheduled.wake_ms - now_ms) / 1000 for scheduled in schedule.values()]
        waits_s = [wait_s if wait_s > 0 else limits.SENDER_EXCHANGE_S for wait_s in waits_s]
        if has_ended_series or state.built_in:
            waits_s.append(limits.RULE_RETRY_FIRST_S)
        return min(waits_s, default=math.inf)

    async def _schedule_rules(self, group: RuleGroup, now_ms: int) -> dict[str, ScheduledEvaluation]:
        timing = Timing(
            group=group,
            states=self._resources.services.rule_states,
            now_ms=now_ms,
            changed_ms=self._changed_ms,
            resumed_ms=self._resources.watch.resumed_ms,
            unrecorded_ms=self._resources.watch.unrecorded_ms,
            catch_up_ms=read_sender_wait_ms(self._cluster.state) + limits.RULE_CATCH_UP_MS,
            is_overloaded=self._backlog.is_overloaded,
        )
        schedule: dict[str, ScheduledEvaluation] = {}
        ahead: dict[str, ScheduledEvaluation] = {}
        for key, profile in self._sources.profiles.items():
            sources = list(self._sources.find_progress(key).values())
            schedule[key] = timing.schedule_next(key, profile, sources, schedule)
            if not schedule[key].is_ready and (scheduled := timing.schedule_ahead(key, profile, sources)) is not None:
                ahead[key] = scheduled
            if len(schedule) % limits.RULE_INLINE_ROWS == 0:
                await trio.lowlevel.checkpoint()
        behind_ms = max((scheduled.ready_ms - scheduled.time_ms for scheduled in schedule.values()), default=0)
        self._backlog.note(now_ms=now_ms, behind_ms=behind_ms - group.options.interval_ms)
        return schedule | ahead

    async def _is_stall_confirmed(self, schedule: Mapping[str, ScheduledEvaluation]) -> bool:
        """Return False if a stalled sender may have delivered a part of its backlog while rules looked ahead."""
        await trio.sleep(3 * limits.SENDER_EXCHANGE_S)  # Its receipts may be on their way.
        for key, scheduled in schedule.items():
            sources = list(self._sources.find_progress(key).values())
            if scheduled.is_ahead and not is_still_ahead(self.group, self._sources.profiles[key], scheduled, sources):
                return False
        return True

    def _find_built_in(self, group: RuleGroup, state: GroupState) -> dict[LabelSet, Alert]:
        """Return the built-in alerts that should fire for a state."""
        now_ms = self._clock.wall_ms()
        alerts = list(describe_rule_problems(group, self._sources.profiles, state.rules, now_ms))
        silent = (describe_silent_sender(group, *found, now_ms) for found in self._sources.list_silent())
        alerts += (
            alert
            for alert in (*silent, *describe_clocks(group, self._cluster.time.find_problems(), now_ms))
            if any(known.labels == alert.labels for known in state.built_in) or not self._is_raised_elsewhere(alert)
        )
        return {to_label_set(alert.labels): alert for alert in alerts}

    def _is_raised_elsewhere(self, alert: Alert) -> bool:
        """Return True if another group tells all receivers of this one about an alert."""
        for state in self._resources.services.rule_states.values():
            if state.built_in and any(known.labels == alert.labels for known in state.built_in):
                if all(name in state.deliveries and not state.deliveries[name].error for name in self.receivers):
                    return True
        return False

    async def notify(self, name: str) -> Pause:
        """Send a receiver what it lacks, and return the time until that has to be repeated."""
        pause = partial(Pause, until=self._has_news.wait)
        if not await self._take_over():  # The evaluation may be stuck in a query.
            return pause(limits.RULE_RETRY_MAX_S)
        state = self._store.get(self.group.id)
        before = _find_delivery(state, name)
        try:
            is_sent = await self.send(name, state)
        except CrateError as error:
            delivery = replace(before, error=error.message)
            wait_s = self._retry_s.get(name, limits.RULE_RETRY_FIRST_S)
            self._retry_s[name] = min(2 * wait_s, limits.RULE_RETRY_MAX_S)
        else:
            delivery = Delivery(max(_find_last_change(state), before.evaluation))
            has_heartbeat = any(rule.is_heartbeat for rule in state.rules.values())  # It may have been left out.
            wait_s = limits.ALERT_RESEND_S if is_sent or has_heartbeat else math.inf
            self._retry_s.pop(name, None)
        state = self._store.get(self.group.id)
        if delivery != state.deliveries.get(name) and self._is_in_charge():
            changed = replace(state, deliveries=state.deliveries | {name: delivery})
            await self._store.commit(self.group.id, changed, is_durable=True)
        return pause(wait_s)

    async def send(self, name: str, state: GroupState) -> bool:
        """Send a receiver its messages for a state. Return False if there are none. Raises CrateError."""
        cluster = self._cluster.state
        if (receiver := self.receivers.get(name)) is None:
            raise ResourceUnknown(f"The receiver '{name}' does not exist")
        if not _find_last_change(state):
            return False
        named_by = notifier.authorize_receiver(cluster, receiver, self.group, state)
        if state.resolved:
            known = self._resources.services.rule_states
            state = await trio.to_thread.run_sync(
                notifier.without_false_ends, cluster, known, receiver, self.group, state
            )
        if receiver.type == "alertmanager":
            oldest_ms = self._clock.wall_ms() - self.group.options.interval_ms - limits.RULE_GAP_MS
            state = notifier.without_heartbeats(state, before_ms=oldest_ms if has_majority(self._cluster) else math.inf)
        encode = partial(
            notifier.encode_messages,
            delivered=_find_delivery(state, name).evaluation,
            now_ms=self._clock.wall_ms(),
        )
        messages = await trio.to_thread.run_sync(encode, receiver, self.group, state, read_identity(cluster))
        await self._post(receiver, messages, named_by)
        return bool(messages)

    async def _post(self, receiver: Receiver, messages: list[notifier.Message], named_by: Authority) -> None:
        """Post the messages that the receiver has not accepted in an earlier attempt. Raises CrateError."""
        name = receiver.name.name
        accepted = self._accepted[name] = self._accepted.get(name, set()) & {message.key for message in messages}
        refusal = 0
        refused_alerts = set[str]()
        limiter = self._resources.senders[receiver.key]
        for body, key in messages:
            if key is not None and (key in accepted or key[0] in refused_alerts):
                continue
            request = partial(post, receiver, body, self._resources.outside, named_by)
            status = await trio.to_thread.run_sync(request, limiter=limiter, abandon_on_cancel=True)
            if 200 <= status < 300:
                accepted.add(key)
                continue
            refusal = status
            if status not in (400, 413, 422):
                break
            if key is not None:  # A message that is refused for its content holds up only the alerts of its name.
                refused_alerts.add(key[0])
        if refusal:
            raise RemoteFailed(f"{receiver.origin} has answered with the status {refusal}")
        self._accepted.pop(name, None)

    async def retire(self, before: GroupState) -> None:
        """End the alerts and series of a dropped group, and try once to tell each receiver."""
        now_ms = self._clock.wall_ms()
        async with self._open_evaluation(self.group, before, {}, now_ms) as evaluation:
            await evaluation.run({})
        state = await trio.to_thread.run_sync(_conclude, evaluation, before, {}, now_ms)
        for name in self.receivers:
            with suppress(CrateError):
                await self.send(name, state)
        if self._written:
            await trio.sleep(RULE_MOVE_MS / 1000)
            await self._end_series(self.group, {})

    async def _end_series(self, group: RuleGroup, profiles: Mapping[str, Profile]) -> None:
        recorders = await self._resources.recorders.get(self._cluster.state)
        async with self._open_evaluation(group, NO_GROUP_STATE, profiles, self._clock.wall_ms()) as evaluation:
            await evaluation.end_series(recorders)

    def _is_assigned(self) -> bool:
        return has_majority(self._cluster) and choose_node(self._cluster.state, self.group) == self._cluster.node_id

    def _is_in_charge(self) -> bool:
        """Return True if no other node can have a newer state, as far as this node knows."""
        return self._fetched_in == self._store.epoch and self._is_assigned()

    async def _take_over(self) -> bool:
        """Fetch the newest state if this node may lack it. Return True if the node is in charge then."""
        if self._fetched_in != self._store.epoch and self._is_assigned():
            async with self._resources.takeovers:
                if self._fetched_in != (epoch := self._store.epoch) and await self._store.fetch_newest(self.group.id):
                    self._fetched_in = epoch
                    if (state := self._store.get(self.group.id)).evaluations and self._is_in_charge():
                        await self._store.commit(self.group.id, state, is_durable=False)  # For a new member.
        return self._is_in_charge()

    async def _evaluate_at(
        self, group: RuleGroup, checksum: int, time_ms: int, schedule: Mapping[str, ScheduledEvaluation]
    ) -> bool:
        """Evaluate some rules for a time, and commit the outcome. Return False if it had to be discarded."""
        before = self._store.get(group.id)
        resumed_ms = self._resources.watch.resumed_ms
        async with self._open_evaluation(group, before, self._sources.profiles, time_ms) as evaluation:
            await evaluation.run(schedule)
        if resumed_ms != self._resources.watch.resumed_ms:
            return False  # What has failed during an outage is tried again.
        if evaluation.has_fired_ahead and not await self._is_stall_confirmed(schedule):
            return False
        built_in = self._find_built_in(group, replace(before, rules=evaluation.states))
        conclude = partial(_conclude, evaluation, before, built_in, self._clock.wall_ms())
        state = await run_step(conclude, is_quick=not evaluation.transitions.events)
        missed = max((scheduled.missed for scheduled in schedule.values()), default=0)
        has_events = state.history is not before.history
        has_events |= built_in.keys() != {to_label_set(alert.labels) for alert in before.built_in}
        if has_events and len(self._cluster.state.nodes) > 1:
            try:  # A node that is cut off without knowing it has read outdated replicas.
                await self._cluster.catch_up()
            except CrateError:
                return False
        is_in_charge = await self._take_over()
        latest = self._store.get(group.id)
        if not is_in_charge or latest.evaluations != before.evaluations:
            return False
        deliveries = {name: _find_delivery(latest, name) for name in self.receivers}
        state = replace(state, checksum=checksum, missed=before.missed + missed, deliveries=deliveries)
        is_changed = checksum != before.checksum or state.tables != before.tables
        is_changed |= len(state.resolved) != len(before.resolved)
        await self._store.commit(group.id, state, is_durable=has_events or is_changed)
        if has_events:
            self._announce()
        return True

    @asynccontextmanager
    async def _open_evaluation(
        self, group: RuleGroup, before: GroupState, profiles: Mapping[str, Profile], time_ms: int
    ) -> AsyncIterator[Evaluation]:
        load = self._resources.load
        wall_ms = self._clock.wall_ms()
        async with aclosing(open_session(self._resources.services, group, time_ms)) as session:
            yield Evaluation(
                session, load, group, before, self._written, profiles=profiles, now_ms=time_ms, wall_ms=wall_ms
            )

    def _announce(self) -> None:
        self._has_news.set()
        self._has_news = trio.Event()


def _conclude(
    evaluation: Evaluation, before: GroupState, built_in: Mapping[LabelSet, Alert], now_ms: int
) -> GroupState:
    """Return the state after an evaluation, without the resolved alerts that no receiver needs any more."""
    changes = evaluation.transitions
    history = before.history
    delivered = min((delivery.evaluation for delivery in before.deliveries.values()), default=math.inf)
    oldest_ms = now_ms - limits.RESOLVED_ALERT_RESENT_MS
    resolved = tuple(a for a in before.resolved if a.resolved_in > delivered or (a.resolved_ms or 0) > oldest_ms)
    if changes.events:
        history = _keep_newest((*history, *changes.events), GROUP_HISTORY_BYTES_MAX)
        resolved = _keep_newest((*resolved, *changes.resolved), limits.GROUP_ALERT_BYTES_MAX)
    problems = Transitions(before.evaluations + 1, now_ms)
    known = redate_alerts(before.built_in, wall_ms=now_ms, now_ms=now_ms)
    firing = problems.advance(_BUILT_IN_RULE, known, built_in, is_complete=True)
    if problems.resolved:
        resolved = _keep_newest((*resolved, *problems.resolved), limits.GROUP_ALERT_BYTES_MAX)
    return replace(
        before,
        built_in=firing,
        evaluations=before.evaluations + 1,
        evaluated_ms=now_ms,
        rules=evaluation.states,
        history=history,
        resolved=resolved,
        tables=tuple(sorted(evaluation.tables)[:GROUP_TABLES_MAX]),
        is_private=evaluation.is_private or len(evaluation.tables) > GROUP_TABLES_MAX,
    )


def _keep_newest[Entry: (Alert, AlertEvent)](entries: Sequence[Entry], bytes_max: int) -> tuple[Entry, ...]:
    """Return the last entries that fit into so many bytes, and at least one if there is any."""
    sizes = itertools.accumulate(map(measure_alert, reversed(entries)))
    return tuple(entries[-max(sum(size <= bytes_max for size in sizes), 1) :])


def _find_delivery(state: GroupState, receiver: str) -> Delivery:
    return state.deliveries.get(receiver, Delivery())


def _find_last_change(state: GroupState) -> int:
    """Return the last evaluation in which one of the kept alerts has fired or was resolved, or 0."""
    fired_in = max((alert.fired_in for alert in state.list_firing()), default=0)
    return max(fired_in, state.resolved[-1].resolved_in if state.resolved else 0)


def _compute_checksum(group: RuleGroup) -> int:
    return zlib.crc32(msgspec.msgpack.encode(group))

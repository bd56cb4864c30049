"""Runs one group on the node that it is assigned to: evaluates it on its schedule, and serves its receivers."""

from __future__ import annotations

import itertools
import math
import zlib
from collections import defaultdict
from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import field
from functools import partial
from typing import TypeVar

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.background import Pause
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, RemoteFailed, ResourceUnknown
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.cluster.rule_states import Alert, AlertEvent, Delivery, GroupState
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.records import dataclass
from cratepy.server.ingest.calls import IngestLoad
from cratepy.server.promql.api_calls import run_step
from cratepy.server.rules import notifier
from cratepy.server.rules.evaluation import Evaluation, WrittenSeries
from cratepy.server.rules.placement import choose_node, find_next_slot
from cratepy.server.rules.queries import open_session
from cratepy.server.rules.store import StateStore
from cratepy.server.rules.transitions import measure_alert, read_identity
from cratepy.server.session.session import SessionServices

_Entry = TypeVar("_Entry", Alert, AlertEvent)


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleResources:
    """What the groups of a node share."""

    cluster: ClusterService
    services: SessionServices
    store: StateStore
    load: IngestLoad
    outside: ExternalAccessPolicy
    takeovers: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(limits.RULE_TAKEOVERS_MAX))
    #: By owner, the groups that are being evaluated, and by the key of a receiver, the threads that send to it.
    turns: defaultdict[str, trio.CapacityLimiter] = field(
        default_factory=lambda: defaultdict(partial(trio.CapacityLimiter, limits.OWNER_EVALUATIONS_MAX))
    )
    senders: defaultdict[str, trio.CapacityLimiter] = field(
        default_factory=lambda: defaultdict(partial(trio.CapacityLimiter, limits.RECEIVER_REQUESTS_MAX))
    )


class GroupRunner:
    """The work for one group. ``evaluate`` and ``notify`` are rounds of tasks."""

    def __init__(self, resources: RuleResources, group: RuleGroup) -> None:
        self._resources = resources
        self._cluster, self._store, self._clock = resources.cluster, resources.store, resources.services.clock
        self.group = group
        self._checksum = _compute_checksum(group)
        #: The receivers by name. One that the group names and that does not exist is None.
        self.receivers: dict[str, Receiver | None] = {}
        #: The epoch in which this node has made sure that it has the newest state.
        self._fetched_in = -1
        self._written: WrittenSeries = {}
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
        self.group, self._checksum, self.receivers = group, _compute_checksum(group), receivers
        self._announce()
        self._is_redefined.set()
        return True

    async def evaluate(self) -> Pause:
        """Evaluate the group if that is due, and return the time until it is."""
        self._is_redefined = trio.Event()
        pause = partial(Pause, until=self._is_redefined.wait)
        if not await self._take_over():
            return pause(limits.RULE_RETRY_FIRST_S)
        group, state, now_ms = self.group, self._store.get(self.group.id), self._clock.wall_ms()
        interval_ms, due_ms = group.options.interval_ms, now_ms
        if state.checksum == self._checksum and state.evaluated_ms is not None:
            if not group.options.enabled:
                return pause()
            if state.evaluated_ms <= now_ms + limits.RULE_GAP_MS:  # Otherwise a clock was far ahead.
                due_ms = find_next_slot(group, state.evaluated_ms)
        if due_ms > now_ms:
            return pause((due_ms - now_ms) / 1000)
        async with self._resources.turns[group.owner]:
            missed = max(self._clock.wall_ms() - due_ms, 0) // interval_ms
            is_kept = await self._evaluate_at(due_ms + missed * interval_ms, missed=missed)
        return pause(0 if is_kept else limits.RULE_RETRY_FIRST_S)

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
            wait_s = limits.ALERT_RESEND_S if is_sent else math.inf
            self._retry_s.pop(name, None)
        state = self._store.get(self.group.id)
        if delivery != state.deliveries.get(name) and self._is_in_charge():
            changed = replace(state, deliveries=state.deliveries | {name: delivery})
            await self._store.commit(self.group.id, changed, is_durable=True)
        return pause(wait_s)

    async def send(self, name: str, state: GroupState) -> bool:
        """Send a receiver its messages for a state. Return False if there are none. Raises CrateError."""
        cluster, resources = self._cluster.state, self._resources
        if (receiver := self.receivers.get(name)) is None:
            raise ResourceUnknown(f"The receiver '{name}' does not exist")
        if not _find_last_change(state):
            return False
        named_by = notifier.authorize_receiver(cluster, receiver, self.group, state)
        if state.resolved:
            known = resources.services.rule_states
            state = await trio.to_thread.run_sync(
                notifier.without_false_ends, cluster, known, receiver, self.group, state
            )
        encode = partial(
            notifier.encode_messages,
            delivered=_find_delivery(state, name).evaluation,
            now_ms=self._clock.wall_ms(),
            interval_ms=self.group.options.interval_ms,
        )
        messages = await trio.to_thread.run_sync(encode, receiver, state, read_identity(cluster))
        accepted = self._accepted[name] = self._accepted.get(name, set()) & {message.key for message in messages}
        refusal, refused_alerts, limiter = 0, set[str](), resources.senders[receiver.key]
        for body, key in messages:
            if key is not None and (key in accepted or key[0] in refused_alerts):
                continue
            post = partial(notifier.post, receiver, body, resources.outside, named_by)
            status = await trio.to_thread.run_sync(post, limiter=limiter, abandon_on_cancel=True)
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
        return bool(messages)

    async def retire(self, before: GroupState) -> None:
        """End the alerts and series of a dropped group, and try once to tell each receiver."""
        group = replace(self.group, options=replace(self.group.options, enabled=False))
        state = await self._run_rules(group, before, self._clock.wall_ms())
        for name in self.receivers:
            with suppress(CrateError):
                await self.send(name, state)

    def _is_assigned(self) -> bool:
        state = self._cluster.state
        has_majority = self._cluster.has_master or len(state.nodes) == 1
        return has_majority and choose_node(state, self.group) == self._cluster.node_id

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

    async def _evaluate_at(self, now_ms: int, *, missed: int) -> bool:
        """Evaluate the group and commit the outcome. Return False if it had to be discarded."""
        group, checksum, before = self.group, self._checksum, self._store.get(self.group.id)
        state = await self._run_rules(group, before, now_ms)
        has_events = state.history is not before.history
        if has_events and len(self._cluster.state.nodes) > 1:
            try:  # A node that is cut off without knowing it has read outdated replicas.
                await self._cluster.catch_up()
            except CrateError:
                return False
        is_in_charge, latest = await self._take_over(), self._store.get(group.id)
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

    async def _run_rules(self, group: RuleGroup, before: GroupState, now_ms: int) -> GroupState:
        async with aclosing(open_session(self._resources.services, group)) as session:
            evaluation = Evaluation(session, self._resources.load, group, before, self._written, now_ms=now_ms)
            await evaluation.run()
        conclude = partial(_conclude, evaluation, before, now_ms)
        return await run_step(conclude, is_quick=not evaluation.transitions.events)

    def _announce(self) -> None:
        self._has_news.set()
        self._has_news = trio.Event()


def _conclude(evaluation: Evaluation, before: GroupState, now_ms: int) -> GroupState:
    """Return the state after an evaluation, without the resolved alerts that no receiver needs any more."""
    changes, history = evaluation.transitions, before.history
    delivered = min((delivery.evaluation for delivery in before.deliveries.values()), default=math.inf)
    oldest_ms = now_ms - limits.RESOLVED_ALERT_RESENT_MS
    resolved = tuple(a for a in before.resolved if a.resolved_in > delivered or (a.resolved_ms or 0) > oldest_ms)
    if changes.events:
        history = _keep_newest((*history, *changes.events), limits.GROUP_HISTORY_BYTES_MAX)
        resolved = _keep_newest((*resolved, *changes.resolved), limits.GROUP_ALERT_BYTES_MAX)
    return replace(
        before,
        evaluations=before.evaluations + 1,
        evaluated_ms=now_ms,
        rules=evaluation.states,
        history=history,
        resolved=resolved,
        tables=tuple(sorted(evaluation.tables)[: limits.GROUP_TABLES_MAX]),
        is_private=evaluation.is_private or len(evaluation.tables) > limits.GROUP_TABLES_MAX,
    )


def _keep_newest(entries: Sequence[_Entry], bytes_max: int) -> tuple[_Entry, ...]:
    """Return the last entries that fit into so many bytes, and at least one if there is any."""
    sizes = itertools.accumulate(map(measure_alert, reversed(entries)))
    return tuple(entries[-max(sum(size <= bytes_max for size in sizes), 1) :])


def _find_delivery(state: GroupState, receiver: str) -> Delivery:
    return state.deliveries.get(receiver, Delivery())


def _find_last_change(state: GroupState) -> int:
    """Return the last evaluation in which one of the kept alerts has fired or was resolved, or 0."""
    fired_in = max((alert.fired_in for rule in state.rules.values() for alert in rule.alerts), default=0)
    return max(fired_in, state.resolved[-1].resolved_in if state.resolved else 0)


def _compute_checksum(group: RuleGroup) -> int:
    return zlib.crc32(msgspec.msgpack.encode(group))

"""Starts and stops the tasks for this node's groups and their receivers as the cluster state changes."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.cluster.rule_states import index_receivers
from cratepy.model.cluster.state import ClusterState
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources.caches import keep_details_of_more_plans
from cratepy.runtime.background import Pause, Task
from cratepy.statements.session.session import SessionServices
from cratepy.telemetry.alerts.placement import choose_node
from cratepy.telemetry.alerts.runner import GroupRunner, RuleResources
from cratepy.telemetry.alerts.sender_watch import SenderWatch, has_majority
from cratepy.telemetry.alerts.store import StateStore
from cratepy.telemetry.alerts.watchdog import Watchdog
from cratepy.telemetry.api.routes import load_promql
from cratepy.telemetry.ingest.calls import IngestLoad

#: The plans in the cache that a node has for rules.
RULE_PLANS_MAX: Final = 8_192
#: A node without a master stops resending after an hour, because the others may have resolved the alerts.
ALERT_RESENDS_WITHOUT_MASTER_MAX: Final = 60

_Receivers = dict[str, Receiver | None]
#: The usual number of phases in the plan of a rule on a cluster.
_PHASES: Final = 2


class RuleSchedule:
    """The tasks of rules on one node. Their subjects are ids, because names would show to users of other schemas."""

    def __init__(
        self,
        cluster: ClusterService,
        services: SessionServices,
        store: StateStore,
        watch: SenderWatch,
        load: IngestLoad,
        outside: ExternalAccessPolicy,
    ) -> None:
        # Rules come round in a fixed order, so in the clients' cache they would evict all plans, including their own.
        services = dataclasses.replace(services, compiler=services.compiler.with_own_cache(RULE_PLANS_MAX))
        self._resources = RuleResources(
            cluster=cluster, services=services, store=store, watch=watch, load=load, outside=outside
        )
        self._cluster = cluster
        self._store = store
        self._runners: dict[str, GroupRunner] = {}
        #: By the id of a group and the name of a receiver, or None for the group's evaluation.
        self._scopes: dict[tuple[str, str | None], trio.CancelScope] = {}
        self._started = 0
        self._resends_without_master = 0

    async def run(self) -> None:
        """Run until cancelled."""
        tasks = self._cluster.tasks
        await tasks.complete(Task.RULE_STATES, self._store.load)
        await tasks.complete(Task.RULE_STATES, self._resources.watch.load)
        await tasks.complete(Task.RULE_SCHEDULE, partial(trio.to_thread.run_sync, load_promql))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tasks.repeat, Task.RULE_STATES, self._store.save_changes)
            nursery.start_soon(tasks.repeat, Task.ALERT_DELIVERY, self._resend_without_master)
            nursery.start_soon(
                partial(tasks.repeat, Task.RULE_SCHEDULE, self._resources.watch.exchange, subject="senders")
            )
            watchdog = Watchdog(self._resources, self._runners)
            nursery.start_soon(partial(tasks.repeat, Task.ALERT_DELIVERY, watchdog.check, subject="watchdog"))
            await tasks.repeat(Task.RULE_SCHEDULE, partial(self._follow_state, nursery))

    async def _follow_state(self, nursery: trio.Nursery) -> Pause:
        state = self._cluster.state
        epoch = self._store.epoch
        resources = self._resources
        groups = {group.id: group for group in state.objects_of_kind(RuleGroup)}
        # Every node runs phases of all rules. Without room for them, each would be bound anew and run on a thread.
        rule_count = min(sum(len(group.rules) for group in groups.values()), RULE_PLANS_MAX)
        keep_details_of_more_plans(_PHASES * rule_count)
        assigned = await trio.to_thread.run_sync(_find_own_groups, state, self._cluster.node_id)
        for group_id, name in list(self._scopes):
            if group_id not in assigned or (name is not None and name not in assigned[group_id]):
                self._scopes.pop((group_id, name)).cancel()
        for group_id in sorted(self._runners.keys() - assigned.keys()):
            runner = self._runners.pop(group_id)
            if group_id not in groups:
                retire = partial(runner.retire, self._store.get(group_id))
                nursery.start_soon(self._cluster.tasks.try_once, Task.ALERT_DELIVERY, retire)
        if self._cluster.state.objects is state.objects:
            self._store.keep_only(groups.keys())
        for owner in resources.turns.keys() - {group.owner for group in groups.values()}:
            del resources.turns[owner]
        for key in resources.senders.keys() - state.objects.keys():
            del resources.senders[key]
        for group_id, receivers in assigned.items():
            if group_id not in self._runners:
                self._runners[group_id] = GroupRunner(resources, groups[group_id])
            runner = self._runners[group_id]
            if runner.update(groups[group_id], receivers):
                self._start(nursery, (group_id, None), Task.RULE_EVALUATION, runner.evaluate)
                for name in receivers:
                    self._start(nursery, (group_id, name), Task.ALERT_DELIVERY, partial(runner.notify, name))
                await trio.lowlevel.checkpoint()

        def concerns_rules(later: ClusterState) -> bool:
            return later.objects is not state.objects or self._store.epoch != epoch

        return Pause(until=partial(self._cluster.wait_for, concerns_rules, timeout_s=math.inf))

    def _start(
        self, nursery: trio.Nursery, key: tuple[str, str | None], task: Task, run_round: Callable[[], Awaitable[Pause]]
    ) -> None:
        async def run(scope: trio.CancelScope, subject: str) -> None:
            with scope:
                await self._cluster.tasks.repeat(task, run_round, subject=subject)

        if key not in self._scopes:
            self._scopes[key] = trio.CancelScope()
            self._started += 1
            nursery.start_soon(run, self._scopes[key], f"task {self._started} of group {key[0]}")

    async def _resend_without_master(self) -> Pause:
        """Keep the firing alerts, except heartbeats, from expiring in Alertmanager while no node can evaluate them."""
        state = self._cluster.state
        wait_for = partial(self._cluster.wait_for, timeout_s=math.inf)
        if has_majority(self._cluster):
            self._resends_without_master = 0
            return Pause(limits.ALERT_RESEND_S)
        self._resends_without_master += 1
        if self._resends_without_master > ALERT_RESENDS_WITHOUT_MASTER_MAX:
            return Pause(until=partial(wait_for, lambda later: later.master_id is not None))
        known = index_receivers(state)
        failed = set()
        for group in state.objects_of_kind(RuleGroup):
            runner = GroupRunner(self._resources, group)
            runner.update(group, _choose_receivers(group, known))
            for name, receiver in runner.receivers.items():
                if receiver is not None and receiver.type == "alertmanager" and receiver.key not in failed:
                    try:
                        await runner.send(name, replace(self._store.get(group.id), resolved=()))
                    except CrateError as error:
                        if isinstance(error.__cause__, TimeoutError):
                            failed.add(receiver.key)
            await trio.lowlevel.checkpoint()
        return Pause(limits.ALERT_RESEND_S)


def _find_own_groups(state: ClusterState, node_id: str) -> dict[str, _Receivers]:
    """Return the receivers of each group that the node evaluates, by the group's id."""
    known = index_receivers(state)
    groups = state.objects_of_kind(RuleGroup)
    return {group.id: _choose_receivers(group, known) for group in groups if choose_node(state, group) == node_id}


def _choose_receivers(group: RuleGroup, known: Mapping[str, Mapping[str, Receiver]]) -> _Receivers:
    of_schema = known.get(group.name.schema, {})
    named = group.options.receivers
    return {name: of_schema.get(name) for name in (of_schema if named is None else named)}

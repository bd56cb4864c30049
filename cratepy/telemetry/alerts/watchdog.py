"""Tells the receivers when a node evaluates no rules. That needs neither a master nor a disk nor a query."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.cluster.rule_states import Alert
from cratepy.outbound.receivers import send_alert
from cratepy.runtime.background import Pause
from cratepy.telemetry.alerts.built_in_alerts import describe_stop
from cratepy.telemetry.alerts.runner import GroupRunner, RuleResources
from cratepy.telemetry.alerts.sender_watch import has_majority

#: How often a node checks that it evaluates rules, and how long it goes without a master before it reports that.
RULE_WATCHDOG_S: Final = 5.0
RULES_STOPPED_S: Final = 30.0


class Watchdog:
    """Watches one node. ``check`` is the round of a task."""

    def __init__(self, resources: RuleResources, runners: Mapping[str, GroupRunner]) -> None:
        self._resources = resources
        self._runners = runners
        self._had_majority_at = trio.current_time()
        #: By the key of a receiver, the firing alert that it has accepted, and when it last did.
        self._sent: dict[str, tuple[Alert, float]] = {}

    async def check(self) -> Pause:
        """Send, repeat or resolve the alert for each receiver. What fails is tried again in the next round."""
        state = self._resources.cluster.state
        reasons = self._find_reasons()
        self._sent = {key: sent for key, sent in self._sent.items() if key in state.objects}
        if reasons or self._sent:
            async with trio.open_nursery() as nursery:
                for receiver in state.objects_of_kind(Receiver):
                    nursery.start_soon(self._notify, receiver, reasons.get(receiver.name.schema))
        return Pause(RULE_WATCHDOG_S)

    def _find_reasons(self) -> dict[str, str]:
        """Return why evaluation has stopped, for each schema in which it has."""
        cluster = self._resources.cluster
        if has_majority(cluster):
            self._had_majority_at = trio.current_time()
            stuck = (runner.group for runner in self._runners.values() if runner.is_stuck)
            return {group.name.schema: f"the group {group.name.name} makes no progress" for group in stuck}
        if trio.current_time() - self._had_majority_at < RULES_STOPPED_S:
            return {}
        groups = cluster.state.objects_of_kind(RuleGroup)
        return {group.name.schema: "it has no master" for group in groups if group.options.enabled}

    async def _notify(self, receiver: Receiver, reason: str | None) -> None:
        resources = self._resources
        state = resources.cluster.state
        now_ms = resources.services.clock.wall_ms()
        if receiver.key in self._sent:
            alert, sent_at = self._sent[receiver.key]
            if reason is None:
                alert = replace(alert, resolved_ms=max(now_ms, alert.active_ms))
            elif receiver.type == "webhook" or trio.current_time() - sent_at < limits.ALERT_RESEND_S:
                return
        elif reason is None:
            return
        else:
            node = state.nodes.get(resources.cluster.node_id)
            name = resources.cluster.node_id if node is None else node.name
            alert = describe_stop(schema=receiver.name.schema, node=name, reason=reason, now_ms=now_ms)
            alert = replace(alert, fired_ms=now_ms)
        with suppress(CrateError):
            send = partial(send_alert, state, receiver, alert, resources.outside, now_ms=now_ms)
            await trio.to_thread.run_sync(send, limiter=resources.senders[receiver.key], abandon_on_cancel=True)
            self._sent[receiver.key] = alert, trio.current_time()
            if reason is None:
                del self._sent[receiver.key]

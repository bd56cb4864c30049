"""Makes the alerts by which receivers learn that alerting itself is in trouble. All functions are pure.

Their texts quote no error, because the owner of a receiver may not be allowed to see it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.cluster.clocks.cluster_time import ClockProblems
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.cluster.rule_states import NO_RULE_STATE, Alert, RuleState
from cratepy.protocols.promql.alerts import print_time
from cratepy.telemetry.alerts.profiles import Profile
from cratepy.telemetry.alerts.senders import SilentSender

#: The failures of a rule in a row after which its receivers get an alert.
RULE_FAILURES_ALERTED: Final = 3


def describe_rule_problems(
    group: RuleGroup, profiles: Mapping[str, Profile], states: Mapping[str, RuleState], now_ms: int
) -> Iterator[Alert]:
    """Yield an alert for each rule that keeps failing, and for each that has found more alerts than it can keep."""
    for key, profile in profiles.items():
        state = states.get(key, NO_RULE_STATE)
        name = profile.rule.name
        labels = {"schema": group.name.schema, "group": group.name.name, "rule": name}
        if state.failures >= RULE_FAILURES_ALERTED:
            yield _make("CratepyRuleFailing", labels, f"The rule {name} keeps failing. See sys.rules.", now_ms)
        if state.dropped:
            summary = f"The rule {name} has too many alerts. At least {state.dropped:,} of them are not sent."
            yield _make("CratepyAlertsDropped", labels, summary, now_ms)


def describe_silent_sender(group: RuleGroup, source: str, sender: SilentSender, now_ms: int) -> Alert:
    """Return the alert about a sender to the schema ``source``. It is the same for all groups of a schema."""
    labels = {"schema": group.name.schema, "source": source}
    agent = "An agent"
    if sender.user:  # The group's owner may know who it is.
        labels |= {"user": sender.user, "address": sender.address}
        agent += f" of the user {sender.user}"
    summary = (
        f"{agent} has delivered no data after {print_time(sender.newest_ms)}. "
        f"The rules that read the schema {source} are late, or run without its data."
    )
    return _make("CratepySenderSilent", labels, summary, now_ms)


def describe_clocks(group: RuleGroup, problems: ClockProblems, now_ms: int) -> Iterator[Alert]:
    """Yield an alert for each wrong clock, or else one for a jump. They are the same for all groups of a schema."""
    labels = {"schema": group.name.schema}
    for clock in problems.wrong:
        summary = f"The clock of {clock.machine} disagrees with the other machines. See sys.checks."
        yield _make("CratepyClockWrong", labels | {"node": clock.machine}, summary, now_ms)
    if problems.held_back_ms and not problems.wrong:
        summary = "The date has jumped forward. If it is wrong, correct it before rows expire by it. See sys.checks."
        yield _make("CratepyClockJumped", labels | {"severity": "warning"}, summary, now_ms)


def describe_stop(*, schema: str, node: str, reason: str, now_ms: int) -> Alert:
    """Return the alert of a node that does not evaluate the rules of a schema."""
    summary = f"The node {node} does not evaluate rules, because {reason}."
    return _make("CratepyRulesStopped", {"schema": schema, "node": node}, summary, now_ms)


def _make(name: str, labels: dict[str, str], summary: str, now_ms: int) -> Alert:
    labels = {"alertname": name, "severity": "critical"} | {label: text for label, text in labels.items() if text}
    return Alert(labels=labels, annotations={"summary": summary}, value=1.0, active_ms=now_ms)

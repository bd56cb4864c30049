"""Defines what the evaluations of rules have found, and who may see it.

These records are immutable. They are not in the cluster state, but nodes send them to each other and store them, so
the names of their fields never change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.rules import Rule
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.cluster_settings import EXTERNAL_LABELS, EXTERNAL_URL

#: The failures in a row after which a rule shows in sys.checks.
RULE_FAILURES_REPORTED: Final = 2

_HIDDEN_WARNING: Final = "The query has a warning. The rule's owner can see it."
_HIDDEN_ERROR: Final = "The rule has failed. Its owner can see why."


class Alert(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A pending, firing or resolved alert. Its labels identify it within its rule."""

    labels: dict[str, str]
    annotations: dict[str, str]
    value: float
    active_ms: int
    fired_ms: int | None = None
    resolved_ms: int | None = None
    #: Since when the query has not returned an alert that keeps firing.
    missing_ms: int | None = None
    #: The numbers of the group's evaluations in which it fired and was resolved.
    fired_in: int = 0
    resolved_in: int = 0
    #: The time since ``active_ms`` for which the rule had no data, and which does not count towards ``for``.
    paused_ms: int = 0
    #: The page of the console that shows its query. It is set only while the alert is being sent.
    page: str = ""

    @property
    def state(self) -> str:
        return "pending" if self.fired_ms is None else "firing" if self.resolved_ms is None else "resolved"


class AlertEvent(msgspec.Struct, frozen=True):
    """A change of an alert's state. A pending alert that ends becomes ``inactive``."""

    at_ms: int
    state: str
    labels: dict[str, str]
    value: float


class RuleState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The pending and firing alerts of a rule, and the outcome of its last evaluation."""

    alerts: tuple[Alert, ...] = ()
    evaluated_ms: int | None = None
    #: The time for which it was evaluated, which is earlier if it has waited for data.
    scheduled_ms: int | None = None
    duration_ms: float = 0.0
    error: str = ""
    #: The evaluations in a row that have failed. An error without any is a warning about a result that counts.
    failures: int = 0
    #: What the query has said about its last result. This does not affect the rule's health, and is not saved.
    warnings: tuple[str, ...] = ()
    #: When the query last had a result, and the time before which a missing row does not end an alert.
    answered_ms: int | None = None
    held_until_ms: int = 0
    #: The tables that the query has read, and a checksum of that query and its sources.
    tables: tuple[RelationName, ...] = ()
    query_checksum: int = 0
    #: The size of the alerts, and the number of further ones that have found no room.
    size_bytes: int = 0
    dropped: int = 0
    #: True if the query reads nothing, so that its alert only shows that rules are running.
    is_heartbeat: bool = False
    #: True if the evaluation for the next time has failed in an outage, and is to be repeated.
    is_retrying: bool = False
    #: While it waits for a stalled sender: the time to which it has looked ahead, and the alerts that it saw there.
    ahead_ms: int = 0
    seen_ahead: tuple[Alert, ...] = ()

    @property
    def state(self) -> str:
        if any(alert.fired_ms is not None for alert in self.alerts):
            return "firing"
        return "pending" if self.alerts else "inactive"

    @property
    def needs_attention(self) -> bool:
        """True if it keeps failing or has a warning. A single failure may be due to a failover."""
        return bool(self.error) and not 0 < self.failures < RULE_FAILURES_REPORTED

    @property
    def health(self) -> str:
        return "unknown" if self.evaluated_ms is None else "err" if self.error else "ok"


class Delivery(msgspec.Struct, frozen=True):
    """The last evaluation whose changes a receiver has accepted, and the error of the last attempt."""

    evaluation: int = 0
    error: str = ""


class GroupState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All that a node needs to take over a group."""

    #: The version of the cluster state in which this was made, and a counter. The highest pair is the newest state.
    version: tuple[int, int] = (0, 0)
    #: The version in which something changed that has to survive a restart, such as the history.
    durable_version: tuple[int, int] = (0, 0)
    node_id: str = ""
    #: A checksum of the definition that was evaluated last.
    checksum: int = 0
    evaluations: int = 0
    evaluated_ms: int | None = None
    #: The times of the schedule that have passed without an evaluation.
    missed: int = 0
    #: By the keys of :func:`list_keyed_rules`.
    rules: dict[str, RuleState] = {}
    #: The resolved alerts that receivers may still need, and the latest changes. Both have the oldest first.
    resolved: tuple[Alert, ...] = ()
    history: tuple[AlertEvent, ...] = ()
    #: By the name of the receiver.
    deliveries: dict[str, Delivery] = {}
    #: All tables that the group has ever read. It is private if it has also read system tables, files or the like.
    tables: tuple[RelationName, ...] = ()
    is_private: bool = False
    #: The firing alerts about the group's own problems, which only receivers get.
    built_in: tuple[Alert, ...] = ()

    def list_firing(self) -> list[Alert]:
        """Return the firing alerts of all rules, and the built-in ones."""
        of_rules = (alert for rule in self.rules.values() for alert in rule.alerts if alert.fired_ms is not None)
        return [*of_rules, *self.built_in]


NO_RULE_STATE: Final = RuleState()
NO_GROUP_STATE: Final = GroupState()


class Identity(NamedTuple):
    """The labels and the address by which receivers know this cluster."""

    labels: dict[str, str]
    url: str


class ShownGroup(NamedTuple):
    """A group, with as much of its state as one user may see."""

    group: RuleGroup
    state: GroupState

    def list_rules(self) -> Iterator[tuple[Rule, RuleState]]:
        return ((rule, self.state.rules.get(key, NO_RULE_STATE)) for key, rule in list_keyed_rules(self.group))


def list_keyed_rules(group: RuleGroup) -> Iterator[tuple[str, Rule]]:
    """Yield the rules with the group's labels, each with the key under which it keeps its state if the group changes.

    As in Prometheus, the name and the labels identify a rule, and rules in which they are equal count in their order.
    """
    seen = Counter[str]()
    for rule in group.rules:
        labels = group.options.labels | rule.labels
        identity = msgspec.json.encode((rule.kind, rule.name, sorted(labels.items()))).decode()
        seen[identity] += 1
        yield f"{identity}{seen[identity]}", replace(rule, labels=labels)


def may_see_definitions(access: Access, schema: str) -> bool:
    """Return True if the user may see the groups and receivers of a schema."""
    return access.may("DQL", schema) or access.may("DDL", schema)


def reads_all_of_owner(cluster: ClusterState, access: Access, group: RuleGroup) -> bool:
    """Return True if no result or error of the group can tell the user anything new."""
    if access.is_superuser or access.user == group.owner:
        return True
    owner = Access(cluster.roles, group.owner)
    return access.may_read_all_of(owner) and all(access.may(kind) or not owner.may(kind) for kind in ("AL", "FILES"))


def may_see_alerts(cluster: ClusterState, access: Access, group: RuleGroup, state: GroupState) -> bool:
    """Return True if the user owns the group, or may read all that its alerts were made from."""
    if access.user == group.owner:
        return True
    may_read = all(access.may("DQL", table.schema, table.name) for table in state.tables)
    return may_read and (not state.is_private or reads_all_of_owner(cluster, access, group))


def show_groups(cluster: ClusterState, states: Mapping[str, GroupState], user: str) -> Iterator[ShownGroup]:
    """Yield the groups that the user may see, in the order of their names. Any thread may call this."""
    access = Access(cluster.roles, user)
    for group in sorted(cluster.objects_of_kind(RuleGroup), key=lambda group: group.name):
        if not may_see_definitions(access, group.name.schema):
            continue
        state = states.get(group.id, NO_GROUP_STATE)
        if not may_see_alerts(cluster, access, group, state):
            state = NO_GROUP_STATE
        elif _has_messages(state) and not reads_all_of_owner(cluster, access, group):
            state = replace(state, rules={key: _hide_messages(rule) for key, rule in state.rules.items()})
        yield ShownGroup(group, state)


def _has_messages(state: GroupState) -> bool:
    return any(rule.error or rule.warnings for rule in state.rules.values())


def _hide_messages(rule: RuleState) -> RuleState:
    """Replace the texts that may name any table of the rule's owner."""
    return replace(rule, error=rule.error and _HIDDEN_ERROR, warnings=(_HIDDEN_WARNING,) if rule.warnings else ())


def index_receivers(cluster: ClusterState) -> dict[str, dict[str, Receiver]]:
    """Return the receivers by their schemas and names."""
    found: dict[str, dict[str, Receiver]] = {}
    for receiver in cluster.objects_of_kind(Receiver):
        found.setdefault(receiver.name.schema, {})[receiver.name.name] = receiver
    return found


def lacks_receiver(group: RuleGroup, receivers: Mapping[str, Mapping[str, Receiver]]) -> bool:
    """Return True if a group's alerts go nowhere, although it has not asked for that with an empty list."""
    has_alerts = group.options.enabled and any(rule.kind == "alerting" for rule in group.rules)
    return has_alerts and group.options.receivers is None and group.name.schema not in receivers


def is_overdue(group: RuleGroup, state: GroupState, now_ms: int) -> bool:
    """Return True if one of a group's rules is far behind its schedule."""
    oldest_ms = now_ms - 2 * group.options.interval_ms - limits.RULE_GAP_MS
    times = (rule.scheduled_ms or rule.evaluated_ms or now_ms for rule in state.rules.values())
    return group.options.enabled and any(time_ms < oldest_ms for time_ms in times)


def read_identity(state: ClusterState) -> Identity:
    pairs = (pair.partition("=") for pair in str(state.setting(EXTERNAL_LABELS) or "").split(","))
    labels = {name.strip(): value.strip() for name, _, value in pairs if name.strip() and value.strip()}
    return Identity(labels, str(state.setting(EXTERNAL_URL) or ""))

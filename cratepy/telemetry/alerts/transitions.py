"""Decides which alerts the rows of a rule start, fire and end. All functions are pure.

With ``for = '2m'``, a row that appears at 10:00 starts a *pending* alert. If the row stays, the alert is *ripe* at
10:02, and fires. It is *resolved* by the first complete result without the row, once ``keep_firing_for`` has passed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CircuitBreaking, Condition, CrateError, SQLParseError
from cratepy.functions.templates.template import parse_template
from cratepy.model.catalog.rules import Rule
from cratepy.model.cluster.rule_states import Alert, AlertEvent, Identity, RuleState
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.support.stored_times import is_in_future

#: The sorted names and values of the labels of an alert or series.
LabelSet = tuple[tuple[str, str], ...]


class Sample(NamedTuple):
    """A row or series that a rule's query has returned."""

    labels: dict[str, str]
    value: float


class Room(NamedTuple):
    """What the alerts of a rule may take."""

    alerts_max: int
    bytes_max: int


class FoundAlerts(NamedTuple):
    """The alerts of a result, and the number of further rows that have found no room."""

    alerts: dict[LabelSet, Alert]
    dropped: int


class _Unanswered(Exception):
    """Ends the expansion of a template that calls a query which has not run yet."""


class Templates:
    """Expands the labels and annotations of a rule. The caller runs the ``unanswered`` queries, and tries again."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._parse = cache(parse_template)
        #: The results of the queries, with None for one that has failed. In the last round, all others fail too.
        self.answers: dict[str, list[Sample] | None] = {}
        self.unanswered: dict[str, None] = {}
        self.is_last_round = False

    def expand(self, texts: Mapping[str, str], sample: Sample, *, is_label: bool) -> dict[str, str]:
        return {name: self._expand_text(text, sample, is_label=is_label) for name, text in texts.items()}

    def _expand_text(self, text: str, sample: Sample, *, is_label: bool) -> str:
        if "{{" not in text:
            return text
        template = self._parse(text)
        try:
            return template.expand(
                labels=sample.labels,
                value=sample.value,
                external_labels=self._identity.labels,
                external_url=self._identity.url,
                query=partial(self._query, is_label=is_label),
            )
        except _Unanswered:
            return ""
        except CrateError as error:  # As in Prometheus, the alert matters more than its text.
            return f"<error expanding template: {error.message}>"

    def _query(self, text: str, *, is_label: bool) -> list[Sample]:
        if text not in self.answers and not self.is_last_round:
            self.unanswered[text] = None
            raise _Unanswered
        if (answer := self.answers.get(text)) is None:
            # An alert with other labels would be another alert, so that has to fail the rule.
            raise (Condition if is_label else SQLParseError)("A query in a template has failed")
        return answer


def to_label_set(labels: Mapping[str, str]) -> LabelSet:
    """Return the labels in order. An empty label is the same as none."""
    return tuple(sorted(pair for pair in labels.items() if pair[1]))


def measure_alert(alert: Alert | AlertEvent) -> int:
    """Return roughly the bytes that an alert or event takes in a group's state."""
    texts = (*alert.labels.items(), *(alert.annotations.items() if isinstance(alert, Alert) else ()))
    return 100 + sum(len(key) + len(text) for key, text in texts)


def make_series(rule: Rule, samples: Sequence[Sample]) -> dict[LabelSet, float]:
    """Return the values of the series that a recording rule writes. Raises CrateError."""
    added = rule.labels | {NAME_LABEL: rule.name}
    if len(samples) * sum(len(key) + len(text) for key, text in added.items()) > limits.RULE_RESULT_BYTES_MAX:
        raise CircuitBreaking(f"The rule's labels take more than {limits.RULE_RESULT_BYTES_MAX:,} bytes in all series")
    series = {to_label_set(labels | added): value for labels, value in samples}
    if len(series) < len(samples):
        raise SQLParseError("The query has returned several series with the same labels, after applying the rule's")
    return series


def make_alerts(
    rule: Rule,
    samples: Sequence[Sample],
    templates: Templates,
    *,
    now_ms: int,
    active: Sequence[Alert],
    room: Room,
    aggregate_labels: Sequence[str] = (),
) -> FoundAlerts:
    """Return a new, pending alert for each sample that has room. Raises CrateError.

    The ``active`` alerts keep their places, so a lack of room ends none. A sample continues one of them even if it has
    other ``aggregate_labels``.
    """
    known = {to_label_set(alert.labels): alert for alert in active}
    blanks = dict.fromkeys(aggregate_labels, "")
    similar = {to_label_set(alert.labels | blanks): key for key, alert in known.items() if blanks}
    rows = Counter(to_label_set(sample.labels | blanks) for sample in samples if blanks)
    alerts: dict[LabelSet, Alert] = {}
    dropped = 0
    free_places = room.alerts_max - len(known)
    free_bytes = room.bytes_max - sum(map(measure_alert, active))
    for sample in samples:
        added = templates.expand(rule.labels, sample, is_label=True)
        key = to_label_set(sample.labels | added | {NAME_LABEL: "", "alertname": rule.name})
        if blanks and rows[to_label_set(sample.labels | blanks)] == 1:  # Otherwise they are what tells rows apart.
            key = similar.get(to_label_set(dict(key) | blanks), key)
        if key in alerts and not templates.unanswered:
            raise SQLParseError("The query has returned several rows with the same labels, after applying the rule's")
        old = known.get(key)
        if old is None and (dropped or free_places <= 0):
            dropped += 1
            continue
        annotations = templates.expand(rule.annotations, sample, is_label=False)
        alert = Alert(labels=dict(key), annotations=annotations, value=sample.value, active_ms=now_ms)
        growth_bytes = measure_alert(alert) - (0 if old is None else measure_alert(old))
        if growth_bytes <= max(free_bytes, 0):
            alerts[key] = alert
            free_bytes -= growth_bytes
            free_places -= old is None
        elif old is None:
            dropped += 1
        else:
            alerts[key] = replace(alert, annotations=old.annotations)
    return FoundAlerts(alerts, dropped)


class Transitions:
    """The changes of alerts in the evaluation of a group that has this number and time."""

    def __init__(self, evaluation: int, now_ms: int) -> None:
        self._evaluation = evaluation
        self._now_ms = now_ms
        self.events: list[AlertEvent] = []
        self.resolved: list[Alert] = []
        #: True if an alert was missing from an incomplete result.
        self.has_held = False

    def advance(
        self,
        rule: Rule,
        before: Iterable[Alert],
        found: Mapping[LabelSet, Alert],
        *,
        is_complete: bool,
        may_fire: bool = True,
        stale_ms: int = 0,
        final: Container[LabelSet] = (),
        elapsed_ms: int = 0,
        skipped_ms: int = 0,
        ahead_ms: int = 0,
    ) -> tuple[Alert, ...]:
        """Return a rule's alerts after its query has ``found`` these. An incomplete result ends none.

        ``elapsed_ms`` have passed since the last result, and ``skipped_ms`` of them were not evaluated. Only the time
        in which an alert was seen counts towards ``for``. That excludes one that was active by ``stale_ms``, which may
        be found only because the last samples before a hole are still within reach. The ``final`` alerts need no
        sample of that hole, so they count their time and may fire.

        An alert stays if it has fired at a later time, up to which the rule has looked ahead (``ahead_ms``).
        """
        known = {to_label_set(alert.labels): alert for alert in before}
        alerts = []
        now_ms = self._now_ms
        for key, new in found.items():
            old = known.pop(key, None)
            alert = new if old is None else replace(old, annotations=new.annotations, value=new.value, missing_ms=None)
            if old is not None:
                is_stale = alert.active_ms <= stale_ms and key not in final
                alert = _pause(alert, elapsed_ms if is_stale else skipped_ms)
            if (may_fire or key in final) and alert.fired_ms is None and _is_ripe(rule, alert, now_ms):
                alert = replace(alert, fired_ms=now_ms, fired_in=self._evaluation)
            if old is None or alert.state != old.state:
                self.events.append(AlertEvent(now_ms, alert.state, alert.labels, alert.value))
            alerts.append(alert)
        for alert in known.values():
            missing_ms = now_ms if alert.missing_ms is None else min(alert.missing_ms, now_ms)
            if now_ms <= (alert.fired_ms or 0) <= ahead_ms:
                alerts.append(alert)
            elif not is_complete:
                self.has_held = True
                alerts.append(_pause(alert, elapsed_ms))
            elif alert.fired_ms is not None and now_ms - missing_ms < rule.keep_firing_for_ms:
                alerts.append(replace(alert, missing_ms=missing_ms))
            else:
                self.end(alert)
        return tuple(alerts)

    def fire(self, before: Iterable[Alert], ripe: Mapping[LabelSet, Alert]) -> tuple[Alert, ...]:
        """Return a rule's alerts after these have fired."""
        alerts = {to_label_set(alert.labels): alert for alert in before}
        for key, alert in ripe.items():
            alerts[key] = replace(alert, fired_ms=self._now_ms, fired_in=self._evaluation)
            self.events.append(AlertEvent(self._now_ms, "firing", alert.labels, alert.value))
        return tuple(alerts.values())

    def end(self, alert: Alert) -> None:
        state = "inactive" if alert.fired_ms is None else "resolved"
        self.events.append(AlertEvent(self._now_ms, state, alert.labels, alert.value))
        if alert.fired_ms is not None:
            # Another node's clock may be ahead, and Alertmanager refuses an alert that ends before it starts.
            resolved_ms = max(self._now_ms, alert.fired_ms)
            self.resolved.append(replace(alert, resolved_ms=resolved_ms, resolved_in=self._evaluation))


def redate_alerts(alerts: Iterable[Alert], *, wall_ms: int, now_ms: int) -> tuple[Alert, ...]:
    """Return the alerts with ``now_ms`` in place of the times that lie in the future of the clock's ``wall_ms``.

    Otherwise a pending alert would not fire until that date, and Alertmanager would refuse a firing one.
    """
    redated = []
    for old in alerts:
        alert = old
        if is_in_future(old.active_ms + old.paused_ms, wall_ms):  # A jump forward has counted as a pause.
            alert = replace(old, active_ms=now_ms, paused_ms=0)
        redated.append(replace(alert, fired_ms=now_ms) if is_in_future(alert.fired_ms, wall_ms) else alert)
    return tuple(redated)


def select_unfired(before: Iterable[Alert], found: Mapping[LabelSet, Alert]) -> dict[LabelSet, Alert]:
    """Return the found alerts that are not firing yet."""
    firing = {to_label_set(alert.labels) for alert in before if alert.fired_ms is not None}
    return {key: alert for key, alert in found.items() if key not in firing}


def follow_ahead(
    rule: Rule, old: RuleState, found: Mapping[LabelSet, Alert], now_ms: int
) -> tuple[tuple[Alert, ...], dict[LabelSet, Alert]]:
    """Return the alerts that a look ahead has found and that do not fire yet, and those whose ``for`` has passed."""
    before = old.seen_ahead if old.ahead_ms > (old.scheduled_ms or 0) else old.alerts
    waiting = select_unfired(old.alerts, found)
    seen = Transitions(0, now_ms).advance(rule, before, waiting, is_complete=True, may_fire=False)
    seen = tuple(alert for alert in seen if alert.fired_ms is None)
    return seen, {to_label_set(alert.labels): alert for alert in seen if _is_ripe(rule, alert, now_ms)}


def adopt_seen_ahead(old: RuleState, skipped_ms: int) -> RuleState:
    """Return the state in which the alerts that were seen ahead are pending, for a rule that cannot catch up.

    The next evaluation pauses all alerts for the time that it has skipped, so these are credited with it here.
    """
    watched_ms = min(old.ahead_ms - (old.answered_ms or 0), skipped_ms)
    alerts = {to_label_set(alert.labels): alert for alert in old.alerts}
    for alert in old.seen_ahead:
        key = to_label_set(alert.labels)
        if alerts.get(key, alert).fired_ms is None:
            alerts[key] = replace(alert, paused_ms=alert.paused_ms - watched_ms)
    return replace(old, alerts=tuple(alerts.values()))


def _is_ripe(rule: Rule, alert: Alert, now_ms: int) -> bool:
    return now_ms - alert.active_ms - alert.paused_ms >= rule.for_ms


def _pause(alert: Alert, pause_ms: int) -> Alert:
    if pause_ms <= 0 or alert.fired_ms is not None:
        return alert
    return replace(alert, paused_ms=alert.paused_ms + pause_ms)

"""Decides which alerts the rows of a rule start, fire and end. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CircuitBreaking, Condition, CrateError, SQLParseError
from cratepy.functions.templates.template import parse_template
from cratepy.model.catalog.rules import Rule
from cratepy.model.cluster.rule_states import Alert, AlertEvent
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.model.settings.cluster_settings import EXTERNAL_LABELS, EXTERNAL_URL

#: The sorted names and values of the labels of an alert or series.
LabelSet = tuple[tuple[str, str], ...]


class Sample(NamedTuple):
    """A row or series that a rule's query has returned."""

    labels: dict[str, str]
    value: float


class Identity(NamedTuple):
    """The labels and the address by which receivers know this cluster."""

    labels: dict[str, str]
    url: str


class QueriesNeeded(Exception):
    """Raised if templates call ``query`` with the texts in ``args``, for which there are no answers yet."""


def read_identity(state: ClusterState) -> Identity:
    pairs = (pair.partition("=") for pair in str(state.setting(EXTERNAL_LABELS) or "").split(","))
    labels = {name.strip(): value.strip() for name, _, value in pairs if name.strip() and value.strip()}
    return Identity(labels, str(state.setting(EXTERNAL_URL) or ""))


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
    samples: Iterable[Sample],
    identity: Identity,
    answers: Mapping[str, list[Sample] | None],
    *,
    now_ms: int,
    bytes_max: int,
    is_last_round: bool = False,
) -> dict[LabelSet, Alert]:
    """Return a new, pending alert for each sample. Raises CrateError and QueriesNeeded.

    ``answers`` has the results of the queries in templates, with None for one that has failed. In the last round,
    a query that it lacks counts as failed too.
    """
    texts = (*rule.labels.values(), *rule.annotations.values())
    templates = {text: parse_template(text) for text in texts if "{{" in text}

    needed: dict[str, None] = {}

    def query(text: str, *, is_label: bool) -> list[Sample]:
        if text not in answers and not is_last_round:
            raise QueriesNeeded(text)
        if (answer := answers.get(text)) is None:
            # An alert with other labels would be another alert, so that has to fail the rule.
            raise (Condition if is_label else SQLParseError)("A query in a template has failed")
        return answer

    def expand(text: str, sample: Sample, *, is_label: bool) -> str:
        if text not in templates:
            return text
        try:
            return templates[text].expand(
                labels=sample.labels,
                value=sample.value,
                external_labels=identity.labels,
                external_url=identity.url,
                query=partial(query, is_label=is_label),
            )
        except QueriesNeeded as missing:
            needed.update(dict.fromkeys(missing.args))
            return ""
        except CrateError as error:  # As in Prometheus, the alert matters more than its text.
            return f"<error expanding template: {error.message}>"

    alerts, size_bytes = {}, 0
    for sample in samples:
        added = {name: expand(text, sample, is_label=True) for name, text in rule.labels.items()}
        key = to_label_set(sample.labels | added | {NAME_LABEL: "", "alertname": rule.name})
        if key in alerts and not needed:
            raise SQLParseError("The query has returned several rows with the same labels, after applying the rule's")
        annotations = {name: expand(text, sample, is_label=False) for name, text in rule.annotations.items()}
        alerts[key] = Alert(labels=dict(key), annotations=annotations, value=sample.value, active_ms=now_ms)
        if (size_bytes := size_bytes + measure_alert(alerts[key])) > bytes_max:
            raise CircuitBreaking(f"The alerts of the group would exceed {limits.GROUP_ALERT_BYTES_MAX:,} bytes")
    if needed:
        raise QueriesNeeded(*needed)
    return alerts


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
        self, rule: Rule, before: Iterable[Alert], found: Mapping[LabelSet, Alert], *, is_complete: bool
    ) -> tuple[Alert, ...]:
        """Return a rule's alerts after its query has ``found`` these. An incomplete result ends none."""
        known, alerts, now_ms = {to_label_set(alert.labels): alert for alert in before}, [], self._now_ms
        for key, new in found.items():
            old = known.pop(key, None)
            alert = new if old is None else replace(old, annotations=new.annotations, value=new.value, missing_ms=None)
            if alert.fired_ms is None and now_ms - alert.active_ms >= rule.for_ms:
                alert = replace(alert, fired_ms=now_ms, fired_in=self._evaluation)
            if old is None or alert.state != old.state:
                self.events.append(AlertEvent(now_ms, alert.state, alert.labels, alert.value))
            alerts.append(alert)
        for alert in known.values():
            missing_ms = now_ms if alert.missing_ms is None else min(alert.missing_ms, now_ms)
            if not is_complete:
                self.has_held = True
                alerts.append(alert)
            elif alert.fired_ms is not None and now_ms - missing_ms < rule.keep_firing_for_ms:
                alerts.append(replace(alert, missing_ms=missing_ms))
            else:
                self.end(alert)
        return tuple(alerts)

    def end(self, alert: Alert) -> None:
        state = "inactive" if alert.fired_ms is None else "resolved"
        self.events.append(AlertEvent(self._now_ms, state, alert.labels, alert.value))
        if alert.fired_ms is not None:
            # Another node's clock may be ahead, and Alertmanager refuses an alert that ends before it starts.
            resolved_ms = max(self._now_ms, alert.fired_ms)
            self.resolved.append(replace(alert, resolved_ms=resolved_ms, resolved_in=self._evaluation))

"""Plants incidents in the programs' data, and judges the notifications that Alertmanager sends."""

import math
import time
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple

#: Each incident shows in a metric, in the logs and in a table, so each of these has to page for it.
PLANTED_ALERTS = ("QueueLong", "many_timeouts", "low_stock")
#: See docs/reference/alerts.md. The rules of deploy/alerts.yml are not among them, so those must stay silent.
BUILT_IN_ALERTS = ("CratepySenderSilent", "CratepyRuleFailing", "CratepyAlertsDropped", "CratepyRulesStopped")
#: An incident that has not paged after this time ends unnoticed.
UNNOTICED_S_MAX = 240

#: The last three rules have no incident. They fire if the cluster takes its own trouble for that of the shop.
RULE_FILE = """
groups:
  - name: shop
    rules:
      - {record: "subject:shop_queue_length:max", expr: max by (subject) (shop_queue_length)}
      - {alert: QueueLong, expr: "subject:shop_queue_length:max > 100", for: 15s}
      - {alert: ShopDown, expr: 'up{job="shop"} == 0', for: 1m}
      - {alert: ShopAbsent, expr: 'absent(up{job="shop"})'}
      - {alert: NoVisitors, expr: "(sum(rate(shop_visits_total[1m])) or vector(0)) == 0", for: 30s}
"""
SQL_RULES = (
    "CREATE ALERT low_stock WITH (interval = '15s') AS "
    "SELECT product AS subject, amount AS value FROM app.stock WHERE amount < 10",
    "CREATE ALERT many_timeouts WITH (interval = '15s') AS "
    "SELECT attributes['subject'] AS subject, count(*) AS value FROM otel.logs "
    "WHERE time > now() - INTERVAL '1 minute' AND search_record(body, 'timeout') GROUP BY 1 HAVING count(*) > 10",
)


class Page(NamedTuple):
    """One notification. ``status`` is "firing" or "resolved"."""

    labels: dict[str, str]
    status: str
    received_at: float


@dataclass
class Incident:
    subject: str
    began_at: float
    #: It lasts at least as long as the step that it accompanies.
    is_held: bool = True
    ended_at: float = math.inf


class Incidents:
    """All incidents and pages of a run."""

    def __init__(self):
        self.planted = []
        self.pages = []
        #: The labels of the built-in alerts that a step has provoked. They have to fire and be resolved.
        self.provoked = []

    def plant(self, name):
        incident = Incident(f"{len(self.planted) + 1}-{name}", time.time())
        self.planted.append(incident)
        return incident

    def list_active(self):
        """Return the subjects that the programs have to show as troubled."""
        return [incident.subject for incident in self.planted if incident.ended_at == math.inf]

    def end_noticed(self):
        """End the incidents that have paged, as the person on call would."""
        for incident in self.planted:
            has_paged = all(self._find_pages(incident, alert) for alert in PLANTED_ALERTS)
            if not incident.is_held and (has_paged or time.time() > incident.began_at + UNNOTICED_S_MAX):
                incident.ended_at = min(incident.ended_at, time.time())

    def is_quiet(self):
        """Return True if all incidents are over, and their alerts are resolved."""
        histories = (self._find_pages(incident, alert) for incident in self.planted for alert in PLANTED_ALERTS)
        return not self.list_active() and all(pages[-1].status == "resolved" for pages in histories if pages)

    def judge(self):
        """Describe each alert that has not fired once for the whole of its incident, and each page without one."""
        expected = []
        for incident in self.planted:
            for alert in PLANTED_ALERTS:
                pages = self._find_pages(incident, alert)
                expected += pages
                statuses = [page.status for page in pages]
                if statuses != ["firing", "resolved"]:
                    yield f"{alert} should fire and be resolved once for {incident.subject}, but sent {statuses}."
                elif pages[0].received_at > incident.ended_at:
                    yield f"{alert} fired only after {incident.subject} was over."
                elif pages[1].received_at < incident.ended_at:
                    yield f"{alert} was resolved while {incident.subject} went on."
        for labels in self.provoked:
            pages = [page for page in self.pages if page.labels.items() >= labels.items()]
            expected += pages
            statuses = [page.status for page in pages]
            if not pages or statuses.count("firing") != statuses.count("resolved"):
                yield f"{labels} should fire and be resolved, but sent {statuses}."
        for page in self.pages:
            if page.status == "firing" and page not in expected and page.labels["alertname"] not in BUILT_IN_ALERTS:
                yield f"{page.labels} paged without an incident."

    def describe(self):
        fired = Counter(page.labels["alertname"] for page in self.pages if page.status == "firing")
        delays_s = [
            page.received_at - incident.began_at
            for incident in self.planted
            for alert in PLANTED_ALERTS
            for page in self._find_pages(incident, alert)[:1]
        ]
        return f"{len(self.planted)} incidents, paged within {max(delays_s, default=0):.0f} s: {dict(fired)}"

    def _find_pages(self, incident, alert):
        wanted = {"alertname": alert, "subject": incident.subject}
        return [page for page in self.pages if page.labels.items() >= wanted.items()]

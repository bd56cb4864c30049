"""The judges of the soak can fail, and its steps name pages that exist."""

import re
import time

import pytest

from harness.processes import Cluster
from tests.soak import accidents, changes, first_day, last_day
from tests.soak.incidents import PLANTED_ALERTS, Incident, Incidents, Page
from tests.soak.journal import Journal
from tests.soak.ledger import Ledger, Loss
from tests.stress.nodes import ROOT


@pytest.mark.processes
def test_a_ledger_finds_lost_and_repeated_rows_and_excuses_only_those_after_the_snapshot(tmp_path):
    ledger = Ledger("sent", key="name")

    def send(*names, is_acknowledged=True, rows=1):
        for name in names:
            ledger.record(name, sent_at=time.time(), is_acknowledged=is_acknowledged, rows=rows)

    send("kept", "lost", "twice")
    send("half", rows=2)
    send("refused", "unknown", "unknown_twice", is_acknowledged=False)
    snapshot_began_at = time.time()
    time.sleep(0.001)
    send("unsaved")
    time.sleep(0.001)
    loss = Loss(snapshot_began_at, time.time())
    send("later")
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE sent (name TEXT, time TIMESTAMPTZ DEFAULT now()) CLUSTERED INTO 1 SHARDS")
        stored = ["kept", "twice", "twice", "half", "unknown", "unknown_twice", "unknown_twice"]
        node.sql("INSERT INTO sent (name) VALUES (?)", bulk_args=[[name] for name in stored])

        def list_blamed(**options):
            return [re.findall(r"'(\w+) ", finding) for finding in ledger.check(node, **options)]

        assert list_blamed() == [["lost", "half", "unsaved", "later"], ["twice", "unknown_twice"]]
        assert list_blamed(loss=loss) == [["lost", "half", "later"], ["twice", "unknown_twice"]]


def judge_pages(times, *further_labels):
    """Judge an incident from 10 to 50, for which one alert fires and is resolved in turn at these times."""
    incidents = Incidents()
    incidents.planted.append(Incident("fire", began_at=10, ended_at=50))
    for alert, moments in zip(PLANTED_ALERTS, (times, [20, 60], [20, 60]), strict=True):
        for number, moment in enumerate(moments):
            status = ("firing", "resolved")[number % 2]
            incidents.pages.append(Page({"alertname": alert, "subject": "fire"}, status, moment))
    incidents.pages += [Page(labels, "firing", 30) for labels in further_labels]
    return list(incidents.judge())


def test_an_incident_and_a_built_in_alert_may_page():
    assert not judge_pages([20, 60], {"alertname": "CratepySenderSilent"})


@pytest.mark.parametrize("times", [[], [20], [20, 40], [55, 60], [20, 30, 40, 60]], ids=str)
def test_an_alert_must_fire_once_and_last_as_long_as_its_incident(times):
    (finding,) = judge_pages(times)
    assert finding.startswith(PLANTED_ALERTS[0])


@pytest.mark.parametrize("alert", ["ShopAbsent", "CratepyIngestRefused", "CratepyClockWrong", "QueueLong"])
def test_nothing_else_may_page(alert):
    (finding,) = judge_pages([20, 60], {"alertname": alert, "subject": "none"})
    assert "without an incident" in finding


@pytest.mark.parametrize(("statuses", "findings"), [([], 1), (["firing"], 1), (["firing", "resolved"], 0)])
def test_a_provoked_alert_must_fire_and_be_resolved(statuses, findings):
    labels = {"alertname": "CratepyClockWrong", "node": "n1"}
    incidents = Incidents()
    incidents.provoked.append(labels)
    incidents.pages += [Page(labels | {"schema": "doc"}, status, 30) for status in statuses]
    assert len(list(incidents.judge())) == findings


def test_a_judge_that_breaks_is_a_finding():
    journal = Journal()
    journal.extend(str(1 / number) for number in (1, 0))
    assert len(journal.findings) == 2
    assert "ZeroDivisionError" in journal.findings[1]


def test_the_steps_follow_sections_that_exist():
    steps = [value for module in (first_day, changes, accidents, last_day) for value in vars(module).values()]
    links = [link for step in steps for link in getattr(step, "pages", ())]
    assert links
    for link in links:
        page, _, anchor = link.partition("#")
        headings = re.findall(r"^#+ (.+)", (ROOT / "docs" / page).read_text(), re.MULTILINE)
        assert anchor in {"", *(heading.lower().replace(" ", "-").replace(".", "") for heading in headings)}, link

"""Tests that the ledgers refuse each kind of anomaly, and accept either outcome of an unanswered statement."""

import pytest

from tests.simulation.nodes.ledger import Violation
from tests.workers.ledgers import COUNTER, JOB, STOCK, VERSION, Change, QueueLedger, RowLedger, Status


def check(rule, second_status, rows):
    ledger = RowLedger(1, rule, {"a": Change("update", 5, Status.DONE), "b": Change("merge", 4, second_status)})
    ledger.check("read", ledger.list_answered(), rows)


@pytest.mark.parametrize(
    ("rule", "status", "rows", "fault"),
    [
        (JOB, Status.DONE, [(4, "a b")], "fails its condition"),
        (STOCK, Status.UNKNOWN, [(-1, "a b")], "fails its condition"),
        (VERSION, Status.DONE, [(4, "a b")], "fails its condition"),
        (COUNTER, Status.DONE, [(4, "a b")], "add up to 9"),
        (COUNTER, Status.DONE, [(4, "b")], "a is missing"),
        (COUNTER, Status.UNKNOWN, [(13, "a b b")], "applied twice"),
        (COUNTER, Status.REFUSED, [(9, "a b")], "no effect"),
        (COUNTER, Status.DECLINED, [(5, "a")], "missed a row"),
        (COUNTER, Status.DONE, [], "must be there"),
    ],
)
def test_a_wrong_row_is_refused(rule, status, rows, fault):
    with pytest.raises(Violation, match=fault):
        check(rule, status, rows)


@pytest.mark.parametrize("row", [(5, "a"), (9, "a b"), (9, "b a")])
def test_a_change_with_an_unknown_outcome_may_have_happened(row):
    check(COUNTER, Status.UNKNOWN, [row])


def test_each_claim_explains_one_job():
    queue = QueueLedger()
    for key in (1, 2, 3):
        queue.record_job(key)
    queue.record_claim("claim", 1, 7)
    queue.unknown.append(None)
    queue.check({1: 7, 2: 0})
    with pytest.raises(Violation, match="no worker has claimed"):
        queue.check({1: 7})
    with pytest.raises(Violation, match="its acknowledged claim"):
        queue.check({2: 0, 3: 0})
    with pytest.raises(Violation, match="claimed twice"):
        queue.record_claim("removal", 1, None)

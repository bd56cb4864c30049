"""The judges of the warehouse accept a correct history, and notice each kind of violation."""

import pytest

from tests.soak.invariants import (
    DOCKS,
    JOB_BY_CLAIM,
    MEMBER_BY_NAME,
    OLD_IDS,
    SEARCH,
    WAITING_JOBS_MAX,
    Attempt,
    History,
    Kind,
    Outcome,
    Tables,
    judge_indexes,
    judge_tables,
)
from tests.soak.ledger import Loss

ROUND = 100 * DOCKS
AT_DOCK = [[job] for job in (*OLD_IDS[DOCKS - 1 :: DOCKS], ROUND)]


def make_attempt(kind, subject, token, outcome="done", *, at=1):
    return Attempt(Kind(kind), subject, token, Outcome(outcome), sent_at=at, acknowledged_at=at + 1)


ATTEMPTS = (
    make_attempt("delivery", ROUND, "a"),
    make_attempt("claim", ROUND, "a"),
    make_attempt("claim", None, "b", "missed"),
    make_attempt("sale", ROUND, "a"),
    make_attempt("sale", ROUND, "b", "refused"),
    make_attempt("registration", "ann", "a"),
    make_attempt("registration", "ann", "b", "refused"),
)


def make_tables(*, jobs=((ROUND, "a"),), shelves=((ROUND, 0, " a unanswered"),), members=(("a", "Ann"),), old=OLD_IDS):
    return Tables(
        jobs=[*((number, f"old{number}") for number in old), *jobs],
        shelves=shelves,
        members=[*((f"old{number}", f"name{number}") for number in old), *members],
    )


def assert_faults(findings, faults):
    for finding, fault in zip(findings, faults, strict=True):
        assert fault in finding


@pytest.mark.parametrize(
    ("rows", "faults"),
    [
        ({}, []),
        ({"jobs": [(ROUND, "a"), (ROUND + 1, "later"), (ROUND + 2, None)]}, []),
        ({"jobs": []}, ["claim is lost", "job is lost"]),
        ({"jobs": [(ROUND, None)]}, ["claim is lost"]),
        ({"jobs": [(ROUND, "a"), (ROUND, None)]}, ["job is stored twice"]),
        ({"jobs": [(ROUND, "a"), (ROUND + 1, "a")]}, ["claim was applied twice"]),
        ({"jobs": [(ROUND, "a"), (ROUND + 1, "b")]}, ["claim is stored although"]),
        ({"jobs": [(ROUND, "a"), *((ROUND + 1 + n, None) for n in range(WAITING_JOBS_MAX + 1))]}, ["waiting"]),
        ({"shelves": []}, ["sale is lost", "shelf is lost"]),
        ({"shelves": [(ROUND, -1, " a x y")]}, ["oversold"]),
        ({"shelves": [(ROUND, 0, " a")]}, ["do not add up"]),
        ({"shelves": [(ROUND, 1, " a")]}, ["refused although its shelf has items"]),
        ({"shelves": [(ROUND, 0, " a a")]}, ["sale was applied twice"]),
        ({"shelves": [(ROUND, 0, " a b")]}, ["sale is stored although"]),
        ({"members": []}, ["registration is lost", "free name was refused"]),
        ({"members": [("a", "Ann"), ("x", "ANN")]}, ["same name"]),
        ({"members": [("a", "Ann"), ("x", "Name1")]}, ["same name"]),
        ({"members": [("b", "Ann")]}, ["registration is lost", "registration is stored although"]),
        ({"old": OLD_IDS[1:]}, ["job is lost", "old member is lost"]),
    ],
)
def test_each_broken_rule_is_named(rows, faults):
    assert_faults(judge_tables(ATTEMPTS, make_tables(**rows)), faults)


@pytest.mark.parametrize(("at", "faults"), [(5, ["claim is lost"]), (15, []), (25, ["claim is lost"])])
def test_a_job_is_given_out_twice_only_if_a_restore_has_undone_one_claim(at, faults):
    history = History()
    history.attempts += [*ATTEMPTS, make_attempt("claim", ROUND, "c", at=at)]
    attempts = history.list_binding(Loss(snapshot_began_at=10, cluster_lost_at=20))
    assert_faults(judge_tables(attempts, make_tables()), faults)


@pytest.mark.parametrize(
    ("query", "rows", "faults"),
    [
        (SEARCH, [*AT_DOCK, [ROUND + DOCKS]], []),
        (SEARCH, AT_DOCK[1:], ["misses"]),
        (SEARCH, AT_DOCK[:-1], ["misses"]),
        (SEARCH, [*AT_DOCK, [ROUND]], ["repeats"]),
        (SEARCH, [*AT_DOCK, [1]], ["other docks"]),
        (JOB_BY_CLAIM, [], ["lookup of the claim"]),
        (MEMBER_BY_NAME, [["a"], ["a"]], ["lookup of ann"]),
    ],
)
def test_an_index_must_find_each_row_once(query, rows, faults):
    answers = {JOB_BY_CLAIM: [[ROUND]], MEMBER_BY_NAME: [["a"]], SEARCH.format(dock=0): AT_DOCK}
    answers[query.format(dock=0)] = rows
    assert_faults(judge_indexes(ATTEMPTS, lambda asked, *_: answers[asked]), faults)


def test_workers_that_never_meet_a_refusal_have_shown_nothing():
    history = History()
    history.attempts += [*ATTEMPTS[:-1], ATTEMPTS[-1]._replace(sent_at=0)]
    assert_faults(history.find_untried(since=0), [])
    assert_faults(history.find_untried(since=1), ["No registration of the warehouse was refused"])

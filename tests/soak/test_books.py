"""The judges of the bank accept whole commits, and notice each kind of violation."""

from types import SimpleNamespace

import psycopg
import pytest

from tests.soak.bank import Bank
from tests.soak.books import (
    JUDGES,
    OLD_ACCOUNTS,
    OPENING_CENTS,
    Attempt,
    Booking,
    Books,
    Kind,
    Outcome,
    Tables,
    judge_tables,
)
from tests.soak.deposits import check_join
from tests.soak.ledger import Loss
from tests.soak.test_invariants import assert_faults


def make_attempt(kind, token, outcome="committed", *, at=1):
    return Attempt(Kind(kind), token, Outcome(outcome), sent_at=at, acknowledged_at=at + 1)


ATTEMPTS = (
    make_attempt("opening", "20"),
    make_attempt("card", "card"),
    make_attempt("opening", "21"),
    make_attempt("closing", "closing"),
    make_attempt("interest", "interest"),
    make_attempt("transfer", "cancelled", "rolled back"),
    make_attempt("transfer", "wrong", "refused"),
    make_attempt("closing", "early", "refused"),
)
OTHER_BOOKINGS = [Booking("closing", "closing", 21), Booking("interest", "interest")]
BOOKINGS = [Booking("paid", "transfer", 1, 2, 5), *OTHER_BOOKINGS]
ENTRIES = [("paid", 1, -5), ("paid", 2, 5)]


def make_tables(*, moved=(-5, 5), new=(20,), bookings=BOOKINGS, entries=ENTRIES, cards=(("card", 20),), days=(1,)):
    changes = dict(enumerate(moved, start=1))
    accounts = [(account, OPENING_CENTS + changes.get(account, 0)) for account in OLD_ACCOUNTS]
    return Tables([*accounts, *((account, 0) for account in new)], bookings, entries, cards, days)


WITHOUT_TRANSFER = {"moved": (), "bookings": OTHER_BOOKINGS, "entries": []}


@pytest.mark.parametrize(
    ("rows", "faults"),
    [
        ({}, []),
        (WITHOUT_TRANSFER, []),
        ({"moved": (-5, 0)}, ["balance differs", "do not hold"]),
        ({"moved": ()}, ["balance differs"]),
        ({"moved": (-10, 10)}, ["balance differs"]),
        ({"entries": ENTRIES[:1]}, ["lacks an entry"]),
        ({"entries": [*ENTRIES, ENTRIES[0]]}, ["belongs to no transfer"]),
        ({"entries": [*ENTRIES, ("paid", 0, 5)]}, ["belongs to no transfer", "entry is an orphan"]),
        ({"bookings": OTHER_BOOKINGS}, ["belongs to no transfer", "balance differs", "entry is an orphan"]),
        ({"cards": []}, ["commit is lost"]),
        ({"new": ()}, ["commit is lost", "card is an orphan"]),
        ({"new": (20, 21)}, ["closed account is still there"]),
        ({"cards": [("card", 20), ("late", 21)]}, ["card is an orphan"]),
        ({"days": (0, 1)}, ["Interest is booked"]),
        ({"days": (2,)}, ["Interest is booked"]),
    ],
)
def test_a_commit_without_an_answer_must_be_whole_or_absent_and_leave_no_orphan(rows, faults):
    attempts = [*ATTEMPTS, make_attempt("transfer", "paid", "unknown")]
    assert_faults(judge_tables(attempts, make_tables(**rows), JUDGES), faults)


@pytest.mark.parametrize(
    ("outcome", "at", "rows", "faults"),
    [
        ("committed", 5, {}, []),
        ("committed", 5, WITHOUT_TRANSFER, ["commit is lost"]),
        ("committed", 15, WITHOUT_TRANSFER, []),
        ("committed", 15, {"entries": []}, ["lacks an entry"]),
        ("committed", 25, WITHOUT_TRANSFER, ["commit is lost"]),
        ("rolled back", 15, {}, ["is stored although"]),
        ("refused", 15, {}, ["is stored although"]),
        ("failed", 15, {}, ["is stored although"]),
    ],
)
def test_a_restore_excuses_only_the_absence_of_whole_commits_after_its_snapshot(outcome, at, rows, faults):
    books = Books()
    books.attempts += [*ATTEMPTS, make_attempt("transfer", "paid", outcome, at=at)]
    attempts = books.list_binding(Loss(snapshot_began_at=10, cluster_lost_at=20))
    assert_faults(judge_tables(attempts, make_tables(**rows), JUDGES), faults)


@pytest.mark.parametrize(
    ("kind", "account", "faults"),
    [("card", 21, []), ("card", 22, ["refused a card"]), ("closing", 20, []), ("closing", 22, ["could not be closed"])],
)
def test_a_foreign_key_may_refuse_only_the_loser_of_a_race(kind, account, faults):
    attempts = [*ATTEMPTS, make_attempt(kind, f"{account}/{kind}", "refused")]
    assert_faults(judge_tables(attempts, make_tables(new=(20, 22)), JUDGES), faults)


@pytest.mark.parametrize(
    ("failing", "sqlstate", "is_broken", "outcome"),
    [
        ("COMMIT", "40003", False, "unknown"),
        ("COMMIT", "57P01", True, "unknown"),
        ("COMMIT", "40001", False, "failed"),
        ("INSERT", "40003", False, "failed"),
        ("INSERT", "57P01", True, "failed"),
    ],
)
def test_only_a_commit_can_leave_the_outcome_of_a_block_unknown(failing, sqlstate, is_broken, outcome):
    def execute(statement, *_):
        if statement.startswith(failing):
            raise psycopg.errors.lookup(sqlstate)()

    bank = Bank([])
    with pytest.raises(psycopg.Error):
        bank.run_block(SimpleNamespace(execute=execute, broken=is_broken), BOOKINGS[0], lambda: None)
    assert [attempt.outcome for attempt in bank.books.attempts] == [outcome]


def test_tellers_that_no_foreign_key_refuses_have_shown_nothing():
    books = Books()
    books.attempts += [*ATTEMPTS[:-1], ATTEMPTS[-1]._replace(sent_at=0), make_attempt("transfer", "paid")]
    assert_faults(books.find_untried(since=0), [])
    assert_faults(books.find_untried(since=1), ["No closing of the bank was refused"])


@pytest.mark.parametrize(
    "second_region", [[], [(1, 0, 1, 2)], [(1, 0, 2, 4)], [(1, -1, 1, 2), (1, 0, 1, 3)], [(1, 1, 2, 5)]], ids=str
)
def test_a_join_must_find_each_deposit_once_and_updated_once(second_region):
    check_join([(0, 0, 2, 1), (1, 0, 2, 5)], count=4)
    with pytest.raises(AssertionError, match="The join"):
        check_join([(0, 0, 2, 1), *second_region], count=4)

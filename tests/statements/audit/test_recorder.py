"""Tests the bounds, the counts and the masking of the audit log's entries."""

import contextlib
from collections import Counter
from random import Random

import pytest

from cratepy.errors import BadRequest, MissingPrivilege, Unauthorized
from cratepy.model.plan.audit_events import AuditEvent
from cratepy.statements.audit.entries import Actor, AuditEntry
from cratepy.statements.audit.recorder import AuditRecorder
from cratepy.statements.audit.saved_entries import SavedEntries
from cratepy.storage.io.filesystem import RealFileSystem
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits

ANN = Actor(username="ann", address="10.0.0.1", protocol="http")
#: A file of saved entries, as the first version with an audit log writes it.
SAVED = (
    b"\x91\x87\xa2id\xa1a\xa5ts_ms\x01\xa5event\xa6schema\xa5actor\x81\xa8username\xa3ann"
    b"\xa9statement\xacDROP TABLE t\xabduration_ms\x02\xaboccurrences\x03"
)


def start(clock=None):
    recorder = AuditRecorder(clock or FakeClock())
    recorder.switch(is_enabled=True)
    drain(recorder)
    return recorder


def drain(recorder):
    written = []
    while batch := recorder.queue.peek_batch():
        recorder.queue.remove_written(batch)
        written += batch
    return written


def change(recorder, text, parameters=(), error=None):
    with contextlib.suppress(BadRequest), recorder.record_change(AuditEvent.SCHEMA, ANN, text, parameters):
        if error is not None:
            raise BadRequest(error)


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=100))
def test_every_event_is_counted_once_in_its_row_in_a_summary_or_in_a_gap(seed, monkeypatch):
    for name, value in (("QUEUE", 40), ("KINDS_PER_CLIENT", 3), ("KINDS", 8), ("FAILED_LOGIN_KINDS", 5)):
        monkeypatch.setattr(limits, f"AUDIT_{name}_MAX", value)
    chance, clock = Random(seed), FakeClock()
    recorder, written = start(clock), []
    for _ in range(1500):
        user, address = f"u{chance.randrange(6)}", f"a{chance.randrange(4)}"
        actor = Actor(username=user, address=address, session_id=chance.choice([None, 1, 2]))
        match chance.randrange(4):
            case 0:
                recorder.record_login(actor)
            case 1:
                recorder.record_failed_login(user, Unauthorized("no"), address=address, protocol="http")
            case 2:
                recorder.record_refusal(actor, f"SELECT {chance.randrange(5)}", MissingPrivilege("no"))
            case _:
                change(recorder, "DROP TABLE t")
        clock.advance(chance.random())
        recorder.end_periods()
        assert len(recorder.queue) <= 40
        if chance.random() < 0.01:
            written += drain(recorder)
    recorder.end_periods(are_all_over=True)
    written += drain(recorder)
    assert sum(entry.occurrences for entry in written) == 1500
    assert sum(entry.occurrences for entry in written if entry.event == "gap") == recorder.queue.lost > 0
    assert len({entry.id for entry in written}) == len(written)


def test_a_flood_of_failed_logins_takes_few_rows_and_hides_no_other_client():
    recorder = start()
    for number in range(2000):
        recorder.record_failed_login(f"guess{number}", Unauthorized("no"), address="10.0.0.9", protocol="psql")
        recorder.record_login(ANN)
    recorder.record_failed_login("bob", Unauthorized("no"), address="10.0.0.2", protocol="psql")
    recorder.end_periods(are_all_over=True)
    rows = Counter((entry.event, entry.actor.address) for entry in drain(recorder))
    assert rows == {("failed_login", "10.0.0.9"): 61, ("failed_login", "10.0.0.2"): 1, ("login", "10.0.0.1"): 2}


def test_frequent_events_leave_room_for_changes_and_a_lost_change_is_logged(monkeypatch, caplog):
    monkeypatch.setattr(limits, "AUDIT_QUEUE_MAX", 4)
    recorder = start()
    for number in range(5):
        recorder.record_refusal(ANN, f"SELECT {number}", MissingPrivilege("no"))
    for name in "abc":
        change(recorder, f"DROP TABLE {name}")
    kept = [entry.statement or entry.occurrences for entry in drain(recorder)]
    assert kept == ["SELECT 0", "SELECT 1", "DROP TABLE a", "DROP TABLE b", 4]
    assert "DROP TABLE c" in caplog.text


def test_secrets_are_masked_in_names_statements_and_errors():
    recorder = start()
    change(recorder, "ALTER USER a SET (password = 'hush1')", error="Cannot cast 'hush1'")
    change(recorder, "ALTER USER a SET (password = ?)", ["hush2"], error="Cannot cast 'hush2'")
    change(recorder, "CREATE REPOSITORY r TYPE s3 WITH (key = ?)", [{"a": ["hush3"]}], error="{a=[hush3]} is invalid")
    change(recorder, "ALTER USER a SET (password = ?)", ["x " * 5000 + "hush4"], error="hush4 is invalid")
    name = "postgres://ann:hush5@host"
    recorder.record_failed_login(
        name, Unauthorized(f'password authentication failed for user "{name}"'), address="", protocol="psql"
    )
    entries = drain(recorder)
    assert len(entries) == 5
    assert "hush" not in str(entries)
    assert entries[-1].error.startswith("password authentication failed")


def test_padding_hides_no_change_and_any_text_can_be_stored():
    recorder = start()
    change(recorder, f"DROP /* {'x' * 100_000} \0\ud800 */ TABLE t")
    assert drain(recorder)[0].statement.encode().endswith(b"\\x00\\ud800 */ TABLE t")


def test_saved_entries_are_read_and_a_damaged_file_is_reported(tmp_path):
    saved, path = SavedEntries(RealFileSystem(), tmp_path), tmp_path / "audit-pending"
    fields = {"actor": Actor(username="ann"), "statement": "DROP TABLE t", "duration_ms": 2, "occurrences": 3}
    entries = [AuditEntry(id="a", ts_ms=1, event=AuditEvent.SCHEMA, **fields)]
    saved.save(entries)
    assert saved.load() == entries
    path.write_bytes(SAVED)
    assert saved.load() == entries
    path.write_bytes(SAVED[:-5])
    assert saved.load() is None
    saved.save([])
    assert (saved.load(), list(tmp_path.iterdir())) == ([], [])


def test_a_flood_of_refusals_hides_neither_another_kind_of_statement_nor_another_user():
    recorder = start()
    for number in range(500):
        recorder.record_refusal(ANN, f"SELECT '{number:x}' FROM t{number} /* {number:x} */", MissingPrivilege("no"))
    recorder.record_refusal(ANN, "SELECT * FROM salaries", MissingPrivilege("no"))
    for number in range(2 * limits.AUDIT_KINDS_MAX):
        recorder.record_refusal(Actor(username="ann", address=f"::{number}"), "SELECT 1", MissingPrivilege("no"))
    recorder.record_refusal(Actor(username="bob"), "DROP TABLE t", MissingPrivilege("no"))
    statements = [entry.statement for entry in drain(recorder)]
    assert len(statements) == limits.AUDIT_KINDS_MAX + 1
    assert {"SELECT * FROM salaries", "DROP TABLE t"} <= set(statements)


@pytest.mark.parametrize(("limit", "value"), [("AUDIT_QUEUE_MAX", 100), ("AUDIT_QUEUE_CHARS_MAX", 1_000)])
def test_one_user_cannot_fill_the_queue(monkeypatch, limit, value):
    monkeypatch.setattr(limits, limit, value)
    recorder = start()
    for _ in range(200):
        change(recorder, "TRUNCATE t")
    with recorder.record_change(AuditEvent.SCHEMA, Actor(username="bob"), "DROP TABLE t", ()):
        assert recorder.queue.lost
    assert "DROP TABLE t" in [entry.statement for entry in drain(recorder)]

"""Tests the phases and the bounds of undo logs. tests/postgres/test_undone_ddl.py has the inverses of statements."""

import msgspec
import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.metadata.undo import logs
from cratepy.cluster.state.diff import StateDiff, diff, patch
from cratepy.cluster.state.features import find_reader_level
from cratepy.errors import TransactionAborted, TransactionTooLarge
from cratepy.model.cluster.commands import (
    ChangeUndoLog,
    CreateSchema,
    RecordedCommand,
    RollBackSteps,
    SetClusterSettings,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.undo_logs import UndoStamp
from cratepy.protocols.node.capabilities import Capability

STAMP = UndoStamp(log_id="a", node_id="n", process_id="p", user="u", started_ms=0, statement=0, text="", is_known=False)
SETTING = SetClusterSettings(settings={"stats.enabled": False})


def record(state, command, **stamp):
    return apply(state, RecordedCommand(stamp=replace(STAMP, **stamp), command=command))


def change(state, *actions, log_id="a"):
    for action in actions:
        state = apply(state, ChangeUndoLog(log_id=log_id, action=action))
    return state


def test_a_log_survives_a_diff_and_keeps_older_nodes_from_reading_it():
    state = record(empty := ClusterState(), CreateSchema(name="s"))
    sent = msgspec.msgpack.decode(msgspec.msgpack.encode(diff(empty, state)), type=StateDiff)
    assert find_reader_level(sent) == Capability.UNDONE_DDL
    assert change(patch(empty, sent), "close") == empty


def test_a_prepared_log_is_undone_only_after_it_was_closed():
    prepared = change(record(ClusterState(), CreateSchema(name="s")), "prepare", "undo")
    closed = change(prepared, "close", "close")
    assert (change(closed, "undo").schemas, change(closed, "forget", "undo").schemas) == ((), ("s",))
    for action in ("prepare", "commit"):
        with pytest.raises(TransactionAborted):
            change(closed, action)


def test_late_commands_are_refused():
    state = apply(record(ClusterState(), CreateSchema(name="s")), RollBackSteps(stamp=STAMP, first_statement=0))
    with pytest.raises(TransactionAborted):
        record(state, CreateSchema(name="late"))
    with pytest.raises(TransactionAborted):
        record(change(state, "close"), CreateSchema(name="late"), statement=1, is_known=True)


def test_an_unknown_change_stays_and_the_latest_reports_are_kept(monkeypatch):
    monkeypatch.setattr(logs, "REPORTS_MAX", 2)
    state = ClusterState()
    for log_id in "abc":
        state = record(replace(state, settings_transient={}), SETTING, log_id=log_id, text=f"SET {log_id}")
        state = change(state, "close", log_id=log_id)
    assert [log.staying for log in state.undo_logs.values()] == [("SET b",), ("SET c",)]
    assert (state.undo_steps, state.settings_transient) == ({}, SETTING.settings)


def test_the_steps_of_a_log_and_of_all_logs_are_bounded(monkeypatch):
    monkeypatch.setattr(logs, "LOG_STEPS_MAX", 1)
    monkeypatch.setattr(logs, "CLUSTER_STEPS_MAX", 2)
    state = record(ClusterState(), CreateSchema(name="s"))
    with pytest.raises(TransactionTooLarge):
        record(state, CreateSchema(name="t"))
    state = record(state, CreateSchema(name="t"), log_id="b")
    with pytest.raises(TransactionTooLarge):
        record(state, CreateSchema(name="u"), log_id="c")

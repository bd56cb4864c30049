"""Simulates a large merge that never ends on a nearly full node, for tests of the statements that wait for it."""

from unittest.mock import Mock

from cratepy.resources import batch_gate
from cratepy.resources.memory import LEDGER, Account, Use


def start_lasting_merge(monkeypatch, *, run_bytes, batch_bytes):
    """Give runs and batches these sizes, and return a mock that is called once for each wait, which is then brief."""
    merges, waited = Account(run_bytes), Mock()
    merges.reserved_bytes = run_bytes
    monkeypatch.setitem(LEDGER.accounts, Use.MERGES, merges)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 0)  # Otherwise the gate could call make_room too.
    monkeypatch.setattr(batch_gate, "_has_room_to_write", lambda: False)
    monkeypatch.setattr(batch_gate, "run_bytes", lambda: run_bytes)
    monkeypatch.setattr(batch_gate, "batch_bytes", lambda: batch_bytes)
    monkeypatch.setattr(batch_gate, "make_room", waited)
    monkeypatch.setattr(batch_gate, "MERGE_CHECKS_MAX", 1)
    monkeypatch.setattr(batch_gate, "_CHECK_INTERVAL_S", 0)
    return waited

"""Tests the bounds on the counters of agents' rows and on their log."""

import logging
from types import SimpleNamespace

from cratepy.execution.ingest_counts import IngestCounts, IngestKey
from tests.named_limits import limits


def refuse(counts, table):
    key = IngestKey(protocol="otlp", schema="s", table=table, outcome="refused", reason="wrong type")
    counts.add(key, 2, user="agent", error="first\nsecond")


def test_old_counters_lose_their_names_but_not_their_rows(monkeypatch):
    monkeypatch.setattr(limits, "INGEST_COUNTERS_MAX", 4)
    counts = IngestCounts(SimpleNamespace(wall_ms=int, monotonic=float))
    for number in range(10):
        refuse(counts, "busy")
        refuse(counts, f"t{number}")
    assert {one.key.table: one.rows for one in counts.list_counts()} == {"": 16, "busy": 20, "t8": 2, "t9": 2}


def test_each_reason_is_logged_on_one_line_at_a_bounded_rate(caplog):
    now = [0.0]
    counts = IngestCounts(SimpleNamespace(wall_ms=int, monotonic=lambda: now[0]))

    def log_at(seconds):
        now[0] = seconds
        caplog.clear()
        with caplog.at_level(logging.WARNING):
            for number in range(limits.INGEST_LOG_LINES_PER_MINUTE + 1):
                refuse(counts, f"t{number}")
        return caplog.messages

    first = log_at(0)
    assert first[0] == "refused 2 rows of otlp for 's.t0' from user 'agent' (wrong type): 'first\\nsecond'"
    later = [len(log_at(seconds)) for seconds in (59, 60, 120, limits.INGEST_LOG_REPEAT_S)]
    assert [len(first), *later] == [limits.INGEST_LOG_LINES_PER_MINUTE, 0, 1, 0, limits.INGEST_LOG_LINES_PER_MINUTE]

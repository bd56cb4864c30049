"""Tests that client input cannot forge log lines, and that refused logins are rate-limited."""

from __future__ import annotations

import logging

import pytest

from cratepy.server.auth.refused_logins import RefusedLogins
from cratepy.server.monitoring.logs import NodeLogFormatter
from tests.fake_clock import FakeClock
from tests.named_limits import limits


def test_a_user_name_cannot_forge_log_lines() -> None:
    record = logging.makeLogRecord(
        {"name": "cratepy.node", "msg": "user [%s] żółw …", "args": ("a\n[2026] fake\x1b[1m\u2028\ud800",)}
    )
    assert NodeLogFormatter("n").format(record).endswith(r"[n] user [a\n[2026] fake\x1b[1m\u2028\ud800] żółw …")


def test_refused_logins_are_counted_when_there_are_many(caplog: pytest.LogCaptureFixture) -> None:
    clock = FakeClock()
    logins = RefusedLogins(clock)
    for _ in range(limits.REFUSED_LOGINS_TOLD_MAX + 5):
        logins.add("10.0.0.7", "why" + "x" * 1000)
    assert len(caplog.messages) == limits.REFUSED_LOGINS_TOLD_MAX
    assert all(len(message) < 400 for message in caplog.messages)
    clock.advance(60)
    logins.add("", "again")
    assert caplog.messages[-2:] == ["5 more logins were refused", "refused a login from this machine: again"]

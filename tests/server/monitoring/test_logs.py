"""Tests that client input cannot forge log lines, and that refused logins are rate-limited."""

from __future__ import annotations

import importlib
import logging

import pytest

from cratepy.server.auth.refused_logins import RefusedLogins
from cratepy.server.monitoring.logs import JsonLogFormatter, NodeLogFormatter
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


@pytest.mark.parametrize("formatter", [NodeLogFormatter, JsonLogFormatter])
@pytest.mark.parametrize(
    ("module", "printed"),
    [
        ("runtime.background", "background"),
        ("statements.audit.queue", "server.audit.queue"),
        ("telemetry.alerts.evaluation", "server.rules.evaluation"),
        ("telemetry.ingest.endpoint", "server.ingest.endpoint"),
        ("upkeep.backups.upkeep", "server.backups.upkeep"),
        ("upkeep.retention.retention_schedule", "server.retention_schedule"),
        ("upkeep.views.refresh", "server.views.refresh"),
    ],
)
def test_a_module_that_has_moved_keeps_its_name_in_the_log(formatter, module, printed):
    record = logging.makeLogRecord({"name": importlib.import_module(f"cratepy.{module}").__name__, "msg": ""})
    assert f"cratepy.{printed}" in formatter("n").format(record)

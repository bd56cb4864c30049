"""Tests that a failed refresh before a session's own query does not prevent the query."""

import logging
from types import SimpleNamespace

import trio

from cratepy.errors import CopiesBehind, DiskFull
from cratepy.execution.service import ExecutionService


def test_errors_of_several_shards_are_only_logged(caplog):
    async def refresh(_plan):
        raise ExceptionGroup(
            "nodes", [ExceptionGroup("shards", [CopiesBehind("a silent replica"), DiskFull("no room")])]
        )

    service = SimpleNamespace(_writes=SimpleNamespace(refresh=refresh))
    with caplog.at_level(logging.INFO, logger="cratepy.execution.service"):
        trio.run(ExecutionService.refresh_best_effort, service, {"uuid"})
    assert "a silent replica" in caplog.text

"""Tests that the pool of engine sessions reuses them, and stays bounded."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.execution.engine.sessions import ExecutionMode, SessionOptions, SessionPool
from tests.named_limits import limits


def test_sessions_are_not_kept_for_every_memory_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENGINE_SESSION_KINDS_MAX", 2)
    pool = SessionPool(memory_bytes=limits.ENGINE_MEMORY_BYTES, spill_path=tmp_path)
    kinds = [SessionOptions(1, 128, ExecutionMode.PARALLEL, False, memory_bytes=n * limits.MIB) for n in (64, 65, 66)]
    sessions = [pool.take(kind) for kind in kinds]
    for session, kind in zip(sessions, kinds, strict=True):
        pool.put_back(session, kind)
    assert [pool.take(kind) is session for session, kind in zip(sessions, kinds, strict=True)] == [False, True, True]

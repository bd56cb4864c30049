"""Sends every batch to the engine, because these tests fail and delay queries through the fake engine's gate."""

import pytest

from cratepy.execution import local_operators


@pytest.fixture(autouse=True)
def _without_array_executor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_operators, "can_run_on_arrays", lambda *_: False)

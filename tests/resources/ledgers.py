"""Gives one test a ledger of memory with a limit of its choice."""

import pytest

from cratepy.resources.memory import LEDGER


def limit_memory(monkeypatch: pytest.MonkeyPatch, limit_bytes: int) -> None:
    """Open the ledger anew, with empty accounts, until the test ends."""
    monkeypatch.setattr(LEDGER, "limit_bytes", 0)
    monkeypatch.setattr(LEDGER, "accounts", {})
    LEDGER.open(limit_bytes)

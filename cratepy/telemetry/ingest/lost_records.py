"""Finds and counts the records that a table has skipped although they differ from the stored ones with their keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cratepy.errors import CrateError
from cratepy.protocols.decoding.batches import Outcome, TableBatch


def count_as_lost(batch: TableBatch, outcome: Outcome, lost: list[int], error: CrateError) -> None:
    """Count the records at some positions as refused, which have so far counted as skipped."""
    # A record that the table has refused for another reason is counted already.
    del lost[outcome.skipped :]
    outcome.written, outcome.skipped = outcome.written - len(lost), outcome.skipped - len(lost)
    outcome.written_by_table[batch.table] -= len(lost)
    outcome.refuse(lost, error, table=batch.table)


def find_lost(sent: dict[int, tuple[Any, ...]], stored: Sequence[Sequence[Any]], key_size: int) -> list[int]:
    """Return the positions of the records whose key is stored, but not with their values."""
    keys = {tuple(row[:key_size]) for row in stored}
    rows = set(map(_make_comparable, stored))
    return [position for position, row in sent.items() if row[:key_size] in keys and _make_comparable(row) not in rows]


def _make_comparable(row: Sequence[Any]) -> tuple[Any, ...]:
    return tuple(value if value == value else "NaN" for value in row)

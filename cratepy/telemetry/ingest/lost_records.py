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


def find_lost(
    sent: dict[int, tuple[Any, ...]], stored: Sequence[Sequence[Any]], key_size: int, added: Sequence[int] = ()
) -> list[int]:
    """Return the positions of the records whose key is stored, but not with their values.

    ``added`` has the indexes of the columns that may be newer than a stored row. Its NULL there matches any value.
    """
    keys = {tuple(row[:key_size]) for row in stored}
    rows = set(map(_make_comparable, stored))
    null_patterns = {tuple(index for index in added if row[index] is None) for row in stored}

    def is_stored(row: Sequence[Any]) -> bool:
        return any(_make_comparable(row, nulls) in rows for nulls in null_patterns)

    return [position for position, row in sent.items() if row[:key_size] in keys and not is_stored(row)]


def _make_comparable(row: Sequence[Any], nulls: Sequence[int] = ()) -> tuple[Any, ...]:
    values = [value if value == value else "NaN" for value in row]
    for index in nulls:
        values[index] = None
    return tuple(values)

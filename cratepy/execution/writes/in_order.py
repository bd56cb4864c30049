"""Makes a batch of pipelined INSERT executions behave as if they had run in order and stopped at the first failure.

PostgreSQL skips everything that a client sends after a failed statement up to the next Sync, and drivers send thousands
of executions before one. The rows after the first statement that will fail are therefore marked, so that they are not
written.

Keys are checked for existence before anything is written. If another client inserts the same key in between, that
statement still fails correctly, but the later ones will have run.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.errors import InternalError
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.storage.rows.ids import ids_at

#: The error of rows after the failed statement. No client sees it, because the first error ends the reply.
_NOT_RUN: Final = InternalError("A statement before this one has failed")


async def skip_rows_after_failure(
    block: RowBlock, reader: RowReader, *, rows_per_statement: int, refuses_duplicates: bool
) -> None:
    """Mark as failed the rows of all statements after the first one that has an error.

    With ``refuses_duplicates``, a key that exists in the table or in an earlier row counts as an error too. Each
    statement has ``rows_per_statement`` consecutive rows of the block.
    """
    failing = min(block.errors, default=block.count)
    if refuses_duplicates and block.layout.key and failing:
        failing = await _first_duplicate(block, failing, reader)
    first_left_out = (failing // rows_per_statement + 1) * rows_per_statement
    for row in range(first_left_out, block.count):
        block.errors[row] = _NOT_RUN


async def _first_duplicate(block: RowBlock, count: int, reader: RowReader) -> int:
    """Return the index of the first of ``count`` rows whose id exists in the table or in an earlier row, or ``count``
    if none does.
    """
    ids = ids_at(block.ids, range(count))
    first_repeated = _first_repeated(list(ids))
    rows = await reader.read(block.layout.definition, ids, block.shards[:count].tolist(), ())
    return next((position for position, row in enumerate(rows[:first_repeated]) if row is not None), first_repeated)


def _first_repeated(ids: Sequence[str]) -> int:
    """Return the index of the first id that repeats an earlier one, or ``len(ids)`` if all are distinct."""
    if len(set(ids)) == len(ids):
        return len(ids)
    seen: set[str] = set()
    for position, row_id in enumerate(ids):
        if row_id in seen:
            return position
        seen.add(row_id)
    raise AssertionError("fewer different ids than ids, and none of them twice")

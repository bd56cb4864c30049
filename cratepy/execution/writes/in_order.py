"""Makes a batch of pipelined INSERT executions behave as if they had run in order and stopped at the first failure.

PostgreSQL skips everything that a client sends after a failed statement up to the next Sync, and drivers send thousands
of executions before one. The rows after the first statement that will fail are therefore marked, so that they are not
written.

Keys are checked for existence before anything is written. If another client inserts the same key in between, that
statement still fails correctly, but the later ones will have run. If another client deletes the key in between, or
commits a delete that the write has waited for, the statement succeeds, and the later ones have to run after all.
The same holds for an upsert that is expected to fail, if another client changes its row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.errors import InternalError
from cratepy.execution.results import BulkItem
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.updater import split_first_occurrences
from cratepy.storage.rows.ids import ids_at

#: The error of rows after the failed statement. No client sees it, because the first error ends the reply.
_NOT_RUN: Final = InternalError("A statement before this one has failed")
#: How often the wrongly skipped rest of a batch is written as a batch again. Each time checks all of its keys, so after
#: that its statements run one by one.
BATCH_RERUNS_MAX: Final = 3


async def skip_rows_after_failure(
    block: RowBlock,
    reader: RowReader,
    *,
    rows_per_statement: int,
    refuses_duplicates: bool,
    failing_update: int | None = None,
) -> None:
    """Mark as failed the rows of all statements after the first one that has an error.

    With ``refuses_duplicates``, a key that exists in the table or in an earlier row counts as an error too. So does
    the row ``failing_update``, whose DO UPDATE is expected to fail. Each statement has ``rows_per_statement``
    consecutive rows of the block.
    """
    failing = min(block.errors, default=block.count) if failing_update is None else failing_update
    if refuses_duplicates and block.layout.key and failing:
        failing = await _first_duplicate(block, failing, reader)
    first_left_out = (failing // rows_per_statement + 1) * rows_per_statement
    for row in range(first_left_out, block.count):
        block.errors[row] = _NOT_RUN


def find_wrongly_skipped(items: Sequence[BulkItem]) -> int | None:
    """Return the position of the first skipped item if none before it has failed, and otherwise None."""
    if not items or items[-1].error is not _NOT_RUN:
        return None
    first = next(position for position, item in enumerate(items) if item.error is not None)
    return first if items[first].error is _NOT_RUN else None


async def _first_duplicate(block: RowBlock, count: int, reader: RowReader) -> int:
    """Return the index of the first of ``count`` rows whose id exists in the table or in an earlier row, or ``count``
    if none does.
    """
    ids = ids_at(block.ids, range(count))
    distinct, _ = split_first_occurrences(list(range(count)), ids, keeps_order=True)
    first_repeated = len(distinct)
    rows = await reader.read(block.layout.definition, ids, block.shards[:count].tolist(), ())
    return next((position for position, row in enumerate(rows[:first_repeated]) if row is not None), first_repeated)

"""Derives from ``memory.limit`` how much data a load, an update, a scan or a merge holds at once.

A count of rows says nothing about memory: 10,000 rows are 1 MB of readings, or 1 GB of documents. So bulk work is
measured in bytes, and all its sizes follow one rule (docs/decisions/0155-batches-in-bytes.md)::

                                               part of the limit   with 512 MiB   at most
    a batch, which is on its way somewhere     1/128               4 MiB          16 MiB
    a block of a segment                       2 batches           8 MiB          256 MiB
    a run, which a merge sorts in memory       8 batches           32 MiB         256 MiB

The parts are small because each step makes a few copies, and several steps run at once. A single row may exceed them.

``LEDGER.share(n, most)`` is the limit divided by n, but not more than ``most``. So ``share(128 // 8, …)`` is 8 batches.
"""

from __future__ import annotations

from typing import Final

from cratepy import limits
from cratepy.resources.memory import LEDGER

#: A batch takes the node's memory divided by this, up to a size beyond which longer batches are no faster.
BULK_MEMORY_FRACTION: Final = 128
BULK_BATCH_BYTES_MAX: Final = 16 * limits.MIB
_BATCHES_PER_BLOCK: Final = 2
_BATCHES_PER_RUN: Final = 8
#: A batch is reserved this many times, since it is also converted, divided among shards, logged and sent.
BATCH_COPIES: Final = 5
#: The memory that a merge needs for each row of a run in order to sort it.
_SORTED_ROW_BYTES: Final = 32
#: A block may be larger by its usual size for each this many columns.
_COLUMNS_PER_BLOCK: Final = 64
#: If rows may be long, the first request asks for the node's memory divided by this many bytes, in rows.
_MEMORY_PER_UNSEEN_ROW_BYTES: Final = 8 * limits.MIB
#: A round of an update is cut short only beyond this many batches, because some of its work is then done again.
_BATCHES_PER_ROUND_MAX: Final = 2


def batch_bytes() -> int:
    """Return the size of a batch that is loaded, updated, fetched or exported."""
    return LEDGER.share(BULK_MEMORY_FRACTION, BULK_BATCH_BYTES_MAX)


def round_bytes_max() -> int:
    """Return the size that the rows of an update's round may reach if they are longer than expected."""
    return _BATCHES_PER_ROUND_MAX * batch_bytes()


def block_bytes(columns: int = 1) -> int:
    """Return the size of a block with so many columns.

    The metadata of each column of each block stays in memory, so a table with hundreds of columns gets blocks as large
    as a run. It can afford them, because they are encoded one column at a time.
    """
    # That is 2 batches up to 127 columns, 4 up to 191, 6 up to 255, and then 8.
    batches = min(_BATCHES_PER_BLOCK * max(columns // _COLUMNS_PER_BLOCK, 1), _BATCHES_PER_RUN)
    return LEDGER.share(BULK_MEMORY_FRACTION // batches, limits.SEGMENT_BLOCK_BYTES)


def expanded_block_bytes() -> int:
    """Return the size that a block may reach once its dictionaries are expanded, which few of its readers do."""
    return LEDGER.share(BULK_MEMORY_FRACTION // _BATCHES_PER_RUN, limits.SEGMENT_BLOCK_BYTES)


def run_bytes() -> int:
    """Return the size of the rows that a merge sorts at once."""
    return LEDGER.share(BULK_MEMORY_FRACTION // _BATCHES_PER_RUN, limits.RUN_BYTES_MAX)


def run_rows() -> int:
    """Return the number of rows that a merge sorts at once, however narrow they are."""
    # This is the bytes of a run divided by those for a row: 32 MiB / 32, or about a million rows with 512 MiB.
    return LEDGER.share(BULK_MEMORY_FRACTION // _BATCHES_PER_RUN * _SORTED_ROW_BYTES, limits.RUN_ROWS_MAX)


def count_batch_rows(*, rows: int, size_bytes: int) -> int:
    """Return how many rows fill a batch if ``rows`` of them take ``size_bytes``. That is at least one."""
    return max(1, batch_bytes() * rows // max(size_bytes, 1))


class BatchSizer:
    """Chooses how many rows to ask for when their size is known only once they have arrived.

    It goes by the previous rows. Long rows may follow short ones, so the caller must be able to stop at a number of
    bytes. If that is expensive, ``starts_short`` makes the first request a sample: 64 rows on a node of 512 MiB.
    """

    def __init__(self, rows_max: int, *, starts_short: bool = False) -> None:
        self._rows_max = self._ceiling = max(1, rows_max)
        self.rows = max(1, LEDGER.share(_MEMORY_PER_UNSEEN_ROW_BYTES, rows_max) if starts_short else rows_max)

    def record(self, *, rows: int, size_bytes: int) -> None:
        """Choose the next number, given that ``rows`` rows took ``size_bytes``."""
        if rows:
            self.rows = min(self._ceiling, count_batch_rows(rows=rows, size_bytes=size_bytes))
            self._ceiling = min(2 * self._ceiling, self._rows_max)

    def shrink(self, rows: int) -> None:
        """Go down to so many rows after a request that did not fit. From there, the number grows only gradually."""
        self.rows = self._ceiling = max(1, rows)

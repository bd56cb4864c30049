"""Counts the heads that cratepy writes, predicts when the next ones are nearly full, and has those written."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from benchmarks.series.servers import TIMEOUT_S
from harness.processes import Node

_SEGMENT_ROWS: Final = (
    "SELECT shard_id, sum(num_docs) FROM sys.segments WHERE table_schema = 'prometheus' AND table_name = 'samples' "
    """AND "primary" AND segment_name <> '_buffer' GROUP BY 1"""
)
_HEAD_ROWS: Final = (
    "SELECT sum(num_docs) FROM sys.segments WHERE table_schema = 'prometheus' AND table_name = 'samples' "
    """AND "primary" AND segment_name = '_buffer'"""
)
#: The moment at which a head is full cannot be predicted to one scrape, because queries add to its memory. So the past
#: ends when a head has this share of the rows of the smallest one before it.
_NEARLY_FULL: Final = 0.9


class WrittenHeads:
    """The heads of the table of remote write. Only the writing of a head adds rows to a shard's segments."""

    def __init__(self, node: Node, *, shards: int) -> None:
        self._node, self._shards = node, shards
        #: The rows of each head that a shard has written, by the number of the shard.
        self._rows: defaultdict[int, list[int]] = defaultdict(list)

    def count(self) -> int:
        """Ask the cluster, and return the heads of all shards. Two heads of a shard since the last call count once."""
        for shard, rows in self._node.sql(_SEGMENT_ROWS)["rows"]:
            if (added := rows - sum(self._rows[shard])) > 0:
                self._rows[shard].append(added)
        return sum(map(len, self._rows.values()))

    def count_unwritten_rows(self) -> int:
        """Return the rows that the latest refresh has found in heads."""
        return self._node.sql(_HEAD_ROWS)["rows"][0][0] or 0

    def predict_rows(self, heads: int) -> int | None:
        """Return the rows of the table when each shard has nearly filled this many heads, or None if unknown.

        A head's size also depends on the memory that is left for it, so the earlier heads are the best guide.
        """
        shards = [rows for rows in self._rows.values() if len(rows) >= heads - 1]
        if len(shards) < self._shards:
            return None
        return sum(sum(rows) + round(_NEARLY_FULL * min(rows)) for rows in shards)

    def write_unless_written(self, *, since_count: int) -> None:
        """Have the heads written by the flush that follows when they are full, unless one has been written by now."""
        if self.count() == since_count:
            statement = "OPTIMIZE TABLE prometheus.samples WITH (only_expunge_deletes = true, flush = true)"
            self._node.sql(statement, timeout_s=TIMEOUT_S)

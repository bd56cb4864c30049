"""Counts the heads that cratepy writes, and predicts when the next ones will be full."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from harness.processes import Node

_SEGMENT_ROWS: Final = (
    "SELECT shard_id, sum(num_docs) FROM sys.segments WHERE table_schema = 'prometheus' AND table_name = 'samples' "
    """AND "primary" AND segment_name <> '_buffer' GROUP BY 1"""
)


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

    def predict_rows(self, heads: int) -> int | None:
        """Return the rows of the table when each shard has filled this many heads, or None if that is not known yet.

        A head's size also depends on the memory that is left for it, so the last head is the best guide to the next.
        """
        shards = [rows for rows in self._rows.values() if len(rows) >= heads - 1]
        if len(shards) < self._shards:
            return None
        return sum(sum(rows) + rows[-1] for rows in shards)

"""Rows on their way to shards: what is written, and the part of it that goes to one shard.

In: rows with the shard of each. Out: a :class:`Part` per shard, in batches that a shard takes at once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from operator import sub
from typing import Any, Final, Literal

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.partitions import locate
from cratepy.model.routing import possible_shards, shards_of
from cratepy.model.schema import TableDefinition
from cratepy.model.state import ClusterState
from cratepy.records import dataclass
from cratepy.storage.ids import IdArray, ids_at
from cratepy.storage.operations import WriteBatch
from cratepy.storage.plain_rows import PlainRow
from cratepy.storage.row_routing import routing_texts

Kind = Literal["insert", "index", "delete"]
#: Parts of fewer rows than this share of a batch have rows of their own in memory.
_SLICED_PART: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class RowWrites:
    """Rows on their way: ``shards[i]`` is the place of the shard of ``ids[i]``; ``rows`` is None for deletes."""

    definition: TableDefinition
    kind: Kind
    ids: Sequence[str]
    shards: Sequence[int] | np.ndarray[Any, np.dtype[np.int64]]
    rows: pa.RecordBatch | PlainRow | None
    expected: Sequence[tuple[int, int] | None] | None = None


@dataclass(frozen=True, slots=True)
class Part:
    """The rows of one shard; ``positions`` are their places in the whole, None if it is the whole.

    As :func:`split` gives it, ``shard`` is a place in the table; :func:`located` makes it the number of a shard of ``writes.definition``.
    """

    shard: int
    positions: list[int] | None
    writes: RowWrites

    def batch(self, primary_term: int, operation: str) -> WriteBatch:
        """What the shard gets; ``operation`` names it, if it may have to be repeated."""
        writes = self.writes
        return WriteBatch(
            kind=writes.kind,
            ids=writes.ids,
            rows=writes.rows,
            primary_term=primary_term,
            expected=writes.expected,
            operation=operation,
        )


def located(part: Part, state: ClusterState) -> Part:
    """The part for the table or partition that has its shard. Raises PartitionUnknown."""
    definition, shard = locate(state, part.writes.definition, part.shard)
    if definition is part.writes.definition:
        return part
    return Part(shard, part.positions, replace(part.writes, definition=definition))


def placed_again(writes: RowWrites, resized: TableDefinition) -> tuple[list[int], RowWrites]:
    """The same for the shards of a table or partition that was resized meanwhile, and which of the given rows each is."""
    if writes.rows is not None:
        batch = writes.rows.batch() if isinstance(writes.rows, PlainRow) else writes.rows
        texts = routing_texts(resized, IdArray.of(writes.ids).array, batch)
        return list(range(len(texts))), replace(writes, definition=resized, shards=shards_of(texts, resized))
    rows, shards = possible_shards(writes.ids, resized)
    expected = None if writes.expected is None else [writes.expected[row] for row in rows]
    return rows, replace(writes, definition=resized, ids=ids_at(writes.ids, rows), shards=shards, expected=expected)


def split(writes: RowWrites) -> list[Part]:
    """The rows by shard, in the order they came; every part has at most ``WRITE_BATCH_ROWS`` rows."""
    count = len(writes.ids)
    if count == 1:
        return [Part(int(writes.shards[0]), None, writes)]
    shards = np.asarray(writes.shards, dtype=np.int64)
    if (shards[0] == shards).all():
        positions = np.arange(count)
        return [
            _part(writes, int(shards[0]), positions[start : start + limits.WRITE_BATCH_ROWS], is_all=count)
            for start in range(0, count, limits.WRITE_BATCH_ROWS)
        ]
    order = np.argsort(shards, kind="stable")
    bounds: np.ndarray[Any, Any] = np.flatnonzero(np.diff(shards[order])) + 1
    starts = [0, *bounds.tolist(), count]
    ordered = _ordered(writes, order, smallest=min(map(sub, starts[1:], starts)))
    parts = []
    for first, end in pairwise(starts):
        for start in range(first, end, limits.WRITE_BATCH_ROWS):
            stop = min(end, start + limits.WRITE_BATCH_ROWS)
            positions = order[start:stop]
            shard = int(shards[positions[0]])
            if ordered is None:
                parts.append(_part(writes, shard, positions, is_all=0))
            else:
                ids, rows = ordered
                parts.append(_part_of(writes, shard, positions, ids[start:stop], rows.slice(start, stop - start)))
    return parts


def _ordered(
    writes: RowWrites, order: np.ndarray[Any, Any], *, smallest: int
) -> tuple[Sequence[str], pa.RecordBatch] | None:
    """All ids and rows in this order, for parts that are slices of them: a quarter of the work of taking out each part.

    None if a part is so small that it should not keep the others' rows in memory for as long as it waits for a refresh.
    """
    assert not isinstance(writes.rows, PlainRow), "a single row is not split"
    if writes.rows is None or smallest * _SLICED_PART < len(order):
        return None
    ids = writes.ids
    if isinstance(ids, IdArray):
        # Worked out for all together; the parts take their own of them along.
        assert len(ids.hashes) == len(order)
    return ids_at(ids, order), writes.rows.take(pa.array(order))


def _part(writes: RowWrites, shard: int, positions: np.ndarray[Any, Any], *, is_all: int) -> Part:
    if is_all == len(positions):
        return Part(shard, None, writes)
    assert not isinstance(writes.rows, PlainRow), "a single row is not split"
    rows = None if writes.rows is None else writes.rows.take(pa.array(positions))
    return _part_of(writes, shard, positions, ids_at(writes.ids, positions), rows)


def _part_of(
    writes: RowWrites, shard: int, positions: np.ndarray[Any, Any], ids: Sequence[str], rows: pa.RecordBatch | None
) -> Part:
    places: list[int] = positions.tolist()
    expected = writes.expected
    part = RowWrites(
        definition=writes.definition,
        kind=writes.kind,
        ids=ids,
        shards=(shard,),
        rows=rows,
        expected=None if expected is None else [expected[i] for i in places],
    )
    return Part(shard, places, part)

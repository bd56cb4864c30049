"""Searches a shard for two rows with the same key in a unique index, while writers go on.

The sorted hashes of all segments and buffers are merged a slice at a time. Only where a hash repeats are rows read,
in their latest versions. Writes that the index has checked add no duplicate, so the rows of one moment are enough.

A *run* is one sorted list of hashes. A slice takes at most an equal share of ``MERGED_HASHES_MAX`` from each run, which
bounds the memory. The runs 3 5 9 and 4 5 8 make 5 a *suspect*, whose rows may still turn out to have different keys.

``FAILED`` is the smallest hash, and stands for a row whose key could not be computed. Reading such a row raises its
error. A *dead* row has been deleted or replaced.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

import numpy as np
from pyroaring import BitMap

from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.index.unique_keys import FAILED, HASH_BITS, Key, UniqueKey
from cratepy.storage.unique.stored_keys import StoredKeys, hash_buffered_rows, list_buffered_rows, open_sections

#: The hashes that are merged at a time.
MERGED_HASHES_MAX: Final = 262_144

#: Ascending hashes, the numbers of their rows, and the rows that are dead.
_Run = tuple[memoryview, memoryview, BitMap | None]


def find_duplicate(core: ShardCore, index: SortedIndexDefinition) -> str | None:
    """Return a key that two rows have, such as ``(a, b)=(1, 2)``. Raises the error of a failing expression."""
    layout = core.layout
    key = UniqueKey(index, layout)
    with core.write_lock:
        state = core.state
        buffered = [(buffer, rows, buffer.dead.copy()) for buffer, rows in list_buffered_rows(state) if rows]
    runs: list[_Run] = [
        (run_hashes, positions, live.deletes)
        for live in state.segments
        for run_hashes, positions in open_sections(key, live.segment, layout, core.cache)
    ]
    for buffer, rows, dead in buffered:
        hashes = np.concatenate([np.asarray(part, np.uint64) for part in hash_buffered_rows(key, buffer, rows, layout)])
        order = hashes.argsort()
        runs.append((hashes[order].data, (order + rows.start).data, dead))
    for key_hash in _list_suspects(runs):
        core.raise_if_unusable()
        seen: set[Key | None] = set()
        with core.write_lock, core.write_lock.waiting_for_disk():
            for _, read_cell in StoredKeys(key, core.state, layout, core.cache).find(key_hash):
                if (values := key.read(read_cell)) in seen and values is not None:
                    return key.describe(read_cell)
                seen.add(values)
    return None


def _list_suspects(runs: list[_Run]) -> Iterator[int]:
    """Yield ``FAILED``, each hash that two live rows have, and the hashes between the slices."""
    step, boundary = MERGED_HASHES_MAX // (len(runs) + 1) + 1, FAILED
    while runs and boundary < 2**HASH_BITS:
        yield boundary  # Any number of rows may have this hash, so it belongs to no slice.
        # Each run continues after that hash. The slice ends at the lowest hash that any has ``step`` entries later.
        rests = [(bisect_right(run[0], boundary), *run) for run in runs]
        boundary = min(
            run_hashes[at + step] if at + step < len(run_hashes) else 2**HASH_BITS for at, run_hashes, _, _ in rests
        )
        slices = []
        for at, run_hashes, positions, dead in rests:
            end = bisect_left(run_hashes, boundary)
            hashes = np.asarray(run_hashes[at:end])
            slices.append(hashes[[row not in dead for row in positions[at:end]]] if dead else hashes)
        merged = np.sort(np.concatenate(slices))
        is_repeat = merged[1:] == merged[:-1]
        yield from np.unique(merged[1:][is_repeat]).tolist()

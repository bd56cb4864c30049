"""Keeps adaptive indexes of single blocks, for strings and integers that repeat, as in ``host IN ('a', 'b')``.

Such a condition often matches too many rows for a lookup, and its scan reads only the newest blocks of a segment. The
index is an ordinary sorted index (:mod:`cratepy.storage.index.sorted_index`), which has a *posting list* for each value
if values repeat. It is built in the background when a second scan compares the column, and lives in the node's cache.

Where a stored filter leads a lookup to its blocks, most blocks are compared once or never. They get an index only when
lookups have cost about as much as building it.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from functools import partial
from typing import Any, Final, Literal

import numpy as np

from cratepy import limits
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.index.sorted_index import SortedIndex
from cratepy.storage.index.specs import IndexSpec, make_spec
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.segment_indexes import build_in_memory, is_requested
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.types.data_types import TypeKind

#: In a block with fewer rows, comparing all codes or numbers is as fast as a posting list.
POSTINGS_ROWS_MIN: Final = 4_096
#: A column without a dictionary gets an index only if at most one in this many rows matches.
_SELECTIVE: Final = 64
#: The posting lists of several values are joined only if at most one in this many rows is in them.
_SORTED_SHARE: Final = 8
_ENTRY_OVERHEAD_BYTES: Final = 256
#: The rough time in nanoseconds for finding a stored position among the live rows.
_POSITION_NS: Final = 80
#: Building the index of a column without a small dictionary takes as long as comparing all its rows this often.
_COMPARISONS_PER_BUILD: Final = 24


def find_in_postings(block: LiveBlock, source: str, values: Collection[Any], *, at_once: bool) -> np.ndarray | None:
    """Return the ascending positions of the live rows whose column ``source`` holds one of the strings or integers.

    Return None if the column has no posting lists. With ``at_once``, they are built now. Without it, None is also
    returned if so many rows match that comparing all of them is faster.
    """
    if len(values) > limits.POSTINGS_VALUES_MAX or (spec := _choose_spec(block, source, at_once=at_once)) is None:
        return None
    indexes, key = block.cache.indexes, _make_key(block, spec)
    index: SortedIndex | Literal[False] | None
    index = indexes.get(key, partial(_build, block, spec)) if at_once else indexes.find(key)
    if not index:
        return None
    is_limited = len(values) > 1 and not at_once and _is_coded(block, source)
    found = index.find(spec.look_up(values), block.row_count // _SORTED_SHARE if is_limited else math.inf)
    if found is None or block.selection is None:
        return found
    spend_work(_POSITION_NS * len(found))
    return block.live_positions(found).astype(np.intp)


def has_postings(block: LiveBlock, source: str) -> bool:
    """Return True if the posting lists of a column are built."""
    spec = _choose_spec(block, source, at_once=False)
    return spec is not None and bool(block.cache.indexes.find(_make_key(block, spec)))


def request_postings(block: LiveBlock, source: str, *, matches: int) -> None:
    """Record that a scan has compared all rows of a column to find some values, and how many rows had them.

    If posting lists would have helped, they are scheduled when that happens for the second time.
    """
    if (spec := _choose_spec(block, source, at_once=False)) is None:
        return
    is_selective = matches * _SELECTIVE <= block.row_count
    if not is_selective and (spec.parts[0].type.is_integer or not _is_coded(block, source)):
        return  # Strings with a dictionary get their lists in any case, because those are cheap to build.
    indexes, key = block.cache.indexes, _make_key(block, spec)
    if indexes.find(key) is not None:
        return
    comparisons: list[int] = indexes.get((*key, "comparisons"), lambda: ([0], _ENTRY_OVERHEAD_BYTES))
    comparisons[0] += 1
    # The index of the whole segment would have to wait for this one, and would then replace it.
    is_deferred = is_requested(block.live.segment, spec, block.cache) or _is_left_to_filter(block, source)
    if comparisons[0] > (_COMPARISONS_PER_BUILD if is_deferred else 1):
        indexes.schedule_build(key, partial(_build, block, spec))


def _choose_spec(block: LiveBlock, source: str, *, at_once: bool) -> IndexSpec | None:
    """Return what the index of a column sorts by, or None if the column gets none."""
    layout = block.layout
    if source not in layout.indexed or (block.row_count < POSTINGS_ROWS_MIN and not at_once):
        return None
    kind = layout.type_of(source)
    return make_spec(layout, source) if kind.kind is TypeKind.TEXT or kind.is_integer else None


def _make_key(block: LiveBlock, spec: IndexSpec) -> tuple[object, ...]:
    return block.live.segment.key, spec.signature, block.index


def _build(block: LiveBlock, spec: IndexSpec) -> tuple[SortedIndex | Literal[False], int]:
    """Return the index of a block and its size. It is False if values rarely repeat, or are too long to be kept."""
    try:
        index, size = build_in_memory([block.stored], spec, block.layout)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    if index.is_exact and index.sections[0].starts is not None:
        return index, size
    return False, _ENTRY_OVERHEAD_BYTES


def _is_left_to_filter(block: LiveBlock, source: str) -> bool:
    """Return True if a filter leads lookups to the block, and the column has no small dictionary."""
    chunk = block.stored.chunk_metadata(source)
    if chunk is not None and 0 < chunk.count <= limits.ROW_SELECTION_DICTIONARY_VALUES_MAX:
        return False
    return block.has_value_filter(source)


def _is_coded(block: LiveBlock, source: str) -> bool:
    """Return True if the rows of a column are compared as numbers: its own, or the codes of its strings."""
    chunk = block.chunk_metadata(source)
    return block.layout.type_of(source).is_integer or (chunk is not None and chunk.encoding is Encoding.DICTIONARY)

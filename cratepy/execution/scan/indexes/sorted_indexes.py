"""Narrows the blocks of a scan by the sorted indexes of their segments, and asks for adaptive indexes that are missing.

This serves the scans that :mod:`cratepy.execution.scan.lookups.few_rows` has declined, because they find thousands of
rows or only some segments have the index. An index may report more rows than pass, so no condition is decided here.

A *stored* index comes from CREATE INDEX. An *adaptive* one is built in memory for a column that scans keep filtering
by. For ``WHERE customer = 7`` without an index, a sample first has to show that few rows match. Each scan then reports
the rows that it had to read, until building the index pays. ``lookups.probes`` explains searches and probes.

A shard's rows are in *segments*, which consist of *blocks*. ``given.parts`` are the rows of each block that earlier
indexes have left. The result is a narrower ``Selection``, or ``Declined`` with a reason, or None if no index applies.
The other borrowed terms are:

* A *probe* is the keys to look up in one index, and its *domains* are the values that each column may have. A *search*
  has one probe, or one for each branch of an OR.
* A condition is *decided* if all remaining rows are known to pass it.
* ``plan.has_entities`` is True for a table whose primary key has no time, such as one of orders. Other tables hold
  events or samples, which a *directory* of series or a stored *filter* of a block's values mostly serves.
* ``is_forced`` is a setting with which tests use indexes whatever the sizes are, and ``is_closed`` one that turns a
  kind of index off.
* ``request.remember`` calls a function only once for all shards of an execution.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import reduce
from itertools import groupby
from typing import Final

import numpy as np

from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.execution.scan.indexes.range_tests import has_small_dictionary, lists_strings
from cratepy.execution.scan.lookups.plans import EXECUTIONS_PER_SAMPLE, LookupPlan, find_lookup_plan
from cratepy.execution.scan.lookups.probes import Probe, Search, is_scan_faster, list_searches
from cratepy.execution.scan.lookups.row_tests import mark_members
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed, is_forced
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.segment_indexes import find_index, request_index
from cratepy.storage.segment.blocks import column_reader
from cratepy.storage.segment.stored_blocks import SegmentDamaged

#: An index is used only if at most one in this many rows matches.
_SELECTIVE: Final = 64
#: The rows that are sampled from a block. At most two of them may then match.
_SAMPLE_ROWS: Final = 2 * _SELECTIVE
#: The rough time in nanoseconds for reading a value of a sample.
_SAMPLED_VALUE_NS: Final = 2_000
#: Where a stored filter leads lookups to their blocks, as for trace ids, most blocks are compared once or never. This
#: many such lookups count as one scan.
_FILTERED_LOOKUPS_PER_SCAN: Final = 12

_UNSELECTIVE: Final = Declined("too many rows match, or the index is still being built")
_NO_INDEX: Final = Declined("no index is built for the columns, or too many rows match")

_Searches = tuple[LookupPlan, Sequence[Search]]


def search_stored(request: ScanRequest, given: Blocks) -> Blocks | Declined | None:
    """Narrow the blocks of a shard by the indexes of CREATE INDEX."""
    block = given.parts[0].block
    if not block.layout.definition.sorted_indexes:
        return None
    plan, searches = request.remember(_list_stored_searches, given)
    if not searches:
        return None
    kept = _narrow(request, given, plan, searches)
    return _UNSELECTIVE if kept is None or row_count(kept) == row_count(given.parts) else Selection(kept)


def search_adaptive(request: ScanRequest, given: Blocks) -> Blocks | Declined | None:
    """Narrow the blocks of a shard by the indexes that this node has built in memory."""
    plan = find_lookup_plan(request.program, given.parts[0].block.layout)
    # No index matches the filter, or another kind of index has served this table of events already.
    if not plan.choices.matches or (given.decided and not plan.has_entities):
        return None
    # Among events and samples, the rows that a directory or a filter has chosen need no other index.
    blocks = [rows.block for rows in given.parts if _is_indexable(rows) and (plan.has_entities or _is_untouched(rows))]
    if not blocks:
        return None
    plan, searches = request.remember(_list_adaptive_searches, blocks)
    if not searches or (kept := _narrow(request, given, plan, searches)) is None:
        return _NO_INDEX
    # This lets `few_rows` try the index in the next execution, unless its use was only forced.
    plan.has_adaptive = not is_forced(request.context)
    return Selection(kept) if row_count(kept) < row_count(given.parts) else _NO_INDEX


def _is_indexable(rows: BlockRows) -> bool:
    """Return False for rows that no sorted index covers: a slice of time that is no block, or series in memory."""
    return rows.block.time_slice is None and type(rows.block.live.segment) is not HeadSegment


def _is_untouched(rows: BlockRows) -> bool:
    """Return True if no other index has narrowed the block or decided a condition."""
    return rows.positions is None and not rows.decided


def _list_stored_searches(request: ScanRequest, given: Blocks) -> _Searches:
    plan = find_lookup_plan(request.program, given.parts[0].block.layout)
    rows = max([part.block.live.segment.rows for part in given.parts])
    return plan, list(list_searches(plan, plan.choices, (AccessPath.STORED_INDEXES,), request.context, rows))


def _list_adaptive_searches(request: ScanRequest, blocks: Sequence[LiveBlock]) -> _Searches:
    """Return the searches that need an adaptive index, without those that a sample shows to find many rows."""
    plan, context = find_lookup_plan(request.program, blocks[0].layout), request.context
    # Only an occasional execution takes a sample. The others reuse its result, `plan.selective`.
    is_sampled = plan.executions_until_sample <= 0
    plan.executions_until_sample -= 1
    if not (is_sampled or plan.selective or is_forced(context)):
        return plan, ()
    paths = [path for path in (AccessPath.STORED_INDEXES, AccessPath.ADAPTIVE_INDEXES) if not is_closed(path, context)]
    rows = max([block.live.segment.rows for block in blocks])
    searches = [search for search in list_searches(plan, plan.choices, paths, context, rows) if _list_adaptive(search)]
    if is_forced(context):
        return plan, searches
    if is_sampled:
        largest = max(blocks, key=lambda block: block.row_count)
        may_pay = searches and (plan.has_entities or not _compares_codes(request, largest))
        sampled = searches if may_pay else ()
        selective = (s for s in sampled if all(_seems_selective(probe, largest) for probe in _list_adaptive(s)))
        # One selective index is enough, and each further one would take memory.
        chosen = next(selective, None)
        plan.selective = frozenset(() if chosen is None else [probe.number for probe in chosen.probes])
        plan.executions_until_sample = EXECUTIONS_PER_SAMPLE
    return plan, [search for search in searches if all(probe.number in plan.selective for probe in search.probes)]


def _list_adaptive(search: Search) -> list[Probe]:
    return [probe for probe in search.probes if probe.path is AccessPath.ADAPTIVE_INDEXES]


def _compares_codes(request: ScanRequest, block: LiveBlock) -> bool:
    """Return True for a condition such as ``host = 'a'``, whose dictionary codes are as fast as an index."""
    exact = request.bounds.exact
    return any(lists_strings(known.range) and has_small_dictionary(block, source) for source, known in exact.items())


def _seems_selective(probe: Probe, block: LiveBlock) -> bool:
    """Return True if few rows of a sample of the block have one of the probe's keys."""
    stored = block.stored
    # Take evenly spaced rows. `| 1` makes the step odd, because an even one would see only one of two values that
    # alternate. It also keeps the step above 0.
    rows: Sequence[int] = range(0, stored.row_count, stored.row_count // _SAMPLE_ROWS | 1)
    matches_max = max(len(rows), _SAMPLE_ROWS) // _SELECTIVE
    for part, domain in zip(probe.spec.parts, probe.domains, strict=False):
        # This charges the budget of the event loop, in which a byte and a nanosecond count the same.
        spend_bytes(_SAMPLED_VALUE_NS * len(rows))
        try:
            values = list(map(column_reader(stored, part.source, block.layout), rows))
        except SegmentDamaged as error:
            raise block.fail_as_corrupt(error) from error
        # The column has arrays, of which any element may match.
        if part.has_elements:
            marks = [any(mark_members(array or (), domain)) for array in values]
        else:
            marks = mark_members(values, domain)
        rows = [row for row, is_member in zip(rows, marks, strict=True) if is_member]
    return len(rows) <= matches_max


def _narrow(
    request: ScanRequest, given: Blocks, plan: LookupPlan, searches: Sequence[Search]
) -> list[BlockRows] | None:
    """Narrow the blocks of each segment by the first search that finds few rows. Return None if none does."""
    # The plan was made for the first shard, and this one has other columns or indexes.
    if not plan.fits(given.parts[0].block.layout):
        return None
    kept: list[BlockRows] = []
    is_answered = False
    for _, group in groupby(given.parts, lambda rows: (rows.block.live.segment.key, _is_indexable(rows))):
        blocks = list(group)
        answers = (_search_segment(request, plan, search, blocks) for search in searches if _is_indexable(blocks[0]))
        found = next((answer for answer in answers if answer is not None), None)
        if found is None:
            kept += blocks
            continue
        is_answered = True
        # The found positions count through the whole segment, so they are cut where each of its blocks starts. With the
        # starts 0, 100, 200, the positions 5, 7, 130 give the cuts 0, 2, 3. `live_positions` then drops the deleted
        # rows, and renumbers the others without them.
        starts = blocks[0].block.live.segment.starts
        cuts = np.asarray(found.searchsorted(starts)).tolist()
        for rows in blocks:
            index = rows.block.index
            if cuts[index] < cuts[index + 1]:
                positions = rows.block.live_positions(found[cuts[index] : cuts[index + 1]] - starts[index])
                if rows.positions is not None:
                    positions = np.intersect1d(rows.positions, positions, assume_unique=True)
                if len(positions):
                    kept.append(rows if len(positions) == rows.row_count else rows.with_positions(positions))
    return kept if is_answered else None


def _search_segment(
    request: ScanRequest, plan: LookupPlan, search: Search, blocks: Sequence[BlockRows]
) -> np.ndarray | None:
    """Return the ascending positions in the blocks' segment, or None if they are many or an index is missing."""
    block, at_once = blocks[0].block, is_forced(request.context)
    stored_rows = sum([rows.block.stored.row_count for rows in blocks])
    segment, found = block.live.segment, []
    # Lexemes are the words of a tsvector. Testing a row for them costs so much that the index pays however many rows it
    # finds.
    is_unlimited = at_once or any(probe.spec.parts[0].has_lexemes for probe in search.probes)
    rows_max = math.inf if is_unlimited else max(stored_rows, _SAMPLE_ROWS) // _SELECTIVE
    for probe in search.probes:
        if is_scan_faster(probe.spec, len(probe.lookup.ranges), stored_rows):
            return None
        try:
            index = find_index(segment, probe.spec, block.layout, block.cache, at_once=at_once)
        except SegmentDamaged as error:
            raise block.fail_as_corrupt(error) from error
        if index is not None:
            if (positions := index.find(probe.lookup, rows_max)) is None:
                return None
            found.append(positions)
        elif probe.path is AccessPath.ADAPTIVE_INDEXES and (plan.has_entities or _is_untouched(blocks[0])):
            # The index is missing. Report the rows that are scanned for lack of it, which gets it built once they add
            # up.
            is_list = probe.domains[0].values is not None  # A filter does not help with ranges.
            is_filtered = is_list and not plan.has_entities and block.has_value_filter(probe.spec.parts[0].source)
            scanned_rows = stored_rows // _FILTERED_LOOKUPS_PER_SCAN if is_filtered else stored_rows
            request_index(segment, probe.spec, block.layout, block.cache, scanned_rows=scanned_rows)
    return reduce(np.union1d, found) if len(found) == len(search.probes) else None

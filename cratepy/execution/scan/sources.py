"""Reads a fragment's local inputs: shards and system tables.

Each leaf of a phase's relation becomes one :class:`FragmentInput`, in the engine's order. Everything here is
synchronous. All leaves of a fragment are read in one call on a worker thread, because switching threads costs more than
most small scans. Columns are named ``c<id>``, and a column that a shard does not have is NULL.

A table is read in one of these ways::

    WHERE email = 'ann@example.org'         a sorted index finds a few rows (:mod:`lookups.few_rows`)
    WHERE host = 'a'                        the indexes choose rows of blocks (:mod:`block_scan`)
    WHERE MATCH (msg, 'full')               the shards are searched first, and their matches are one of those indexes
    SELECT count(*) … WHERE MATCH (…)       the number of matches is enough
    … ORDER BY _score DESC LIMIT 10         without a filter, each shard returns its best rows (:mod:`index_scans`)
    SELECT _score …, or knn_match(…)        all conditions narrow one selection of rows (:mod:`searches`)
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import field, replace
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import batch_of
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.wide_results import is_wide_result
from cratepy.execution.local_view import LocalView
from cratepy.execution.scan.block_rows import BlockRows, column_widened_error, read_all, row_count, would_fill_memory
from cratepy.execution.scan.block_scan import BlockScan, choose_shards_to_search, narrow_blocks
from cratepy.execution.scan.index_scans import ScanReader, build_scan_reader, needs_only_index
from cratepy.execution.scan.indexes.interface import ScanRequest
from cratepy.execution.scan.indexes.text_index import defer_search
from cratepy.execution.scan.lookups.few_rows import look_up_rows
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.execution.scan.programs import ScanProgram, bind_fragment
from cratepy.execution.scan.pruning import column_ranges
from cratepy.execution.scan.reduction import choose_blocks, keep_leading_rows
from cratepy.execution.scan.searched_copies import choose_searched_copies
from cratepy.execution.scan.searches.reading import read_first_matches, read_search
from cratepy.execution.system.name_filters import NameFilter
from cratepy.functions.evaluate import limit_end
from cratepy.model.catalog.rollups import shard_key
from cratepy.model.plan.plans import Phase, StatementContext
from cratepy.model.plan.relations import (
    Limit,
    MaterializedScan,
    OutputColumn,
    Project,
    Scan,
    ScanColumn,
    Sort,
    SystemScan,
    output_columns,
)
from cratepy.model.plan.walk import referenced_column_ids
from cratepy.model.settings.access_paths import AccessPath, is_closed, pays
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.storage.text.buffered_words import plan_word_test
from cratepy.storage.text.row_search import FEW_HITS
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type

if TYPE_CHECKING:
    from cratepy.execution.system.tables import SystemTables
    from cratepy.shards.reading.searchable_copies import SearchableCopies
    from cratepy.storage.shard import Shard

#: The matches of a text index that are listed in one step for an aggregation, which takes up to a fifth of a second.
AGGREGATED_MATCHES_EAGER_MAX: Final = 524_288
#: The time in nanoseconds that a scan spends on a shard without any block to read.
_SHARD_NS: Final = 15_000
#: Up to this many rows are read immediately, without the cost of estimating their size.
_NEVER_WIDE_ROWS: Final = 64
#: The open shards that a query execution reads, by (table uuid, shard number).
Shards = Mapping[tuple[str, int], "Shard"]


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalSources:
    """The data that a fragment can read on this node."""

    node_id: str
    shards: Shards
    engine: Engine
    system_tables: SystemTables
    view: Callable[[], LocalView]
    materialized: Mapping[int, MaterializedRows] = field(default_factory=dict)


class ResolvedShards(NamedTuple):
    """The shards that some phases read on this node."""

    #: The open shards, by (table uuid, shard number).
    found: dict[tuple[str, int], Shard]
    #: The names, as ``uuid/number``, of those that this node cannot read.
    missing: list[str]


def resolve_shards(
    copies: SearchableCopies,
    phases: Sequence[Phase],
    node_id: str,
    snapshots: Mapping[str, int],
    context: StatementContext,
) -> ResolvedShards:
    """Look up the shards that the phases read on this node.

    A shard that is in ``snapshots`` is read as it was at that sequence number. Otherwise a transaction reads the
    view that its statement has pinned.
    """
    found: dict[tuple[str, int], Shard] = {}
    missing: list[str] = []
    for phase in phases:
        for source in phase.shards:
            if source.node_id != node_id:
                continue
            for number in source.shards:
                shard = copies.get(source.table_uuid, number)
                seq_no = snapshots.get(shard_key(source.table_uuid, number)) if snapshots else None
                if shard is not None and seq_no is not None:
                    shard = shard.as_of(seq_no)
                elif shard is not None and context.transaction_id:
                    view = copies.find_view(context.job_id, (source.table_uuid, number))
                    # The tables that a rollup's read adds to the plan are not pinned.
                    shard = view or (shard if snapshots else None)
                if shard is None:
                    missing.append(shard_key(source.table_uuid, number))
                else:
                    found[source.table_uuid, number] = shard
    return ResolvedShards(found, missing)


def read_leaf(leaf: Scan | SystemScan, phase: Phase, context: StatementContext, sources: LocalSources) -> FragmentInput:
    """Return the input for a scan of a table, system table or materialized result on this node.

    Large table scans are read lazily. Raise ShardFailed, or the error of a system table.
    """
    if isinstance(leaf, MaterializedScan):
        return sources.materialized[leaf.number].read(leaf)
    if isinstance(leaf, SystemScan):
        view = replace(sources.view(), is_only_node_queried=len(phase.nodes) == 1)
        names = NameFilter(leaf, phase.relation, context)
        batch = sources.system_tables.read_table(leaf.table, leaf.columns, context, view, names.selects)
        return FragmentInput(output_columns(leaf), [[batch]])
    program = bind_fragment(phase.relation).get_scan(leaf)
    shards = choose_searched_copies(leaf, local_shards(leaf, phase, sources), context)
    has_peers = _has_peers(phase, context)
    if program.may_use_text_index:
        searched = _read_by_index(program, shards, context, sources.engine, has_peers=has_peers)
        if searched is not None:
            return searched
    return _read_scan(program, shards, context, has_peers=has_peers)


def _read_scan(
    program: ScanProgram, shards: Sequence[Shard], context: StatementContext, *, has_peers: bool
) -> FragmentInput:
    """Return the input for a table scan that uses no text or vector index.

    If conditions were applied here, the input's ``remaining_scan`` is the scan with the rest of the filter and only the
    columns still needed.
    """
    spend_work(_SHARD_NS * len(shards))
    if (found := look_up_rows(program, shards, context)) is not None:
        return found
    scan = BlockScan(ScanRequest(program, context), shards, has_peers=has_peers)
    blocks = choose_blocks(scan)
    if program.costly_conditions & ~scan.decided:
        leave_event_loop()  # A condition such as `msg ~ 'a.*b'` is left, and may take long even for a few rows.
    return _read_kept(scan, blocks)


def _has_peers(phase: Phase, context: StatementContext) -> bool:
    """Return True if the nodes of the phase will compare the sort keys of their first rows."""
    return len(phase.nodes) > 1 and (count_late_values(phase, context) or 0) >= limits.TOP_K_PEER_VALUES_MIN


def _read_kept(scan: BlockScan, blocks: Sequence[BlockRows]) -> FragmentInput:
    """Return the input for the rows that a scan has kept, with only the columns that are still needed."""
    rest = scan.program.narrow(scan.decided)
    blocks = narrow_blocks(rest.plan, rest.schema, blocks)
    remaining = rest.plan if scan.decided else None
    limit = scan.request.find_limit(scan.decided)
    scan.context.tally.add_rows(scan.count_rows_read(blocks, limit))
    return _as_input(rest.columns, blocks, limit, scan.context, remaining, is_pipelined=scan.program.is_pipelined)


def _read_by_index(
    program: ScanProgram, shards: Sequence[Shard], context: StatementContext, engine: Engine, *, has_peers: bool
) -> FragmentInput | None:
    """Return the input of a scan whose rows a text or vector index finds, or None if no shard would use one."""
    scan = program.plan
    if not needs_only_index(scan):
        return read_search(program, shards, context, engine)
    ranges = column_ranges(scan, context)
    reader = build_scan_reader(scan, context, ranges)
    # With a filter, only the engine can decide how many rows are enough.
    limit = scan.limit if scan.filter is None else None
    request = reader.match_request
    if request is None:
        if all(map(reader.bypasses_index, shards)):
            return None  # The index knows `level = 'info'`, but in every shard too many rows have that value.
        # For the top rows by score, and from an exact index, the shards return whole rows.
        return _count_input(scan, _read_shards(scan, reader, shards, limit), context)

    # `SELECT msg … WHERE MATCH (…)` needs only to know which rows match.
    shards = choose_shards_to_search(shards, ranges)
    matches = [shard.matches(request) for shard in shards]
    match_count = sum(of_shard.count for of_shard in matches)
    if not request.sources:
        # `SELECT count(*) … WHERE MATCH (…)` needs no column, and so no position of a row.
        batches = _match_flag_batches(scan, match_count if limit is None else min(match_count, limit))
        return _count_input(scan, batches, context)
    if not shards:
        return FragmentInput(output_columns(scan), [[]])
    # A repeated search finds its hits in the cache, and one of logs also finds rows that no index has yet.
    is_new = match_count > FEW_HITS and not any(of_shard.is_repeated for of_shard in matches)
    if is_new and not program.is_aggregated and plan_word_test(request.queries, shards[0].definition) is None:
        if (first := read_first_matches(ScanRequest(program, context), shards, matches, engine)) is not None:
            return first
    searched = BlockScan(ScanRequest(program, context, text_matches=matches), shards, has_peers=has_peers)
    return _read_matches(searched, match_count)


def _count_input(scan: Scan, batches: list[pa.RecordBatch], context: StatementContext) -> FragmentInput:
    """Return the rows that an index has found as an input, and count them as read."""
    context.tally.add_rows(sum([batch.num_rows for batch in batches]))
    return FragmentInput(output_columns(scan), [batches])


def count_late_values(phase: Phase, context: StatementContext) -> int | None:
    """Return the number of values, other than keys, in one node's top k rows of a scan that runs on several nodes.

    For ``SELECT * … ORDER BY ts LIMIT 100`` over 21 columns, that is 2,000. With many such values, the nodes compare
    their sort keys before they read them. Return None for any other phase.
    """
    match find_shared_limit(phase):
        case Limit(Sort(Scan() as scan)) as limit if (
            0 < (count := limit_end(limit, context) or 0) <= limits.TOP_ROWS_MAX
        ):
            late_columns = len(scan.columns) - len(referenced_column_ids(limit))
            return count * late_columns
    return None


def find_shared_limit(phase: Phase) -> Limit | None:
    """Return the limit of a phase in which several nodes look for the first rows of a sorted scan."""
    relation = phase.relation
    while isinstance(relation, Project):
        relation = relation.child
    match relation:
        case Limit(Sort(Scan())) if len(phase.nodes) > 1:
            return relation
    return None


def _read_matches(scan: BlockScan, match_count: int) -> FragmentInput:
    """Return the input for a scan whose full-text search has found ``match_count`` rows."""
    leading = None if scan.has_peers else keep_leading_rows(scan)
    if leading is not None:
        # `WHERE MATCH (…) ORDER BY ts DESC LIMIT 10` has listed the matches of only the newest blocks.
        scan.notes.publish()
        return _read_kept(scan, leading)
    is_limited = scan.request.find_limit(0) is not None
    # An aggregation gets to every block, and the other indexes may then leave few of the matches.
    eager_max = AGGREGATED_MATCHES_EAGER_MAX if scan.program.is_aggregated else limits.EAGER_SCAN_ROWS_MAX
    are_many = not is_limited and pays(scan.context, min(match_count, row_count(scan.list_blocks())) > eager_max)
    if are_many or is_closed(AccessPath.TEXT_INDEX, scan.context):
        # The matches of a block are listed on the worker threads, and only if the statement gets to that block.
        scan.context.tally.add_rows(scan.count_rows_read((), None))
        unsearched = defer_search(scan.request, scan.list_blocks())
        scan.notes.publish()
        return FragmentInput(scan.program.whole.columns, [], unsearched, is_streamed=True)
    return _read_kept(scan, scan.ask_indexes())


def _as_input(
    columns: tuple[OutputColumn, ...],
    selected: Iterable[BlockRows],
    limit: int | None,
    context: StatementContext,
    remaining_scan: Scan | None = None,
    *,
    is_pipelined: bool = False,
) -> FragmentInput:
    """Return the selected rows, up to ``limit``, as an input. Few rows are read immediately, and many lazily.

    If the scan ``is_pipelined``, so are the few rows of a wide result. Rows that would fill the memory always are.
    """
    blocks = list(selected if limit is None else _limit_blocks(selected, limit))
    rows = row_count(blocks)
    if columns:
        is_large = rows > limits.EAGER_SCAN_ROWS_MAX or (is_pipelined and _is_wide(blocks, rows))
        if pays(context, is_large or would_fill_memory(blocks)):
            return FragmentInput(columns, [], blocks, remaining_scan=remaining_scan)
    return FragmentInput(columns, [read_all(blocks)], remaining_scan=remaining_scan)


def _is_wide(blocks: Sequence[BlockRows], rows: int) -> bool:
    """Return True if the rows would be a wide result, judging by the block that has the most of them."""
    if rows <= _NEVER_WIDE_ROWS:
        return False
    largest = max(blocks, key=lambda block: block.row_count)
    return is_wide_result(rows=rows, row_bytes=sum(largest.value_bytes()))


def _limit_blocks(blocks: Iterable[BlockRows], count: int) -> Iterator[BlockRows]:
    """Yield the blocks, truncated to the first ``count`` rows in total."""
    rows_left = count
    for rows in blocks:
        if rows_left <= 0:
            return
        yield rows if rows.row_count <= rows_left else rows.take(np.arange(rows_left))
        rows_left -= rows.row_count


def _match_flag_batches(scan: Scan, count: int) -> list[pa.RecordBatch]:
    """Return batches with ``count`` rows for a scan whose only columns are match flags, which are all true."""
    rows = min(count, limits.SEGMENT_BLOCK_ROWS)
    batch = to_scan_schema(batch_of(pa.schema([]), [], rows), scan.columns, [None] * len(scan.columns))
    return [batch.slice(0, min(rows, count - start)) for start in range(0, count, limits.SEGMENT_BLOCK_ROWS)]


def _read_shards(scan: Scan, reader: ScanReader, shards: Sequence[Shard], limit: int | None) -> list[pa.RecordBatch]:
    """Read the shards with ``reader`` and return up to ``limit`` rows, with the scan's column names and types."""
    batches: list[pa.RecordBatch] = []
    rows = 0
    for shard in shards:
        for batch in reader.read(shard):
            if limit is not None:
                batch = batch.slice(0, limit - rows)
            batches.append(to_scan_schema(batch, scan.columns, reader.sources))
            rows += batch.num_rows
            if limit is not None and rows >= limit:
                return batches
    return batches


def local_shards(scan: Scan, phase: Phase, sources: LocalSources) -> list[Shard]:
    """Return the shards of the scanned table that the phase reads on this node."""
    return [
        sources.shards[source.table_uuid, number]
        for source in phase.shards
        if source.node_id == sources.node_id
        and source.scanned_uuid == scan.table_uuid
        and source.is_whole_table == scan.reads_whole_table
        for number in source.shards
    ]


def to_scan_schema(
    batch: pa.RecordBatch, columns: Sequence[ScanColumn], sources: Sequence[str | None]
) -> pa.RecordBatch:
    """Convert a shard's batch to the statement's column names and types. A column that the shard lacks becomes NULL.

    ``sources`` are the columns' names in the batch, or None for a column that is true in every row.
    """
    rows = batch.num_rows
    arrays: list[pa.Array] = []
    fields: list[pa.Field] = []
    for column, source in zip(columns, sources, strict=True):
        wanted = arrow_type(column.type)
        position = -1 if source is None else batch.schema.get_field_index(source)
        if source is None:
            array = pa.repeat(pa.scalar(True), rows)
        elif position < 0:
            array = pa.nulls(rows, wanted)
        else:
            array = batch.column(position)
            if array.type != wanted:
                try:
                    array = array.cast(wanted)
                except pa.ArrowInvalid as error:
                    raise column_widened_error(column) from error
        arrays.append(array)
        fields.append(pa.field(f"c{column.id}", wanted))
    return batch_of(pa.schema(fields), arrays, rows)

"""Finds the leading rows of ORDER BY with LIMIT in the engine, before their other columns are read.

The sort and the filter first run over only the columns they need, plus row numbers. The other columns are then read for
the rows that remain. In a distributed top-k the nodes exchange the sort keys of their candidates, so that only the rows
of the global result are read and sent. (Abadi and others, "Materialization Strategies in a Column-Oriented DBMS",
2007.)

For ``SELECT * FROM logs ORDER BY ts DESC LIMIT 10``, the sort reads only ``ts``, and the other columns are read for ten
rows. Start at ``reduce_to_top_k``.

If the handler node fetched the top rows in a second phase instead, segments would have to stay open between two
requests, and survive a failover.
"""

from __future__ import annotations

import bisect
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_rows import POSITION_BITS, ROW_NUMBER, BlockRows, UnsearchedRows, row_count
from cratepy.execution.scan.cutoffs import Cutoff, DeepCutoff, can_rank_blocks, has_bounds
from cratepy.execution.scan.pre_execution import PreExecution, TopKPeers
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.expressions import Column, Literal, SortKey
from cratepy.model.plan.relations import (
    ExchangeInput,
    Filter,
    Limit,
    OutputColumn,
    Project,
    Relation,
    ScanColumn,
    Sort,
    children,
    with_children,
)
from cratepy.model.plan.walk import expressions_of, identity_items, operators, reference, referenced_column_ids
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import BIGINT

_FIRST_ROUND_BLOCKS: Final = 4
#: The bits of a row number that count one node's blocks. The node's index is stored above them.
_BLOCK_BITS: Final = 32

_TOO_DEEP: Final = Declined("the limit is too large to choose the rows before they are read")

_Candidate = BlockRows | UnsearchedRows


async def reduce_to_top_k(limit: Limit, steps: PreExecution) -> Relation | Declined | None:
    """Reduce the scan below a limit, a sort and optionally a filter to the rows that may be within the limit."""
    match limit.child:
        case Sort(ExchangeInput() as leaf, keys) | Sort(Filter(ExchangeInput() as leaf), keys):
            candidates: Sequence[_Candidate] = steps.blocks(leaf.phase) or steps.unsearched_blocks(leaf.phase)
        case _:
            return None
    if not candidates or not (count := limit_end(limit, steps.context) or 0) > 0:
        return None
    if count > limits.TOP_ROWS_MAX:
        return await _reduce_to_deep_page(limit, count, steps)
    if not all(steps.is_repeatable(expression) for node in operators(limit) for expression in expressions_of(node)):
        return Declined("the filter or the order calls a function that must not run twice")
    step, peers = Limit(limit.child, Literal(count, BIGINT)), steps.peers
    blocks = await _search_best_blocks(step, keys[0], count, candidates, steps)
    if blocks and (peers is not None or len(leaf.columns) > len(referenced_column_ids(step))):
        blocks = blocks if (first := await _select_output_rows(step, blocks, steps)) is None else first
    if peers is not None and 0 < row_count(blocks) <= count:
        blocks = await _select_global_top_k(keys, count, blocks, steps, peers)
    if row_count(blocks) == steps.inputs[leaf.phase].row_count and steps.blocks(leaf.phase):
        return Declined("the sort needs all rows and columns")
    steps.replace_blocks(leaf.phase, blocks)
    return limit


async def _reduce_to_deep_page(limit: Limit, count: int, steps: PreExecution) -> Relation | Declined:
    """Drop the rows whose first sort key is behind those of ``count`` others, on this node or on all together.

    The engine would keep all those rows in a heap, at more than a microsecond for each row that enters it.
    """
    match limit.child:
        case Sort(ExchangeInput() as leaf, (SortKey(Column() as column) as key, *_)) if can_rank_blocks(key):
            blocks = steps.blocks(leaf.phase)
        case _:
            return _TOO_DEEP
    if not blocks or count > limits.EARLY_ROWS_MAX or not has_bounds(source := blocks[0].source_of(column.id)):
        return _TOO_DEEP
    cutoff = DeepCutoff(source, key, count)

    def is_needed(block: BlockRows) -> bool:
        return not cutoff.excludes_all(cutoff.rank_block(block))

    def count_rows(block: BlockRows) -> None:
        if is_needed(block):
            cutoff.count(block)

    best_first = await steps.workers.compute(lambda: sorted(blocks, key=cutoff.rank_block))
    await steps.workers.compute_each(count_rows, best_first)
    local_samples = pa.record_batch([pa.array(await steps.workers.compute(cutoff.sample_ranks))], ["rank"])
    others = [] if steps.peers is None else await steps.peers.exchange_keys(local_samples)
    cutoff.tighten(pa.concat_batches([local_samples, *others]).column(0).to_numpy())
    needed = await steps.workers.compute(lambda: list(filter(is_needed, blocks)))
    steps.replace_blocks(leaf.phase, await steps.workers.compute_each(cutoff.select, needed))
    return limit


async def _search_best_blocks(
    step: Limit, key: SortKey, count: int, blocks: Sequence[_Candidate], steps: PreExecution
) -> list[BlockRows]:
    """Return the blocks that may contain top-k rows.

    Blocks go through the engine in growing rounds, best first, until the cutoff excludes the others.
    """
    source = _all_rows(blocks[0]).source_of(key.expression.id) if isinstance(key.expression, Column) else None
    if source is None or not has_bounds(source) or not can_rank_blocks(key):
        return await steps.search_blocks(blocks)
    cutoff = Cutoff(source, key, count)

    def rank(block: _Candidate) -> float:
        return cutoff.rank_block(_all_rows(block))

    rest = await steps.workers.compute(lambda: sorted(blocks, key=rank))
    found, size = list[BlockRows](), _FIRST_ROUND_BLOCKS
    # A round costs as much as reading a few dozen blocks, and less than a full-text search of one block.
    while len(rest) > size and pays(steps.context, size < len(blocks) // 4 or isinstance(rest[0], UnsearchedRows)):
        searched = await steps.search_blocks(rest[:size])
        if (best := searched and await _select_output_rows(step, searched, steps)) is None:
            break
        await steps.workers.compute_each(cutoff.add, best)
        # The blocks are sorted by rank, so a binary search finds the first one that the cutoff excludes.
        rest = rest[size : bisect.bisect(rest, False, size, key=lambda candidate: cutoff.excludes_all(rank(candidate)))]
        found, size = found + best, size * 4
    return found + await steps.search_blocks(rest)


def _all_rows(block: _Candidate) -> BlockRows:
    return block.all_rows if isinstance(block, UnsearchedRows) else block


async def _select_global_top_k(
    keys: tuple[SortKey, ...], count: int, blocks: list[BlockRows], steps: PreExecution, peers: TopKPeers
) -> list[BlockRows]:
    """Exchange sort keys with the peer nodes, and return this node's rows that are in the global top ``count``.

    Row numbers break ties, identically on every node.
    """
    first = peers.node_index << _BLOCK_BITS
    columns, narrow = _add_row_numbers(blocks, referenced_column_ids(Sort(ExchangeInput(0, ()), keys)), steps, first)
    local_keys = await steps.workers.compute(lambda: pa.concat_batches([block.read() for block in narrow]))
    # The row number column may have another id on other nodes.
    others = [batch.rename_columns(local_keys.schema.names) for batch in await peers.exchange_keys(local_keys)]
    ordered = Sort(steps.add_batches(columns, [local_keys, *others]), (*keys, SortKey(reference(columns[-1]))))
    batches = await steps.execute(Project(Limit(ordered, Literal(count, BIGINT)), identity_items(columns[-1:])))
    return blocks if batches is None else await steps.workers.compute(_take_by_row_numbers, blocks, batches, first)


async def _select_output_rows(
    step: Relation, blocks: Sequence[BlockRows], steps: PreExecution
) -> list[BlockRows] | None:
    """Run the operators over only the columns they need, and return the rows of the blocks that they output.

    Return None if the output is too large to keep.
    """
    columns, narrow = _add_row_numbers(blocks, referenced_column_ids(step), steps)
    batches = await steps.execute(
        Project(_replace_leaf(step, steps.add_input(FragmentInput(columns, [], narrow))), identity_items(columns[-1:]))
    )
    return None if batches is None else await steps.workers.compute(_take_by_row_numbers, blocks, batches)


def _add_row_numbers(
    blocks: Sequence[BlockRows], named: frozenset[int], steps: PreExecution, first: int = 0
) -> tuple[tuple[OutputColumn, ...], list[BlockRows]]:
    """Restrict the blocks to the ``named`` columns and append a row number column.

    Return the columns and the blocks, numbered from ``first``.
    """
    scanned = (*(c for c in blocks[0].columns if c.id in named), ScanColumn(steps.new_id(), "", BIGINT, ROW_NUMBER))
    columns = tuple(OutputColumn(c.id, c.name, c.type) for c in scanned)
    schema = arrow_schema(columns)
    return columns, [
        BlockRows(block.block, scanned, schema, n, block.positions) for n, block in enumerate(blocks, first)
    ]


def _take_by_row_numbers(
    blocks: Sequence[BlockRows], batches: Sequence[pa.RecordBatch], first: int = 0
) -> list[BlockRows]:
    """Return the rows of the blocks whose row numbers appear in ``batches``. Numbers of other blocks are ignored."""
    numbers = np.concatenate([np.empty(0, np.int64), *(batch.column(0).to_numpy() for batch in batches)])
    numbers -= first << POSITION_BITS
    numbers = np.sort(numbers[(numbers >= 0) & (numbers < len(blocks) << POSITION_BITS)])
    runs = np.split(numbers, np.flatnonzero(np.diff(numbers >> POSITION_BITS)) + 1)
    return [blocks[run[0] >> POSITION_BITS].take(run & (2**POSITION_BITS - 1)) for run in runs if len(run)]


def _replace_leaf(step: Relation, leaf: ExchangeInput) -> Relation:
    """Return a chain of single-input operators with its leaf replaced by ``leaf``."""
    return leaf if isinstance(step, ExchangeInput) else with_children(step, [_replace_leaf(children(step)[0], leaf)])

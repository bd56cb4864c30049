"""Late materialization for ORDER BY with LIMIT, and for filters on wide rows.

The operator first runs over only the columns it needs, plus row numbers. The other columns are then read for the rows
that remain. In a distributed top-k the nodes exchange the sort keys of their candidates, so that only the rows of the
global result are read and sent. (Abadi and others, "Materialization Strategies in a Column-Oriented DBMS", 2007.)
"""

from __future__ import annotations

import bisect
from collections.abc import Sequence
from typing import Final, Protocol

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_rows import POSITION_BITS, ROW_NUMBER, BlockRows, UnsearchedRows, row_count
from cratepy.execution.scan.pre_execution import PreExecution, take_sample
from cratepy.execution.scan.top_k_pruning import best_rank, can_rank_blocks, rank
from cratepy.functions.can_raise import may_fail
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
from cratepy.model.settings.access_paths import AccessPath, is_open
from cratepy.types.arrow import arrow_schema, from_arrow
from cratepy.types.data_types import BIGINT

#: Running a filter separately is worthwhile if it avoids reading at least this many columns.
_WIDE_COLUMNS: Final = 8
#: The bits of a row number that count one node's blocks. The node's index is stored above them.
_BLOCK_BITS: Final = 32

_Candidate = BlockRows | UnsearchedRows


class TopKPeers(Protocol):
    """The peer nodes that compute the same distributed top-k."""

    #: The index of this node among all participating nodes.
    node_index: int

    async def exchange_keys(self, keys: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Send the sort keys of this node's candidates to the peers, and return theirs. Call this only once."""


async def reduce_by_filter(step: Filter, leaf: ExchangeInput, steps: PreExecution) -> None:
    """Reduce the leaf's input to the rows that pass the filter above it, if the rows are wide and the filter is
    selective.
    """
    is_wide = steps.is_forced or len(leaf.columns) - len(referenced_column_ids(step)) >= _WIDE_COLUMNS
    blocks = steps.blocks(leaf.phase)
    if is_wide and blocks and _can_materialize_late(step, steps) and not may_fail(step.predicate):
        if steps.is_selective(await _select_output_rows(step, take_sample(blocks), steps), take_sample(blocks)):
            steps.replace_blocks(leaf.phase, await _select_output_rows(step, blocks, steps))


async def reduce_to_top_k(limit: Limit, leaf: ExchangeInput, steps: PreExecution, peers: TopKPeers | None) -> None:
    """Reduce the leaf's input to the rows that may be within the limit.

    A sort, and optionally a filter, lie between the two. With ``peers``, sort keys are exchanged with the other nodes,
    to keep only the rows within the limit overall. Do nothing if the limit is too large or late materialization cannot
    be used.
    """
    assert isinstance(limit.child, Sort)
    count = limit_end(limit, steps.context) or 0
    candidates: Sequence[_Candidate] = steps.blocks(leaf.phase) or steps.unsearched_blocks(leaf.phase)
    if not 0 < count <= limits.TOP_ROWS_MAX or not candidates or not _can_materialize_late(limit, steps):
        return
    step = Limit(limit.child, Literal(count, BIGINT))
    blocks: Sequence[BlockRows] = await _candidate_blocks(step, limit.child.keys[0], count, candidates, steps)
    if blocks and (peers is not None or len(leaf.columns) > len(referenced_column_ids(step))):
        blocks = await _select_output_rows(step, blocks, steps)
    if peers is not None and 0 < row_count(blocks) <= count:
        blocks = await _select_global_top_k(limit.child.keys, count, blocks, steps, peers)
    steps.replace_blocks(leaf.phase, blocks)


async def _candidate_blocks(
    step: Limit, key: SortKey, count: int, blocks: Sequence[_Candidate], steps: PreExecution
) -> list[BlockRows]:
    """Return the blocks that may contain top-k rows.

    Blocks are processed in the order of their best value, until the next one cannot beat the k-th row found so far.
    """
    column = key.expression
    if not can_rank_blocks(key):
        return await steps.search_blocks(blocks)
    assert isinstance(column, Column)

    def best(block: _Candidate) -> float:
        return best_rank(block.all_rows if isinstance(block, UnsearchedRows) else block, key)

    rest = await steps.workers.compute(lambda: sorted(blocks, key=best))
    top_rows, round_size = list[BlockRows](), 4
    # A round costs as much as reading a few dozen blocks, and less than a full-text search of one block.
    runs_all_rounds = steps.is_forced or isinstance(blocks[0], UnsearchedRows)
    while len(rest) > round_size and (round_size < len(blocks) // 4 or runs_all_rounds):
        top_rows, rest = top_rows + await steps.search_blocks(rest[:round_size]), rest[round_size:]
        top_rows = top_rows and list(await _select_output_rows(step, top_rows, steps))
        if row_count(top_rows) == count:
            values = await steps.workers.compute_each(
                lambda block: from_arrow(block.column(block.source_of(column.id)), column.type), top_rows
            )
            last = max(rank(value, key) for of_block in values for value in of_block)
            rest = rest[: bisect.bisect_right(rest, last, key=best)]
        round_size *= 4
    return top_rows + await steps.search_blocks(rest)


async def _select_global_top_k(
    keys: tuple[SortKey, ...], count: int, blocks: Sequence[BlockRows], steps: PreExecution, peers: TopKPeers
) -> Sequence[BlockRows]:
    """Exchange sort keys with the peer nodes, and return this node's rows that are in the global top ``count``.

    Row numbers break ties, identically on every node.
    """
    first = peers.node_index << _BLOCK_BITS
    columns, narrow = _add_row_numbers(blocks, referenced_column_ids(Sort(ExchangeInput(0, ()), keys)), steps, first)
    own = await steps.workers.compute(lambda: pa.concat_batches([block.read() for block in narrow]))
    # The row number column may have another id on other nodes.
    others = [batch.rename_columns(own.schema.names) for batch in await peers.exchange_keys(own)]
    ordered = Sort(steps.add_input(FragmentInput(columns, [[own, *others]])), (*keys, SortKey(reference(columns[-1]))))
    batches = await steps.execute(Project(Limit(ordered, Literal(count, BIGINT)), identity_items(columns[-1:])))
    return blocks if batches is None else await steps.workers.compute(_take_by_row_numbers, blocks, batches, first)


def _can_materialize_late(step: Relation, steps: PreExecution) -> bool:
    """Return True if late materialization is enabled and the operators' expressions are safe to evaluate twice."""
    expressions = (one for node in operators(step) for one in expressions_of(node))
    return is_open(AccessPath.LATE_READING, steps.context.settings) and all(map(steps.is_repeatable, expressions))


async def _select_output_rows(step: Relation, blocks: Sequence[BlockRows], steps: PreExecution) -> Sequence[BlockRows]:
    """Run the operators over only the columns they need, and return the rows of the blocks that they output.

    Return the blocks unchanged if the output is too large to keep.
    """
    columns, narrow = _add_row_numbers(blocks, referenced_column_ids(step), steps)
    batches = await steps.execute(
        Project(_replace_leaf(step, steps.add_input(FragmentInput(columns, [], narrow))), identity_items(columns[-1:]))
    )
    return blocks if batches is None else await steps.workers.compute(_take_by_row_numbers, blocks, batches)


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

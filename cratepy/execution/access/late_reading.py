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
from cratepy.execution.access.block_ranks import best_rank, has_bounds, rank
from cratepy.execution.access.block_rows import PLACE_BITS, ROW_NUMBER, BlockRows, UnsearchedRows, row_count
from cratepy.execution.access.early_steps import EarlySteps, tried
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.trees import column_of, expressions_of, limit_end, named_columns, nodes, passing
from cratepy.functions.failing import may_fail
from cratepy.model.access_paths import AccessPath, is_open
from cratepy.model.arrow import arrow_schema, from_arrow
from cratepy.model.expressions import Column, Literal, SortKey
from cratepy.model.relations import (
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
from cratepy.model.types import BIGINT

#: Running a filter separately is worthwhile if it avoids reading at least this many columns.
_WIDE_COLUMNS: Final = 8
#: The bits of a row number that count one node's blocks. The node's index is stored above them.
_BLOCK_BITS: Final = 32

_Candidate = BlockRows | UnsearchedRows


class Rivals(Protocol):
    """The peer nodes that compute the same distributed top-k."""

    #: The index of this node among all participating nodes.
    place: int

    async def compare(self, keys: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Send the sort keys of this node's candidates to the peers, and return theirs. Call this only once."""


async def keep_filtered(step: Filter, leaf: ExchangeInput, steps: EarlySteps) -> None:
    """Reduce the leaf's input to the rows that pass the filter above it, if the rows are wide and the filter is
    selective.
    """
    is_wide = steps.is_forced or len(leaf.columns) - len(named_columns(step)) >= _WIDE_COLUMNS
    parts = steps.parts(leaf.phase)
    if is_wide and parts and _may_run_twice(step, steps) and not may_fail(step.predicate):
        if steps.pays(await _chosen(step, tried(parts), steps), tried(parts)):
            steps.keep(leaf.phase, await _chosen(step, parts, steps))


async def keep_top(limit: Limit, leaf: ExchangeInput, steps: EarlySteps, rivals: Rivals | None) -> None:
    """Reduce the leaf's input to the rows that may be within the limit.

    A sort, and optionally a filter, lie between the two.
    """
    assert isinstance(limit.child, Sort)
    count = limit_end(limit, steps.context) or 0
    candidates: Sequence[_Candidate] = steps.parts(leaf.phase) or steps.unsearched(leaf.phase)
    if not 0 < count <= limits.TOP_ROWS_MAX or not candidates or not _may_run_twice(limit, steps):
        return
    step = Limit(limit.child, Literal(count, BIGINT))
    parts: Sequence[BlockRows] = await _contenders(step, limit.child.keys[0], count, candidates, steps)
    if parts and (rivals is not None or len(leaf.columns) > len(named_columns(step))):
        parts = await _chosen(step, parts, steps)
    if rivals is not None and 0 < row_count(parts) <= count:
        parts = await _winners_of_all(limit.child.keys, count, parts, steps, rivals)
    steps.keep(leaf.phase, parts)


async def _contenders(
    step: Limit, key: SortKey, count: int, parts: Sequence[_Candidate], steps: EarlySteps
) -> list[BlockRows]:
    """Return the blocks that may contain top-k rows.

    Blocks are processed in the order of their best value, until the next one cannot beat the k-th row found so far.
    """
    column = key.expression
    if not has_bounds(key):
        return await steps.searched(parts)
    assert isinstance(column, Column)

    def best(part: _Candidate) -> float:
        return best_rank(part.whole if isinstance(part, UnsearchedRows) else part, key)

    rest = await steps.workers.compute(lambda: sorted(parts, key=best))
    winners, at_once = list[BlockRows](), 4
    # A round costs as much as reading a few dozen blocks, and less than a full-text search of one block.
    is_patient = steps.is_forced or isinstance(parts[0], UnsearchedRows)
    while len(rest) > at_once and (at_once < len(parts) // 4 or is_patient):
        winners, rest = winners + await steps.searched(rest[:at_once]), rest[at_once:]
        winners = winners and list(await _chosen(step, winners, steps))
        if row_count(winners) == count:
            values = await steps.workers.each(
                lambda part: from_arrow(part.column(part.source_of(column.id)), column.type), winners
            )
            last = max(rank(value, key) for of_block in values for value in of_block)
            rest = rest[: bisect.bisect_right(rest, last, key=best)]
        at_once *= 4
    return winners + await steps.searched(rest)


async def _winners_of_all(
    keys: tuple[SortKey, ...], count: int, parts: Sequence[BlockRows], steps: EarlySteps, rivals: Rivals
) -> Sequence[BlockRows]:
    """Exchange sort keys with the peer nodes, and return this node's rows that are in the global top ``count``.

    Row numbers break ties, identically on every node.
    """
    first = rivals.place << _BLOCK_BITS
    columns, narrow = _numbered(parts, named_columns(Sort(ExchangeInput(0, ()), keys)), steps, first)
    own = await steps.workers.compute(lambda: pa.concat_batches([part.read() for part in narrow]))
    # The row number column may have another id on other nodes.
    others = [batch.rename_columns(own.schema.names) for batch in await rivals.compare(own)]
    ordered = Sort(steps.leaf(FragmentInput(columns, [[own, *others]])), (*keys, SortKey(column_of(columns[-1]))))
    batches = await steps.rows(Project(Limit(ordered, Literal(count, BIGINT)), passing(columns[-1:])))
    return parts if batches is None else await steps.workers.compute(_by_numbers, parts, batches, first)


def _may_run_twice(step: Relation, steps: EarlySteps) -> bool:
    """Return True if late materialization is enabled and the operators' expressions are safe to evaluate twice."""
    expressions = (one for node in nodes(step) for one in expressions_of(node))
    return is_open(AccessPath.LATE_READING, steps.context.settings) and all(map(steps.is_repeatable, expressions))


async def _chosen(step: Relation, parts: Sequence[BlockRows], steps: EarlySteps) -> Sequence[BlockRows]:
    """Run the operators over only the columns they need, and return the rows of the blocks that they output.

    Return the blocks unchanged if the output is too large to keep.
    """
    columns, narrow = _numbered(parts, named_columns(step), steps)
    batches = await steps.rows(
        Project(_over(step, steps.leaf(FragmentInput(columns, [], narrow))), passing(columns[-1:]))
    )
    return parts if batches is None else await steps.workers.compute(_by_numbers, parts, batches)


def _numbered(
    parts: Sequence[BlockRows], named: set[int], steps: EarlySteps, first: int = 0
) -> tuple[tuple[OutputColumn, ...], list[BlockRows]]:
    """Restrict the blocks to the ``named`` columns and append a row number column.

    Return the columns and the blocks, numbered from ``first``.
    """
    scanned = (*(c for c in parts[0].columns if c.id in named), ScanColumn(steps.new_id(), "", BIGINT, ROW_NUMBER))
    columns = tuple(OutputColumn(c.id, c.name, c.type) for c in scanned)
    schema = arrow_schema(columns)
    return columns, [BlockRows(part.block, scanned, schema, n, part.places) for n, part in enumerate(parts, first)]


def _by_numbers(parts: Sequence[BlockRows], batches: Sequence[pa.RecordBatch], first: int = 0) -> list[BlockRows]:
    """Return the rows of the blocks whose row numbers appear in ``batches``. Numbers of other blocks are ignored."""
    numbers = np.concatenate([np.empty(0, np.int64), *(batch.column(0).to_numpy() for batch in batches)])
    numbers -= first << PLACE_BITS
    numbers = np.sort(numbers[(numbers >= 0) & (numbers < len(parts) << PLACE_BITS)])
    runs = np.split(numbers, np.flatnonzero(np.diff(numbers >> PLACE_BITS)) + 1)
    return [parts[run[0] >> PLACE_BITS].only(run & (2**PLACE_BITS - 1)) for run in runs if len(run)]


def _over(step: Relation, leaf: ExchangeInput) -> Relation:
    """Return a chain of single-input operators with its leaf replaced by ``leaf``."""
    return leaf if isinstance(step, ExchangeInput) else with_children(step, [_over(children(step)[0], leaf)])

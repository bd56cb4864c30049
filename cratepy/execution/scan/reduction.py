"""Lists the steps that reduce what a fragment's scans read, in their order, and runs them as access paths.

A step returns what it keeps, its reason for declining, or None if it has nothing to do with the statement. No step
changes the result. The search for the first rows and most indexes (:mod:`indexes.order`) need only the shards, so they
run on the thread that lists a scan's blocks, and a small query needs nothing else. The later steps run if rows are
still unread. They see the whole fragment, and may run small fragments of their own in the engine
(:mod:`pre_execution`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import xxhash

from cratepy import limits
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.layout import has_join
from cratepy.execution.scan.block_groups import group_by_blocks
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.block_scan import BlockScan, ask_engine_indexes
from cratepy.execution.scan.late_materialization import reduce_to_top_k
from cratepy.execution.scan.leading_rows import select_leading_rows
from cratepy.execution.scan.nearest_points import keep_nearest_points
from cratepy.execution.scan.pre_execution import PreExecution, TopKPeers, list_inputs
from cratepy.execution.scan.runtime_filters import filter_probe_side
from cratepy.execution.scan.undeclared_keys import mark_key_joins
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import has_subquery_or_recursion, operators
from cratepy.model.settings.access_paths import AccessPath, Declined, note_path, run_path, run_path_async
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.arrow import arrow_schema

#: From this many expressions on, the engine takes longer to plan them than Python takes to evaluate them for one row.
_MANY_EXPRESSIONS: Final = 8
#: The memory overhead of a cache entry, in addition to its rows.
_CACHE_ENTRY_OVERHEAD_BYTES: Final = 1_024


class _Step(NamedTuple):
    """A step that replaces operators of a fragment by ones that read less."""

    #: Its access path, or None if the step asks indexes, which have their own.
    path: AccessPath | None
    #: The class of the operators that it replaces, or None if it replaces the whole fragment.
    kind: type | None
    attempt: Callable[[Any, PreExecution], Awaitable[Relation | Declined | None]]


async def _reuse_groups(groups: Aggregation, steps: PreExecution) -> Relation | Declined | None:
    """Return a leaf with the result of an aggregation that occurs several times in the statement.

    It is computed on first use, and kept in the column cache for this statement only.
    """
    blocks = (block for leaf in list_inputs(groups) for block in steps.blocks(leaf.phase))
    if not groups.shared or (first := next(blocks, None)) is None:
        return None
    context, cache, columns = steps.context, first.block.cache, output_columns(groups)
    key = (None, context.job_id, groups.shared, xxhash.xxh3_64_intdigest(repr(context.parameters).encode()))
    if (kept := cache.find(key)) is None:
        batches = await steps.reduce_and_execute(groups)
        size = _CACHE_ENTRY_OVERHEAD_BYTES + sum(batch.get_total_buffer_size() for batch in batches or ())
        kept = cache.get(key, lambda: ([batches], size))
    if kept[0] is None:
        return Declined("the groups are too large to keep")
    return steps.add_batches(columns, [batch.rename_columns(arrow_schema(columns).names) for batch in kept[0]])


async def _search_matches(leaf: ExchangeInput, steps: PreExecution) -> Relation | None:
    """Ask the text index which rows of each block match, unless a limit will need only a few of the blocks."""
    if leaf.phase in steps.limited or not (unsearched := steps.unsearched_blocks(leaf.phase)):
        return None
    steps.replace_blocks(leaf.phase, await steps.search_blocks(unsearched))
    steps.filtered.add(leaf.phase)
    return leaf


async def _project_single_row(fragment: Relation, steps: PreExecution) -> Relation | None:
    """Run an aggregation without groups as its own fragment, so that many expressions of it are computed in Python."""
    match fragment:
        case Project(Aggregation(keys=()) as total, items) if len(items) >= _MANY_EXPRESSIONS:
            if row := await steps.execute(total):
                fragment = Project(steps.add_batches(output_columns(total), row), items)
                answer = await steps.execute(fragment)
                return steps.add_batches(output_columns(fragment), answer) if answer else fragment
    return None


_FRAGMENT_STEPS: Final[Sequence[_Step]] = (
    _Step(AccessPath.SHARED_GROUPS, Aggregation, _reuse_groups),
    _Step(AccessPath.TEXT_INDEX, ExchangeInput, _search_matches),
    _Step(None, Filter, ask_engine_indexes),
    _Step(AccessPath.UNDECLARED_KEYS, None, mark_key_joins),
    _Step(AccessPath.LEADING_ROWS, Limit, reduce_to_top_k),
    _Step(AccessPath.JOIN_FILTERS, Join, filter_probe_side),
    _Step(AccessPath.CODE_GROUPS, Aggregation, group_by_blocks),
    _Step(AccessPath.FEW_ROWS, None, _project_single_row),
)


def choose_blocks(scan: BlockScan) -> Sequence[BlockRows]:
    """Run the steps that need only the shards, and return the rows that they keep. Call it on a worker thread."""
    return scan.run_reading_ahead(_choose_blocks)


def _choose_blocks(scan: BlockScan) -> Sequence[BlockRows]:
    # This comes first because it does not even list the blocks of most shards.
    keep_leading_rows(scan)
    return keep_nearest_points(scan, scan.ask_indexes())


def keep_leading_rows(scan: BlockScan) -> Sequence[BlockRows] | None:
    """Narrow a scan to its first rows in the statement's order, and return them. Return None if it needs others too."""
    kept = run_path(AccessPath.LEADING_ROWS, scan.context, select_leading_rows, scan)
    if kept is not None:
        scan.keep(kept)
        if scan.context.is_profiled:
            note_path(AccessPath.LEADING_ROWS, scan.context, rows=row_count(kept), blocks=len(kept))
    return kept


async def reduce_scans(
    relation: Relation,
    inputs: Sequence[FragmentInput],
    context: StatementContext,
    *,
    engine: Engine,
    workers: Workers,
    peers: TopKPeers | None = None,
) -> tuple[Relation, Sequence[FragmentInput]]:
    """Run the other steps, and return an equivalent fragment and inputs that read fewer rows and columns."""
    # Many received rows cannot be reduced, but their joins still gain from the proof of a unique key.
    joins_many = any(given.row_count > limits.EAGER_SCAN_ROWS_MAX for given in inputs) and has_join(relation)
    if not (joins_many or any(given.unread for given in inputs)) or has_subquery_or_recursion(relation):
        return relation, inputs
    steps = PreExecution(relation, context, engine, workers, peers)
    relation = await _run_steps(_FRAGMENT_STEPS, steps, steps.number_inputs(relation, iter(inputs)))
    return relation, await steps.prepare_inputs(relation)


async def _run_steps(ordered: Sequence[_Step], steps: PreExecution, relation: Relation) -> Relation:
    """Apply each step to the whole relation before the next one begins."""
    outer_steps = steps.run_later_steps
    kinds = {None, *map(type, operators(relation))}
    try:
        for number, step in enumerate(ordered, 1):
            if step.kind in kinds:
                steps.run_later_steps = partial(_run_steps, ordered[number:], steps)
                relation = await _apply_step(step, relation, steps)
    finally:
        steps.run_later_steps = outer_steps  # A reference cycle would keep the files of the blocks open.
    return relation


async def _apply_step(step: _Step, operator: Relation, steps: PreExecution) -> Relation:
    """Apply a step to each operator of its class, after the operator's first input and before its others.

    The build side of a join counts as its first input, because its keys reduce the other side.
    """
    first = int(isinstance(operator, Join) and operator.builds_right)
    inputs = [*children(operator)] if step.kind else []
    if inputs:
        inputs[first] = await _apply_step(step, inputs[first], steps)
        operator = with_children(operator, inputs)
    if step.kind in (None, type(operator)):
        replacement = await _attempt_step(step, operator, steps) or operator
        if isinstance(operator, Join) and replacement is operator.left:  # It was a key filter, and has done its work.
            return await _apply_step(step, replacement, steps)
        operator = replacement
    if len(inputs) < 2:
        return operator
    inputs = [
        child if index == first else await _apply_step(step, child, steps)
        for index, child in enumerate(children(operator))
    ]
    return with_children(operator, inputs)


async def _attempt_step(step: _Step, operator: Relation, steps: PreExecution) -> Relation | None:
    """Return what a step makes of one operator, or None if it leaves it as it is."""
    if step.path is None:
        outcome = await step.attempt(operator, steps)
        assert not isinstance(outcome, Declined), "only an access path can decline"
        return outcome
    reduced = await run_path_async(step.path, steps.context, step.attempt, operator, steps)
    if reduced is not None and steps.context.is_profiled:
        kept = [steps.inputs[leaf.phase] for leaf in list_inputs(reduced)]
        rows = sum(given.row_count for given in kept)
        blocks = sum(len(given.unread) for given in kept)
        note_path(step.path, steps.context, rows=rows, blocks=blocks)
    return reduced

"""Lists the steps that reduce what a fragment's scans read, in their order, and runs them as access paths.

A step returns what it keeps, its reason for declining, or None if it has nothing to do with the statement. No step
changes the result. The first steps need only the shards, so they run on the thread that lists a scan's blocks, and a
small query needs no others. The later ones run if rows are still unread. They see the whole fragment, and may run
small fragments of their own in the engine (:mod:`pre_execution`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

import xxhash

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_groups import group_by_blocks
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.dictionary_filters import filter_by_codes
from cratepy.execution.scan.late_materialization import reduce_to_top_k
from cratepy.execution.scan.leading_rows import select_leading_rows
from cratepy.execution.scan.pre_execution import PreExecution, TopKPeers, list_inputs
from cratepy.execution.scan.row_selection import select_rows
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

_ChooseRows = Callable[[BlockScan], Sequence[BlockRows] | Declined | None]
_ScanStep = tuple[AccessPath, _ChooseRows]
#: The second item is the class of the operators that the step replaces, or None if it replaces the whole fragment.
_FragmentStep = tuple[AccessPath, type | None, Callable[[Any, PreExecution], Awaitable[Relation | Declined | None]]]


def _skip_blocks(scan: BlockScan) -> Sequence[BlockRows] | Declined | None:
    """Return the scan's blocks if their statistics have ruled out others, which happens as they are listed."""
    if not scan.ranges:
        return None if scan.plan.filter is None else Declined("the filter sets no bounds for a column")
    blocks = scan.list_blocks()
    if any(row_count(listed) < scan.shards[index].row_count() for index, listed in scan.listed.items()):
        return blocks
    return Declined("every block may have a row that passes the filter")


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


_SCAN_STEPS: Final[Sequence[_ScanStep]] = (
    # This comes first because it does not even list the blocks of most shards.
    (AccessPath.LEADING_ROWS, select_leading_rows),
    (AccessPath.BLOCK_STATISTICS, _skip_blocks),
    (AccessPath.ROW_SELECTION, select_rows),
)
_FRAGMENT_STEPS: Final[Sequence[_FragmentStep]] = (
    (AccessPath.SHARED_GROUPS, Aggregation, _reuse_groups),
    (AccessPath.TEXT_INDEX, ExchangeInput, _search_matches),
    (AccessPath.ROW_SELECTION, Filter, filter_by_codes),
    (AccessPath.UNDECLARED_KEYS, None, mark_key_joins),
    (AccessPath.LEADING_ROWS, Limit, reduce_to_top_k),
    (AccessPath.JOIN_FILTERS, Join, filter_probe_side),
    (AccessPath.CODE_GROUPS, Aggregation, group_by_blocks),
    (AccessPath.FEW_ROWS, None, _project_single_row),
)


def choose_blocks(scan: BlockScan) -> Sequence[BlockRows]:
    """Run the steps that need only the shards, and return the rows that they keep. Call it on a worker thread."""
    return scan.run_steps(_run_scan_steps)


def _run_scan_steps(scan: BlockScan) -> Sequence[BlockRows]:
    for path, step in _SCAN_STEPS:
        _run_scan_step(path, step, scan)
    return scan.list_blocks()


def choose_leading_rows(scan: BlockScan) -> Sequence[BlockRows] | None:
    """Run the only step that can ask a text index. Return the rows that it keeps, or None if it does not apply."""
    _run_scan_step(AccessPath.LEADING_ROWS, select_leading_rows, scan)
    return scan.kept


def _run_scan_step(path: AccessPath, step: _ChooseRows, scan: BlockScan) -> None:
    if (kept := run_path(path, scan.context, step, scan)) is not None:
        scan.kept = kept
        if scan.context.is_profiled:
            note_path(path, scan.context, rows=row_count(kept), blocks=len(kept))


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
    if not any(given.unread for given in inputs) or has_subquery_or_recursion(relation):
        return relation, inputs
    steps = PreExecution(relation, context, engine, workers, peers)
    relation = await _run_steps(_FRAGMENT_STEPS, steps, steps.number_inputs(relation, iter(inputs)))
    return relation, await steps.prepare_inputs(relation)


async def _run_steps(ordered: Sequence[_FragmentStep], steps: PreExecution, relation: Relation) -> Relation:
    """Apply each step to the whole relation before the next one begins."""
    outer, kinds = steps.run_later_steps, {None, *map(type, operators(relation))}
    for number, step in enumerate(ordered, 1):
        if step[1] in kinds:
            steps.run_later_steps = partial(_run_steps, ordered[number:], steps)
            relation = await _apply_step(step, relation, steps)
    steps.run_later_steps = outer
    return relation


async def _apply_step(step: _FragmentStep, operator: Relation, steps: PreExecution) -> Relation:
    """Apply a step to each operator of its class, after the operator's first input and before its others.

    The build side of a join counts as its first input, because its keys reduce the other side.
    """
    path, kind, attempt = step
    first = int(isinstance(operator, Join) and operator.builds_right)
    if below := [*children(operator)] if kind else []:
        below[first] = await _apply_step(step, below[first], steps)
        operator = with_children(operator, below)
    if kind in (None, type(operator)) and (
        reduced := await run_path_async(path, steps.context, attempt, operator, steps)
    ):
        operator = reduced
        if steps.context.is_profiled:
            kept = [steps.inputs[leaf.phase] for leaf in list_inputs(operator)]
            rows, blocks = sum(one.row_count for one in kept), sum(len(one.unread) for one in kept)
            note_path(path, steps.context, rows=rows, blocks=blocks)
    if len(below) < 2:
        return operator
    below = [one if at == first else await _apply_step(step, one, steps) for at, one in enumerate(children(operator))]
    return with_children(operator, below)

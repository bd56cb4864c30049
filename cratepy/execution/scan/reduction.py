"""Scan reduction: before a fragment runs, determines which rows of its large scans it needs, so that only those are
read.

- Filters are evaluated on dictionary codes (:mod:`dictionary_filters`), and strings are grouped by their codes
  (:mod:`dictionary_groups`).
- ``min`` and ``max`` over a table read only the blocks with the best statistics (:mod:`top_k_pruning`).
- An aggregation that occurs twice in the statement is computed once.
- Joins are marked if their inputs prove that they follow a key (:mod:`undeclared_keys`).
- The smaller side of a join runs first and is kept. Its keys filter the scans of the other side
  (:mod:`runtime_filters`).
- ORDER BY with LIMIT, and filters on wide rows, use late materialization (:mod:`late_materialization`).

Each step runs as a small fragment in the same engine (:mod:`pre_execution`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
import pyarrow as pa
import xxhash

from cratepy import limits
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.array_executor import needs_engine
from cratepy.execution.scan.block_groups import can_group_blocks, group_blocks
from cratepy.execution.scan.block_rows import (
    BlockRows,
)
from cratepy.execution.scan.dictionary_filters import apply_row_tests, filter_by_codes
from cratepy.execution.scan.dictionary_groups import group_by_codes
from cratepy.execution.scan.late_materialization import TopKPeers, reduce_by_filter, reduce_to_top_k
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.execution.scan.pruning import column_ranges
from cratepy.execution.scan.runtime_filters import build_key_test, runtime_filter_targets
from cratepy.execution.scan.sources import leaves, used_column_ids
from cratepy.execution.scan.top_k_pruning import can_rank_blocks, min_max_sort_keys, prune_for_min_max
from cratepy.execution.scan.undeclared_keys import mark_key_joins
from cratepy.model.plan.expressions import Call, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    Sort,
    SystemScan,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import has_subquery_or_recursion, largest_id, operators
from cratepy.model.settings.access_paths import AccessPath, is_open
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import TEXT

#: From this many expressions on, the engine takes longer to plan them than Python takes to evaluate them for one row.
_MANY_EXPRESSIONS: Final = 8
#: The memory overhead of a cache entry, in addition to its rows.
_CACHE_ENTRY_OVERHEAD_BYTES: Final = 1_024


async def reduce_scans(
    relation: Relation,
    inputs: Sequence[FragmentInput],
    context: StatementContext,
    *,
    engine: Engine,
    workers: Workers,
    peers: TopKPeers | None = None,
) -> tuple[Relation, Sequence[FragmentInput]]:
    """Return an equivalent fragment and inputs that read fewer rows and columns."""
    if not any(given.unread for given in inputs) or has_subquery_or_recursion(relation):
        return relation, inputs
    steps = PreExecution(context, engine, workers, first_id=largest_id(relation) + 1)
    relation = await _ScanReducer(steps, peers).reduce_fragment(relation, inputs)
    return relation, await steps.prepare_inputs(relation)


class _ScanReducer:
    """Applies the scan reduction steps to one fragment."""

    def __init__(self, steps: PreExecution, peers: TopKPeers | None) -> None:
        self._steps, self._context, self._peers = steps, steps.context, peers
        #: The numbers of the inputs that have been filtered.
        self._filtered: set[int] = set()

    async def reduce_fragment(self, relation: Relation, inputs: Sequence[FragmentInput]) -> Relation:
        """Apply all reduction steps. The leaves of the returned relation refer to numbered inputs."""
        relation = await self.number_inputs(relation, iter(inputs))
        relation = await mark_key_joins(self.prune_columns(relation, used_column_ids(relation)), self._steps)
        relation = await self.reduce_operators(relation)
        match relation:
            case Project(Aggregation(keys=()) as total, items) if len(items) >= _MANY_EXPRESSIONS:
                # Run the aggregation as its own fragment, so that its single row is projected in Python.
                if is_open(AccessPath.FEW_ROWS, self._context.settings) and (row := await self._steps.execute(total)):
                    relation = Project(self._steps.add_input(FragmentInput(output_columns(total), [row])), items)
                    if answer := await self._steps.execute(relation):
                        return self._steps.add_input(FragmentInput(output_columns(relation), [answer]))
        return relation

    async def number_inputs(
        self, relation: Relation, inputs: Iterator[FragmentInput], *, is_under_limit: bool = False
    ) -> Relation:
        """Replace the relation's leaves with numbered inputs, and apply scan filters to dictionary codes.

        ``is_under_limit`` skips the filtering, because a limit above will have enough rows after a few blocks.
        """
        if isinstance(relation, Aggregation) and relation.shared:
            return await self._reuse_aggregation(relation, [next(inputs) for _ in leaves(relation)])
        if not isinstance(relation, Scan | SystemScan | ExchangeInput):
            is_under_limit = isinstance(relation, Limit) or (
                is_under_limit and isinstance(relation, Sort) and can_rank_blocks(relation.keys[0])
            )
            found = [
                await self.number_inputs(child, inputs, is_under_limit=is_under_limit) for child in children(relation)
            ]
            return with_children(relation, found)
        leaf = self._steps.add_input(given := next(inputs))
        if given.remaining_scan is not None:
            self._filtered.add(leaf.phase)
        if not is_under_limit and (unsearched := self._steps.unsearched_blocks(leaf.phase)):
            self._steps.replace_blocks(leaf.phase, await self._steps.search_blocks(unsearched))
            self._filtered.add(leaf.phase)
        if isinstance(relation, ExchangeInput) or relation.filter is None:
            return leaf
        step = Filter(leaf, relation.filter)
        if is_under_limit or not self._steps.can_apply(AccessPath.CODE_FILTERS, leaf):
            return step
        assert isinstance(relation, Scan), "only a table scan has blocks"
        self._filtered.add(leaf.phase)
        return await filter_by_codes(step, column_ranges(relation, self._context), self._steps)

    async def _reuse_aggregation(self, groups: Aggregation, inputs: Sequence[FragmentInput]) -> Relation:
        """Return a leaf with the result of an aggregation that occurs several times in the statement, computing it on
        first use.

        The result is kept in the column cache, for this statement only. If it cannot be kept, return the aggregation
        itself.
        """
        plain, context = msgspec.structs.replace(groups, shared=0), self._context
        block = next((part.block for given in inputs for part in given.unread if isinstance(part, BlockRows)), None)
        if block is not None and is_open(AccessPath.SHARED_GROUPS, context.settings):
            key = (None, context.job_id, groups.shared, xxhash.xxh3_64_intdigest(repr(context.parameters).encode()))
            if (kept := block.cache.find(key)) is None:
                batches = await self._steps.execute(await self.reduce_fragment(plain, inputs))
                size = _CACHE_ENTRY_OVERHEAD_BYTES + sum(batch.get_total_buffer_size() for batch in batches or ())
                kept = block.cache.get(key, lambda: ([batches], size))
            if kept[0] is not None:
                columns = output_columns(groups)
                names = arrow_schema(columns).names
                return self._steps.add_input(
                    FragmentInput(columns, [[batch.rename_columns(names) for batch in kept[0]]])
                )
        return await self.number_inputs(plain, iter(inputs))

    def prune_columns(self, relation: Relation, used: frozenset[int]) -> Relation:
        """Remove scan columns that are not in ``used``, such as those needed only by conditions that were already
        applied.
        """
        if not isinstance(relation, ExchangeInput):
            return with_children(relation, [self.prune_columns(child, used) for child in children(relation)])
        blocks = self._steps.blocks(relation.phase)
        if not blocks or all(column.id in used for column in relation.columns):
            return relation
        # The engine cannot represent rows without columns, so keep a narrow one.
        ids = used.intersection(c.id for c in relation.columns) or {
            min(relation.columns, key=lambda c: c.type == TEXT).id
        }
        columns = tuple(column for column in relation.columns if column.id in ids)
        scanned, schema = tuple(column for column in blocks[0].columns if column.id in ids), arrow_schema(columns)
        self._steps.inputs[relation.phase] = FragmentInput(
            columns, [], [p.with_columns(scanned, schema) for p in blocks]
        )
        return ExchangeInput(relation.phase, columns)

    async def reduce_operators(self, relation: Relation) -> Relation:
        """Apply runtime filters, late materialization, min/max pruning and grouping by codes to the relation."""
        match relation:
            case Join():
                return await self._reduce_join(relation)
            case Limit(Sort(ExchangeInput() as leaf) | Sort(Filter(ExchangeInput() as leaf))):
                await reduce_to_top_k(relation, leaf, self._steps, self._peers)
            case Limit(Filter(ExchangeInput())):
                return relation  # The limit stops the scan when it has enough rows.
            case Filter(ExchangeInput() as leaf):
                await reduce_by_filter(relation, leaf, self._steps)
            case Aggregation(ExchangeInput() as leaf) if orders := min_max_sort_keys(relation):
                if self._steps.can_apply(AccessPath.BLOCK_STATISTICS, leaf):
                    blocks = self._steps.blocks(leaf.phase)
                    self._steps.replace_blocks(
                        leaf.phase, await self._steps.workers.compute(prune_for_min_max, blocks, orders)
                    )
            case _:
                relation = with_children(relation, [await self.reduce_operators(child) for child in children(relation)])
        match relation:
            case Aggregation(child=ExchangeInput() as leaf) | Aggregation(child=Filter(ExchangeInput() as leaf)):
                if self._steps.can_apply(AccessPath.CODE_GROUPS, leaf):
                    grouped = await self._group_blocks(relation, leaf)
                    return grouped or await group_by_codes(relation, leaf, self._steps)
        return relation

    async def _group_blocks(self, step: Aggregation, leaf: ExchangeInput) -> Relation | None:
        """Aggregate a scan block by block and return the groups as an input, or None if the engine must do it."""
        steps, blocks = self._steps, self._steps.blocks(leaf.phase)
        if needs_engine(self._context) or step.child is not leaf:
            return None
        if not can_group_blocks(step, blocks, is_forced=steps.is_forced):
            return None
        groups = await steps.workers.compute(group_blocks, step, blocks)
        return None if groups is None else steps.add_input(FragmentInput(output_columns(step), [[groups]]))

    # --- joins ---

    async def _reduce_join(self, join: Join) -> Relation:
        """Reduce both sides of a join.

        If worthwhile, run the build side first and filter the probe side's scans by its keys.
        """
        sides, built = [join.left, join.right], int(join.builds_right)
        sides[built] = await self.reduce_operators(sides[built])
        targets = [
            one for one in runtime_filter_targets(join, by_right=join.builds_right) if self._steps.blocks(one[1])
        ]
        if (
            targets
            and is_open(AccessPath.JOIN_FILTERS, self._context.settings)
            and self._is_runtime_filter_worthwhile(join, sides[built], [number for _, number, _ in targets])
        ):
            batches = await self._steps.execute(sides[built])
            if batches is not None:
                sides[built] = kept = self._steps.add_input(FragmentInput(output_columns(sides[built]), [batches]))
                self._filtered.add(kept.phase)
                for key, number, column in targets:
                    await self._apply_runtime_filter([batch[f"c{key}"] for batch in batches], number, column)
        sides[1 - built] = await self.reduce_operators(sides[1 - built])
        return with_children(join, sides)

    def _is_runtime_filter_worthwhile(self, join: Join, side: Relation, targets: Sequence[int]) -> bool:
        """Return True if a runtime filter from ``side`` is likely to save more than it costs.

        The side must be small and lack rows that the other side may refer to. On a single key, the engine's join finds
        partners as fast as the filter does. The filter therefore helps only where rows are grouped before the join,
        have to be decoded or are hashed by several keys, or where the join checks for cancellation after every batch.
        """
        if self._steps.is_forced or join.likely_rows is None or min(join.likely_rows) > limits.EARLY_ROWS_MAX:
            return self._steps.is_forced
        is_here = isinstance(side, ExchangeInput) and not self._steps.blocks(side.phase)
        if not is_here and not any(self._drops_rows(node) for node in operators(side)):
            return False
        if not join.follows_key or _count_equalities(join) > 1:
            return True
        grouped = {
            leaf.phase
            for node in operators(join)
            if isinstance(node, Aggregation)
            for leaf in operators(node)
            if isinstance(leaf, ExchangeInput)
        }
        return any(number in grouped or self._steps.is_large(number) for number in targets)

    def _drops_rows(self, step: Relation) -> bool:
        """Return True if the operator is a filter, a limit, or an input that has been filtered."""
        return isinstance(step, Filter | Limit) or (isinstance(step, ExchangeInput) and step.phase in self._filtered)

    async def _apply_runtime_filter(self, keys: Sequence[pa.Array], number: int, column_id: int) -> None:
        """Reduce input ``number`` to the rows whose column value is among the join keys, if that is selective."""
        if blocks := self._steps.blocks(number):
            column = next(column for column in blocks[0].columns if column.id == column_id)
            test = await self._steps.workers.compute(
                partial(build_key_test, keys, blocks, column, is_forced=self._steps.is_forced)
            )
            if test is not None:
                await apply_row_tests(number, [test], self._steps)


def _count_equalities(join: Join) -> int:
    """Return the number of equalities that the join's condition requires."""
    return sum(isinstance(part, Call) and part.function == "op_=" for part in conjuncts(join.condition))

"""Scan reduction: before a fragment runs, determines which rows of its large scans it needs, so that only those are
read.

- Filters are evaluated on dictionary codes (:mod:`code_filters`), and strings are grouped by their codes
  (:mod:`code_groups`).
- ``min`` and ``max`` over a table read only the blocks with the best statistics (:mod:`block_ranks`).
- An aggregation that occurs twice in the statement is computed once.
- The smaller side of a join runs first and is kept. Its keys filter the scans of the other side (:mod:`join_filters`).
- ORDER BY with LIMIT, and filters on wide rows, use late materialization (:mod:`late_reading`).

Each step runs as a small fragment in the same engine (:mod:`early_steps`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
import pyarrow as pa
import xxhash

from cratepy import limits
from cratepy.execution.access.block_ranks import has_bounds, holders_of_extremes, orders_of_extremes
from cratepy.execution.access.block_rows import (
    BlockRows,
)
from cratepy.execution.access.code_filters import filtered_by_codes, keep_passing
from cratepy.execution.access.code_groups import grouped_by_codes
from cratepy.execution.access.early_steps import EarlySteps
from cratepy.execution.access.join_filters import filtered_columns, partner_test
from cratepy.execution.access.late_reading import Rivals, keep_filtered, keep_top
from cratepy.execution.access.pruning import column_ranges
from cratepy.execution.access.sources import leaves
from cratepy.execution.cpu import Workers
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.trees import (
    has_repeated_part,
    largest_id,
    named_columns,
    nodes,
)
from cratepy.model.access_paths import AccessPath, is_open
from cratepy.model.arrow import arrow_schema
from cratepy.model.plan import StatementContext
from cratepy.model.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    children,
    output_columns,
    with_children,
)
from cratepy.model.types import TEXT

#: From this many expressions on, the engine takes longer to plan them than Python takes to evaluate them for one row.
_MANY_EXPRESSIONS: Final = 8
#: The memory overhead of a cache entry, in addition to its rows.
_NOTE_BYTES: Final = 1_024


async def narrowed(
    relation: Relation,
    inputs: Sequence[FragmentInput],
    context: StatementContext,
    *,
    engine: Engine,
    workers: Workers,
    rivals: Rivals | None = None,
) -> tuple[Relation, Sequence[FragmentInput]]:
    """Return an equivalent fragment and inputs that read fewer rows and columns."""
    if not any(given.unread for given in inputs) or has_repeated_part(relation):
        return relation, inputs
    steps = EarlySteps(context, engine, workers, first_id=largest_id(relation) + 1)
    relation = await _Narrowing(steps, rivals).whole(relation, inputs)
    return relation, await steps.inputs_of(relation)


class _Narrowing:
    """Applies the scan reduction steps to one fragment."""

    def __init__(self, steps: EarlySteps, rivals: Rivals | None) -> None:
        self._steps, self._context, self._rivals = steps, steps.context, rivals
        #: The numbers of the inputs that have been filtered.
        self._filtered: set[int] = set()

    async def whole(self, relation: Relation, inputs: Sequence[FragmentInput]) -> Relation:
        """Apply all reduction steps. The leaves of the returned relation refer to numbered inputs."""
        relation = await self.numbered(relation, iter(inputs))
        relation = await self.narrowed(self.without_unused(relation, _used_columns(relation)))
        match relation:
            case Project(Aggregation(keys=()) as total, items) if len(items) >= _MANY_EXPRESSIONS:
                # Run the aggregation as its own fragment, so that its single row is projected in Python.
                if is_open(AccessPath.FEW_ROWS, self._context.settings) and (row := await self._steps.rows(total)):
                    relation = Project(self._steps.leaf(FragmentInput(output_columns(total), [row])), items)
                    if answer := await self._steps.rows(relation):
                        return self._steps.leaf(FragmentInput(output_columns(relation), [answer]))
        return relation

    async def numbered(self, relation: Relation, inputs: Iterator[FragmentInput], *, is_cut: bool = False) -> Relation:
        """Replace the relation's leaves with numbered inputs, and apply scan filters to dictionary codes.

        ``is_under_limit`` skips the filtering, because a limit above will have enough rows after a few blocks.
        """
        if isinstance(relation, Aggregation) and relation.shared:
            return await self._shared(relation, [next(inputs) for _ in leaves(relation)])
        if not isinstance(relation, Scan | SystemScan | ExchangeInput):
            is_cut = isinstance(relation, Limit) or (
                is_cut and isinstance(relation, Sort) and has_bounds(relation.keys[0])
            )
            found = [await self.numbered(child, inputs, is_cut=is_cut) for child in children(relation)]
            return with_children(relation, found)
        leaf = self._steps.leaf(next(inputs))
        if not is_cut and (unsearched := self._steps.unsearched(leaf.phase)):
            self._steps.keep(leaf.phase, await self._steps.searched(unsearched))
            self._filtered.add(leaf.phase)
        if isinstance(relation, ExchangeInput) or relation.filter is None:
            return leaf
        step = Filter(leaf, relation.filter)
        if is_cut or not self._steps.takes(AccessPath.CODE_FILTERS, leaf):
            return step
        assert isinstance(relation, Scan), "only a table scan has blocks"
        self._filtered.add(leaf.phase)
        return await filtered_by_codes(step, column_ranges(relation, self._context), self._steps)

    async def _shared(self, groups: Aggregation, inputs: Sequence[FragmentInput]) -> Relation:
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
                batches = await self._steps.rows(await self.whole(plain, inputs))
                size = _NOTE_BYTES + sum(batch.get_total_buffer_size() for batch in batches or ())
                kept = block.cache.get(key, lambda: ([batches], size))
            if kept[0] is not None:
                columns = output_columns(groups)
                names = arrow_schema(columns).names
                return self._steps.leaf(FragmentInput(columns, [[batch.rename_columns(names) for batch in kept[0]]]))
        return await self.numbered(plain, iter(inputs))

    def without_unused(self, relation: Relation, used: set[int]) -> Relation:
        """Remove scan columns that are not in ``used``, such as those needed only by conditions that were already
        applied.
        """
        if not isinstance(relation, ExchangeInput):
            return with_children(relation, [self.without_unused(child, used) for child in children(relation)])
        parts = self._steps.parts(relation.phase)
        if not parts or all(column.id in used for column in relation.columns):
            return relation
        # The engine cannot represent rows without columns, so keep a narrow one.
        ids = used.intersection(c.id for c in relation.columns) or {
            min(relation.columns, key=lambda c: c.type == TEXT).id
        }
        columns = tuple(column for column in relation.columns if column.id in ids)
        scanned, schema = tuple(column for column in parts[0].columns if column.id in ids), arrow_schema(columns)
        self._steps.inputs[relation.phase] = FragmentInput(
            columns, [], [p.with_columns(scanned, schema) for p in parts]
        )
        return ExchangeInput(relation.phase, columns)

    async def narrowed(self, relation: Relation) -> Relation:
        """Apply runtime filters, late materialization, min/max pruning and grouping by codes to the relation."""
        match relation:
            case Join():
                return await self._join(relation)
            case Limit(Sort(ExchangeInput() as leaf) | Sort(Filter(ExchangeInput() as leaf))):
                await keep_top(relation, leaf, self._steps, self._rivals)
            case Limit(Filter(ExchangeInput())):
                return relation  # The limit stops the scan when it has enough rows.
            case Filter(ExchangeInput() as leaf):
                await keep_filtered(relation, leaf, self._steps)
            case Aggregation(ExchangeInput() as leaf) if orders := orders_of_extremes(relation):
                if self._steps.takes(AccessPath.BLOCK_STATISTICS, leaf):
                    parts = self._steps.parts(leaf.phase)
                    self._steps.keep(leaf.phase, await self._steps.workers.compute(holders_of_extremes, parts, orders))
            case _:
                relation = with_children(relation, [await self.narrowed(child) for child in children(relation)])
        match relation:
            case Aggregation(child=ExchangeInput() as leaf) | Aggregation(child=Filter(ExchangeInput() as leaf)):
                if self._steps.takes(AccessPath.CODE_GROUPS, leaf):
                    return await grouped_by_codes(relation, leaf, self._steps)
        return relation

    # --- joins ---

    async def _join(self, join: Join) -> Relation:
        """Reduce both sides of a join.

        If worthwhile, run the build side first and filter the probe side's scans by its keys.
        """
        sides, built = [join.left, join.right], int(join.builds_right)
        sides[built] = await self.narrowed(sides[built])
        targets = [one for one in filtered_columns(join, by_right=join.builds_right) if self._steps.parts(one[1])]
        if (
            targets
            and is_open(AccessPath.JOIN_FILTERS, self._context.settings)
            and self._promises(join, sides[built], [number for _, number, _ in targets])
        ):
            batches = await self._steps.rows(sides[built])
            if batches is not None:
                sides[built] = kept = self._steps.leaf(FragmentInput(output_columns(sides[built]), [batches]))
                self._filtered.add(kept.phase)
                for key, number, column in targets:
                    await self._keep_partners([batch[f"c{key}"] for batch in batches], number, column)
        sides[1 - built] = await self.narrowed(sides[1 - built])
        return with_children(join, sides)

    def _promises(self, join: Join, side: Relation, targets: Sequence[int]) -> bool:
        """Return True if a runtime filter from ``side`` is likely to save more than it costs.

        The side must be small and lack rows that the other side may refer to. The engine's join finds partners as fast
        as the filter does, so the filter helps only where rows are grouped before the join, have to be decoded, or
        where the join checks for cancellation after every batch.
        """
        if self._steps.is_forced or join.likely_rows is None or min(join.likely_rows) > limits.EARLY_ROWS_MAX:
            return self._steps.is_forced
        is_here = isinstance(side, ExchangeInput) and not self._steps.parts(side.phase)
        if not is_here and not any(self._leaves_rows_out(node) for node in nodes(side)):
            return False
        grouped = {
            leaf.phase
            for node in nodes(join)
            if isinstance(node, Aggregation)
            for leaf in nodes(node)
            if isinstance(leaf, ExchangeInput)
        }
        return not join.follows_key or any(number in grouped or self._steps.is_large(number) for number in targets)

    def _leaves_rows_out(self, step: Relation) -> bool:
        """Return True if the operator is a filter, a limit, or an input that has been filtered."""
        return isinstance(step, Filter | Limit) or (isinstance(step, ExchangeInput) and step.phase in self._filtered)

    async def _keep_partners(self, keys: Sequence[pa.Array], number: int, column_id: int) -> None:
        """Reduce input ``number`` to the rows whose column value is among the join keys, if that is selective."""
        if parts := self._steps.parts(number):
            column = next(column for column in parts[0].columns if column.id == column_id)
            test = await self._steps.workers.compute(
                partial(partner_test, keys, parts, column, is_forced=self._steps.is_forced)
            )
            if test is not None:
                await keep_passing(number, [test], self._steps)


def _used_columns(relation: Relation) -> set[int]:
    """Return the ids of the columns that expressions refer to, that the relation outputs, or that a set operation uses
    by position.
    """
    branches = [child for node in nodes(relation) if isinstance(node, SetOperation) for child in node.children]
    return named_columns(relation) | {column.id for one in (relation, *branches) for column in output_columns(one)}

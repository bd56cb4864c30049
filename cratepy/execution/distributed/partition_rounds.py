"""Runs ORDER BY with LIMIT over the partitions in their order, in rounds, until it has enough rows.

If a table is partitioned by the day of its time, every row of a later day sorts after all rows of the earlier ones. The
newest rows of one day are then the answer for the whole year, provided that there are enough. Each round is the query
itself over fewer shards, so the other shards are neither woken nor searched, and their nodes are not asked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.functions.can_raise import may_fail
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression, limit_end
from cratepy.functions.partition_pruning import order_partitions
from cratepy.functions.shard_pruning import keep_partitions
from cratepy.functions.volatility import is_volatile
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import Phase, StatementContext
from cratepy.model.plan.relations import ExchangeInput, Filter, Limit, Project, Relation, Scan, Sort
from cratepy.model.plan.walk import expressions_of
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path, pays

#: Each round ends at this many times the partitions of the rounds before it. Up to this many are read at once.
_GROWTH: Final = 4


class PartitionRounds:
    """The rounds of one execution, and the rows that they have found."""

    def __init__(
        self, phases: tuple[Phase, ...], ordered: Sequence[Sequence[str]], *, count: int, is_appended: bool
    ) -> None:
        """``ordered`` has the uuids of the partitions, in groups of which each sorts before the next.

        Unless a round's rows ``is_appended`` to the earlier ones, it reads their partitions again and replaces them.
        """
        self._phases, self._ordered, self._is_appended = phases, ordered, is_appended
        #: The number of rows that is enough.
        self.count = count
        self.batches: list[pa.RecordBatch] = []
        self._row_count = 0

    def __iter__(self) -> Iterator[tuple[Phase, ...]]:
        """Yield the phases of each round. The caller passes its rows to :meth:`add` before it asks for the next."""
        start, end = 0, 1
        while start < len(self._ordered) and self._row_count < self.count:
            if not self._is_appended:
                self.batches, self._row_count = [], 0
            groups = self._ordered[start if self._is_appended else 0 : end]
            yield keep_partitions(self._phases, {uuid for group in groups for uuid in group})
            start, end = end, end * _GROWTH

    def add(self, batch: pa.RecordBatch) -> None:
        """Keep as many of a round's next rows as are still needed."""
        if (needed := self.count - self._row_count) > 0 and batch.num_rows:
            self.batches.append(batch.slice(0, needed))
            self._row_count += self.batches[-1].num_rows


def plan_rounds(phases: tuple[Phase, ...], state: ClusterState, context: StatementContext) -> PartitionRounds | None:
    """Return the rounds for a query's pruned phases, or None if it has to read all its partitions at once."""
    if not pays(context, len(phases[0].shards) > _GROWTH) or (chain := _list_chain(phases)) is None:
        return None
    scan, *steps = chain
    sorts, caps = [one for one in steps if isinstance(one, Sort)], [one for one in steps if isinstance(one, Limit)]
    if not (isinstance(scan, Scan) and scan.partition_columns and sorts and caps) or context.calls_user_functions:
        return None
    key, end = sorts[0].keys[0], limit_end(caps[-1], context)
    if not isinstance(key.expression, Column) or not _is_one_top_k(steps, sorts, caps, context):
        return None
    sources = [column.source for column in scan.columns if column.id == key.expression.id]
    offset = _evaluate_offset(caps[-1], context)
    if not sources or end is None or not 0 <= offset < end <= limits.LEADING_ROWS_MAX:
        return None
    uuids = {source.table_uuid for source in phases[0].shards}
    ordered = order_partitions(state, scan, uuids, sources[0], key)
    if ordered is None or not pays(context, len(ordered) > _GROWTH) or len(ordered) < 2:
        return None
    if not may_try(AccessPath.LEADING_ROWS, context):
        return None
    note_path(AccessPath.LEADING_ROWS, context)
    # A round may return more rows than are still needed, and an expression must not fail for those.
    after = steps[steps.index(caps[0]) :]
    is_appended = not offset and not any(may_fail(one) for step in after for one in expressions_of(step))
    return PartitionRounds(phases, ordered, count=end - offset, is_appended=is_appended)


def _list_chain(phases: Sequence[Phase]) -> list[Relation] | None:
    """Return the operators from the first phase's leaf to the result, or None if any of them combines rows."""
    chain: list[Relation] = []
    for phase in reversed(phases):
        step = phase.relation
        while isinstance(step, Project | Filter | Sort | Limit):
            chain.append(step)
            step = step.child
        if phase is phases[0]:
            chain.append(step)
        elif not isinstance(step, ExchangeInput) or step.phase != phase.id - 1:
            return None
    return chain[::-1]


def _is_one_top_k(
    steps: Sequence[Relation], sorts: Sequence[Sort], caps: Sequence[Limit], context: StatementContext
) -> bool:
    """Return True if the operators keep the first rows in one order, and give the same rows whenever they run."""
    kinds = [type(step) for step in steps if not isinstance(step, Project)]
    if kinds[kinds.index(Sort) :] != [Sort, Limit] * len(sorts) or len(caps) != len(sorts):
        return False
    if any(is_volatile(one) for step in steps for one in expressions_of(step)):
        return False
    if any(_evaluate_offset(one, context) for one in caps[:-1]):
        return False
    return all(one.keys == sorts[0].keys for one in sorts) and len({limit_end(one, context) for one in caps}) == 1


def _evaluate_offset(limit: Limit, context: StatementContext) -> int:
    offset: int | None = None if limit.offset is None else evaluate_expression(limit.offset, NO_COLUMNS, context)
    return offset or 0

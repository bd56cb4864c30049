"""Runs ORDER BY with LIMIT over the partitions in their order, in rounds, until it has enough rows.

If a table is partitioned by the day of its time, every row of a later day sorts after all rows of the earlier ones. The
newest rows of one day are then the answer for the whole year, provided that there are enough. Each round is the query
itself over fewer shards, so the other shards are neither woken nor searched, and their nodes are not asked.

No round has a cold partition until the local ones before it have proved too few, so a query that they can answer does
not depend on the repository. For the same reason a LIMIT without an order reads the local partitions first,
and the newest time buckets of a GROUP BY are found in rounds too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression, limit_end
from cratepy.model.cluster.partitions import is_cold
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import Phase, QueryPlan, StatementContext
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Filter, Limit, Project, Relation, Scan, Sort
from cratepy.model.plan.walk import expressions_of, operators
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path, pays
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.partition_order import find_partition_order, order_partitions
from cratepy.plan_analysis.shard_pruning import keep_partitions, prune_phases
from cratepy.plan_analysis.volatility import is_volatile

#: Each round ends at this many times the partitions of the rounds before it. Up to this many are read at once.
_GROWTH: Final = 4


class PartitionRounds:
    """The rounds of one execution, and the rows that they have found."""

    def __init__(
        self, phases: tuple[Phase, ...], ordered: Sequence[Sequence[str]], *, local: int, count: int, is_appended: bool
    ) -> None:
        """``ordered`` has the uuids of the partitions, in groups of which each sorts before the next.

        The first ``local`` groups have no cold partition. Unless a round's rows ``is_appended`` to the earlier ones, it
        reads their partitions again and replaces them.
        """
        self._phases, self._ordered, self._local, self._is_appended = phases, ordered, local, is_appended
        #: The number of rows that is enough.
        self.count = count
        self.batches: list[pa.RecordBatch] = []
        self._row_count = self._bytes = 0

    @property
    def may_spare_cold(self) -> bool:
        """Return True if the rounds begin with local partitions, and would reach a cold one later."""
        return 0 < self._local < len(self._ordered)

    @property
    def is_too_large(self) -> bool:
        """Return True if the rows take too much memory, so that the query has to stream them from all partitions."""
        return self._bytes > limits.PARTITION_ROUNDS_BYTES_MAX

    def __iter__(self) -> Iterator[tuple[Phase, ...]]:
        """Yield the phases of each round. The caller passes its rows to :meth:`add` before it asks for the next."""
        start, end = 0, 1
        while start < len(self._ordered) and self._row_count < self.count:
            if not self._is_appended:
                self.batches, self._row_count, self._bytes = [], 0, 0
            if start < self._local:
                end = min(end, self._local)
            groups = self._ordered[start if self._is_appended else 0 : end]
            yield keep_partitions(self._phases, {uuid for group in groups for uuid in group})
            start, end = end, end * _GROWTH

    def add(self, batch: pa.RecordBatch) -> None:
        """Keep as many of a round's next rows as are still needed."""
        if (needed := self.count - self._row_count) > 0 and batch.num_rows:
            self.batches.append(batch.slice(0, needed))
            self._row_count += self.batches[-1].num_rows
            self._bytes += self.batches[-1].nbytes


def plan_rounds(phases: tuple[Phase, ...], state: ClusterState, context: StatementContext) -> PartitionRounds | None:
    """Return the rounds for a query's pruned phases, or None if it has to read all its partitions at once."""
    shards = phases[0].shards
    if len(shards) < 2:
        return None
    cold = {source.table_uuid for source in shards if is_cold(state, source.table_uuid)}
    if not (cold or pays(context, len(shards) > _GROWTH)) or (chain := _list_chain(phases)) is None:
        return None
    scan, *steps = chain
    sorts, caps = (
        [step for step in steps if isinstance(step, Sort)],
        [step for step in steps if isinstance(step, Limit)],
    )
    if not (isinstance(scan, Scan) and scan.partition_columns and caps and (sorts or cold)):
        return None
    # Groups that a statement shares are computed once, and not again for each round.
    groupings = [step for step in steps if isinstance(step, Aggregation)]
    if any(step.shared or (step.aggregates and not sorts) for step in groupings):
        return None
    # Other rounds cost more than they save, and run only to keep a query away from the repository.
    is_cheap = not groupings and not context.calls_user_functions
    if not (cold or is_cheap) or not _is_one_top_k(steps, sorts, caps, context):
        return None
    offset, end = _evaluate_offset(caps[-1], context), limit_end(caps[-1], context)
    if end is None or not 0 <= offset < end <= limits.LOCAL_FIRST_ROWS_MAX:
        return None
    is_cheap = is_cheap and end <= limits.LEADING_ROWS_MAX
    if not (cold or is_cheap):
        return None
    uuids = {source.table_uuid for source in shards}
    if not sorts:
        ordered: list[list[str]] | None = [list(group) for group in (uuids - cold, cold) if group]
    elif (order := find_partition_order(scan, steps[: steps.index(sorts[0])], sorts[0].keys[0])) is not None:
        ordered = order_partitions(state, scan, uuids, order)
    else:
        return None
    if ordered is None or len(ordered) < 2:
        return None
    local = next((index for index, group in enumerate(ordered) if not cold.isdisjoint(group)), len(ordered))
    if not (cold and local) and not (is_cheap and pays(context, len(ordered) > _GROWTH)):
        return None
    if not may_try(AccessPath.LEADING_ROWS, context):
        return None
    note_path(AccessPath.LEADING_ROWS, context)
    # A round may return more rows than are still needed, and an expression must not fail for those.
    after = steps[steps.index(caps[0]) :]
    is_appended = not offset and not any(may_fail(expression) for step in after for expression in expressions_of(step))
    # Without an order, a later partition may repeat a row of DISTINCT.
    is_appended = is_appended and (bool(sorts) or not groupings)
    return PartitionRounds(phases, ordered, local=local, count=end - offset, is_appended=is_appended)


def is_cut_worthwhile(parts: Sequence[QueryPlan], state: ClusterState, context: StatementContext) -> bool:
    """Return True if the LIMITs that were cut out of a query are all small, and one may spare it a cold partition.

    Only an execution can tell, because parameters and subqueries give counts and rule out partitions.
    """
    steps = (step for part in parts for phase in part.phases for step in operators(phase.relation))
    try:
        ends = [limit_end(step, context) for step in steps if isinstance(step, Limit)]
        if any(end is None or end > limits.LOCAL_FIRST_ROWS_MAX for end in ends):
            return False
        planned = (plan_rounds(prune_phases(part.phases, state, context), state, context) for part in parts)
        return any(rounds is not None and rounds.may_spare_cold for rounds in planned)
    except CrateError:
        return False  # The query itself raises the error, if it gets that far.


def _list_chain(phases: Sequence[Phase]) -> list[Relation] | None:
    """Return the operators from the first phase's leaf to the result, or None if any of them is of another kind."""
    chain: list[Relation] = []
    for phase in reversed(phases):
        step = phase.relation
        while isinstance(step, Project | Filter | Aggregation | Sort | Limit):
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
    """Return True if the operators keep the first rows in one order or none, and can be run again."""
    kinds = [type(step) for step in steps if not isinstance(step, Project)]
    wanted = ([Sort, Limit] if sorts else [Limit]) * len(caps)
    if kinds[kinds.index(Sort if sorts else Limit) :] != wanted:
        return False
    if any(
        is_volatile(expression, counts_user_functions=False) for step in steps for expression in expressions_of(step)
    ):
        return False
    if any(_evaluate_offset(cap, context) for cap in caps[:-1]):
        return False
    return all(sort.keys == sorts[0].keys for sort in sorts) and len({limit_end(cap, context) for cap in caps}) == 1


def _evaluate_offset(limit: Limit, context: StatementContext) -> int:
    offset: int | None = None if limit.offset is None else evaluate_expression(limit.offset, NO_COLUMNS, context)
    return offset or 0

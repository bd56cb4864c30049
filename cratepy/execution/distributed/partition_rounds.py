"""Runs ORDER BY with LIMIT over the partitions in their order, in rounds, until it has enough rows.

If a table is partitioned by the day of its time, every row of a later day sorts after all rows of the earlier ones. The
newest rows of one day are then the answer for the whole year, provided that there are enough. Each round is the query
itself over fewer shards, so the other shards are neither woken nor searched, and their nodes are not asked.

No round has a cold partition until the local ones before it have proved too few, so a query that they can answer does
not depend on the repository. For the same reason a LIMIT without an order reads the local partitions first,
and the newest time buckets of a GROUP BY are found in rounds too.

With 20 local daily partitions, ``ORDER BY ts DESC LIMIT 10`` reads the newest day. While it lacks rows, it reads the
next 3, the next 12, and then the rest. Start at ``plan_rounds``.

If each node ordered its own shards instead, all nodes would open their newest one, and idle shards would have to wake
to report their bounds.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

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

#: The bytes of the rows that a query keeps between its rounds. A larger result is streamed from all partitions.
PARTITION_ROUNDS_BYTES_MAX: Final = 64 * limits.MIB
#: Each round multiplies the partitions read so far by this. Up to this many partitions are not worth rounds.
_GROWTH: Final = 4


class _TopK(NamedTuple):
    """A query with a LIMIT over one scan. The lists go from the scan upwards, through all phases."""

    scan: Scan
    steps: list[Relation]
    #: Each phase sorts and limits the rows that it passes on, so one ORDER BY with LIMIT gives several of these.
    sorts: list[Sort]
    limits: list[Limit]
    groupings: list[Aggregation]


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
        return self._bytes > PARTITION_ROUNDS_BYTES_MAX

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
    if not cold and not pays(context, len(shards) > _GROWTH):
        return None
    query = _as_top_k(phases)
    if query is None or not (query.sorts or cold):
        # "SELECT * FROM t LIMIT 10" stops early by itself. It needs rounds only to read the local partitions first.
        return None
    # Other rounds cost more than they save, and run only to keep a query away from the repository.
    is_cheap = not query.groupings and not context.calls_user_functions
    if not (cold or is_cheap) or not _is_one_top_k(query, context):
        return None
    offset = _evaluate_offset(query.limits[-1], context)
    end = limit_end(query.limits[-1], context)
    if end is None or not 0 <= offset < end <= limits.LOCAL_FIRST_ROWS_MAX:
        # LIMIT NULL, LIMIT 0, or more rows than the rounds may collect.
        return None
    is_cheap = is_cheap and end <= limits.LEADING_ROWS_MAX
    if not (cold or is_cheap):
        return None
    ordered = _group_partitions(query, {source.table_uuid for source in shards}, cold, state)
    if ordered is None or len(ordered) < 2:
        return None
    local_count = next((index for index, group in enumerate(ordered) if not cold.isdisjoint(group)), len(ordered))
    # "ORDER BY ts DESC" begins with local partitions. "ORDER BY ts" begins with a cold one, and cannot spare it.
    may_spare_cold = bool(cold) and local_count > 0
    if not may_spare_cold and not (is_cheap and pays(context, len(ordered) > _GROWTH)):
        return None
    if not may_try(AccessPath.LEADING_ROWS, context):
        return None
    note_path(AccessPath.LEADING_ROWS, context)
    is_appended = not offset and _may_append_rounds(query)
    return PartitionRounds(phases, ordered, local=local_count, count=end - offset, is_appended=is_appended)


def _as_top_k(phases: Sequence[Phase]) -> _TopK | None:
    """Take a query apart, or return None unless it is a LIMIT over one scan of a partitioned table."""
    chain = _list_chain(phases)
    if chain is None:
        return None
    scan, *steps = chain
    if not isinstance(scan, Scan) or not scan.partition_columns:
        return None
    query = _TopK(
        scan=scan,
        steps=steps,
        sorts=[step for step in steps if isinstance(step, Sort)],
        limits=[step for step in steps if isinstance(step, Limit)],
        groupings=[step for step in steps if isinstance(step, Aggregation)],
    )
    if not query.limits:
        return None
    for grouping in query.groupings:
        if grouping.shared:
            # Groups that a statement shares are computed once, and not again for each round.
            return None
        if grouping.aggregates and not query.sorts:
            # In "SELECT host, count(*) … GROUP BY host LIMIT 10", every partition can add to a group.
            return None
    return query


def _group_partitions(query: _TopK, uuids: set[str], cold: set[str], state: ClusterState) -> list[list[str]] | None:
    """Return the partitions in groups, in the order to read them in, or None if they do not follow the query's."""
    if not query.sorts:
        # Any rows will do, so the local ones come first.
        return [list(group) for group in (uuids - cold, cold) if group]
    first_sort = query.sorts[0]
    order = find_partition_order(query.scan, query.steps[: query.steps.index(first_sort)], first_sort.keys[0])
    return None if order is None else order_partitions(state, query.scan, uuids, order)


def _may_append_rounds(query: _TopK) -> bool:
    """Return True if the rows of a round can follow those of the earlier rounds, in a query without OFFSET."""
    if query.groupings and not query.sorts:
        # In "SELECT DISTINCT host FROM t LIMIT 10", a later partition may repeat a row.
        return False
    # A round may return more rows than are still needed, and an expression must not fail for those.
    after_limit = query.steps[query.steps.index(query.limits[0]) :]
    return not any(may_fail(expression) for step in after_limit for expression in expressions_of(step))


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


def _is_one_top_k(query: _TopK, context: StatementContext) -> bool:
    """Return True if the operators keep the first rows in one order or none, and can be run again."""
    kinds = [type(step) for step in query.steps if not isinstance(step, Project)]
    of_each_phase = [Sort, Limit] if query.sorts else [Limit]
    if kinds[kinds.index(Sort if query.sorts else Limit) :] != of_each_phase * len(query.limits):
        # A filter or an aggregation follows the first limit, as in "SELECT * FROM (… LIMIT 10) WHERE a > 5".
        return False
    expressions = (expression for step in query.steps for expression in expressions_of(step))
    if any(is_volatile(expression, counts_user_functions=False) for expression in expressions):
        return False
    # Only the last limit may skip rows, and all have to sort alike and end at the same row.
    if any(_evaluate_offset(limit, context) for limit in query.limits[:-1]):
        return False
    if any(sort.keys != query.sorts[0].keys for sort in query.sorts):
        return False
    return len({limit_end(limit, context) for limit in query.limits}) == 1


def _evaluate_offset(limit: Limit, context: StatementContext) -> int:
    offset: int | None = None if limit.offset is None else evaluate_expression(limit.offset, NO_COLUMNS, context)
    return offset or 0

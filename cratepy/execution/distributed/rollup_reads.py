"""Decides, each time a query runs, which buckets of a rollup are read as stored and which are computed again.

If a row of 10:15 has arrived since an hourly rollup was refreshed, the bucket of 10:00 is computed from the table, and
unchanged hours are read from the rollup. The plan has *placeholders* for these two conditions on the time, which
``RollupReads.bind`` fills in. A *slot* numbers one read of a rollup in the plan.

The handler node asks the shard copies that the plan reads what has changed since their *marks*, the points in their
history that the rollup has aggregated. Each copy pins the snapshot that it answers for, and the query's scans then read
exactly those snapshots. A row that an update moves to another bucket meanwhile is therefore counted once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CrateError, NodeUnavailable, PeerUnavailable, RequestTimeout, StaleRouting
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.distributed.unroutable import Unroutable, missing_shards_error
from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.rollups import ShardMark, shard_key
from cratepy.model.plan.expressions import FALSE, TRUE, Expression, conjuncts
from cratepy.model.plan.plans import Phase, QueryPlan, StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Project,
    Relation,
    Scan,
    SetOperation,
    output_columns,
)
from cratepy.model.plan.rollup_reads import (
    IS_COUNTED,
    IS_KEPT,
    IS_RECOMPUTED,
    IS_SELECTED,
    IS_STORED,
    RollupRead,
    as_placeholder,
)
from cratepy.model.plan.walk import (
    child_expressions,
    conjunction,
    map_expressions,
    map_relations,
    operators,
    reference,
    replace_subexpressions,
    substitute,
)
from cratepy.plan_analysis.bucket_boundaries import Bucketing, as_bucketing
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.plan_analysis.span_conditions import build_span_condition
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.support.records import dataclass
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, END, NULL_TIME, Span, Spans, cover, intersect, subtract, unite

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.execution.distributed.phases import NodeServices
    from cratepy.storage.shard import Shard

FIND_CHANGES: Final = "rollup/changes"


class Question(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the changes of a timestamp column since a mark, on behalf of the read in ``slot``."""

    slot: int
    source: str
    mark: ShardMark | None
    gap: int


class AskedShard(msgspec.Struct, frozen=True, array_like=True):
    """A shard to pin. That of a rollup's own table has no questions."""

    table_uuid: str
    shard: int
    questions: list[Question]


class FindChanges(msgspec.Struct, frozen=True):
    """Asks a node to pin shards and report their changes, once it has the cluster state with this version.

    ``generations`` has the generation in which each rollup is read, by uuid, and ``skipped`` the boundaries of those
    that the plan takes to skip rows.
    """

    state_version: int
    shards: list[AskedShard] = []
    generations: dict[str, int] = {}
    skipped: dict[str, Boundary] = {}
    #: The job of a transaction, which reads the base tables as it has pinned them.
    pinned_job: str = ""


class FoundChanges(msgspec.Struct, frozen=True):
    """The reply to FindChanges: the pinned snapshots by shard, and (slot, shard, new mark, changed times)."""

    snapshots: dict[str, int]
    answers: list[tuple[int, str, ShardMark, Spans]]


@dataclass(frozen=True, slots=True)
class Changes:
    """The snapshots that a query reads, by shard, and for each of its slots their marks and the changed buckets."""

    snapshots: dict[str, int]
    marks: Mapping[int, dict[str, ShardMark]]
    buckets: Mapping[int, Spans]
    #: The changed times of the shards that have only gained rows. Those of the others may be of rows that are gone.
    added: Mapping[int, list[Span]]


class RollupReads:
    """Finds the changed buckets for this node's queries, and answers the questions of other nodes."""

    def __init__(self, *, cluster: ClusterService, copies: SearchableCopies, services: NodeServices) -> None:
        self._cluster, self._copies, self._services = cluster, copies, services

    def register(self) -> None:
        self._cluster.transport.register(FIND_CHANGES, FindChanges, self._answer)

    async def bind(self, plan: QueryPlan, context: StatementContext, state_version: int) -> QueryPlan:
        """Return the plan with conditions in place of its placeholders. Raises StaleRouting."""
        plan = self.prune(plan, context)
        changes = await self.find_changes(plan, state_version, context.job_id if context.transaction_id else "")
        context.warnings.update(dict.fromkeys(_list_warnings(plan, changes)))
        return self.prune(bind_plan(plan, changes, context))

    def prune(self, plan: QueryPlan, context: StatementContext | None = None) -> QueryPlan:
        """Return the plan without the shards that its filters rule out.

        Raise StaleRouting if a partition is gone. It must not just be left out, because the plan's rollups count on it.
        A table that a rollup only joins may be closed.
        """
        state = self._cluster.state
        tracked = {uuid for read in plan.rollups for uuid in (read.base_uuid, read.view_uuid)}
        for source in (source for phase in plan.phases for source in phase.shards):
            table = state.tables.get(source.table_uuid)
            if table is None or (table.definition.is_closed and source.scanned_uuid in tracked):
                raise StaleRouting("a table or partition was dropped or closed since the statement was planned")
        return replace(plan, phases=prune_phases(plan.phases, state, context))

    async def find_changes(self, plan: QueryPlan, state_version: int, pinned_job: str = "") -> Changes:
        """Pin the shards that the plan reads for its rollups, and find the changed buckets. Raises StaleRouting."""
        bucketings = {read.slot: list_bucketings(read) for read in plan.rollups}
        asked: dict[str, dict[str, AskedShard]] = {}
        for source in (source for phase in plan.phases for source in phase.shards):
            reads = [read for read in plan.rollups if read.base_uuid == source.scanned_uuid]
            if reads or any(read.view_uuid == source.scanned_uuid for read in plan.rollups):
                for number in source.shards:
                    key = shard_key(source.table_uuid, number)
                    questions = [
                        Question(read.slot, read.time_source, read.marks.get(key), bucketings[read.slot][0].width)
                        for read in reads
                    ]
                    asked.setdefault(source.node_id, {})[key] = AskedShard(source.table_uuid, number, questions)
        generations = {read.view_uuid: read.generation for read in plan.rollups}
        skipped = {read.view_uuid: read.skipped for read in plan.rollups if read.skipped is not None}
        replies = await self._ask(
            {
                node: FindChanges(state_version, [*found.values()], generations, skipped, pinned_job)
                for node, found in asked.items()
            }
        )
        marks: dict[int, dict[str, ShardMark]] = {read.slot: {} for read in plan.rollups}
        times = {read.slot: list(read.changed) for read in plan.rollups}
        added: dict[int, list[Span]] = {}
        known = {read.slot: read.marks for read in plan.rollups if read.changed != ALL_TIMES}
        for slot, key, mark, changed in (answer for reply in replies for answer in reply.answers):
            marks[slot][key] = mark
            times[slot] += changed
            if slot in known and ((old := known[slot].get(key)) is None or old.has_only_added(mark.seq_no, mark.rows)):
                added.setdefault(slot, []).extend(changed)
        snapshots = {key: seq_no for reply in replies for key, seq_no in reply.snapshots.items()}
        buckets = {slot: to_buckets(bucketings[slot], spans) for slot, spans in times.items()}
        return Changes(snapshots, marks, buckets, added)

    async def wait_until_applied(self, node_ids: Iterable[str], state_version: int) -> None:
        """Wait until these nodes have applied a cluster state. Raises StaleRouting if one does not confirm it."""
        await self._ask(dict.fromkeys(node_ids, FindChanges(state_version)))

    async def _ask(self, requests: Mapping[str, FindChanges]) -> list[FoundChanges]:
        """Send each node its request, concurrently, and return the replies."""
        own_id = self._cluster.node_id
        if requests.keys() == {own_id}:
            return [await self._answer(own_id, requests[own_id])]
        replies: list[FoundChanges] = []
        failures: list[Exception] = []

        async def ask(node_id: str, request: FindChanges) -> None:
            try:
                replies.append(await (self._answer if node_id == own_id else self._request)(node_id, request))
            except (StaleRouting, CrateError) as error:
                failures.append(error)

        async with trio.open_nursery() as nursery:
            for node_id, request in sorted(requests.items()):
                nursery.start_soon(ask, node_id, request)
        if failures:
            raise failures[0]
        return replies

    async def _request(self, node_id: str, request: FindChanges) -> FoundChanges:
        try:
            reply: FoundChanges = await self._cluster.transport.request(
                node_id, FIND_CHANGES, request, reply_type=FoundChanges, timeout_s=limits.REQUEST_TIMEOUT_S
            )
        except (PeerUnavailable, RequestTimeout) as error:
            lost = NodeUnavailable(f"node [{self._services.name_of(node_id)}] did not answer: {error}")
            raise Unroutable(lost, nodes=[node_id]) from error
        return reply

    async def _answer(self, _source: str, request: FindChanges) -> FoundChanges:
        """Pin this node's copies of the asked shards, and answer the questions about them."""
        if self._cluster.state.version < request.state_version:
            try:
                await self._cluster.wait_for(
                    lambda state: state.version >= request.state_version, timeout_s=limits.ROUTING_WAIT_S
                )
            except RequestTimeout as error:
                raise StaleRouting("a node has not received the latest cluster state") from error
        copies: dict[str, Shard] = {}
        for asked in request.shards:
            key, copy = shard_key(asked.table_uuid, asked.shard), self._copies.get(asked.table_uuid, asked.shard)
            if copy is None:
                raise missing_shards_error(self._services.name_of(self._cluster.node_id), [key], self._cluster.state)
            copies[key] = copy
        await self._copies.prepare(copies.values())
        found = FoundChanges({}, [])
        for asked in request.shards:
            copy = copies[key := shard_key(asked.table_uuid, asked.shard)]
            copy.record_search()
            snapshot = copy.pin([question.source for question in asked.questions])
            # The view is older than the snapshot, so the changes up to that include those up to the view.
            pinned = self._copies.find_view(request.pinned_job, (asked.table_uuid, asked.shard))
            if pinned is None or not asked.questions:
                found.snapshots[key] = snapshot.seq_no
            for question in asked.questions:
                arguments = snapshot, question.source, question.mark, question.gap
                answer = copy.find_changes_nowait(*arguments)
                answer = answer or await self._services.workers.compute(copy.find_changes, *arguments)
                if pinned is not None:
                    drafted = await self._services.workers.compute(pinned.cover_drafts, question.source)
                    answer = answer[0], cover([*answer[1], *drafted])
                found.answers.append((question.slot, key, *answer))
        # This comes after the pins: a refresh deletes rows only once every node with a copy knows that it may.
        for uuid, generation in request.generations.items():
            view = self._cluster.state.tables.get(uuid)
            if view is None or (progress := view.definition.rollup) is None:
                continue
            if progress.readable_from > generation:
                raise StaleRouting("a materialized view was refreshed twice since the statement was planned")
            # Likewise, expired rows are deleted and late ones accepted only once every node knows what is skipped.
            if progress.skipped != request.skipped.get(uuid):
                raise StaleRouting("rows have expired since the statement was planned")
        return found


def _list_warnings(plan: QueryPlan, changes: Changes) -> Iterator[str]:
    """Yield the warnings of the rollups in which a value that the plan reads may leave out late rows."""
    for read in plan.rollups:
        if (warning := read.warning) is not None:
            if warning.is_due or intersect(unite(changes.added.get(read.slot, ())), warning.expired_times):
                yield warning.text


def list_bucketings(read: RollupRead) -> list[Bucketing]:
    """Return the buckets of each view from the base table up to the one that is read."""
    found = [bucketing for bucketing in map(as_bucketing, read.buckets) if bucketing is not None]
    assert len(found) == len(read.buckets)
    return found


def to_buckets(bucketings: Iterable[Bucketing], times: Iterable[Span]) -> Spans:
    """Return whole buckets of the last view that contain everything which rows at these times contribute to."""
    spans = cover(times)
    for bucketing in bucketings:
        spans = bucketing.widen(spans)
    return spans


def bind_plan(
    plan: QueryPlan, changes: Changes, context: StatementContext, chosen: Mapping[tuple[str, int], Spans] = {}
) -> QueryPlan:
    """Replace a plan's placeholders, and fix its scans to the snapshots in which the changes were found.

    A refresh has ``chosen`` the times for some placeholders, by their function and slot.
    """
    times: dict[tuple[str, int], Spans] = {}
    for read in plan.rollups:
        asked, bucketing, wanted = _evaluate_bounds(read, context), list_bucketings(read)[-1], read.wanted
        # A stored bucket is usable only if it lies wholly within the query's bounds and has not changed.
        covered = () if asked is None else bucketing.narrow(max(asked[0], read.usable_from), asked[1])
        stored = subtract(covered, changes.buckets[read.slot])
        rest = subtract(wanted if asked is None else intersect(wanted, unite([asked])), stored)
        if read.reader is not None and wanted != ALL_TIMES:
            stored = intersect(stored, wanted)
        if read.reader is not None and read.usable_from > NULL_TIME:
            rest = intersect(rest, bucketing.widen(times.get((IS_RECOMPUTED, read.reader), ALL_TIMES)))
        for function, spans in (IS_STORED, stored), (IS_RECOMPUTED, rest), (IS_KEPT, wanted), (IS_SELECTED, ALL_TIMES):
            times[function, read.slot] = chosen.get((function, read.slot), spans)

    def to_condition(expression: Expression) -> Expression | None:
        if (found := as_placeholder(expression)) is None:
            return None
        function, time, slot = found
        if function == IS_COUNTED:
            counted = next(read.counted for read in plan.rollups if read.slot == slot)
            return substitute(counted, dict(enumerate(child_expressions(expression))))
        return build_span_condition(time, times[function, slot])

    def bind(relation: Relation) -> Relation:
        return _simplify(map_expressions(relation, lambda expression: replace_subexpressions(expression, to_condition)))

    phases = tuple(_with_relation(phase, map_relations(phase.relation, bind)) for phase in plan.phases)
    return replace(plan, phases=phases, rollups=(), snapshots=changes.snapshots)


def _evaluate_bounds(read: RollupRead, context: StatementContext) -> Span | None:
    """Return the span of the times that a query's bounds allow, or None if a bound is NULL or extreme."""
    start, end = EARLIEST if read.bounds else NULL_TIME, END
    for bound in read.bounds:
        value = evaluate_constants([bound.value], context)[0]
        if value is None or not EARLIEST < value < END - 1:
            return None
        edge = value + (bound.operator in ("op_>", "op_<="))
        start, end = (max(start, edge), end) if bound.operator in ("op_>", "op_>=") else (start, min(end, edge))
    return start, end


def _simplify(relation: Relation) -> Relation:
    """Remove the conditions that are true from a scan, and the branches that have no rows from a union."""
    match relation:
        case Scan(filter=condition) if condition is not None:
            remaining = conjunction(conjuncts(condition))
            return replace(relation, filter=None if remaining == TRUE else remaining)
        case SetOperation(kind="union_all", children=(left, right)) if _is_empty(left) or _is_empty(right):
            kept = left if _is_empty(right) else right
            pairs = zip(relation.columns, output_columns(kept), strict=True)
            return Project(kept, tuple(Item(to.id, to.name, reference(column)) for to, column in pairs))
    return relation


def _is_empty(relation: Relation) -> bool:
    """Return True if the operators only project, filter and group a scan whose filter is false."""
    while isinstance(relation, Project | Filter) or (isinstance(relation, Aggregation) and relation.keys):
        relation = relation.child
    return isinstance(relation, Scan) and FALSE in conjuncts(relation.filter)


def _with_relation(phase: Phase, relation: Relation) -> Phase:
    """Return the phase with another relation, and without the shards that it no longer reads."""
    scans = (operator for operator in operators(relation) if isinstance(operator, Scan))
    read = {scan.table_uuid for scan in scans if not _is_empty(scan)}
    return replace(
        phase, relation=relation, shards=tuple(shard for shard in phase.shards if shard.scanned_uuid in read)
    )

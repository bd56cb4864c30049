"""Rewrites a query so that it reads rollups: where it names one, and where one can answer an aggregation of its table.

Either way, the groups come from two places, and each bucket from exactly one::

    Aggregation                                merges partial aggregates; left out if each group has one row
    └ Union all
      ├ Filter _is_stored(bucket)              and _is_counted(…), for the rows of the view's generation
      │ └ Scan of the view's table
      └ Aggregation                            partial aggregates
        └ Filter _is_recomputed(time)          and the view's WHERE
          └ Scan of the base table

The rewrite runs before the optimizer, which pushes the query's filters into both scans.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from cratepy.errors import ClusterBlock, CrateError, RelationClosed, TypeMismatch, UnsupportedFeature, ViewNotPopulated
from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.materialized_views import RECOMPUTED
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access, require_owner
from cratepy.model.catalog.rollup_history import name_history_table
from cratepy.model.catalog.rollups import table_of_shard
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.rollup_sources import may_read_sources
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Aggregate, Column, Expression, Literal
from cratepy.model.plan.plans import QueryPlan
from cratepy.model.plan.relations import (
    Aggregation,
    Barrier,
    Filter,
    Item,
    OutputColumn,
    Project,
    Relation,
    Scan,
    ScanColumn,
    SetOperation,
    children,
    with_children,
)
from cratepy.model.plan.rollup_reads import (
    IS_RECOMPUTED,
    IS_SELECTED,
    ReadWarning,
    RollupRead,
    as_placeholder,
    build_placeholder,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    expressions_of,
    item_reference,
    operators,
    subexpressions,
    substitute,
    unused_ids,
)
from cratepy.model.settings.access_paths import AccessPath, Declined, PlanningScope, run_path
from cratepy.model.settings.session_settings import VIEW_READS
from cratepy.plan_analysis.restrictions import INEQUALITIES, Term, analyze_condition, required_parts
from cratepy.plan_analysis.span_conditions import build_span_condition
from cratepy.sql.plan.rollups.definition import (
    COUNT_ALL,
    GroupedScan,
    Rollup,
    as_grouped_scan,
    cast_if_needed,
    cast_stored,
)
from cratepy.sql.plan.rollups.group_parts import GroupParts
from cratepy.sql.plan.rollups.matching import GroupInputs, Match, match_rollup
from cratepy.sql.plan.rollups.split_groups import find_splitting_times
from cratepy.sql.plan.rollups.stored_rows import StoredRows, build_counted_condition
from cratepy.sql.plan.rollups.system_columns import compute_system_columns, has_system_columns
from cratepy.sql.plan.rules.barriers import add_barrier, has_barrier, has_leaking_filter, without_barriers
from cratepy.sql.plan.rules.constants import Fold, fold_constants
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, NULL_TIME, Spans, subtract, unite


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupCatalog:
    """The rollups of a cluster state, as the statements of one session may use them."""

    state: ClusterState
    access: Access
    #: Returns the uuids of the rollups that read a relation.
    list_rollups: Callable[[RelationName], Sequence[str]]
    #: Analyzes the query of a rollup. Raises a CrateError if it is no longer valid.
    describe: Callable[[TableDefinition], Rollup]
    #: The view that the session refreshes, whose table it reads as it is.
    maintained_uuid: str

    def concerns(self, step: Relation) -> bool:
        """Return True if the operator scans a rollup, or groups the rows of a relation that has one."""
        if isinstance(step, Aggregation):
            return (scan := _find_grouped_scan(step)) is not None and bool(self.list_rollups(scan.table))
        table = self.state.tables.get(step.table_uuid) if isinstance(step, Scan) else None
        return table is not None and table.definition.rollup is not None

    def reads_groups(self, scan: Scan) -> bool:
        """Return True if a scan reads the columns of a rollup as a user sees them, which may take an aggregation."""
        is_view = self.concerns(scan) and scan.table == self.state.tables[scan.table_uuid].definition.name
        return is_view and scan.table_uuid != self.maintained_uuid and not has_system_columns(scan)


def read_rollups(
    relation: Relation, catalog: RollupCatalog, paths: PlanningScope, fold: Fold
) -> tuple[Relation, list[RollupRead]]:
    """Return the query with its reads of rollups in place, and a description of each read."""
    rewriter = _Rewriter(catalog, paths, fold, unused_ids(relation).__next__)
    return rewriter.rewrite(relation), rewriter.reads


def attach_reads(plan: QueryPlan, reads: Sequence[RollupRead]) -> QueryPlan:
    """Return the plan in which it and each of its subplans lists the reads whose placeholders it has."""
    expressions = (
        expression for phase in plan.phases for step in operators(phase.relation) for expression in expressions_of(step)
    )
    slots = {
        found[2] for expression in expressions for node in subexpressions(expression) if (found := as_placeholder(node))
    }
    subplans = tuple(replace(subplan, plan=attach_reads(subplan.plan, reads)) for subplan in plan.subplans)
    return replace(plan, rollups=tuple(read for read in reads if read.slot in slots), subplans=subplans)


def follow_refreshes(plan: QueryPlan, state: ClusterState) -> QueryPlan:
    """Return a cached plan as the compiler would make it now, if only refreshes of its rollups have happened since."""
    if not plan.rollups and not plan.subplans:
        return plan
    subplans = tuple([replace(subplan, plan=follow_refreshes(subplan.plan, state)) for subplan in plan.subplans])
    reads = tuple([_with_last_refresh(read, state) for read in plan.rollups])
    is_current = reads == plan.rollups and subplans == plan.subplans
    return plan if is_current else replace(plan, rollups=reads, subplans=subplans)


def _with_last_refresh(read: RollupRead, state: ClusterState) -> RollupRead:
    """Return the read with its rollup's generation. No other part of a query's plan may depend on that."""
    tables = state.tables
    view = tables[read.view_uuid].definition
    progress = view.rollup
    assert progress is not None
    marks, changed = (progress.marks, progress.pending) if read.fingerprint == progress.fingerprint else ({}, ALL_TIMES)
    if read.base_uuid:
        present = {uuid for uuid in tables_with_shards(state, read.base_uuid) if not tables[uuid].definition.is_closed}
        gone = (span for key, mark in marks.items() if table_of_shard(key) not in present for span in mark.extent)
        changed = unite((*changed, *gone))
    return replace(
        read,
        generation=progress.generation,
        counted=build_counted_condition(view),
        marks=marks,
        changed=changed if read.base_uuid else (),
    )


def describe_reads(plan: QueryPlan) -> Iterator[str]:
    """Yield a line of EXPLAIN for each rollup that the plan reads."""
    for read in plan.rollups:
        rest = "changed and partial buckets from its source" if read.base_uuid else "stored buckets only"
        yield f"Rollup[{read.name or 'a materialized view'} | {rest}]"
    for subplan in plan.subplans:
        yield from describe_reads(subplan.plan)


class _Rewriter:
    """Rewrites one query."""

    def __init__(self, catalog: RollupCatalog, paths: PlanningScope, fold: Fold, new_id: Callable[[], int]) -> None:
        self._catalog, self._state, self._fold, self._new_id = catalog, catalog.state, fold, new_id
        self._is_fresh = paths.settings.get(VIEW_READS) != "stored" or bool(catalog.maintained_uuid)
        self._paths = paths
        self.reads: list[RollupRead] = []

    def rewrite(self, relation: Relation) -> Relation:
        """Replace the scans of rollups in a tree, and the aggregations that a rollup can answer."""
        if isinstance(relation, Scan):
            rows = self._expand(relation)
            return add_barrier(rows) if rows is not relation and self._hides_rows(relation) else rows
        if isinstance(relation, Aggregation) and (found := self._find_match(relation)):
            answer = self._answer(*found)
            return add_barrier(answer) if has_barrier(relation) else answer
        return with_children(relation, [self.rewrite(child) for child in children(relation)])

    # --- queries that name the view ----------------------------------------------------------------------------------

    def _hides_rows(self, scan: Scan) -> bool:
        """Return True if the scanned rollup leaves out rows or groups of sources that the user may not read."""
        view = self._state.tables[scan.table_uuid].definition
        if self._catalog.maintained_uuid or may_read_sources(view, self._state, self._catalog.access):
            return False
        levels = self._catalog.describe(view).levels
        return any(level.groups.conditions or level.having or level.join is not None for level in levels)

    def _expand(self, scan: Scan, reader: int | None = None) -> Relation:
        """Return the rows of a rollup for a scan of its table. Any other scan is returned as it is.

        ``reader`` is the slot of a rollup above, which also gets the buckets that this one no longer shows.
        """
        table = self._state.tables.get(scan.table_uuid)
        if table is None or table.definition.rollup is None:
            return scan
        if scan.table == RECOMPUTED:
            return self._recompute(scan, self._describe_for_owner(table.definition, reads_joined=False))
        if scan.table == name_history_table(table.definition.name):
            rollup = self._catalog.describe(table.definition)
            return StoredRows(rollup, rollup.table.name, self._new_id).build_expired(scan.columns)
        if scan.table_uuid == self._catalog.maintained_uuid:
            return scan
        assert table.definition.materialized is not None
        if not table.definition.materialized.is_populated:
            raise ViewNotPopulated(f'materialized view "{scan.table}" has not been populated')
        rollup = self._catalog.describe(table.definition)
        if has_system_columns(scan):
            return compute_system_columns(
                scan, rollup, self._new_id, lambda stored_scan: self._expand(stored_scan, reader)
            )
        if self._is_fresh and not self._catalog.maintained_uuid:  # A refresh gets the error of its scan.
            self._check_sources(rollup)
        if self._is_fresh or rollup.join is not None:
            self._describe_for_owner(table.definition, reads_joined=True, reads_first=self._is_fresh)
        inputs = GroupInputs(rollup, self._new_id)
        keys = [Item(self._new_id(), key.name, _find(inputs, key.expression)) for key in rollup.groups.keys]
        outputs = [_find_output(rollup, column) for column in scan.columns]
        used = column_ids(*(output for _, output in outputs), *rollup.having)
        parts = GroupParts(inputs) if rollup.progress.has_expired_rows or rollup.join is not None else None
        values: dict[int, Expression] = {
            old.id: new.expression if parts is None else item_reference(new)
            for old, new in zip(rollup.groups.keys, keys, strict=True)
        }
        join = None if rollup.join is None else rollup.join.renumber(self._new_id)
        values |= {} if join is None else join.columns
        for item in (item for item in rollup.groups.aggregates if item.id in used):
            assert isinstance(item.expression, Aggregate)
            values[item.id] = _find(inputs, item.expression) if parts is None else parts.merge(item.expression)
        having = [substitute(condition, values) for condition in rollup.having]
        results = [substitute(output, values) for _, output in outputs]
        if parts is not None:
            having = parts.complete_conditions(having)
            results = [parts.complete_output(found[0], result) for found, result in zip(outputs, results, strict=True)]
        read = self._add_read(rollup, str(rollup.table.name), is_fresh=self._is_fresh)
        if reader is not None:
            progress = rollup.progress
            usable_from = progress.start if progress.start > progress.kept_from else NULL_TIME
            wanted = _list_times_from(progress.kept_from)
            self.reads[-1] = replace(read, reader=reader, wanted=wanted, usable_from=usable_from)
        splitting = find_splitting_times(rollup, [item for item in rollup.groups.aggregates if item.id in used])
        if splitting or (parts is not None and parts.may_leave_out and rollup.progress.has_expired_rows):
            self.reads[-1] = replace(self.reads[-1], warning=self._describe_warning(rollup, splitting))
        history = {} if parts is None else parts.history
        groups = self._read_groups(inputs, read, rollup.groups.scan, self._exclude_skipped(rollup), history)
        if parts is not None and join is not None:
            stored_keys = {old.id: new.expression for old, new in zip(rollup.groups.keys, keys, strict=True)}
            groups = join.apply(groups, stored_keys, parts.merges)
        elif parts is not None:
            groups = Aggregation(groups, tuple(keys), tuple(parts.merges))
        items = tuple(Item(to.id, to.name, result) for to, result in zip(scan.columns, results, strict=True))
        return Project(_filter(groups, having), items)

    def _check_sources(self, rollup: Rollup) -> None:
        """Raise an error if the table or a view below a rollup cannot be read, and so neither its latest changes."""
        advice = f"SET {VIEW_READS} = 'stored' reads the rows of its last refresh"
        for level in rollup.levels:
            source = self._state.tables[level.groups.scan.table_uuid].definition
            if source.is_closed:
                raise RelationClosed(f"The source of a materialized view is closed. {advice}")
            if source.settings.get("blocks.read") is True:
                raise ClusterBlock(f"The source of a materialized view is blocked for reads. {advice}")

    def _describe_warning(self, rollup: Rollup, splitting: Spans) -> ReadWarning:
        """Return the warning for a read of values that cannot be merged, or that rows at ``splitting`` times spoil."""
        name, progress = rollup.table.name, rollup.progress
        view = f"materialized view '{name}'" if self._catalog.access.sees(name.schema, name.name) else "a view"
        text = (
            f"Some groups of {view} have changed after they had begun to expire. "
            "Their values that cannot be merged may leave out the late rows"
        )
        end = rollup.expired_end
        times = () if end is None or progress.skipped is not None else unite([(EARLIEST, end)])
        if splitting:
            text += ", or count a group of the view below twice"
            times = splitting if rollup.levels[0].progress.skipped is None else ()
        return ReadWarning(text=text, is_due=bool(progress.incomplete), expired_times=times)

    def _exclude_skipped(self, rollup: Rollup) -> list[Expression]:
        """Return the condition, if one is needed, that a row of the table has not been counted as expired."""
        if (skipped := rollup.progress.skipped) is None:
            return []
        time = self._find_time(rollup, skipped)
        return [build_span_condition(time, _list_times_from(skipped.to_ticks(time.type.unit)))]

    def _find_time(self, rollup: Rollup, boundary: Boundary) -> Column:
        """Return the column of a boundary in the rollup's table, in canonical form."""
        table = self._state.tables[rollup.groups.scan.table_uuid].definition
        column = table.column(boundary.column)
        if column is None or not column.type.is_timestamp:
            raise TypeMismatch(f"'{table.name}' has lost the timestamp column '{boundary.column}' while rows expired")
        return Column(column.oid, column.name, column.type)

    def _describe_for_owner(self, table: TableDefinition, *, reads_joined: bool, reads_first: bool = True) -> Rollup:
        """Describe a rollup whose source is about to be read, after checking that its owner may still read that.

        A refresh does not read the joined tables, so it can take over expiring rows without a privilege on those.
        A reader ignores their blocks: the join stands in for stored columns, which no block of a source would hide.
        """
        assert table.materialized is not None
        rollup = self._catalog.describe(table)
        require_owner(self._state.roles, table.materialized.owner, table.name)
        for source in table.materialized.sources[: None if reads_joined else 1]:
            Access(self._state.roles, table.materialized.owner).require("DQL", source.name.schema, source.name.name)
        if reads_first:
            check_blocks(self._state.tables[rollup.groups.scan.table_uuid].definition, "READ")
        return rollup

    def _recompute(self, scan: Scan, rollup: Rollup) -> Relation:
        """Return the rows that a refresh writes to the scanned columns of a rollup's table."""
        inputs = GroupInputs(rollup, self._new_id)
        keys = {key.id: _find(inputs, key.expression) for key in rollup.groups.keys}
        values = {name: substitute(output, keys) for name, output in rollup.filled_outputs.items()}
        values |= {value.column_name: _find(inputs, value.expression) for value in rollup.stored_values}
        read = self._add_read(rollup, str(rollup.table.name), is_fresh=True)
        items = tuple(Item(to.id, to.name, cast_stored(values[to.name], to.type)) for to in scan.columns)
        conditions = self._exclude_skipped(rollup)
        if (seal := self._state.tables[rollup.groups.scan.table_uuid].definition.seal) is not None:
            conditions.append(build_placeholder(IS_SELECTED, self._find_time(rollup, seal.boundary), read.slot))
        return Project(self._aggregate_source(inputs, read, rollup.groups.scan, conditions), items)

    # --- queries of the base table -----------------------------------------------------------------------------------

    def _find_match(self, aggregation: Aggregation) -> tuple[GroupedScan, Match] | None:
        """Return an aggregation in canonical form with the smallest rollup that can answer it, or None."""
        scan = _find_grouped_scan(aggregation)
        if scan is None or not (views := self._catalog.list_rollups(scan.table)):
            return None
        return run_path(AccessPath.ROLLUPS, self._paths, self._match, aggregation, scan, views)

    def _match(
        self, aggregation: Aggregation, scan: Scan, uuids: Sequence[str]
    ) -> tuple[GroupedScan, Match] | Declined | None:
        """Try the rollups of the scanned table. The reason for declining mentions only those that the user may see."""
        views = [self._state.tables[uuid].definition for uuid in uuids if uuid != self._catalog.maintained_uuid]
        visible = sorted(
            str(view.name) for view in views if self._catalog.access.sees(view.name.schema, view.name.name)
        )
        folded = fold_constants(aggregation, self._fold)
        if has_barrier(folded):
            # A rollup tests the conditions in other places and in another order.
            if has_leaking_filter(folded):
                return Declined("a condition on a view that hides rows can fail") if visible else None
            folded = without_barriers(folded)
        query = as_grouped_scan(folded) if isinstance(folded, Aggregation) else None
        if query is None:
            reason = "the query reads a system column or a sub-column, or has a correlated, volatile or huge expression"
            return Declined(reason) if visible else None
        if _may_be_direct_read(query, self._state.tables[scan.table_uuid].definition):
            return Declined("the query counts all rows or filters by the whole primary key") if visible else None
        outcomes: dict[str, Rollup | Match | Declined] = {str(view.name): self._describe_usable(view) for view in views}
        usable = [rollup for rollup in outcomes.values() if isinstance(rollup, Rollup)]
        for rollup in sorted(usable, key=lambda candidate: (-candidate.bucketing.width, len(candidate.stored_keys))):
            found = outcomes[str(rollup.table.name)] = match_rollup(query, rollup, self._new_id)
            if isinstance(found, Match):
                return query, found
        reasons = [f"{name} {outcome.reason}" for name in visible if isinstance(outcome := outcomes[name], Declined)]
        return Declined("; ".join(reasons)) if reasons else None

    def _describe_usable(self, view: TableDefinition) -> Rollup | Declined:
        """Describe a rollup if it has current rows and can be read. A query never fails for the others."""
        if not _is_readable(self._state, view):
            return Declined("is not populated, or has a shard that cannot be read")
        try:
            rollup = self._catalog.describe(view)
        except CrateError:
            return Declined("has a query that is no longer valid")
        if rollup.lower is not None:
            return Declined("reads another rollup")
        if (skipped := rollup.progress.skipped) is not None and skipped.column != rollup.bucketing.column.name:
            return Declined("has skipped expired rows by another column than that of its buckets")
        if rollup.fingerprint != rollup.progress.fingerprint:
            return Declined("has not been refreshed since it was created or its definition changed")
        return rollup

    def _answer(self, query: GroupedScan, found: Match) -> Relation:
        """Return the relation that computes an aggregation from a rollup, with the aggregation's output columns."""
        rollup = found.inputs.rollup
        name = rollup.table.name
        read = self._add_read(
            rollup, str(name) if self._catalog.access.sees(name.schema, name.name) else "", is_fresh=True
        )
        start, skipped = rollup.progress.start, rollup.progress.skipped
        start = start if skipped is None else max(start, skipped.to_ticks(rollup.bucketing.column.type.unit))
        usable_from = found.usable_from if start == EARLIEST else max(found.usable_from, start)
        self.reads[-1] = replace(read, bounds=tuple(found.bounds), wanted=ALL_TIMES, usable_from=usable_from)
        groups = self._read_groups(found.inputs, read, query.scan, found.time_conditions, None)
        groups, keys = _filter(groups, found.conditions), tuple(found.keys)
        if not found.has_same_groups:
            groups = Aggregation(groups, keys, tuple(found.merges))
            keys = tuple(replace(key, expression=item_reference(key)) for key in keys)
        return Project(groups, (*keys, *found.results))

    # --- the two places ----------------------------------------------------------------------------------------------

    def _add_read(self, rollup: Rollup, name: str, *, is_fresh: bool) -> RollupRead:
        """Describe a read of all buckets that the view keeps, and give it the next slot."""
        progress, lowest = rollup.progress, rollup.levels[0]
        revisions = sum(level.progress.revision for level in rollup.levels[:-1])
        fingerprint = f"{rollup.fingerprint}/{revisions}" if revisions else rollup.fingerprint
        read = RollupRead(
            slot=len(self.reads),
            name=name,
            view_uuid=rollup.table.uuid,
            base_uuid=lowest.groups.scan.table_uuid if is_fresh else "",
            time_source=f"c{lowest.bucketing.column.id}",
            buckets=tuple(level.bucketing.expression for level in rollup.levels),
            fingerprint=fingerprint,
            wanted=_list_times_from(progress.start),
            skipped=progress.skipped,
        )
        self.reads.append(_with_last_refresh(read, self._state))
        return self.reads[-1]

    def _read_groups(
        self,
        inputs: GroupInputs,
        read: RollupRead,
        scan: Scan,
        conditions: Sequence[Expression],
        history: Mapping[str, Column] | None,
    ) -> Relation:
        """Return the columns of ``inputs`` for the stored and the changed buckets. ``conditions`` filter the source.

        Expired rows are read, with the hidden columns in ``history``, unless that is None.
        """
        rollup, values = inputs.rollup, [value for value, _ in inputs.columns.values()]
        shown_name = rollup.table.name if read.name else RelationName(scan.table.schema, f"rollup of {scan.table.name}")
        with_expired, history = history is not None, history or {}
        stored = StoredRows(rollup, shown_name, self._new_id).build(
            values, history, read.slot, with_expired=with_expired
        )
        wanted = (*(column for _, column in inputs.columns.values()), *history.values())
        columns = tuple(OutputColumn(column.id, column.name, column.type) for column in wanted)
        if not read.base_uuid:
            assert isinstance(stored, Project)
            pairs = zip(stored.items, columns, strict=True)
            return replace(stored, items=tuple(replace(item, id=column.id) for item, column in pairs))
        changed = self._aggregate_source(inputs.renumber(), read, scan, conditions)
        nulls = (Item(self._new_id(), column.name, Literal(None, column.type)) for column in history.values())
        changed = replace(changed, items=(*changed.items, *nulls))
        return SetOperation(kind="union_all", children=(stored, changed), columns=columns)

    def _aggregate_source(
        self, inputs: GroupInputs, read: RollupRead, scan: Scan, conditions: Sequence[Expression]
    ) -> Project:
        """Return the columns of ``inputs``, in their order, computed from the rows of the changed buckets."""
        rollup = inputs.rollup
        is_changed = build_placeholder(IS_RECOMPUTED, rollup.time, read.slot)
        conditions = (is_changed, *rollup.groups.conditions, *conditions)
        expressions = (*conditions, *(value.expression for value, _ in inputs.columns.values()))
        used = {
            node.id: node
            for expression in expressions
            for node in subexpressions(expression)
            if isinstance(node, Column)
        }
        renamed = {oid: replace(column, id=self._new_id()) for oid, column in used.items()}
        columns = tuple(ScanColumn(new.id, new.name, new.type, f"c{oid}") for oid, new in renamed.items())
        # A text index has only the current rows, and this scan may have to read earlier ones.
        rows = self._expand(replace(scan, columns=columns, exact_indexes=()), read.slot)
        items = [Item(to.id, to.name, substitute(value.expression, renamed)) for value, to in inputs.columns.values()]
        groups = Aggregation(
            _filter(rows, [substitute(condition, renamed) for condition in conditions]),
            tuple(item for item in items if not isinstance(item.expression, Aggregate)),
            tuple(item for item in items if isinstance(item.expression, Aggregate)),
        )
        return Project(groups, tuple(replace(item, expression=item_reference(item)) for item in items))


def _find_grouped_scan(aggregation: Aggregation) -> Scan | None:
    """Return the scan whose rows an aggregation groups, after filters and projections only, or None."""
    scan = aggregation.child
    while isinstance(scan, Filter | Project | Barrier):
        scan = scan.child
    return scan if isinstance(scan, Scan) else None


def _find(inputs: GroupInputs, expression: Expression) -> Column:
    """Return the column for a key or an aggregate of the rollup's own query."""
    column = inputs.find(expression)
    assert column is not None
    return column


def _list_times_from(start: int) -> Spans:
    """Return the times from a start on, and NULL."""
    return subtract(ALL_TIMES, unite([(EARLIEST, start)]))


def _find_output(rollup: Rollup, column: ScanColumn) -> tuple[int, Expression]:
    """Return the position of a scanned column of the view, and its expression over the keys and aggregates."""
    for position, (defined, output) in enumerate(zip(rollup.table.columns, rollup.outputs, strict=False)):
        if column.source == f"c{defined.oid}":
            if output.type != column.type and output.type.kind != TypeKind.NUMERIC:
                raise TypeMismatch(
                    f"The query of materialized view '{rollup.table.name}' now gives {output.type.name} for column "
                    f"'{column.name}'. Use REFRESH MATERIALIZED VIEW"
                )
            return position, cast_if_needed(output, column.type)
    raise UnsupportedFeature(
        f"Materialized view '{rollup.table.name}' is incremental and has no '{column.name}'. Select its own columns"
    )


def _may_be_direct_read(query: GroupedScan, table: TableDefinition) -> bool:
    """Return True for a bare row count, and for a filter on the whole primary key, which sees unrefreshed rows."""
    if not query.keys and not query.conditions and all(item.expression == COUNT_ALL for item in query.aggregates):
        return True
    compared = [condition for condition in query.conditions if not _is_range(condition)]
    names = {node.name for expression in compared for node in subexpressions(expression) if isinstance(node, Column)}
    return bool(table.primary_key) and names.issuperset(table.primary_key)


def _is_range(condition: Expression) -> bool:
    parts = required_parts(analyze_condition(condition))
    return all(isinstance(part, Term) and part.operator in INEQUALITIES for part in parts)


def _is_readable(state: ClusterState, view: TableDefinition) -> bool:
    """Return True if the view is populated, and every shard of it is open and has a started primary."""
    assert view.materialized is not None
    tables = [state.tables[uuid] for uuid in (view.uuid, *tables_with_shards(state, view.uuid))]
    return view.materialized.is_populated and all(
        not table.definition.is_closed
        and table.definition.settings.get("blocks.read") is not True
        and all(routing.primary is not None and routing.primary.node_id in state.nodes for routing in table.routing)
        for table in tables
    )


def _filter(relation: Relation, conditions: Sequence[Expression]) -> Relation:
    return Filter(relation, conjunction(conditions)) if conditions else relation

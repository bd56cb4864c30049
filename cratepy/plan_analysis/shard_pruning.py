"""Removes from a physical plan the shards that its filters rule out, and the nodes that are then left without work.

A filter rules out partitions (:mod:`cratepy.plan_analysis.partition_pruning`), and it rules out shards if it compares
the routing column with constants. Take ``SELECT count(*) FROM t WHERE id = $1`` on the handler node n1, for a table
that is routed by ``id``, and a parameter that belongs to shard 0. Pruning has three steps::

    as planned                      phase 0 on n1, n2, n3 counts in shards 0, 1, 2    phase 1 on n1 adds the counts
    without unneeded shards         phase 0 on n1, n2, n3 counts in shard 0           phase 1 on n1 adds the counts
    without idle nodes              phase 0 on n1 counts in shard 0                   phase 1 on n1 adds the counts
    with local phases merged        phase 0 on n1 does both, and no rows are exchanged

Pruning changes finished phases, so that it serves the planner for literals, and the handler node once the parameters
are known.
"""

from __future__ import annotations

import operator
from collections.abc import Container, Iterable, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.routing import key_text, shard_of
from cratepy.model.cluster.series_placement import find_series_placement, place_target
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import HashPartition, Output, Phase, ShardSource, StatementContext
from cratepy.model.plan.relations import (
    ExchangeInput,
    Project,
    Relation,
    Scan,
    SeriesEvaluation,
    SystemScan,
    children,
    with_children,
)
from cratepy.model.plan.walk import has_subquery_or_recursion, operators
from cratepy.model.settings.access_paths import AccessPath, PathScope, note_path
from cratepy.plan_analysis.bounds import compute_bounds
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from cratepy.plan_analysis.restrictions import restrictions_of
from cratepy.plan_analysis.volatility import is_foldable

#: A filter with more values of the routing column reads all shards. The values are hashed on the event loop.
ROUTING_VALUES_MAX: Final = 256
#: The parameters of a statement exclude no shards if one of them is an array with more elements.
PRUNING_ELEMENTS_MAX: Final = 65_536
#: What a phase reads in place of its exchange input: the relation of a merged phase, or the phase with this id.
_Input = Relation | int
#: For each table or partition that is still read, by uuid: the numbers of its needed shards, or None for all.
_NeededShards = dict[str, set[int] | None]


class _Variant(NamedTuple):
    """A phase's relation with another input."""

    relation: Relation
    #: This keeps the object alive whose identity is the variant's key.
    source: _Input


class _Analysis(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a phase's operators that are the same in every execution."""

    scans: list[Scan]
    #: True if a scan has a filter, and its table has a routing column or partitions.
    may_prune: bool
    #: True if the filters that may prune have been applied in full during planning.
    has_only_literals: bool
    #: The ids of the phases that it reads from.
    senders: list[int]
    reads_system_table: bool
    #: True if no operator has several inputs, apart from the first stage of a PromQL query that only scans.
    is_chain: bool
    is_only_second_stage: bool
    #: The variants so far, by their input's phase id or identity. Executions that merge phases in the same way get the
    #: same object, and so share its bound program.
    variants: dict[int, _Variant]


def prune_phases(
    phases: tuple[Phase, ...],
    state: ClusterState,
    context: StatementContext | None = None,
    *,
    paths: PathScope | None = None,
) -> tuple[Phase, ...]:
    """Return the phases without the shards that their filters rule out, and without the nodes that are then idle.

    Without a context, only literals count. With one, the phases must have been pruned by their literals already.
    The outcome is noted in the context, or else in ``paths``.
    """
    if context is not None and _has_long_array(context):
        return phases
    analyses = [derive(phase.relation, _analyze) for phase in phases]
    pruned = tuple(
        [
            _prune_shards(phase, analysis, state, context, context or paths)
            for phase, analysis in zip(phases, analyses, strict=True)
        ]
    )
    if all(map(operator.is_, pruned, phases)):
        return phases
    if len(pruned) == 1 and len(pruned[0].nodes) == 1:
        # There is no node to drop and no phase to merge.
        return pruned
    return _merge_local_phases(_drop_idle_nodes(pruned, analyses), analyses)


def _has_long_array(context: StatementContext) -> bool:
    """Return True if pruning by the elements of a parameter would hold the event loop."""
    return any(type(value) is list and len(value) > PRUNING_ELEMENTS_MAX for value in context.parameters)


def keep_partitions(phases: tuple[Phase, ...], uuids: Container[str]) -> tuple[Phase, ...]:
    """Return the phases with the shards of only these partitions, and without the nodes that are then idle."""
    kept = [
        replace(phase, shards=tuple([shard for shard in phase.shards if shard.table_uuid in uuids])) for phase in phases
    ]
    analyses = [derive(phase.relation, _analyze) for phase in phases]
    return _merge_local_phases(_drop_idle_nodes(kept, analyses), analyses)


def merge_stages_on_sender(phases: tuple[Phase, ...]) -> Phase | None:
    """Return one phase that evaluates a whole PromQL query on the only node that reads samples for it.

    Return None for other queries, and if the last phase computes anything else, which may need the session.
    """
    if len(phases) != 2 or len(phases[0].nodes) != 1:
        return None
    first, last = phases
    analysis = derive(last.relation, _analyze)
    if not analysis.is_only_second_stage or not derive(first.relation, _analyze).is_chain:
        return None
    return replace(first, relation=_find_variant(last.relation, analysis, first.relation))


def _is_only_second_stage(relation: Relation) -> bool:
    """Return True for the second stage of a PromQL query, and for a choice of its columns."""
    if isinstance(relation, Project) and all(isinstance(item.expression, Column) for item in relation.items):
        (relation,) = children(relation)
    return isinstance(relation, SeriesEvaluation) and bool(relation.spreads) and not relation.is_partial


def _may_rule_out_shards(scan: Scan) -> bool:
    return scan.filter is not None and bool(scan.routing_source or scan.partition_columns)


def _analyze(relation: Relation) -> _Analysis:
    """Return what pruning needs to know about the operators of a phase."""
    steps = list(operators(relation))
    scans = [step for step in steps if isinstance(step, Scan)]
    filters = [scan.filter for scan in scans if scan.filter is not None and _may_rule_out_shards(scan)]
    senders = [step.phase for step in steps if isinstance(step, ExchangeInput) and not step.is_summary]
    is_first_stage = isinstance(relation, SeriesEvaluation) and relation.is_partial
    return _Analysis(
        scans=scans,
        may_prune=bool(filters),
        has_only_literals=all(map(is_foldable, filters)),
        senders=senders,
        reads_system_table=any(isinstance(step, SystemScan) for step in steps),
        is_chain=not has_subquery_or_recursion(relation)
        and ((is_first_stage and not senders) or all(len(children(step)) <= 1 for step in steps)),
        is_only_second_stage=_is_only_second_stage(relation),
        variants={},
    )


def _prune_shards(
    phase: Phase, analysis: _Analysis, state: ClusterState, context: StatementContext | None, paths: PathScope | None
) -> Phase:
    """Return the phase with the shards that at least one of its scans needs, or the phase itself if that is all."""
    if not phase.shards or not analysis.may_prune:
        return phase
    if context is not None and analysis.has_only_literals:
        return phase  # The planner has pruned by "id = 7" already.
    needed = _find_needed_shards(analysis.scans, state, context)
    if needed is None:
        return phase
    sources = tuple(_keep_needed_shards(phase.shards, needed, state))
    is_pruned = sources != phase.shards
    if paths is not None and any(scan.routing_source for scan in analysis.scans):
        if is_pruned and any(numbers is not None for numbers in needed.values()):
            note_path(AccessPath.SHARD_PRUNING, paths)
        elif context is not None or analysis.has_only_literals:
            # The outcome is final. While "id = $1" is planned, the parameter may still rule out shards later.
            note_path(AccessPath.SHARD_PRUNING, paths, "the condition on the routing column rules out no shard")
    return replace(phase, shards=sources) if is_pruned else phase


def _find_needed_shards(
    scans: Sequence[Scan], state: ClusterState, context: StatementContext | None
) -> _NeededShards | None:
    """Return the shards that at least one scan needs.

    Return None if a table has been dropped or resized since planning. The lookup of its shards will report that.
    """
    needed: _NeededShards = {}
    for scan in scans:
        table = state.tables.get(scan.table_uuid)
        if table is None:
            return None
        routing_values = _find_routing_values(scan, table.definition, context)
        uuids = remaining_partitions(state, scan, context) if scan.partition_columns else [table.definition.uuid]
        for uuid in uuids:
            for_earlier_scans = needed.get(uuid, set())
            if for_earlier_scans is None or routing_values is None:
                needed[uuid] = None
            else:
                # Partitions can have different numbers of shards, so the values are routed for each of them.
                definition = state.tables[uuid].definition
                needed[uuid] = for_earlier_scans | {shard_of(value, definition) for value in routing_values}
    return needed


def _keep_needed_shards(
    sources: Sequence[ShardSource], needed: _NeededShards, state: ClusterState
) -> Iterable[ShardSource]:
    """Yield the sources that have needed shards, with only those shards."""
    for source in sources:
        if source.table_uuid not in needed:
            # The partition is ruled out, or it has another uuid because it has been resized since planning. In the
            # second case it stays, so that the statement is planned again.
            if source.table_uuid not in state.tables and state.current_uuid(source.table_uuid) in needed:
                yield source
            continue
        numbers = needed[source.table_uuid]
        if numbers is None:
            yield source
            continue
        kept = tuple([number for number in source.shards if number in numbers])
        if kept:
            yield replace(source, shards=kept)


def _find_routing_values(scan: Scan, table: TableDefinition, context: StatementContext | None) -> set[str] | None:
    """Return the routing values, as key strings, of all rows that can pass the scan's filter, or None if unknown."""
    column = next((column for column in scan.columns if column.source == scan.routing_source), None)
    if column is None:
        return None
    bounds = compute_bounds(restrictions_of(scan), (column.id,), context)
    if bounds.is_empty:
        # id = 1 AND id = 2
        return set()
    domain = bounds.domains.get(column.id)
    if domain is None or domain.values is None or domain.allows_null:
        # The rows of "name = 'x'", "id > 5" and "id IS NULL" may be in any shard.
        return None
    if len(domain.values) > ROUTING_VALUES_MAX:
        return None
    if (placement := find_series_placement(table)) is not None:
        # "labels['instance'] = 'a:9100'" is in one shard, unless the series of that target are spread.
        places = {place_target(target, placement.patterns) for target in domain.values}
        return None if None in places else set(map(str, places))
    if table.clustered_by is not None and get_key_column(table, table.clustered_by).source != column.source:
        return None  # The column is a target, and the table has been altered since planning.
    # id IN (1, 2)
    return {key_text(value, column.type) for value in domain.values}


def _drop_idle_nodes(phases: Sequence[Phase], analyses: Sequence[_Analysis]) -> list[Phase]:
    """Return the phases without the nodes that can add no rows to their output. Each phase keeps at least one node."""
    narrowed: list[Phase] = []
    for phase, analysis in zip(phases, analyses, strict=True):
        senders = [narrowed[sender] for sender in analysis.senders]
        hashing_nodes = {
            node for sender in senders if isinstance(sender.output, HashPartition) for node in sender.nodes
        }
        has_own_rows = not all(scan.reads_whole_table for scan in analysis.scans)
        if len(phase.nodes) <= 1 or analysis.reads_system_table:
            # A system table such as sys.shards has rows on every node.
            busy_nodes = None
        elif any(_is_tied_to_nodes(sender.output) for sender in senders) or _stays_in_place(phase.output):
            # The planner has chosen the node of each of these rows.
            busy_nodes = None
        elif has_own_rows and not hashing_nodes:
            # A phase that scans needs the nodes that have its shards.
            busy_nodes = {source.node_id for source in phase.shards if not source.is_whole_table}
        elif hashing_nodes and not has_own_rows:
            # A phase that only receives rows by their hash, as the last step of GROUP BY does, can run anywhere. It
            # follows its senders.
            busy_nodes = hashing_nodes
        else:
            # A phase that does both, as a join can, or neither, keeps its nodes.
            busy_nodes = None
        if busy_nodes is None:
            narrowed.append(phase)
        else:
            # A phase without any shards still has to run, for count(*) to be 0. It does so where the last phase runs.
            nodes = tuple(node for node in phase.nodes if node in busy_nodes)
            narrowed.append(replace(phase, nodes=nodes or phases[-1].nodes))
    return narrowed


def _stays_in_place(output: Output | None) -> bool:
    return isinstance(output, HashPartition) and output.is_in_place


def _is_tied_to_nodes(output: Output | None) -> bool:
    """Return True if an exchange has a fixed node for each row, instead of dividing the rows among any receivers."""
    return isinstance(output, HashPartition) and (output.is_in_place or output.layout is not None)


def _merge_local_phases(phases: Sequence[Phase], analyses: Sequence[_Analysis]) -> tuple[Phase, ...]:
    """Merge each phase into its receiver if both run on the same single node, and number the phases again.

    This is done only for a chain of phases, in which each has one input.
    """
    if len(phases) == 1 or not all(analysis.is_chain for analysis in analyses):
        return tuple(phases)
    merged = [phases[0]]
    for phase, analysis in zip(phases[1:], analyses[1:], strict=True):
        sender = merged[-1]
        if len(phase.nodes) == 1 and phase.nodes == sender.nodes:
            # The phase takes over the sender's operators and shards, and its place.
            merged.pop()
            relation = _find_variant(phase.relation, analysis, sender.relation)
            shards = sender.shards
        else:
            # The exchange stays, but the sender has a lower id if earlier phases were merged.
            relation = _find_variant(phase.relation, analysis, sender.id)
            shards = ()
        phase_id = len(merged)
        output = phase.output and replace(phase.output, phase=phase_id + 1)
        merged.append(replace(phase, id=phase_id, relation=relation, output=output, shards=shards))
    return tuple(merged)


def _find_variant(relation: Relation, analysis: _Analysis, source: _Input) -> Relation:
    """Return what :func:`_replace_input` makes of a phase's relation. Equal cases give the same object."""
    if isinstance(source, int) and analysis.senders == [source]:
        return relation
    key = source if isinstance(source, int) else id(source)
    variant = analysis.variants.get(key)
    if variant is None:
        variant = _Variant(_replace_input(relation, source), source)
        if len(analysis.variants) < limits.PROGRAM_VARIANTS_MAX:
            analysis.variants[key] = variant
    return variant.relation


def _replace_input(relation: Relation, source: _Input) -> Relation:
    """Return a chain of operators with its exchange input replaced: by a relation, or by the rows of another phase."""
    if isinstance(relation, ExchangeInput):
        return replace(relation, phase=source) if isinstance(source, int) else source
    inputs = [_replace_input(child, source) for child in children(relation)]
    match relation, inputs:
        case SeriesEvaluation(columns=columns), [SeriesEvaluation(is_partial=True) as first_stage]:
            # A second stage reads only from an exchange. With all samples on its node, the query needs no stages.
            return replace(first_stage, spreads=(), columns=columns)
    return with_children(relation, inputs)

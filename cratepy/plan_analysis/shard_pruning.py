"""Removes from a physical plan the shards that its filters rule out, and the nodes that are then left without work.

A filter rules out partitions (:mod:`cratepy.plan_analysis.partition_pruning`), and it rules out shards if it compares
the routing column with constants. Pruning changes finished phases, so that it serves the planner for literals, and the
handler node once the parameters are known.
"""

from __future__ import annotations

import operator
from collections.abc import Container, Iterable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.model.cluster.routing import key_text, shard_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import HashPartition, Phase, ShardSource, StatementContext
from cratepy.model.plan.relations import ExchangeInput, Relation, Scan, SystemScan, children, with_children
from cratepy.model.plan.walk import has_subquery_or_recursion, operators
from cratepy.model.settings.access_paths import AccessPath, PathScope, note_path
from cratepy.plan_analysis.bounds import compute_bounds
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from cratepy.plan_analysis.restrictions import restrictions_of
from cratepy.plan_analysis.volatility import is_foldable


class _Analysis(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a phase's operators that are the same in every execution."""

    #: This keeps the object alive whose identity is the key of the cache.
    relation: Relation
    scans: list[Scan]
    may_prune: bool
    #: True if the filters that may prune have been applied in full during planning.
    has_only_literals: bool
    #: The ids of the phases that it reads from.
    senders: list[int]
    reads_system_table: bool
    #: True if no operator has several inputs.
    is_chain: bool
    #: The relation with another input, and that input, by the input's phase id or its identity. Executions that merge
    #: phases in the same way get the same object, and so share its bound program.
    with_inputs: dict[int, tuple[Relation, Relation | int]]


_ANALYSES: Final = Cache[int, _Analysis](CacheName.PLAN_DETAILS, limits.PLAN_CACHE_ENTRIES_MAX)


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
    # A plan that is being compiled is pruned once, and may not be kept.
    analyses = [(_analyze if context is None else _find_analysis)(phase.relation) for phase in phases]
    pairs = zip(phases, analyses, strict=True)
    pruned = tuple([_prune_shards(phase, analysis, state, context, context or paths) for phase, analysis in pairs])
    if all(map(operator.is_, pruned, phases)):
        return phases
    if len(pruned) == 1 and len(pruned[0].nodes) == 1:
        return pruned
    return _merge_local_phases(_drop_idle_nodes(pruned, analyses), analyses)


def keep_partitions(phases: tuple[Phase, ...], uuids: Container[str]) -> tuple[Phase, ...]:
    """Return the phases with the shards of only these partitions, and without the nodes that are then idle."""
    kept = [
        replace(phase, shards=tuple([shard for shard in phase.shards if shard.table_uuid in uuids])) for phase in phases
    ]
    analyses = [_find_analysis(phase.relation) for phase in phases]
    return _merge_local_phases(_drop_idle_nodes(kept, analyses), analyses)


def _may_rule_out_shards(scan: Scan) -> bool:
    return scan.filter is not None and bool(scan.routing_source or scan.partition_columns)


def _analyze(relation: Relation) -> _Analysis:
    """Return what pruning needs to know about the operators of a phase."""
    steps = list(operators(relation))
    scans = [step for step in steps if isinstance(step, Scan)]
    filters = [scan.filter for scan in scans if scan.filter is not None and _may_rule_out_shards(scan)]
    return _Analysis(
        relation=relation,
        scans=scans,
        may_prune=bool(filters),
        has_only_literals=all(map(is_foldable, filters)),
        senders=[step.phase for step in steps if isinstance(step, ExchangeInput)],
        reads_system_table=any(isinstance(step, SystemScan) for step in steps),
        is_chain=not has_subquery_or_recursion(relation) and all(len(children(step)) <= 1 for step in steps),
        with_inputs={},
    )


def _find_analysis(relation: Relation) -> _Analysis:
    return _ANALYSES.get(id(relation)) or _ANALYSES.put(id(relation), _analyze(relation))


def _prune_shards(
    phase: Phase, analysis: _Analysis, state: ClusterState, context: StatementContext | None, paths: PathScope | None
) -> Phase:
    """Return the phase with the shards that at least one of its scans needs, or the phase itself if that is all."""
    scans = analysis.scans
    if not (phase.shards and analysis.may_prune) or (context is not None and analysis.has_only_literals):
        return phase
    #: For each table or partition that is still read: its shard numbers, or None for all.
    needed: dict[str, set[int] | None] = {}
    for scan in scans:
        if (table := state.tables.get(scan.table_uuid)) is None:
            return phase  # The table has been dropped or resized, which the lookup of its shards reports.
        values = _find_routing_values(scan, context)
        is_partitioned = bool(scan.partition_columns)
        for uuid in remaining_partitions(state, scan, context) if is_partitioned else (table.definition.uuid,):
            known = needed.get(uuid, set())
            if known is None or values is None:
                needed[uuid] = None
            else:
                needed[uuid] = known | {shard_of(value, state.tables[uuid].definition) for value in values}
    sources = tuple(_keep_needed_shards(phase.shards, needed, state))
    if paths is not None and any(scan.routing_source for scan in scans):
        if sources != phase.shards and any(numbers is not None for numbers in needed.values()):
            note_path(AccessPath.SHARD_PRUNING, paths)
        elif context is not None or analysis.has_only_literals:
            note_path(AccessPath.SHARD_PRUNING, paths, "the condition on the routing column rules out no shard")
    return phase if sources == phase.shards else replace(phase, shards=sources)


def _keep_needed_shards(
    sources: Sequence[ShardSource], needed: dict[str, set[int] | None], state: ClusterState
) -> Iterable[ShardSource]:
    """Yield the sources that have needed shards, with only those shards."""
    for source in sources:
        if source.table_uuid not in needed:
            # A partition that has been resized since planning stays, so that the statement is planned again.
            if source.table_uuid not in state.tables and state.current_uuid(source.table_uuid) in needed:
                yield source
        elif (numbers := needed[source.table_uuid]) is None:
            yield source
        elif kept := tuple([number for number in source.shards if number in numbers]):
            yield replace(source, shards=kept)


def _find_routing_values(scan: Scan, context: StatementContext | None) -> set[str] | None:
    """Return the routing values, as key strings, of all rows that can pass the scan's filter, or None if unknown."""
    column = next((column for column in scan.columns if column.source == scan.routing_source), None)
    if column is None:
        return None
    bounds = compute_bounds(restrictions_of(scan), (column.id,), context)
    domain = bounds.domains.get(column.id)
    if domain is None or domain.allows_null or domain.values is None or len(domain.values) > limits.ROUTING_VALUES_MAX:
        return set() if bounds.is_empty else None
    return {key_text(value, column.type) for value in domain.values}


def _drop_idle_nodes(phases: Sequence[Phase], analyses: Sequence[_Analysis]) -> list[Phase]:
    """Return the phases without the nodes that can add no rows to their output. Each phase keeps at least one node.

    A phase that scans needs the nodes that have its shards. One that only merges hash-partitioned rows can run
    anywhere, and follows its senders. One that does both keeps its nodes, as does one that reads a system table.
    """
    narrowed: list[Phase] = []
    for phase, analysis in zip(phases, analyses, strict=True):
        senders = [narrowed[sender] for sender in analysis.senders]
        hashing = {node for sender in senders if isinstance(sender.output, HashPartition) for node in sender.nodes}
        is_scanning = bool(analysis.scans)
        if len(phase.nodes) <= 1 or is_scanning == bool(hashing) or analysis.reads_system_table:
            narrowed.append(phase)
        else:
            busy = {source.node_id for source in phase.shards} if is_scanning else hashing
            narrowed.append(replace(phase, nodes=tuple(n for n in phase.nodes if n in busy) or phases[-1].nodes))
    return narrowed


def _merge_local_phases(phases: Sequence[Phase], analyses: Sequence[_Analysis]) -> tuple[Phase, ...]:
    """Merge each phase into its receiver if both run on the same single node.

    This is done only for a chain of phases, in which each has one input.
    """
    if len(phases) == 1 or not all(analysis.is_chain for analysis in analyses):
        return tuple(phases)
    merged = [phases[0]]
    for phase, analysis in zip(phases[1:], analyses[1:], strict=True):
        sender = merged[-1]
        if len(phase.nodes) == 1 and phase.nodes == sender.nodes:
            merged.pop()
            relation, shards = _find_with_input(analysis, sender.relation), sender.shards
        else:
            relation, shards = _find_with_input(analysis, sender.id), ()
        output = phase.output and replace(phase.output, phase=len(merged) + 1)
        merged.append(replace(phase, id=len(merged), relation=relation, output=output, shards=shards))
    return tuple(merged)


def _find_with_input(analysis: _Analysis, source: Relation | int) -> Relation:
    """Return what :func:`_replace_input` makes of a phase's relation. Equal cases give the same object."""
    if isinstance(source, int) and analysis.senders == [source]:
        return analysis.relation
    key = source if isinstance(source, int) else id(source)
    if (found := analysis.with_inputs.get(key)) is None:
        found = _replace_input(analysis.relation, source), source
        if len(analysis.with_inputs) < limits.PROGRAM_VARIANTS_MAX:
            analysis.with_inputs[key] = found
    return found[0]


def _replace_input(relation: Relation, source: Relation | int) -> Relation:
    """Return a chain of operators with its exchange input replaced: by a relation, or by the rows of another phase."""
    if isinstance(relation, ExchangeInput):
        return ExchangeInput(source, relation.columns) if isinstance(source, int) else source
    return with_children(relation, [_replace_input(child, source) for child in children(relation)])

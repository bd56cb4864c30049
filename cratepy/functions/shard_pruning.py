"""Removes from a physical plan the shards that its filters rule out, and the nodes that are then left without work.

A filter rules out partitions (:mod:`cratepy.functions.partition_pruning`), and it rules out shards if it compares the
routing column with constants. Pruning changes finished phases, so that it serves the planner for literals, a plan
template once its literals are filled in, and the handler node once the parameters are known.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from cratepy import limits
from cratepy.functions.partition_pruning import constant_value, remaining_partitions
from cratepy.functions.volatility import is_foldable
from cratepy.model.cluster.routing import key_text, shard_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call, Expression, InList
from cratepy.model.plan.plans import HashPartition, Phase, ShardSource, StatementContext
from cratepy.model.plan.relations import ExchangeInput, Relation, Scan, SystemScan, children, with_children
from cratepy.model.plan.walk import has_subquery_or_recursion, operators, unwrap_key_column
from cratepy.model.settings.access_paths import AccessPath, PathScope, note_path
from cratepy.types.data_types import DataType, TypeKind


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
    pruned = tuple([_prune_shards(phase, state, context, context or paths) for phase in phases])
    if all(after is before for after, before in zip(pruned, phases, strict=True)):
        return phases
    return _merge_local_phases(_drop_idle_nodes(pruned))


def can_prune(phase: Phase) -> bool:
    """Return True if the shards that the phase has to read depend on the values in its filters."""
    return any(map(_may_rule_out_shards, _list_scans(phase)))


def _may_rule_out_shards(scan: Scan) -> bool:
    return scan.filter is not None and bool(scan.routing_source or scan.partition_columns)


def _list_scans(phase: Phase) -> list[Scan]:
    return [operator for operator in operators(phase.relation) if isinstance(operator, Scan)] if phase.shards else []


def _prune_shards(
    phase: Phase, state: ClusterState, context: StatementContext | None, paths: PathScope | None
) -> Phase:
    """Return the phase with the shards that at least one of its scans needs, or the phase itself if that is all."""
    scans = _list_scans(phase)
    filters = [scan.filter for scan in scans if scan.filter is not None and _may_rule_out_shards(scan)]
    if not filters or (context is not None and all(map(is_foldable, filters))):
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
            if known is None or not values:
                needed[uuid] = None
            else:
                needed[uuid] = known | {shard_of(value, state.tables[uuid].definition) for value in values}
    sources = tuple(_keep_needed_shards(phase.shards, needed, state))
    if paths is not None and any(scan.routing_source for scan in scans):
        if sources != phase.shards and any(numbers is not None for numbers in needed.values()):
            note_path(AccessPath.SHARD_PRUNING, paths)
        elif context is not None or all(map(is_foldable, filters)):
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
    if column is None or scan.filter is None:
        return None

    def compare(operand: Expression, items: Sequence[Expression], *, is_array: bool = False) -> set[str] | None:
        found = unwrap_key_column(operand)
        if found is None or found.id != column.id or len(items) > limits.ROUTING_VALUES_MAX:
            return None
        values: list[object] = []
        for item in items:
            is_comparable = _have_same_key_strings(item.type.element if is_array else item.type, column.type)
            if not is_comparable or (known := constant_value(item, context)) is None:
                return None
            values += (known[0] or []) if is_array else known
        if len(values) > limits.ROUTING_VALUES_MAX:
            return None
        return {key_text(value, column.type) for value in values if value is not None}

    def find(condition: Expression) -> set[str] | None:
        match condition:
            case Call("op_and", parts):
                return min((found for found in map(find, parts) if found is not None), key=len, default=None)
            case Call("op_or", parts):
                known = [found for found in map(find, parts) if found is not None]
                return set().union(*known) if len(known) == len(parts) else None
            case Call("op_=", (one, other)):
                return compare(one, (other,)) or compare(other, (one,))
            case Call("op_any_=", (operand, array)):
                return compare(operand, (array,), is_array=True)
            case InList(operand, items):
                return compare(operand, items)
        return None

    values = find(scan.filter)
    return values if values is None or len(values) <= limits.ROUTING_VALUES_MAX else None


def _have_same_key_strings(one: DataType | None, other: DataType) -> bool:
    """Return True if a value of one type has the same key string as an equal value of the other."""
    if one is None:
        return False
    return one == other or (one.is_integer and other.is_integer) or one.kind == other.kind == TypeKind.TEXT


def _drop_idle_nodes(phases: Sequence[Phase]) -> list[Phase]:
    """Return the phases without the nodes that can add no rows to their output. Each phase keeps at least one node.

    A phase that scans needs the nodes that have its shards. One that only merges hash-partitioned rows can run
    anywhere, and follows its senders. One that does both keeps its nodes, as does one that reads a system table.
    """
    narrowed: list[Phase] = []
    for phase in phases:
        below = list(operators(phase.relation)) if len(phase.nodes) > 1 else []
        senders = [narrowed[operator.phase] for operator in below if isinstance(operator, ExchangeInput)]
        hashing = {node for sender in senders if isinstance(sender.output, HashPartition) for node in sender.nodes}
        is_scanning = any(isinstance(operator, Scan) for operator in below)
        if is_scanning == bool(hashing) or any(isinstance(operator, SystemScan) for operator in below):
            narrowed.append(phase)
        else:
            busy = {source.node_id for source in phase.shards} if is_scanning else hashing
            narrowed.append(replace(phase, nodes=tuple(n for n in phase.nodes if n in busy) or phases[-1].nodes))
    return narrowed


def _merge_local_phases(phases: Sequence[Phase]) -> tuple[Phase, ...]:
    """Merge each phase into its receiver if both run on the same single node.

    This is done only for a chain of phases, in which each has one input.
    """
    if len(phases) == 1 or any(
        has_subquery_or_recursion(phase.relation) or any(len(children(one)) > 1 for one in operators(phase.relation))
        for phase in phases
    ):
        return tuple(phases)
    merged = [phases[0]]
    for phase in phases[1:]:
        sender = merged[-1]
        if len(phase.nodes) == 1 and phase.nodes == sender.nodes:
            merged.pop()
            relation, shards = _replace_input(phase.relation, sender.relation), sender.shards
        else:
            relation, shards = _replace_input(phase.relation, sender.id), ()
        output = phase.output and replace(phase.output, phase=len(merged) + 1)
        merged.append(replace(phase, id=len(merged), relation=relation, output=output, shards=shards))
    return tuple(merged)


def _replace_input(relation: Relation, source: Relation | int) -> Relation:
    """Return a chain of operators with its exchange input replaced: by a relation, or by the rows of another phase."""
    if isinstance(relation, ExchangeInput):
        return ExchangeInput(source, relation.columns) if isinstance(source, int) else source
    return with_children(relation, [_replace_input(child, source) for child in children(relation)])

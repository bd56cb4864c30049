"""Removes the columns that no later phase reads from each exchange.

The rules prune the columns of the whole tree, but an operator may return more than was requested (a scan keeps the
columns of its filter). That is free inside a node, but costs bytes between nodes.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from functools import partial

import msgspec

from cratepy.model.plan.plans import HashPartition, Phase
from cratepy.model.plan.relations import ExchangeInput, PeerTotals, Relation, output_columns
from cratepy.model.plan.walk import map_relations, operators, referenced_columns, with_output
from cratepy.sql.plan.rules.columns import prune_columns, remove_redundant_projects


def prune_exchange_columns(phases: tuple[Phase, ...]) -> tuple[Phase, ...]:
    """Return the phases with each one sending only the columns that its receiver reads.

    The final output is unchanged.
    """
    narrowed = list(phases)
    for at in range(len(phases) - 1, -1, -1):
        # Receivers come after their senders, so this phase's own output is already final.
        phase = narrowed[at]
        relation = remove_redundant_projects(prune_columns(phase.relation))
        totalled = _find_totalled_columns(relation)
        relation = map_relations(relation, partial(_keep_unread_columns, phases=narrowed, totalled=totalled))
        relation = with_output(relation, output_columns(phase.relation))
        narrowed[at] = msgspec.structs.replace(phase, relation=relation)
        for node in operators(relation):
            if isinstance(node, ExchangeInput) and not node.is_summary:
                source = narrowed[node.phase]
                sending = with_output(source.relation, node.columns)
                narrowed[node.phase] = msgspec.structs.replace(source, relation=sending)
    return tuple(narrowed)


def _find_totalled_columns(relation: Relation) -> Set[int]:
    """Return the received columns of which the nodes exchange totals."""
    steps = (leaf.peer_step for leaf in operators(relation) if isinstance(leaf, ExchangeInput))
    return {column for step in steps if isinstance(step, PeerTotals) for column in referenced_columns(step.aggregates)}


def _keep_unread_columns(relation: Relation, *, phases: Sequence[Phase], totalled: Set[int]) -> Relation:
    """If the operator is an exchange input, add back the columns that its sender or a peer step needs."""
    if not isinstance(relation, ExchangeInput) or relation.is_summary:
        return relation
    source = phases[relation.phase]
    if not isinstance(source.output, HashPartition):
        return relation
    wanted = {column.id for column in relation.columns} | {*source.output.keys, *totalled}
    columns = tuple(
        column
        for column in output_columns(source.relation)
        if column.id in wanted or relation.peer_step or relation.is_shared
    )
    # The operators above must not get them, because a set operation takes its columns by position.
    return with_output(msgspec.structs.replace(relation, columns=columns), relation.columns)

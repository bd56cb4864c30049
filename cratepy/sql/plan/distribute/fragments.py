"""Defines plan fragments, with the nodes that they run on, and builds the exchanges between them.

A fragment is a relation that runs on each of its nodes over the local data; its rows are the union of their results.
Adding a row-by-row operator to it is free. An operator that needs rows from other nodes ends it: the fragment becomes a
phase, and an ExchangeInput represents its rows in the next fragment. A sending phase learns its destination only when
the phase that reads it is closed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import field, replace
from typing import Final

import msgspec

from cratepy import limits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column, Expression, SortKey
from cratepy.model.plan.plans import (
    Broadcast,
    Gather,
    HashPartition,
    KeyRanges,
    KeySummary,
    Output,
    Phase,
    ShardLayout,
    ShardSource,
)
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Item, Project, Relation, output_columns
from cratepy.model.plan.walk import operators, reference
from cratepy.model.settings.access_paths import AccessPath, note_path, pays
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.distribute.placement import Placement
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class Partitioning:
    """Says that the rows of a fragment which agree on some key columns are on the same node."""

    #: One set of equivalent columns for each key.
    keys: tuple[frozenset[int], ...]
    #: How the keys choose the node. None is the hash of an exchange, and a string is the uuid of a table whose
    #: partitions have different layouts. Two fragments with equal layouts and nodes have equal keys on the same node.
    layout: ShardLayout | str | None = None
    #: True if rows whose first key is NULL may be on any node.
    has_stray_nulls: bool = False

    def is_covered_by(self, ids: Set[int]) -> bool:
        """Return True if ``ids`` include a column for each key."""
        return all(columns & ids for columns in self.keys)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fragment:
    """A part of a plan under construction, with the nodes that run it and the way its rows are partitioned.

    ``nodes`` are sorted. If there are none, the relation returns the same rows on any node and may run anywhere.
    """

    relation: Relation
    nodes: tuple[str, ...]
    shards: tuple[ShardSource, ...] = ()
    partitioning: Partitioning | None = None
    #: True if each row derives from one row of a shard, so the fragment returns nothing on a node without shards of
    #: the table. Only such a fragment may run on more than its ``nodes``; any other would repeat its rows there.
    is_row_local: bool = False

    @property
    def is_anywhere(self) -> bool:
        """True if the fragment is not tied to any node and returns the same rows wherever it runs."""
        return not self.nodes

    @property
    def is_single_node(self) -> bool:
        """True if all of the fragment's rows are on one node."""
        return len(self.nodes) <= 1

    def has_whole_groups(self, ids: Set[int]) -> bool:
        """Return True if all rows that agree on the columns ``ids``, NULLs included, are on the same node."""
        known = self.partitioning
        return self.is_single_node or (known is not None and not known.has_stray_nulls and known.is_covered_by(ids))


@dataclass(slots=True)
class FragmentBuilder:
    """Turns the fragments of one query into phases and exchanges, and holds the phases that are closed so far."""

    state: ClusterState
    handler_id: str
    estimates: Estimates
    new_id: Callable[[], int]
    placement: Placement
    #: True if a join's side may be broadcast because it is estimated to be small.
    may_trust_estimates: bool = False
    #: The ids of the window functions whose rows may come from several nodes, in any order.
    reduced_windows: Set[int] = frozenset()
    #: The result of ``find_repeated_aggregations``, and the readers of those that have become phases, by fingerprint.
    repeated: Mapping[int, int] = field(default_factory=dict)
    shared: dict[int, Fragment] = field(default_factory=dict)
    phases: list[Phase] = field(default_factory=list)

    @property
    def has_placed_joins(self) -> bool:
        """True if all nodes can send rows to the nodes of shards, keep them in place, and apply key filters."""
        return self.state.all_nodes_have(Capability.PLACED_JOINS)

    def should_share_order(self, rows: Relation) -> bool:
        """Return True if all nodes can share a step that sorts these rows, and they are worth its further messages."""
        if not self.state.all_nodes_have(Capability.ORDER_SUMMARIES) or self.placement.reads_rollups:
            return False
        are_many = (estimate_cardinality(rows, self.estimates) or 0) > limits.SMALL_FRAGMENT_ROWS_MAX
        return pays(self.placement.paths, are_many and not self.placement.reads_few_rows)

    def can_send_to(self, fragment: Fragment) -> bool:
        """Return True if an exchange can partition other rows in the way that this fragment's rows are."""
        if fragment.is_single_node or fragment.partitioning is None:
            return False
        layout = fragment.partitioning.layout
        return layout is None or (isinstance(layout, ShardLayout) and self.has_placed_joins)

    def note_colocation(self, fragment: Fragment) -> None:
        """Note that an operator runs where the fragment's rows are, if it is their routing that allows this."""
        if not fragment.is_single_node and fragment.partitioning is not None and fragment.partitioning.layout:
            note_path(AccessPath.COLOCATION, self.placement.paths)

    def close(self, fragment: Fragment, output: Output | None) -> Phase:
        """Turn the fragment into a phase, and make the phases that it reads send their rows to it.

        The destination of ``output`` is filled in later, when its receiver is closed.
        """
        phase = Phase(
            id=len(self.phases),
            nodes=fragment.nodes or (self.handler_id,),
            relation=fragment.relation,
            output=output,
            shards=fragment.shards,
        )
        for node in operators(fragment.relation):
            if isinstance(node, ExchangeInput) and not node.is_summary:
                self.phases[node.phase] = _add_reader(self.phases[node.phase], phase.id)
        self.phases.append(phase)
        return phase

    def _send(self, fragment: Fragment, output: Output) -> ExchangeInput:
        """Close the fragment as a phase with this output, and return the operator that receives its rows."""
        phase = self.close(fragment, output)
        return ExchangeInput(phase.id, output_columns(fragment.relation))

    def move_to_handler(self, fragment: Fragment) -> Fragment:
        """Return a fragment with all rows on the handler node, adding a gather exchange only if they are elsewhere."""
        if fragment.is_anywhere:
            return replace(fragment, nodes=(self.handler_id,))
        if fragment.nodes == (self.handler_id,):
            return fragment
        return self.gather(fragment)

    def gather(self, fragment: Fragment) -> Fragment:
        """Send all rows to the handler node through an exchange, even if they are already there, so the fragment runs
        only once.
        """
        output = Gather(_UNASSIGNED_PHASE, is_small=self.placement.reads_few_rows)
        return Fragment(relation=self._send(fragment, output), nodes=(self.handler_id,))

    def move_to_one_node(self, fragment: Fragment) -> Fragment:
        """Return a fragment with all rows on one node: the current one if there is only one, otherwise the handler
        node.
        """
        return fragment if fragment.is_single_node else self.move_to_handler(fragment)

    def repartition(
        self, fragment: Fragment, keys: Sequence[int], nodes: tuple[str, ...], layout: ShardLayout | None = None
    ) -> Fragment:
        """Add an exchange that hash-partitions the rows by the columns ``keys`` over ``nodes``, and return the
        receiving fragment. With a ``layout``, each row goes to the node of the shard that its keys are routed to.
        """
        sent = self._send(fragment, HashPartition(_UNASSIGNED_PHASE, tuple(keys), layout=layout))
        partitioning = Partitioning(tuple(frozenset({key}) for key in keys), layout)
        return Fragment(relation=sent, nodes=nodes, partitioning=partitioning)

    def repartition_by(self, fragment: Fragment, keys: Sequence[Expression], nodes: tuple[str, ...]) -> Fragment:
        """Hash-partition a fragment over ``nodes`` by expressions, first computing those that are not columns."""
        return self.repartition(*self._compute_keys(fragment, keys), nodes)

    def repartition_like(self, fragment: Fragment, keys: Sequence[Expression], other: Fragment) -> Fragment:
        """Send each row to the node where ``other`` has the same values in its partitioning keys."""
        assert other.partitioning is not None
        layout = other.partitioning.layout
        assert not isinstance(layout, str), "can_send_to has ruled out partitions with different layouts"
        self.note_colocation(other)
        return self.repartition(*self._compute_keys(fragment, keys), other.nodes, layout)

    def repartition_by_range(self, fragment: Fragment, key: SortKey) -> Fragment:
        """Give each node of a fragment one range of a column, in the order of the nodes."""
        assert isinstance(key.expression, Column)
        ranges = KeyRanges(key.expression.id, key.is_descending, key.nulls_first)
        sent = self._send(fragment, HashPartition(_UNASSIGNED_PHASE, (ranges.column,), summary=ranges))
        return Fragment(relation=sent, nodes=fragment.nodes)

    def compute_first(self, fragment: Fragment, nodes: tuple[str, ...], keys: Sequence[Expression] = ()) -> Fragment:
        """Make a fragment a phase of its own on ``nodes``, whose rows stay where they are, and return its reader.

        Other phases can then learn about its keys before they run.
        """
        keyed, ids = self._compute_keys(replace(fragment, nodes=nodes), keys)
        sent = self._send(keyed, HashPartition(_UNASSIGNED_PHASE, tuple(ids), is_in_place=True))
        return Fragment(relation=sent, nodes=fragment.nodes, partitioning=fragment.partitioning)

    def compute_once(self, groups: Aggregation, distribute: Callable[[], Fragment]) -> Fragment:
        """Return a fragment with the rows of a repeated aggregation. Only its first occurrence is distributed."""
        fingerprint = self.repeated[id(groups)]
        if fingerprint not in self.shared:
            earlier_phases = len(self.phases)
            fragment = distribute()
            if len(self.phases) == earlier_phases or self.placement.reads_rollups:
                return fragment
            # The kept rows get ids of their own, because the keys of one reader may filter them for another.
            items = tuple(Item(self.new_id(), column.name, reference(column)) for column in output_columns(groups))
            fragment = extend_fragment(fragment, Project(fragment.relation, items))
            kept = self.compute_first(fragment, fragment.nodes)
            self.shared[fingerprint] = replace(kept, relation=msgspec.structs.replace(kept.relation, is_shared=True))
            note_path(AccessPath.SHARED_GROUPS, self.placement.paths)
        reader = self.shared[fingerprint]
        pairs = zip(output_columns(groups), output_columns(reader.relation), strict=True)
        renamed = tuple(Item(wanted.id, wanted.name, reference(kept)) for wanted, kept in pairs)
        return extend_fragment(reader, Project(reader.relation, renamed))

    def _compute_keys(self, fragment: Fragment, keys: Sequence[Expression]) -> tuple[Fragment, list[int]]:
        """Return the fragment with a column for each key, and the ids of those columns."""
        ids = [key.id if isinstance(key, Column) else self.new_id() for key in keys]
        items = [Item(new, "key", key) for new, key in zip(ids, keys, strict=True) if not isinstance(key, Column)]
        return add_computed_columns(fragment, items), ids

    def set_key_summary(self, summary: KeySummary, *phases: int) -> None:
        """Make these hash-partitioned phases exchange a summary of their keys."""
        for phase in (self.phases[number] for number in phases):
            assert isinstance(phase.output, HashPartition)
            output = msgspec.structs.replace(phase.output, summary=summary)
            self.phases[phase.id] = msgspec.structs.replace(phase, output=output)

    def broadcast(self, fragment: Fragment, rows_max: int | None = None) -> Fragment:
        """Add an exchange that sends all rows to every node of the receiving fragment, and return that fragment."""
        return Fragment(relation=self._send(fragment, Broadcast(_UNASSIGNED_PHASE, rows_max)), nodes=())


#: The placeholder for the id of a receiving phase that is not closed yet.
_UNASSIGNED_PHASE: Final = -1


def _add_reader(sender: Phase, reader_id: int) -> Phase:
    assert sender.output is not None
    if sender.output.phase in (_UNASSIGNED_PHASE, reader_id):
        return msgspec.structs.replace(sender, output=msgspec.structs.replace(sender.output, phase=reader_id))
    return msgspec.structs.replace(sender, further_readers=tuple(sorted({*sender.further_readers, reader_id})))


def extend_fragment(fragment: Fragment, relation: Relation) -> Fragment:
    """Return the fragment with ``relation``, its old relation plus operators that run in place, as its new root.

    The nodes stay the same, and the partitioning is kept if its key columns survive.
    """
    return replace(fragment, relation=relation, partitioning=_map_partitioning(fragment.partitioning, relation))


def _map_partitioning(partitioning: Partitioning | None, relation: Relation) -> Partitioning | None:
    """Express a partitioning in the relation's output columns. Return None if the relation drops one of its keys."""
    if partitioning is None:
        return None
    given = {column.id: {column.id} for column in output_columns(relation)}
    if isinstance(relation, Project | Aggregation):
        given = {}
        for item in relation.items if isinstance(relation, Project) else relation.keys:
            if isinstance(item.expression, Column):
                given.setdefault(item.expression.id, set()).add(item.id)
    carried = tuple(frozenset(new for old in key for new in given.get(old, ())) for key in partitioning.keys)
    return replace(partitioning, keys=carried) if all(carried) else None


def merge_shard_sources(fragments: Sequence[Fragment]) -> tuple[ShardSource, ...]:
    """Return the shards that any of the fragments reads, without duplicates and in a fixed order."""
    found = {source for fragment in fragments for source in fragment.shards}
    return tuple(sorted(found, key=lambda source: (source.node_id, source.table_uuid, source.is_whole_table)))


def add_computed_columns(fragment: Fragment, items: Sequence[Item]) -> Fragment:
    """Return the fragment with a projection on top that appends these computed columns."""
    if not items:
        return fragment
    passed = tuple(Item(c.id, c.name, Column(c.id, c.name, c.type)) for c in output_columns(fragment.relation))
    return extend_fragment(fragment, Project(fragment.relation, (*passed, *items)))

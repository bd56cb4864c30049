"""Lets the keys of a join's smaller side filter the scans of its other side that run in earlier phases.

Within one phase, :mod:`cratepy.execution.scan.runtime_filters` does that by itself. If an exchange lies between the
scan and the join, the planner puts a *key filter* on the scan. That is a semi join with the keys, which every node of
the smaller side sends to every node of the scan::

    phase 0   Scan lines  SEMI JOIN  the keys of phase 1    ── hash(order) ──►  phase 2   Join
    phase 1   Scan orders WHERE day = $1                    ── hash(id) ─────►  phase 2

The runtime filters then apply it like any other join. It is the semijoin reduction of Bernstein and Chiu (1981).

A phase waits only for the other side of a join above it, and each join passes keys in one direction. The phases
therefore never wait for each other in a circle.

Filtering by hashes in the sender would work for computed keys too, but only after all columns of all rows have been
read.

A *phase* is a part of the plan that runs on some nodes. It sends its rows through an *exchange*, which the next phase
reads as an ``ExchangeInput``. The *source* is the side that supplies the keys. ``likely_rows`` has the estimated rows
of a join's sides. ``pays`` returns the condition that it is given, or True if a test forces all optimizations.
``Declined`` tells the user why there is no filter.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.expressions import Call, Cast, Column, Expression
from cratepy.model.plan.plans import KeyOutput
from cratepy.model.plan.relations import (
    ExchangeInput,
    Filter,
    Join,
    Limit,
    OutputColumn,
    Relation,
    Scan,
    SetOperation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import operators, reference
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.plan_analysis.key_columns import TracedKeys, find_key_column, needs_whole_groups, trace_keys_to_children
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.distribute.fragments import FragmentBuilder
from cratepy.sql.plan.distribute.join_costs import is_worth_filtering
from cratepy.sql.plan.distribute.join_sides import DROPS, Side, Sides, find_smaller_side
from cratepy.sql.plan.join_keys import KeyPair, find_equi_join_keys
from cratepy.types.data_types import BIGINT, BOOLEAN

_DOES_NOT_PAY: Final = Declined("the smaller side's keys are unlikely to rule out many rows of another phase")


def add_key_filters(join: Join, sides: Sides, builder: FragmentBuilder) -> Sides | Declined | None:
    """Add the key filters that are likely to pay to the phases below a join, and return the join's sides.

    Return None if neither side reads another phase.
    """
    # Without ``has_placed_joins``, some node is too old to apply key filters.
    if not builder.has_placed_joins or not any(_reads_exchange(side.relation) for side in sides):
        return None
    smaller = find_smaller_side(join)
    # Without estimates, either side may be the smaller one.
    sources = (smaller, smaller.other) if join.likely_rows is None else (smaller,)
    for source in sources:
        # A side may be filtered only if the join drops its unmatched rows anyway.
        if join.kind in DROPS[source.other]:
            filters = _KeyFilters(join, sides, source, builder)
            for pair in find_equi_join_keys(join):
                filters.add(pair)
            if filters.sides is not sides:
                return filters.sides
    return _DOES_NOT_PAY


class _KeyFilters:
    """Adds the filters by the keys of one side of one join."""

    def __init__(self, join: Join, sides: Sides, source: Side, builder: FragmentBuilder) -> None:
        self._join, self._source, self._builder = join, source, builder
        #: The sides of the join. This becomes another object with the first filter.
        self.sides = sides

    def add(self, pair: KeyPair) -> None:
        """Filter by one pair of keys, wherever that pays."""
        key, partner = find_key_column(pair[self._source]), find_key_column(pair[self._source.other])
        if key is None or partner is None or not self._is_worthwhile(pair):
            return

        def filter_rows(rows: Relation, column_id: int, phase_id: int) -> Relation:
            if not self._outnumber_keys(rows):
                return rows
            column = next(column for column in output_columns(rows) if column.id == column_id)
            return self._join_with_keys(rows, reference(column), key, phase_id)

        keys = TracedKeys({partner.id}, (self._join,))
        self._push_down(self.sides[self._source.other].relation, keys, None, filter_rows)

    def _push_down(
        self,
        relation: Relation,
        keys: TracedKeys,
        phase_id: int | None,
        filter_rows: Callable[[Relation, int, int], Relation],
    ) -> Relation:
        """Return the relation with a filter as far down as the key columns can be traced.

        The phases that it reads are changed too. ``phase_id`` is None for the join's own phase, which needs no filter.
        """
        phases = self._builder.phases
        # The filter moves into the sending phase, unless other readers need all rows of that phase (``is_shared``). A
        # summary has only the keys or totals of rows that another leaf reads, so it is left alone.
        if isinstance(relation, ExchangeInput) and not relation.is_shared:
            if not relation.is_summary:
                filtered = self._push_down(phases[relation.phase].relation, keys, relation.phase, filter_rows)
                phases[relation.phase] = replace(phases[relation.phase], relation=filtered)
            return relation
        traced = trace_keys_to_children(relation, keys)
        # If only some branches of a union were filtered, the groups of the other keys would lack some of their rows.
        is_kept_whole = isinstance(relation, SetOperation) and needs_whole_groups(keys.above)
        # If the filter can get no lower, it goes here. All of ``keys.ids`` hold the key, so any of them will do.
        if is_kept_whole or not any(of_child.ids for of_child in traced):
            return relation if phase_id is None else filter_rows(relation, min(keys.ids), phase_id)
        below = [
            self._push_down(child, of_child, phase_id, filter_rows) if of_child.ids else child
            for child, of_child in zip(children(relation), traced, strict=True)
        ]
        return with_children(relation, below)

    def _is_worthwhile(self, pair: KeyPair) -> bool:
        join, builder = self._join, self._builder
        if join.likely_rows is None:
            return _is_filtered(children(join)[self._source])
        nodes = len(builder.state.nodes)
        return pays(
            builder.placement.paths, is_worth_filtering(join, self._source, pair, builder.estimates, nodes=nodes)
        )

    def _outnumber_keys(self, rows: Relation) -> bool:
        """Return True unless the keys are likely to be more than the rows that they would filter."""
        join, builder = self._join, self._builder
        if join.likely_rows is None:
            return True
        row_count = estimate_cardinality(rows, builder.estimates) or 0
        return pays(builder.placement.paths, row_count > join.likely_rows[self._source])

    def _join_with_keys(self, rows: Relation, column: Column, key: Column, phase_id: int) -> Join:
        """Make the source side send the values of ``key`` to a phase, and return the filter of ``rows`` by them."""
        builder, source = self._builder, self.sides[self._source]
        # Only a phase of its own can send its keys before the join runs.
        if not isinstance(source.relation, ExchangeInput):
            source = builder.compute_first(source, source.nodes or self.sides[self._source.other].nodes)
        self.sides = self.sides.replacing(self._source, source)
        assert isinstance(source.relation, ExchangeInput)
        sender, output = builder.phases[source.relation.phase], KeyOutput(phase_id, key.id)
        if output not in sender.key_outputs:
            builder.phases[sender.id] = replace(sender, key_outputs=(*sender.key_outputs, output))
        keys = ExchangeInput(sender.id, (OutputColumn(key.id, key.name, key.type),), is_keys=True)
        key_count = 1.0 if self._join.likely_rows is None else self._join.likely_rows[self._source]
        # The keys are always the build side. Each sender lists a key once, so the join cannot multiply rows much.
        likely_rows = max(estimate_cardinality(rows, builder.estimates) or 0, key_count + 1), key_count
        return Join("semi", rows, keys, _equate(column, key), likely_rows, follows_key=True, is_key_filter=True)


def _equate(first: Column, second: Column) -> Expression:
    """Return the equality of two key columns, which may be integers of different widths."""
    if first.type.kind == second.type.kind:
        return Call("op_=", (first, second), BOOLEAN)
    widened = tuple(column if column.type == BIGINT else Cast(column, BIGINT) for column in (first, second))
    return Call("op_=", widened, BOOLEAN)


def _reads_exchange(relation: Relation) -> bool:
    return any(isinstance(step, ExchangeInput) for step in operators(relation))


def _is_filtered(side: Relation) -> bool:
    """Return True if the side lacks some rows of its tables, so that rows of the other side may have no partner."""
    return any(
        isinstance(step, Filter | Limit) or (isinstance(step, Scan) and step.filter is not None)
        for step in operators(side)
    )

"""Merges the parts of a rollup's groups: their expired rows, and the row for what is still in the source.

An aggregate is merged from its partial results. One that has none keeps the value of the group's largest part, so that
a late row does not cost the group its history. The reader is warned of that.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.rollups import (
    GENERATION_COLUMN,
    GIVEN_PREFIX,
    IMPORTED_COLUMN,
    WHOLE_COLUMN,
    name_given_column,
    name_unknown_column,
)
from cratepy.model.plan.expressions import Aggregate, Branch, Call, Case, Column, Expression, Literal
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import conjunction, disjunction, item_reference
from cratepy.sql.plan.rollups.definition import COUNT_ALL, Rollup, cast_if_needed, cast_stored
from cratepy.sql.plan.rollups.matching import GroupInputs
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, array_of

#: The ranges of the row count and of the generation in the bigint by which the parts of a group are ranked.
_RANKED_ROWS: Final = 2**30
_RANKED_GENERATIONS: Final = 2**32


def list_unmergeable(rollup: Rollup) -> list[Aggregate]:
    """Return the aggregates of a rollup that have no partial results, such as an exact percentile."""
    inputs = GroupInputs(rollup, int)
    aggregates = (item.expression for item in rollup.groups.aggregates)
    return [
        aggregate for aggregate in aggregates if isinstance(aggregate, Aggregate) and inputs.merge(aggregate) is None
    ]


def may_leave_out_parts(rollup: Rollup) -> bool:
    """Return True if a rollup has values that cannot be merged: such aggregates, or values that were inserted."""
    return any(column.name.startswith(GIVEN_PREFIX) for column in rollup.table.columns) or bool(
        list_unmergeable(rollup)
    )


class GroupParts:
    """Collects the aggregates that one read of a rollup computes over the parts of each group."""

    def __init__(self, inputs: GroupInputs) -> None:
        self._inputs, self._table = inputs, inputs.rollup.table
        self.merges: list[Item] = []
        #: The hidden columns that only expired rows fill and that the merges read, by name.
        self.history: dict[str, Column] = {}
        #: True once a value has been asked for that may come from only one of several parts.
        self.may_leave_out = False
        self._whole = self._read(WHOLE_COLUMN)
        self._is_part = None if self._whole is None else Call("op_isnull", (self._whole,), BOOLEAN)

    def merge(self, aggregate: Aggregate) -> Expression:
        """Return the value of one of the view's aggregates for the whole group."""
        if (merged := self._inputs.merge(aggregate)) is not None:
            self.merges += (replace(item, expression=self._over_parts(item.expression)) for item in merged[0])
            return merged[1]
        value = self._inputs.find(aggregate)
        assert value is not None
        if aggregate.function in ("sum", "_postgres_sum") and not aggregate.is_distinct:
            # A query does not split a sum of intervals or one with ORDER BY, but the sums of its parts add up.
            return self._add_over_parts(aggregate.function, value)
        several: Expression = self._take_from_largest(value, with_whole=True)
        branches = [Branch(self._has_one_part(), self._add_over_parts("any_value", value))]
        if _is_summary(aggregate) and self._inputs.rollup.merges_counters:
            if self._whole is not None:
                branches.append(Branch(self._is_whole_current(), several))
            several = Call("coalesce", (self._add_over_parts("_merge_summary_parts", value), several), value.type)
        return Case(tuple(branches), several, value.type)

    def complete_output(self, position: int, computed: Expression) -> Expression:
        """Return a column of the view, given its value from the merged aggregates.

        A value that the owner has inserted stands if its row is the only part. If it cannot be merged, being the
        largest part is enough.
        """
        kind, branches = computed.type, []
        # Nodes of an earlier version may read any other rollup, and know only the cast.
        convert = cast_stored if self._inputs.rollup.has_documents else cast_if_needed
        unmerged: Expression = Literal(None, kind)
        for name in (
            stored.name for stored in self._table.columns if stored.name.startswith(name_given_column(position))
        ):
            column = self._read(name)
            assert column is not None
            given = self._add_over_parts("any_value", column)
            is_given = Call("op_not", (Call("op_isnull", (given,), BOOLEAN),), BOOLEAN)
            branches.append(Branch(conjunction([self._has_one_part(), is_given]), convert(given, kind)))
            if self._table.column(name_unknown_column(position)) is not None:
                largest = convert(self._take_from_largest(column, with_whole=False), kind)
                unmerged = Call("coalesce", (largest, unmerged), kind)
        if (unknown := self._read(name_unknown_column(position))) is not None:
            branches.append(Branch(self._add_over_parts("bool_or", unknown), unmerged))
        return Case(tuple(branches), computed, kind) if branches else computed

    def complete_conditions(self, having: list[Expression]) -> list[Expression]:
        """Return the conditions for a group to be shown. One that the owner has inserted need not satisfy HAVING."""
        if having and (imported := self._read(IMPORTED_COLUMN)) is not None:
            having = [disjunction([self._add_over_parts("bool_or", imported), conjunction(having)])]
        if self._whole is None:
            return having
        return [Call("op_>", (self._count_parts(), Literal(0, BIGINT)), BOOLEAN), *having]

    def _read(self, name: str) -> Column | None:
        if name not in self.history and (column := self._table.column(name)) is not None:
            self.history[name] = Column(self._inputs.new_id(), name, column.type)
        return self.history.get(name)

    def _take_from_largest(self, value: Column, *, with_whole: bool) -> Column:
        """Return the value in the part with the most rows, which is the oldest of equal ones.

        An inserted row without a count is the largest. ``with_whole``, a whole row competes as well.
        """
        self.may_leave_out = True
        most, last = Literal(_RANKED_ROWS, BIGINT), Literal(_RANKED_GENERATIONS - 1, BIGINT)
        counts = (stored for stored in (self._whole, self._inputs.find(COUNT_ALL)) if stored is not None)
        rows = Call("least", (Call("coalesce", (*counts, most), BIGINT), most), BIGINT)
        generation = self._read(GENERATION_COLUMN)
        assert generation is not None
        age = Call("least", (Call("coalesce", (generation, last), BIGINT), last), BIGINT)
        rank = Call("op_-", (Call("op_*", (rows, Literal(_RANKED_GENERATIONS, BIGINT)), BIGINT), age), BIGINT)
        largest = Aggregate("max_by", (value, rank), value.type)
        return self._add(largest if with_whole else self._over_parts(largest))

    def _is_whole_current(self) -> Expression:
        """Return the condition that the group still has as many rows as its whole row was computed from."""
        assert self._whole is not None
        rows = self._add_over_parts("sum", self._inputs.find(COUNT_ALL))
        return _equal(rows, self._add(Aggregate("max", (self._whole,), BIGINT)))

    def _has_one_part(self) -> Expression:
        return _equal(self._count_parts(), Literal(1, BIGINT))

    def _count_parts(self) -> Column:
        return self._add(self._over_parts(COUNT_ALL))

    def _add_over_parts(self, function: str, argument: Column | None) -> Column:
        assert argument is not None
        return self._add(self._over_parts(Aggregate(function, (argument,), argument.type)))

    def _over_parts(self, aggregate: Expression) -> Aggregate:
        """Return an aggregate that leaves out the whole rows."""
        assert isinstance(aggregate, Aggregate)
        assert aggregate.filter is None
        return replace(aggregate, filter=self._is_part)

    def _add(self, aggregate: Aggregate) -> Column:
        item = next((item for item in self.merges if item.expression == aggregate), None)
        if item is None:
            self.merges.append(item := Item(self._inputs.new_id(), aggregate.function, aggregate))
        return item_reference(item)


def _is_summary(aggregate: Aggregate) -> bool:
    return aggregate.function in ("counter_agg", "time_weight", "rollup") and aggregate.type == array_of(DOUBLE)


def _equal(left: Expression, right: Expression) -> Expression:
    return Call("op_=", (left, right), BOOLEAN)

"""Merges the parts of a rollup's groups: their expired rows, and the row for what is still in the source.

An aggregate is merged from its partial results. A value that the parts do not determine is NULL, never a wrong number.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.rollups import IMPORTED_COLUMN, WHOLE_COLUMN, name_given_column, name_unknown_column
from cratepy.model.plan.expressions import Aggregate, Branch, Call, Case, Column, Expression, Literal
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import conjunction, disjunction, item_reference
from cratepy.sql.plan.rollups.definition import COUNT_ALL, Rollup, cast_if_needed
from cratepy.sql.plan.rollups.matching import GroupInputs
from cratepy.types.data_types import BIGINT, BOOLEAN, DataType


def list_unmergeable(rollup: Rollup) -> list[Aggregate]:
    """Return the aggregates of a rollup that have no partial results, such as an exact percentile."""
    inputs = GroupInputs(rollup, int)
    aggregates = (item.expression for item in rollup.groups.aggregates)
    return [one for one in aggregates if isinstance(one, Aggregate) and inputs.merge(one) is None]


class GroupParts:
    """Collects the aggregates that one read of a rollup computes over the parts of each group."""

    def __init__(self, inputs: GroupInputs) -> None:
        self._inputs, self._table = inputs, inputs.rollup.table
        self.merges: list[Item] = []
        #: The hidden columns that only expired rows fill and that the merges read, by name.
        self.history: dict[str, Column] = {}
        self._whole = self._read(WHOLE_COLUMN)
        self._is_part = None if self._whole is None else Call("op_isnull", (self._whole,), BOOLEAN)

    def merge(self, aggregate: Aggregate) -> Expression:
        """Return the value of one of the view's aggregates for the whole group."""
        if (merged := self._inputs.merge(aggregate)) is not None:
            self.merges += (replace(item, expression=self._over_parts(item.expression)) for item in merged[0])
            return merged[1]
        value, rows = self._inputs.find(aggregate), self._inputs.find(COUNT_ALL)
        assert value is not None
        assert rows is not None
        branches = [Branch(self._has_one_part(), self._add_over_parts("any_value", value))]
        if self._whole is not None:
            # The value of a whole row holds as long as the group has as many rows as it was computed from.
            same_rows = _equal(self._add_over_parts("sum", rows), self._add(Aggregate("max", (self._whole,), BIGINT)))
            all_counted = _equal(self._add_over_parts("count", rows, BIGINT), self._count_parts())
            whole = self._add(Aggregate("max_by", (value, self._whole), value.type))
            branches.append(Branch(conjunction([same_rows, all_counted]), whole))
        return Case(tuple(branches), Literal(None, value.type), value.type)

    def complete_output(self, position: int, computed: Expression) -> Expression:
        """Return a column of the view, given its value from the merged aggregates.

        A value that the owner has inserted stands while its row is the only part.
        """
        kind, branches = computed.type, []
        for name in (one.name for one in self._table.columns if one.name.startswith(name_given_column(position))):
            given = self._add_over_parts("any_value", self._read(name))
            is_given = Call("op_not", (Call("op_isnull", (given,), BOOLEAN),), BOOLEAN)
            branches.append(Branch(conjunction([self._has_one_part(), is_given]), cast_if_needed(given, kind)))
        if (unknown := self._read(name_unknown_column(position))) is not None:
            branches.append(Branch(self._add_over_parts("bool_or", unknown), Literal(None, kind)))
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

    def _has_one_part(self) -> Expression:
        return _equal(self._count_parts(), Literal(1, BIGINT))

    def _count_parts(self) -> Column:
        return self._add(self._over_parts(COUNT_ALL))

    def _add_over_parts(self, function: str, argument: Column | None, kind: DataType | None = None) -> Column:
        assert argument is not None
        return self._add(self._over_parts(Aggregate(function, (argument,), kind or argument.type)))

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


def _equal(left: Expression, right: Expression) -> Expression:
    return Call("op_=", (left, right), BOOLEAN)

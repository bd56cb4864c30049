"""Rewrites a correlated subquery in the step of a recursive query so that the previous rows are read only once.

The general method reads the outer rows twice, for their values and to join the results back, which the engine cannot do
with the rows of an iteration. Here the outer rows are numbered and pass through the subquery's operators themselves.
None may get lost, so rows are never dropped: a column says which of them count. ::

  (SELECT min(id) FROM t WHERE id > n)   ⇒   SELECT any_value(n), min(id) FILTER (WHERE counts)
                                             FROM numbered LEFT JOIN t ON id > n GROUP BY number
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from cratepy.functions.table_functions import ordinality_of
from cratepy.model.plan.expressions import (
    TRUE,
    Aggregate,
    Call,
    Column,
    Expression,
    Literal,
    SortKey,
    Window,
    case_when,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    ProjectSet,
    Relation,
    Sort,
    TableFunction,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import (
    conjunction,
    identity_items,
    item_reference,
    map_items,
    map_keys,
    outer_references,
    output_ids,
    reference,
    with_items,
)
from cratepy.plan_analysis.dependent_join import within_limit
from cratepy.sql.plan.decorrelation import localize_outer_columns, pull_up_predicates
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, BOOLEAN, TypeKind


@dataclass(frozen=True, slots=True)
class _Pairs:
    """The outer rows, each beside its rows of the subquery and at least once."""

    relation: Relation
    #: True for the rows that the subquery really has, and false or NULL for the others.
    counts: Column
    #: The place of a row among those of its outer row, if they are sorted.
    place: Column | None = None

    @property
    def order(self) -> tuple[SortKey, ...]:
        return () if self.place is None else (SortKey(self.place),)


def read_outer_rows_once(apply: Apply, new_id: Callable[[], int]) -> Relation | None:
    """Return the rewritten scalar, EXISTS or ARRAY subquery, or None if it has operators that do not allow this."""
    return _Rewriter(apply, new_id).rewrite() if apply.operand is None else None


class _Rewriter:
    def __init__(self, apply: Apply, new_id: Callable[[], int]) -> None:
        self._apply, self._new_id = apply, new_id
        self._outer = output_ids(apply.left)
        number = self._new_item(Window("row_number", (), BIGINT))
        self._number = item_reference(number)
        self._numbered = WindowCalculation(apply.left, (number,))

    def rewrite(self) -> Relation | None:
        apply = self._apply
        if (pairs := self._pair(apply.right)) is None:
            return None
        count = self._new_item(Aggregate("count", (), BIGINT))
        result: Expression = Call("op_>", (item_reference(count), Literal(0, BIGINT)), BOOLEAN)
        aggregates = [count]
        if apply.kind != "exists":
            value = reference(output_columns(apply.right)[0])
            if apply.kind == TypeKind.ARRAY:
                aggregates.append(self._new_item(Aggregate("array_agg", (value,), apply.type, order_by=pairs.order)))
                result = Call("coalesce", (item_reference(aggregates[1]), Literal([], apply.type)), apply.type)
            else:
                aggregates.append(self._new_item(Aggregate("any_value", (value,), apply.type)))
                is_single = Call("_is_single_row", (item_reference(count),), BOOLEAN)
                result = case_when(is_single, item_reference(aggregates[1]))
        items = (*identity_items(output_columns(apply.left)), Item(apply.id, apply.name, result))
        return Project(self._aggregate(pairs, aggregates), items)

    def _pair(self, relation: Relation) -> _Pairs | None:
        """Return the outer rows beside the rows of this part of the subquery."""
        match relation:
            case TableFunction() if outer_references(relation):
                return self._pair_with_function(relation)
            case Project() | Sort() | Limit() | Aggregation(keys=()) | Filter() if self._is_after_join(relation):
                pairs = self._pair(relation.child)
                return None if pairs is None else self._add_operator(pairs, relation)
        if (pulled := pull_up_predicates(relation, self._outer)) is None:
            return None
        is_match = self._new_item(TRUE)
        rows = with_items(pulled.relation, [is_match])
        joined = Join("left", self._numbered, rows, conjunction(pulled.predicates))
        return self._keep(_Pairs(joined, item_reference(is_match)), self._apply.guard)

    def _is_after_join(self, relation: Relation) -> bool:
        if isinstance(relation, Filter):
            return pull_up_predicates(relation, self._outer) is None
        return bool(outer_references(relation) & self._outer)

    def _pair_with_function(self, function: TableFunction) -> _Pairs | None:
        if len(function.columns) != 1 + function.with_ordinality:
            return None
        column = function.columns[0]
        call = Call(function.function, tuple(map(self._localize, function.arguments)), column.type)
        items = [Item(column.id, column.name, call)]
        if function.with_ordinality:
            items.append(Item(function.columns[1].id, function.columns[1].name, ordinality_of(call)))
        elif function.function != "generate_series":  # A series has no NULL among its values.
            items.append(self._new_item(ordinality_of(call)))
        padding = self._new_item(Call("generate_series", (Literal(1, BIGINT), Literal(1, BIGINT)), BIGINT))
        counts = self._new_item(Call("op_not", (Call("op_isnull", (item_reference(items[-1]),), BOOLEAN),), BOOLEAN))
        rows = with_items(ProjectSet(self._numbered, (*items, padding)), [counts])
        return self._keep(_Pairs(rows, item_reference(counts)), self._apply.guard)

    def _add_operator(self, pairs: _Pairs, operator: Project | Sort | Limit | Aggregation | Filter) -> _Pairs:
        def if_counted(value: Expression) -> Expression:
            return value if isinstance(value, Column) else case_when(pairs.counts, self._localize(value))

        match operator:
            case Project():
                kept = self._outer | {column.id for column in (self._number, pairs.counts, pairs.place) if column}
                passed = identity_items(column for column in output_columns(pairs.relation) if column.id in kept)
                projected = Project(pairs.relation, (*passed, *map_items(operator.items, if_counted)))
                return _Pairs(projected, pairs.counts, pairs.place)
            case Filter():
                return self._keep(pairs, self._localize(operator.predicate))
            case Sort():
                return self._add_places(pairs, map_keys(operator.keys, if_counted))
            case Limit():
                pairs = self._add_places(pairs, pairs.order)
                assert pairs.place is not None
                return self._keep(pairs, within_limit(pairs.place, operator))
            case Aggregation():
                counts = self._new_item(TRUE)
                groups = self._aggregate(pairs, map_items(operator.aggregates, self._localize))
                return self._keep(_Pairs(with_items(groups, [counts]), item_reference(counts)), self._apply.guard)

    def _keep(self, pairs: _Pairs, condition: Expression | None) -> _Pairs:
        """Let only the rows that satisfy the condition still count."""
        if condition is None:
            return pairs
        counts = self._new_item(case_when(pairs.counts, condition))
        return _Pairs(with_items(pairs.relation, [counts]), item_reference(counts), pairs.place)

    def _add_places(self, pairs: _Pairs, keys: tuple[SortKey, ...]) -> _Pairs:
        counted_first = SortKey(pairs.counts, is_descending=True, nulls_first=False)
        place = self._new_item(Window("row_number", (), BIGINT, (self._number,), (counted_first, *keys)))
        return _Pairs(WindowCalculation(pairs.relation, (place,)), pairs.counts, item_reference(place))

    def _aggregate(self, pairs: _Pairs, aggregates: Sequence[Item]) -> Relation:
        """Return each outer row once, with these aggregates of its rows that count."""

        def of_counted(call: Expression) -> Expression:
            assert isinstance(call, Aggregate)
            return replace(call, filter=pairs.counts if call.filter is None else case_when(pairs.counts, call.filter))

        columns = output_columns(self._apply.left)
        kept = (Item(c.id, c.name, Aggregate("any_value", (reference(c),), c.type)) for c in columns)
        key = Item(self._number.id, self._number.name, self._number)
        return Aggregation(pairs.relation, (key,), (*kept, *map_items(tuple(aggregates), of_counted)))

    def _localize(self, value: Expression) -> Expression:
        return localize_outer_columns(value, self._outer)

    def _new_item(self, value: Expression) -> Item:
        return Item(self._new_id(), "step", value)

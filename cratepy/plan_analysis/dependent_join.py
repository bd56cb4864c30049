"""Pushes a dependent join down into a correlated subquery, so that the subquery is computed for all outer values at
once.

The rewritten subquery has no outer columns, and has an output column for each outer value instead. The analyzer does
this for LATERAL, and the engine for the subqueries of expressions. Source: Neumann and Kemper, "Unnesting Arbitrary
Queries", BTW 2015, section 3.

The rewrite keeps no order. Whatever depends on one must have sort keys by now (``sql.plan.order_readers``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, assert_never

import msgspec

from cratepy.functions.scalar.comparison_keys import exact_text, has_visible_forms, reciprocal
from cratepy.functions.table_functions import POSITION, ordinality_of
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Column,
    Expression,
    Literal,
    OuterColumn,
    Window,
    conjuncts,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Item,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import (
    bind_outer_columns,
    conjunction,
    identity_items,
    item_reference,
    map_all_expressions,
    map_expressions,
    map_keys,
    not_distinct_from,
    operators,
    outer_columns,
    reference,
    with_items,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.row_order import ARRIVAL
from cratepy.plan_analysis.subquery_effects import split_outer_equality
from cratepy.records import dataclass
from cratepy.types.data_types import BIGINT, BOOLEAN, FLOAT_KINDS, TEXT, DataType, Field, TypeKind

_NONE: Final[frozenset[str]] = frozenset()
#: The kinds of values that the engine cannot compare itself.
_JOINED_BY_TEXT: Final = frozenset({TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.JSON})


@dataclass(frozen=True, slots=True)
class Decorrelated:
    """A relation that no longer refers to the outer row.

    ``outer_values`` maps each outer column id to the column that now carries its value.
    """

    relation: Relation
    outer_values: dict[int, Column]


class DependentJoinPushdown:
    """Pushes the distinct values of the ``wanted`` columns down into a subquery.

    ``read_values`` returns a relation with the values of these columns, in their order. It is called for each place in
    the subquery that needs them. With ``is_exact`` the subquery is computed for no other values. Otherwise it may be
    computed for all values that its own rows have, which saves reading them. ``has_positions`` is as in
    ``OrderColumns``.
    """

    def __init__(
        self,
        read_values: Callable[[], Relation],
        wanted: tuple[OutputColumn, ...],
        ids: Iterator[int],
        *,
        is_exact: bool,
        has_positions: bool = True,
        recursions: frozenset[str] = _NONE,
    ) -> None:
        self._is_exact = is_exact
        self._has_positions = has_positions
        self._read_values = read_values
        self._wanted = wanted
        self._outer = frozenset(column.id for column in wanted)
        self._ids = ids
        #: The enclosing recursive queries whose iterations carry the outer values.
        self._recursions = recursions

    def push(self, relation: Relation) -> Decorrelated:
        """Rewrite the relation to produce the rows it would produce for each outer value, with additional columns that
        carry those values.
        """
        if not self._is_correlated(relation):
            domain = self._domain()
            return Decorrelated(Join("cross", relation, domain.relation, None), domain.outer_values)
        match relation:
            case Filter():
                return self._push_filter(relation)
            case Project():
                child = self.push(relation.child)
                items = tuple(
                    Item(i.id, i.name, bind_outer_columns(i.expression, child.outer_values)) for i in relation.items
                )
                return self._project_with_outer_values(child, items)
            case ProjectSet() | WindowCalculation():
                return self._push_set_or_window(relation)
            case Aggregation():
                return self._push_aggregation(relation)
            case Join():
                return self._push_join(relation)
            case Sort():
                child = self.push(relation.child)
                keys = map_keys(relation.keys, lambda key: bind_outer_columns(key, child.outer_values))
                return Decorrelated(Sort(child.relation, keys), child.outer_values)
            case Limit():
                return self._push_limit(relation)
            case SetOperation():
                return self._push_set_operation(relation)
            case Apply():
                return self._push_apply(relation)
            case TableFunction():
                return self._push_table_function(relation)
            case Values():
                return self._push_values(relation)
            case RecursiveQuery():
                return self._push_recursive_query(relation)
            case RecursiveReference():
                return self._push_recursive_reference(relation)
            case Scan() | KeyRead() | RowCount() | SystemScan() | ExchangeInput():
                raise AssertionError("a leaf has no outer columns")
            case SeriesEvaluation():
                raise AssertionError("the arguments of a PromQL query refer to no columns")
            case _:
                assert_never(relation)

    def _is_correlated(self, relation: Relation) -> bool:
        """Return True if the relation uses one of the outer columns or a correlated recursive query."""
        return not self._outer.isdisjoint(outer_columns(relation)) or any(
            isinstance(node, RecursiveReference) and node.name in self._recursions for node in operators(relation)
        )

    def _domain(self) -> Decorrelated:
        """Return the relation of the distinct outer values, with fresh column ids."""
        values = self._read_values()
        pairs = zip(self._wanted, output_columns(values), strict=True)
        items = {outer.id: Item(next(self._ids), outer.name, reference(column)) for outer, column in pairs}
        known = {outer: Column(item.id, item.name, item.expression.type) for outer, item in items.items()}
        return Decorrelated(Aggregation(values, tuple(items.values()), ()), known)

    def _push_filter(self, relation: Filter) -> Decorrelated:
        """Decorrelate a Filter, taking the outer values from its own equalities where possible."""
        if not self._is_correlated(relation.child):
            if self._is_exact:
                return self._join_with_domain(relation)
            known = self._equal_columns(relation)
            if known is not None:
                return Decorrelated(Filter(relation.child, bind_outer_columns(relation.predicate, known)), known)
        child = self.push(relation.child)
        return Decorrelated(
            Filter(child.relation, bind_outer_columns(relation.predicate, child.outer_values)), child.outer_values
        )

    def _join_with_domain(self, relation: Filter) -> Decorrelated:
        """Decorrelate a Filter over uncorrelated rows as a join, which tests what can raise only on matching rows."""
        rows, conditions = relation.child, conjuncts(relation.predicate)
        keys = [(conjunct, key[1]) for conjunct in conditions if (key := split_outer_equality(conjunct, self._outer))]
        safe = [equality for equality, inside in keys if not may_fail(inside)]
        if safe and len(safe) < len(keys):
            # A join computes its keys for all rows, so the other keys have to select the rows first.
            domain = self._domain()
            rows = Join("semi", rows, domain.relation, bind_outer_columns(conjunction(safe), domain.outer_values))
        domain = self._domain()
        condition = bind_outer_columns(relation.predicate, domain.outer_values)
        return Decorrelated(Join("inner", rows, domain.relation, condition), domain.outer_values)

    def _equal_columns(self, relation: Filter) -> dict[int, Column] | None:
        """Return the column that the filter equates with each outer column, or None if one has no such column.

        If all have one, the relation of the outer values is not needed.
        """
        known: dict[int, Column] = {}
        for conjunct in conjuncts(relation.predicate):
            if not isinstance(conjunct, Call) or conjunct.function != "op_=":
                continue
            left, right = conjunct.arguments
            if isinstance(left, OuterColumn):
                left, right = right, left
            if isinstance(left, Column) and isinstance(right, OuterColumn) and left.type == right.type:
                known.setdefault(right.id, left)
        return {outer: known[outer] for outer in self._outer} if self._outer <= known.keys() else None

    def _project_with_outer_values(self, child: Decorrelated, items: tuple[Item, ...]) -> Decorrelated:
        """Project the items, followed by the columns that carry the outer values."""
        given = {item.id for item in items}
        passed: list[Item] = []
        known: dict[int, Column] = {}
        for outer, column in child.outer_values.items():
            item = Item(next(self._ids) if column.id in given else column.id, column.name, column)
            passed.append(item)
            given.add(item.id)
            known[outer] = Column(item.id, column.name, column.type)
        return Decorrelated(Project(child.relation, items + tuple(passed)), known)

    def _push_set_or_window(self, relation: ProjectSet | WindowCalculation) -> Decorrelated:
        """Push the outer values through set-returning calls or windows. A window is also partitioned by them."""
        child = self.push(relation.child)
        items = []
        for item in relation.items:
            expression = bind_outer_columns(item.expression, child.outer_values)
            if isinstance(expression, Window) and item.name != ARRIVAL:
                partition = expression.partition_by + tuple(child.outer_values.values())
                expression = msgspec.structs.replace(expression, partition_by=partition)
            items.append(Item(item.id, item.name, expression))
        return Decorrelated(
            msgspec.structs.replace(relation, child=child.relation, items=tuple(items)), child.outer_values
        )

    def _push_aggregation(self, relation: Aggregation) -> Decorrelated:
        """Decorrelate an Aggregation by adding the outer values to its group keys."""
        child = self.push(relation.child)
        bind = child.outer_values
        keys = tuple(Item(i.id, i.name, bind_outer_columns(i.expression, bind)) for i in relation.keys)
        aggregates = tuple(Item(i.id, i.name, bind_outer_columns(i.expression, bind)) for i in relation.aggregates)
        outer_items = {outer: Item(next(self._ids), c.name, c) for outer, c in bind.items()}
        known = {outer: Column(i.id, i.name, i.expression.type) for outer, i in outer_items.items()}
        if keys or not aggregates:
            return Decorrelated(Aggregation(child.relation, (*outer_items.values(), *keys), aggregates), known)
        return self._push_global_aggregation(child.relation, outer_items, known, aggregates)

    def _push_global_aggregation(
        self, child: Relation, outer_items: dict[int, Item], known: dict[int, Column], aggregates: tuple[Item, ...]
    ) -> Decorrelated:
        """Rewrite an aggregation without GROUP BY.

        An outer value that has no rows still gets one, with the aggregates of an empty input.
        """
        inner = tuple(Item(next(self._ids), i.name, i.expression) for i in aggregates)
        grouped = Aggregation(child, tuple(outer_items.values()), inner)
        domain = self._domain()
        condition = conjunction([not_distinct_from(domain.outer_values[outer], known[outer]) for outer in known])
        joined = Join("left", domain.relation, grouped, condition)
        items = tuple(
            Item(
                old.id,
                old.name,
                default_for_empty_group(Column(new.id, new.name, old.expression.type), old.expression),
            )
            for old, new in zip(aggregates, inner, strict=True)
        )
        return self._project_with_outer_values(Decorrelated(joined, domain.outer_values), items)

    def _push_join(self, relation: Join) -> Decorrelated:
        """Decorrelate a Join. If both sides are correlated, they are also joined on the outer values."""
        # Unmatched right rows are returned for each outer value.
        keeps_right = relation.kind in ("right", "full")
        right_is_correlated = keeps_right or self._is_correlated(relation.right)
        is_symmetric = relation.kind in ("inner", "cross")
        if is_symmetric and not self._is_correlated(relation.left) and right_is_correlated:
            right = self.push(relation.right)
            condition = (
                None if relation.condition is None else bind_outer_columns(relation.condition, right.outer_values)
            )
            return Decorrelated(
                msgspec.structs.replace(relation, right=right.relation, condition=condition), right.outer_values
            )
        left = self.push(relation.left)
        condition = None if relation.condition is None else bind_outer_columns(relation.condition, left.outer_values)
        if not right_is_correlated:
            return Decorrelated(
                msgspec.structs.replace(relation, left=left.relation, condition=condition), left.outer_values
            )
        right = self.push(relation.right)
        equal: list[Expression] = [
            not_distinct_from(left.outer_values[outer], right.outer_values[outer]) for outer in left.outer_values
        ]
        condition = conjunction([*equal, condition] if condition is not None else equal)
        kind = "inner" if relation.kind == "cross" else relation.kind
        joined = Join(kind, left.relation, right.relation, condition)
        if not keeps_right:
            return Decorrelated(joined, left.outer_values)
        either = {
            outer: Item(next(self._ids), value.name, Call("coalesce", (value, right.outer_values[outer]), value.type))
            for outer, value in left.outer_values.items()
        }
        known = {outer: Column(item.id, item.name, item.expression.type) for outer, item in either.items()}
        return Decorrelated(Project(joined, (*identity_items(output_columns(relation)), *either.values())), known)

    def _push_limit(self, relation: Limit) -> Decorrelated:
        """Rewrite a LIMIT to apply separately for each outer value, by numbering the rows and filtering
        on that number.
        """
        child = self.push(relation.child)
        keys = child.relation.keys if isinstance(child.relation, Sort) else ()
        if isinstance(child.relation, Project) and isinstance(child.relation.child, Sort):
            return self._limit_below_project(child.relation, child.outer_values, relation)
        number = Item(
            next(self._ids), "number", Window("row_number", (), BIGINT, tuple(child.outer_values.values()), keys)
        )
        numbered = WindowCalculation(child.relation, (number,))
        column = Column(number.id, "number", BIGINT)
        return Decorrelated(Filter(numbered, within_limit(column, relation)), child.outer_values)

    def _limit_below_project(self, project: Project, known: dict[int, Column], limit: Limit) -> Decorrelated:
        """Decorrelate a Limit over a projected Sort by filtering on ``row_number`` per outer value."""
        sort = project.child
        assert isinstance(sort, Sort)
        sources = {item.id: item.expression for item in project.items}
        partition = tuple(sources[column.id] for column in known.values())
        window = Window("row_number", (), BIGINT, partition, sort.keys)
        number = Item(next(self._ids), "number", window)
        numbered = WindowCalculation(sort.child, (number,))
        column = Column(number.id, "number", BIGINT)
        return Decorrelated(Project(Filter(numbered, within_limit(column, limit)), project.items), known)

    def _push_set_operation(self, relation: SetOperation) -> Decorrelated:
        """Decorrelate a set operation by appending the outer values to the columns of each child."""
        outers = list(self._outer)
        parts: list[Relation] = []
        types: dict[int, Column] = {}
        for child in relation.children:
            pushed = self.push(child)
            items = identity_items(output_columns(child))
            extra = tuple(
                Item(next(self._ids), pushed.outer_values[outer].name, pushed.outer_values[outer]) for outer in outers
            )
            parts.append(Project(pushed.relation, items + extra))
            types = pushed.outer_values
        known = {outer: Column(next(self._ids), types[outer].name, types[outer].type) for outer in outers}
        columns = relation.columns + tuple(OutputColumn(c.id, c.name, c.type) for c in known.values())
        return Decorrelated(SetOperation(kind=relation.kind, children=tuple(parts), columns=columns), known)

    def _push_recursive_query(self, relation: RecursiveQuery) -> Decorrelated:
        """Rewrite a recursive query so that it runs for all values of the outer query's columns at once.

        Every row of an iteration carries the outer values it belongs to.
        """
        inner = DependentJoinPushdown(
            self._read_values,
            self._wanted,
            self._ids,
            is_exact=self._is_exact,
            has_positions=self._has_positions,
            recursions=self._recursions | {relation.name},
        )
        base = self._append_outer_values(self.push(relation.base), relation.base)
        step = self._append_outer_values(inner.push(relation.step), relation.step)
        known = self._new_outer_value_columns()
        columns = relation.columns + tuple(OutputColumn(c.id, c.name, c.type) for c in known.values())
        return Decorrelated(msgspec.structs.replace(relation, base=base, step=step, columns=columns), known)

    def _push_recursive_reference(self, relation: RecursiveReference) -> Decorrelated:
        """Add the columns for the outer values to a reference to the recursive query's previous iteration."""
        known = self._new_outer_value_columns()
        columns = relation.columns + tuple(OutputColumn(c.id, c.name, c.type) for c in known.values())
        return Decorrelated(RecursiveReference(relation.name, columns), known)

    def _new_outer_value_columns(self) -> dict[int, Column]:
        """Allocate a new column for each outer column."""
        return {c.id: Column(next(self._ids), c.name, c.type) for c in self._wanted}

    def _append_outer_values(self, pushed: Decorrelated, original: Relation) -> Relation:
        """Project the columns of ``original``, followed by the outer values in their declared order."""
        values = [(c.name, pushed.outer_values[c.id]) for c in self._wanted]
        items = tuple(Item(next(self._ids), name, value) for name, value in values)
        return Project(pushed.relation, identity_items(output_columns(original)) + items)

    def _push_apply(self, relation: Apply) -> Decorrelated:
        """Push the outer values through a nested subquery, whose references to them become references to its own left
        side.
        """
        left = self.push(relation.left)
        right = _rename_outer_columns(relation.right, left.outer_values)
        changed = msgspec.structs.replace(relation, left=left.relation, right=right)
        bound = map_expressions(changed, lambda expression: bind_outer_columns(expression, left.outer_values))
        return Decorrelated(bound, left.outer_values)

    def _push_table_function(self, relation: TableFunction) -> Decorrelated:
        """Decorrelate a table function by evaluating it for each combination of outer values."""
        columns = relation.columns[:-1] if relation.with_ordinality else relation.columns
        domain = self._domain()
        arguments = tuple(bind_outer_columns(argument, domain.outer_values) for argument in relation.arguments)
        fields: list[Item] = []
        if relation.function == "unnest":
            pairs = zip(arguments, columns, strict=True)
            items = [Item(c.id, c.name, Call("unnest", (argument,), c.type)) for argument, c in pairs]
        elif len(columns) == 1:
            items = [Item(c.id, c.name, Call(relation.function, arguments, c.type)) for c in columns]
        else:
            kind = DataType(TypeKind.RECORD, fields=tuple(Field(c.name, c.type) for c in columns))
            items = [Item(next(self._ids), relation.function, Call(relation.function, arguments, kind))]
            record = item_reference(items[0])
            fields = [Item(c.id, c.name, Call("subscript", (record, Literal(c.name, TEXT)), c.type)) for c in columns]
        if relation.with_ordinality:
            number = POSITION if self._has_positions else ordinality_of(Call(relation.function, arguments, BIGINT))
            items.append(Item(relation.columns[-1].id, relation.columns[-1].name, number))
        return Decorrelated(with_items(ProjectSet(domain.relation, tuple(items)), fields), domain.outer_values)

    def _push_values(self, relation: Values) -> Decorrelated:
        """Decorrelate VALUES as a UNION ALL that computes each row for each combination of outer values."""
        parts: list[Relation] = []
        outers = list(self._outer)
        known: dict[int, Column] = {}
        for row in relation.rows:
            domain = self._domain()
            items = tuple(
                Item(next(self._ids), c.name, bind_outer_columns(e, domain.outer_values))
                for c, e in zip(relation.columns, row, strict=True)
            )
            parts.append(
                Project(
                    domain.relation, items + tuple(Item(next(self._ids), "d", domain.outer_values[o]) for o in outers)
                )
            )
            known = known or {o: Column(next(self._ids), "d", domain.outer_values[o].type) for o in outers}
        columns = relation.columns + tuple(OutputColumn(c.id, c.name, c.type) for c in known.values())
        return Decorrelated(SetOperation(kind="union_all", children=tuple(parts), columns=columns), known)


def sign_items(columns: Sequence[OutputColumn], ids: Iterator[int]) -> tuple[Item, ...]:
    """Return additional outer values that tell the forms of equal values of the outer columns apart.

    A subquery can distinguish -0.0 from 0.0, and ``24 hours`` from ``1 day``, although they are equal. The text of
    an array or a document also lets the results be joined back by hashing, instead of comparing all pairs of rows.
    """
    floats = (reference(column) for column in columns if column.type.kind in FLOAT_KINDS)
    others = (reference(c) for c in columns if has_visible_forms(c.type) or c.type.kind in _JOINED_BY_TEXT)
    return tuple(Item(next(ids), "sign", form) for form in (*map(reciprocal, floats), *map(exact_text, others)))


def default_for_empty_group(value: Column, aggregate: Expression) -> Expression:
    """Replace the NULL that a left join yields for a missing group with the aggregate's value for empty input."""
    assert isinstance(aggregate, Aggregate)
    if aggregate.function in ("count", "hyperloglog_distinct"):
        return Call("coalesce", (value, Literal(0, BIGINT)), BIGINT)
    if aggregate.function in ("array_agg", "collect_set"):
        return Call("coalesce", (value, Literal([], value.type)), value.type)
    return value


def within_limit(number: Column, limit: Limit) -> Expression:
    """Return the condition that a 1-based row number lies within the limit's offset and count."""
    if limit.offset is None and isinstance(limit.count, Literal) and limit.count.value is not None:
        return Call("op_<=", (number, limit.count), BOOLEAN)
    zero: Expression = Literal(0, BIGINT)
    offset = zero if limit.offset is None else Call("coalesce", (limit.offset, zero), BIGINT)
    conditions: list[Expression] = [Call("op_>", (number, offset), BOOLEAN)]
    if limit.count is not None:
        # The sum of offset and count could overflow.
        position = Call("op_-", (number, offset), BIGINT)
        no_count = Call("op_isnull", (limit.count,), BOOLEAN)
        conditions.append(Call("op_or", (no_count, Call("op_<=", (position, limit.count), BOOLEAN)), BOOLEAN))
    return conjunction(conditions)


def _rename_outer_columns(relation: Relation, known: dict[int, Column]) -> Relation:
    """Replace references to the given outer columns throughout a tree with references to their new ids."""

    def change(expression: Expression) -> Expression:
        renamed = {outer: OuterColumn(c.id, c.name, c.type) for outer, c in known.items()}
        return bind_outer_columns(expression, renamed)

    return map_all_expressions(relation, change)

"""Rewrites a correlated subquery so that it is computed once, for all outer values, instead of for each outer row.

In this query, ``c.id`` is an *outer column* of the subquery, and its values are the *outer values*::

    SELECT (SELECT max(total) FROM orders o WHERE o.customer < c.id) FROM customers c

The relation of the distinct outer values is called the *domain*. A *dependent join* of the domain with the subquery
would run the subquery once for each of its rows. That join is pushed down, one operator at a time, until nothing below
it reads an outer column. There it becomes an ordinary join::

    before                              after, where d is (SELECT DISTINCT id FROM customers)

    Aggregation max(total)              Aggregation max(total) GROUP BY d.id
      Filter o.customer < c.id            Filter o.customer < d.id
        Scan orders                         Cross join
                                              Scan orders
                                              d

The result reads no outer columns. It returns each outer value in a column instead, and the caller joins it back to the
outer rows by those columns. The analyzer does this for LATERAL, and the engine for the subqueries of expressions.
Source: Neumann and Kemper, "Unnesting Arbitrary Queries", BTW 2015, section 3.

The rewrite keeps no order. Whatever depends on one must have sort keys by now (``sql.plan.order_readers``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, assert_never

from msgspec.structs import replace

from cratepy.functions.scalar.comparison_keys import exact_text, has_visible_forms, reciprocal
from cratepy.functions.table_functions import POSITION, ordinality_of
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Cast,
    Column,
    Expression,
    Literal,
    OuterColumn,
    SortKey,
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
    with_type,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.row_order import ARRIVAL
from cratepy.plan_analysis.subquery_effects import split_outer_equality
from cratepy.support.records import dataclass
from cratepy.types.cast_rules import is_wider
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, FLOAT_KINDS, OBJECT, TEXT, DataType, Field, TypeKind

#: The kinds of values that the engine cannot compare itself.
_JOINED_BY_TEXT: Final = frozenset({TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.JSON})

#: For the id of each outer column, the column of a rewritten relation that holds its value.
OuterValues = dict[int, Column]


@dataclass(frozen=True, slots=True)
class Decorrelated:
    """A relation that no longer refers to the outer row, and the columns in which it returns the outer values."""

    relation: Relation
    outer_values: OuterValues


class DependentJoinPushdown:
    """Pushes the distinct values of the ``wanted`` outer columns down into a subquery.

    ``read_values`` returns a relation with the values of these columns, in their order. It is called for each place in
    the subquery that needs them. ``ids`` yields unused column ids.

    With ``is_exact`` the subquery is computed for no other values. That matters if it can fail, as ``100 / o.count``
    can for a customer whom the outer query leaves out. Otherwise it may be computed for all values that its own rows
    have, which saves reading the domain.

    ``has_positions`` is False while a node of the cluster does not know ``POSITION``, which numbers the rows of a table
    function for WITH ORDINALITY.

    In the examples of the methods, ``c.id`` is the outer column, and ``d.id`` is the column that holds it afterwards.
    """

    def __init__(
        self,
        read_values: Callable[[], Relation],
        wanted: tuple[OutputColumn, ...],
        ids: Iterator[int],
        *,
        is_exact: bool,
        has_positions: bool = True,
        recursions: frozenset[str] = frozenset(),
    ) -> None:
        self._is_exact = is_exact
        self._has_positions = has_positions
        self._read_values = read_values
        self._wanted = wanted
        self._outer_ids = frozenset(column.id for column in wanted)
        self._ids = ids
        #: The enclosing recursive queries whose iterations carry the outer values.
        self._recursions = recursions

    def push(self, relation: Relation) -> Decorrelated:
        """Return the rows that the relation would produce for each outer value, with that value in further columns."""
        if not self._is_correlated(relation):
            # The rows are the same for every outer value, as those of "FROM orders" are. The pushdown ends here.
            domain = self._build_domain()
            return Decorrelated(Join("cross", relation, domain.relation, None), domain.outer_values)
        match relation:
            case Filter():
                return self._push_filter(relation)
            case Project():
                # "SELECT total + c.id" becomes "SELECT total + d.id, d.id".
                child = self.push(relation.child)
                return self._project_with_outer_values(child, _bind_items(relation.items, child.outer_values))
            case ProjectSet() | WindowCalculation():
                return self._push_set_or_window(relation)
            case Aggregation():
                return self._push_aggregation(relation)
            case Join():
                return self._push_join(relation)
            case Sort():
                # The sort is kept for a LIMIT above it, which takes its keys.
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
        """Return True if the relation reads one of the outer columns, or a recursive query that carries them."""
        if not self._outer_ids.isdisjoint(outer_columns(relation)):
            return True
        return any(
            isinstance(operator, RecursiveReference) and operator.name in self._recursions
            for operator in operators(relation)
        )

    def _build_domain(self) -> Decorrelated:
        """Return the relation of the distinct outer values. Each call gives its columns new ids."""
        values = self._read_values()
        keys = {
            outer.id: Item(next(self._ids), outer.name, reference(column))
            for outer, column in zip(self._wanted, output_columns(values), strict=True)
        }
        return Decorrelated(Aggregation(values, tuple(keys.values()), ()), _refer_to_items(keys))

    # --- filters and projections --------------------------------------------------------------------------------------

    def _push_filter(self, relation: Filter) -> Decorrelated:
        """Decorrelate a Filter. If it is the lowest operator that reads the outer row, a cross join is avoided."""
        if not self._is_correlated(relation.child):
            if self._is_exact:
                return self._join_with_domain(relation)
            equal_columns = self._find_equal_columns(relation)
            if equal_columns is not None:
                # With "WHERE o.customer = c.id", the column o.customer already holds the outer value of each row.
                predicate = bind_outer_columns(relation.predicate, equal_columns)
                return self._with_outer_types(Filter(relation.child, predicate), equal_columns)
        # "WHERE o.customer < c.id" becomes "WHERE o.customer < d.id".
        child = self.push(relation.child)
        predicate = bind_outer_columns(relation.predicate, child.outer_values)
        return Decorrelated(Filter(child.relation, predicate), child.outer_values)

    def _join_with_domain(self, relation: Filter) -> Decorrelated:
        """Turn a Filter over uncorrelated rows into a join with the domain, on the filter's predicate."""
        safe_keys: list[Expression] = []
        has_failing_key = False
        for conjunct in conjuncts(relation.predicate):
            equality = split_outer_equality(conjunct, self._outer_ids)
            if equality is None:
                continue
            if may_fail(equality.inner):
                has_failing_key = True
            else:
                safe_keys.append(conjunct)
        rows = relation.child
        if safe_keys and has_failing_key:
            # "o.customer = c.id AND 100 / o.count = c.share": a join computes its keys for all rows, so it would also
            # divide in the orders of other customers. The keys that cannot fail therefore select the rows first.
            domain = self._build_domain()
            rows = Join("semi", rows, domain.relation, bind_outer_columns(conjunction(safe_keys), domain.outer_values))
        domain = self._build_domain()
        condition = bind_outer_columns(relation.predicate, domain.outer_values)
        return Decorrelated(Join("inner", rows, domain.relation, condition), domain.outer_values)

    def _find_equal_columns(self, relation: Filter) -> OuterValues | None:
        """Return the column that the filter equates with each outer column, or None if any lacks such a column."""
        equal_columns: OuterValues = {}
        for conjunct in conjuncts(relation.predicate):
            if not isinstance(conjunct, Call) or conjunct.function != "op_=":
                continue
            inner, outer = conjunct.arguments
            if isinstance(inner, OuterColumn):
                inner, outer = outer, inner
            if isinstance(inner, Column) and isinstance(outer, OuterColumn):
                if inner.type == outer.type or is_wider(outer.type, inner.type):
                    equal_columns.setdefault(outer.id, inner)
        if not self._outer_ids <= equal_columns.keys():
            return None
        return {outer_id: equal_columns[outer_id] for outer_id in self._outer_ids}

    def _with_outer_types(self, rows: Relation, columns: OuterValues) -> Decorrelated:
        """Widen the columns that hold the outer values, if a ``varchar(3)`` stands for a ``text``, for example."""
        widened = {
            outer.id: Item(next(self._ids), outer.name, with_type(columns[outer.id], outer.type))
            for outer in self._wanted
            if columns[outer.id].type != outer.type
        }
        return Decorrelated(with_items(rows, list(widened.values())), columns | _refer_to_items(widened))

    def _project_with_outer_values(self, child: Decorrelated, items: tuple[Item, ...]) -> Decorrelated:
        """Project the items, followed by the columns that hold the outer values."""
        used_ids = {item.id for item in items}
        passed: dict[int, Item] = {}
        for outer_id, column in child.outer_values.items():
            # "SELECT o.customer … WHERE o.customer = c.id" returns that column already, so its copy needs another id.
            item_id = next(self._ids) if column.id in used_ids else column.id
            used_ids.add(item_id)
            passed[outer_id] = Item(item_id, column.name, column)
        return Decorrelated(Project(child.relation, (*items, *passed.values())), _refer_to_items(passed))

    def _push_set_or_window(self, relation: ProjectSet | WindowCalculation) -> Decorrelated:
        """Push the outer values through set-returning calls or window functions."""
        child = self.push(relation.child)
        items = []
        for item in relation.items:
            expression = bind_outer_columns(item.expression, child.outer_values)
            if isinstance(expression, Window) and item.name != ARRIVAL:
                # "rank() OVER (ORDER BY total)" becomes "rank() OVER (PARTITION BY d.id ORDER BY total)".
                # The exception, ARRIVAL, numbers the rows of a recursion as they come, so it must not sort them.
                expression = replace(expression, partition_by=(*expression.partition_by, *child.outer_values.values()))
            items.append(Item(item.id, item.name, expression))
        return Decorrelated(replace(relation, child=child.relation, items=tuple(items)), child.outer_values)

    # --- aggregations -------------------------------------------------------------------------------------------------

    def _push_aggregation(self, relation: Aggregation) -> Decorrelated:
        """Decorrelate an Aggregation by adding the outer values to its group keys."""
        child = self.push(relation.child)
        keys = _bind_items(relation.keys, child.outer_values)
        aggregates = _bind_items(relation.aggregates, child.outer_values)
        outer_keys = {
            outer_id: Item(next(self._ids), column.name, column) for outer_id, column in child.outer_values.items()
        }
        if aggregates and not keys:
            return self._push_global_aggregation(child.relation, outer_keys, aggregates)
        # "GROUP BY city" becomes "GROUP BY d.id, city".
        grouped = Aggregation(child.relation, (*outer_keys.values(), *keys), aggregates)
        return Decorrelated(grouped, _refer_to_items(outer_keys))

    def _push_global_aggregation(
        self, child: Relation, outer_keys: dict[int, Item], aggregates: tuple[Item, ...]
    ) -> Decorrelated:
        """Decorrelate an aggregation without GROUP BY, which returns a row even for an empty input.

        ``SELECT count(*) FROM orders o WHERE o.customer = c.id`` is 0 for a customer without orders, but grouping by
        the customer gives no such row. The groups are therefore joined to the domain with a left join.
        """
        # The ids of the aggregates go to the final values, because the operators above refer to them.
        group_aggregates = tuple(Item(next(self._ids), item.name, item.expression) for item in aggregates)
        grouped = Aggregation(child, tuple(outer_keys.values()), group_aggregates)
        domain = self._build_domain()
        condition = conjunction(
            [
                not_distinct_from(domain.outer_values[outer_id], key)
                for outer_id, key in _refer_to_items(outer_keys).items()
            ]
        )
        joined = Join("left", domain.relation, grouped, condition)
        items = tuple(
            Item(item.id, item.name, default_for_empty_group(item_reference(of_group), item.expression))
            for item, of_group in zip(aggregates, group_aggregates, strict=True)
        )
        return self._project_with_outer_values(Decorrelated(joined, domain.outer_values), items)

    # --- joins --------------------------------------------------------------------------------------------------------

    def _push_join(self, relation: Join) -> Decorrelated:
        """Decorrelate a Join, by pushing the outer values into one side if that is enough, and else into both."""
        # A right or full join returns an unmatched right row once for each outer value.
        keeps_right = relation.kind in ("right", "full")
        right_needs_values = keeps_right or self._is_correlated(relation.right)
        if right_needs_values and relation.kind in ("inner", "cross") and not self._is_correlated(relation.left):
            # "items JOIN (SELECT … WHERE o.customer = c.id)": only the right side needs the outer values.
            right = self.push(relation.right)
            condition = _bind_condition(relation, right.outer_values)
            return Decorrelated(replace(relation, right=right.relation, condition=condition), right.outer_values)
        left = self.push(relation.left)
        condition = _bind_condition(relation, left.outer_values)
        if not right_needs_values:
            # "(SELECT … WHERE o.customer = c.id) LEFT JOIN items", or a join with c.id only in its condition.
            return Decorrelated(replace(relation, left=left.relation, condition=condition), left.outer_values)
        # Both sides have rows for all outer values now, and only rows of the same value may meet. That can be NULL.
        right = self.push(relation.right)
        conditions: list[Expression] = [
            not_distinct_from(column, right.outer_values[outer_id]) for outer_id, column in left.outer_values.items()
        ]
        if condition is not None:
            conditions.append(condition)
        kind = "inner" if relation.kind == "cross" else relation.kind
        joined = Join(kind, left.relation, right.relation, conjunction(conditions))
        if not keeps_right:
            return Decorrelated(joined, left.outer_values)
        # An unmatched right row has NULL in all columns of the left side, so its outer value comes from the right.
        of_either_side: dict[int, Item] = {}
        for outer_id, column in left.outer_values.items():
            value = Call("coalesce", (column, right.outer_values[outer_id]), column.type)
            of_either_side[outer_id] = Item(next(self._ids), column.name, value)
        items = (*identity_items(output_columns(relation)), *of_either_side.values())
        return Decorrelated(Project(joined, items), _refer_to_items(of_either_side))

    def _push_apply(self, relation: Apply) -> Decorrelated:
        """Push the outer values into the left side of a nested subquery.

        The nested subquery stays correlated. Where it read ``c.id`` from two levels up, it now reads ``d.id`` from its
        own left side, so it can be decorrelated like any other.
        """
        left = self.push(relation.left)
        right = _rename_outer_columns(relation.right, left.outer_values)
        changed = replace(relation, left=left.relation, right=right)
        bound = map_expressions(changed, lambda expression: bind_outer_columns(expression, left.outer_values))
        return Decorrelated(bound, left.outer_values)

    # --- limits -------------------------------------------------------------------------------------------------------

    def _push_limit(self, limit: Limit) -> Decorrelated:
        """Apply a LIMIT separately for each outer value.

        ``ORDER BY total LIMIT 3`` becomes ``row_number() OVER (PARTITION BY d.id ORDER BY total) <= 3``.
        """
        child = self.push(limit.child)
        rows, outer_values = child.relation, child.outer_values
        match rows:
            case Project(child=Sort() as sort):
                # "SELECT id … ORDER BY total": the projection drops the sort key, so the rows are numbered below it.
                sources = {item.id: item.expression for item in rows.items}
                partition = tuple(sources[column.id] for column in outer_values.values())
                limited: Relation = Project(self._limit_partitions(sort.child, partition, sort.keys, limit), rows.items)
            case Sort():
                limited = self._limit_partitions(rows, tuple(outer_values.values()), rows.keys, limit)
            case _:
                # Without ORDER BY, any rows will do.
                limited = self._limit_partitions(rows, tuple(outer_values.values()), (), limit)
        return Decorrelated(limited, outer_values)

    def _limit_partitions(
        self, rows: Relation, partition: tuple[Expression, ...], order: tuple[SortKey, ...], limit: Limit
    ) -> Filter:
        """Number the rows of each partition in an order, and keep those within the limit's offset and count."""
        number = Item(next(self._ids), "number", Window("row_number", (), BIGINT, partition, order))
        return Filter(WindowCalculation(rows, (number,)), within_limit(item_reference(number), limit))

    # --- set operations and recursion ---------------------------------------------------------------------------------

    def _push_set_operation(self, relation: SetOperation) -> Decorrelated:
        """Decorrelate UNION, INTERSECT or EXCEPT by appending the outer values to the columns of each branch.

        These operations compare whole rows, so the rows of different outer values then stay apart.
        """
        branches: list[Relation] = []
        of_branch: list[Column] = []
        for child in relation.children:
            pushed = self.push(child)
            of_branch = [pushed.outer_values[outer_id] for outer_id in self._outer_ids]
            appended = tuple(Item(next(self._ids), column.name, column) for column in of_branch)
            branches.append(Project(pushed.relation, identity_items(output_columns(child)) + appended))
        outer_values = {
            outer_id: Column(next(self._ids), column.name, column.type)
            for outer_id, column in zip(self._outer_ids, of_branch, strict=True)
        }
        columns = _append_columns(relation.columns, outer_values)
        return Decorrelated(SetOperation(kind=relation.kind, children=tuple(branches), columns=columns), outer_values)

    def _push_recursive_query(self, relation: RecursiveQuery) -> Decorrelated:
        """Rewrite a recursive query so that it runs for all outer values at once.

        Each row carries the outer values that it belongs to from one iteration to the next. The step may therefore
        read no outer column, and still count as correlated.
        """
        in_step = DependentJoinPushdown(
            self._read_values,
            self._wanted,
            self._ids,
            is_exact=self._is_exact,
            has_positions=self._has_positions,
            recursions=self._recursions | {relation.name},
        )
        base = self._append_outer_values(self.push(relation.base), relation.base)
        step = self._append_outer_values(in_step.push(relation.step), relation.step)
        outer_values = self._allocate_outer_values()
        columns = _append_columns(relation.columns, outer_values)
        return Decorrelated(replace(relation, base=base, step=step, columns=columns), outer_values)

    def _push_recursive_reference(self, relation: RecursiveReference) -> Decorrelated:
        """Add the columns for the outer values to a reference to the recursive query's previous iteration."""
        outer_values = self._allocate_outer_values()
        columns = _append_columns(relation.columns, outer_values)
        return Decorrelated(RecursiveReference(relation.name, columns), outer_values)

    def _allocate_outer_values(self) -> OuterValues:
        """Return a new column for each outer column."""
        return {outer.id: Column(next(self._ids), outer.name, outer.type) for outer in self._wanted}

    def _append_outer_values(self, pushed: Decorrelated, original: Relation) -> Relation:
        """Project the columns of ``original``, followed by the outer values in their declared order."""
        items = tuple(Item(next(self._ids), outer.name, pushed.outer_values[outer.id]) for outer in self._wanted)
        return Project(pushed.relation, identity_items(output_columns(original)) + items)

    # --- leaves that compute their rows -------------------------------------------------------------------------------

    def _push_table_function(self, relation: TableFunction) -> Decorrelated:
        """Move a table function from FROM into a select list over the domain, which calls it for each outer value."""
        columns = relation.columns[:-1] if relation.with_ordinality else relation.columns
        domain = self._build_domain()
        arguments = tuple(bind_outer_columns(argument, domain.outer_values) for argument in relation.arguments)
        calls: list[Item] = []
        fields: list[Item] = []
        if relation.function == "unnest":
            # "FROM unnest(c.a, c.b)" becomes "SELECT unnest(d.a), unnest(d.b) FROM d".
            for argument, column in zip(arguments, columns, strict=True):
                calls.append(Item(column.id, column.name, Call("unnest", (argument,), column.type)))
        elif len(columns) == 1:
            # "FROM generate_series(1, c.id)" becomes "SELECT generate_series(1, d.id) FROM d".
            (column,) = columns
            calls.append(Item(column.id, column.name, Call(relation.function, arguments, column.type)))
        else:
            # "FROM pg_options_to_table(c.options)" has two columns. The call returns a record, which is taken apart.
            record_type = DataType(TypeKind.RECORD, fields=tuple(Field(column.name, column.type) for column in columns))
            calls.append(Item(next(self._ids), relation.function, Call(relation.function, arguments, record_type)))
            record = item_reference(calls[0])
            for column in columns:
                field = Call("subscript", (record, Literal(column.name, TEXT)), column.type)
                fields.append(Item(column.id, column.name, field))
        if relation.with_ordinality:
            number = POSITION if self._has_positions else ordinality_of(Call(relation.function, arguments, BIGINT))
            calls.append(Item(relation.columns[-1].id, relation.columns[-1].name, number))
        return Decorrelated(with_items(ProjectSet(domain.relation, tuple(calls)), fields), domain.outer_values)

    def _push_values(self, relation: Values) -> Decorrelated:
        """Compute each row of VALUES for each outer value.

        ``VALUES (c.id), (2)`` becomes ``SELECT d.id, d.id FROM d UNION ALL SELECT 2, d.id FROM d``.
        """
        branches: list[Relation] = []
        outer_values: OuterValues = {}
        for row in relation.rows:
            domain = self._build_domain()
            items = [
                Item(next(self._ids), column.name, bind_outer_columns(value, domain.outer_values))
                for column, value in zip(relation.columns, row, strict=True)
            ]
            items += [Item(next(self._ids), "d", domain.outer_values[outer_id]) for outer_id in self._outer_ids]
            branches.append(Project(domain.relation, tuple(items)))
            if not outer_values:
                for outer_id in self._outer_ids:
                    outer_values[outer_id] = Column(next(self._ids), "d", domain.outer_values[outer_id].type)
        columns = _append_columns(relation.columns, outer_values)
        return Decorrelated(SetOperation(kind="union_all", children=tuple(branches), columns=columns), outer_values)


def sign_items(columns: Sequence[OutputColumn], ids: Iterator[int]) -> tuple[Item, ...]:
    """Return additional outer values that tell the forms of equal values of the outer columns apart.

    A subquery can distinguish -0.0 from 0.0, and ``24 hours`` from ``1 day``, although they are equal. The domain must
    therefore have a row for each form. The text of an array, a document or a place also lets the results be joined
    back by hashing, instead of comparing all pairs of rows.
    """
    # 1 / x is minus infinity for -0.0, and infinity for 0.0.
    forms = [reciprocal(reference(column)) for column in columns if column.type.kind in FLOAT_KINDS]
    forms += [
        exact_text(reference(column))
        for column in columns
        if has_visible_forms(column.type) or column.type.kind in _JOINED_BY_TEXT
    ]
    for value in map(reference, columns):
        if value.type.kind == TypeKind.GEO_POINT:
            forms += [exact_text(Call(axis, (value,), DOUBLE)) for axis in ("longitude", "latitude")]
        elif value.type.kind == TypeKind.GEO_SHAPE:
            forms.append(exact_text(Cast(value, OBJECT)))
    return tuple(Item(next(ids), "sign", form) for form in forms)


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
    # The offset and the count may be parameters. NULL means that no rows are skipped, or that all are returned.
    zero: Expression = Literal(0, BIGINT)
    offset = zero if limit.offset is None else Call("coalesce", (limit.offset, zero), BIGINT)
    conditions: list[Expression] = [Call("op_>", (number, offset), BOOLEAN)]
    if limit.count is not None:
        # The sum of offset and count could overflow.
        position = Call("op_-", (number, offset), BIGINT)
        no_count = Call("op_isnull", (limit.count,), BOOLEAN)
        conditions.append(Call("op_or", (no_count, Call("op_<=", (position, limit.count), BOOLEAN)), BOOLEAN))
    return conjunction(conditions)


def _bind_items(items: Iterable[Item], outer_values: OuterValues) -> tuple[Item, ...]:
    """Return the items with each outer column replaced by the column that holds its value."""
    return tuple(Item(item.id, item.name, bind_outer_columns(item.expression, outer_values)) for item in items)


def _bind_condition(join: Join, outer_values: OuterValues) -> Expression | None:
    """Return the join's condition, if it has one, with each outer column replaced like those of :func:`_bind_items`."""
    return None if join.condition is None else bind_outer_columns(join.condition, outer_values)


def _refer_to_items(items: dict[int, Item]) -> OuterValues:
    """Return the output columns of the items that compute the outer values."""
    return {outer_id: item_reference(item) for outer_id, item in items.items()}


def _append_columns(columns: tuple[OutputColumn, ...], outer_values: OuterValues) -> tuple[OutputColumn, ...]:
    """Return the columns of a relation, followed by those of the outer values."""
    return columns + tuple(OutputColumn(column.id, column.name, column.type) for column in outer_values.values())


def _rename_outer_columns(relation: Relation, outer_values: OuterValues) -> Relation:
    """Make each reference to an outer column in a tree refer to the column that holds its value, as an outer column."""
    renamed = {outer_id: OuterColumn(column.id, column.name, column.type) for outer_id, column in outer_values.items()}
    return map_all_expressions(relation, lambda expression: bind_outer_columns(expression, renamed))

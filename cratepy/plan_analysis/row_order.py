"""Turns the order in which a relation returns its rows into columns, which joins and exchanges cannot lose.

SQL promises no order without ORDER BY, but programs rely on the one that PostgreSQL's row-by-row execution gives:

- A sorted subquery, a set-returning function, VALUES and a recursive query return their rows in order.
- Projections, filters, limits and subqueries in expressions keep the order of their input.
- A set-returning call or a join continues with the next row on its left only after all rows for the current one.
- UNION ALL returns one branch after the other, and a window function returns the rows as it has sorted them.

Tables and groups have no order.

For example, ``SELECT array_agg(x) FROM unnest(['b', 'a']) AS t (x)`` has to give ``['b', 'a']`` however it is executed.
``unnest`` therefore gets a column with the position of each row, by which the aggregate can sort.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, SortKey, Window, strip_casts
from cratepy.model.plan.relations import (
    ASOF,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import (
    identity_items,
    is_pass_through,
    item_reference,
    outer_references,
    reference,
    with_items,
    with_output,
)
from cratepy.plan_analysis.subquery_effects import has_one_row_at_most
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT

#: The name of the column that numbers the rows of a recursive query as they arrive. Its window must not be given
#: partitions or an order, because sorting the rows would lose what it records.
ARRIVAL: Final = "<arrival>"
#: The aggregates whose result shows the order of their rows.
ORDERED_AGGREGATES: Final = frozenset({"array_agg", "string_agg"})
_JOINS_IN_LEFT_ORDER: Final = frozenset({"inner", "cross", "left", "semi", "anti", ASOF})


@dataclass(frozen=True, slots=True)
class OrderedRows:
    """A relation, and the keys that sort its rows into their order. The keys are among its columns."""

    relation: Relation
    keys: tuple[SortKey, ...] = ()
    #: True if no two rows have equal keys.
    is_total: bool = False


@dataclass(frozen=True, slots=True)
class OrderColumns:
    """Adds the columns that hold the order of a relation, with ids from ``ids``."""

    ids: Iterator[int]
    #: False while a node of the cluster does not know ``POSITION``. Most functions then have no order.
    has_positions: bool
    #: Whether the rows of a table are numbered so that those which are made of one stay together. That takes all of
    #: them to one node.
    numbers_rows: bool = True

    def expose(self, relation: Relation) -> OrderedRows:
        """Return the same rows with their order in further columns, or the relation itself if it has no order.

        The result is not sorted: a sort stays only where a limit depends on it. The first column keeps its place.
        """
        rows = self._expose(relation, keeps_sort=False)
        return rows if rows.keys else OrderedRows(relation, (), rows.is_total)

    def sort(self, relation: Relation) -> Relation:
        """Return the relation sorted into its own order, if it has one. Its columns stay the same."""
        rows = self.expose(relation)
        return with_output(Sort(rows.relation, rows.keys), output_columns(relation)) if rows.keys else relation

    def _add_positions(self, sets: ProjectSet) -> OrderedRows:
        """Return the order among the rows that set-returning calls make of one row."""
        if len(sets.items) == 1:
            # The values of "SELECT generate_series(1, n)" are their own order.
            key = find_series_key(sets.items[0].expression, item_reference(sets.items[0]))
            if key is not None:
                return OrderedRows(sets, (key,))
        position = next((item for item in sets.items if item.expression == POSITION), None)
        if position is None and self.has_positions:
            position = self._new_item(POSITION)
            sets = ProjectSet(sets.child, (*sets.items, position))
        return OrderedRows(sets, () if position is None else (SortKey(item_reference(position)),))

    def _pass_keys(self, project: Project, child: OrderedRows) -> OrderedRows:
        """Put a projection above ordered rows, and let it return their keys too."""
        passed = {item.id for item in project.items if is_pass_through(item)}
        added: list[Item] = []
        keys: list[SortKey] = []
        for key in child.keys:
            if isinstance(key.expression, Column) and key.expression.id in passed:
                keys.append(key)
            else:
                added.append(self._new_item(key.expression))
                keys.append(replace(key, expression=item_reference(added[-1])))
        return OrderedRows(Project(child.relation, (*project.items, *added)), tuple(keys), child.is_total)

    def _expose(self, relation: Relation, *, keeps_sort: bool) -> OrderedRows:
        """Add the order of one operator as columns. ``keeps_sort`` is set below a limit."""
        if has_one_row_at_most(relation) and not isinstance(relation, Project | Filter | Apply):
            return OrderedRows(relation, is_total=True)
        match relation:
            case Sort(child=child, keys=keys) if keys:
                # "ORDER BY a + b": the keys become columns, which the operators above pass on.
                rows = self._as_columns(child, keys)
                return OrderedRows(Sort(rows.relation, rows.keys), rows.keys) if keeps_sort else rows
            case Project():
                return self._pass_keys(relation, self._expose(relation.child, keeps_sort=keeps_sort))
            case Filter() | Limit():
                # A LIMIT chooses its rows by the order, so the sort below it has to stay.
                rows = self._expose(relation.child, keeps_sort=keeps_sort or isinstance(relation, Limit))
                return OrderedRows(replace(relation, child=rows.relation), rows.keys, rows.is_total)
            case Apply():
                rows = self._expose(relation.left, keeps_sort=keeps_sort)
                return OrderedRows(replace(relation, left=rows.relation), rows.keys, rows.is_total)
            case ProjectSet():
                return self._expose_sets(relation)
            case Join() if relation.kind in _JOINS_IN_LEFT_ORDER:
                return self._expose_join(relation)
            case WindowCalculation():
                return self._expose_windows(relation)
            case SetOperation(kind="union_all"):
                return self._expose_union(relation)
            case TableFunction():
                return self._expose_function(relation)
            case Values():
                # "VALUES ('b'), ('a')" becomes "VALUES ('b', 0), ('a', 1)".
                column = OutputColumn(next(self.ids), "position", BIGINT)
                numbered = tuple((*row, Literal(number, BIGINT)) for number, row in enumerate(relation.rows))
                return _by_column(Values(rows=numbered, columns=(*relation.columns, column)), reference(column))
            case RecursiveQuery():
                # The rows are numbered as they arrive, so each iteration comes after the one before it.
                number = Item(next(self.ids), ARRIVAL, Window("row_number", (), BIGINT))
                return _by_column(WindowCalculation(relation, (number,)), item_reference(number))
            case _:
                return OrderedRows(relation)

    def _new_item(self, expression: Expression) -> Item:
        return Item(next(self.ids), expression.name if isinstance(expression, Column) else "position", expression)

    def _as_columns(self, relation: Relation, keys: tuple[SortKey, ...]) -> OrderedRows:
        """Return the relation with a column for each of these keys that is not one yet."""
        items: list[Item] = []
        column_keys: list[SortKey] = []
        for key in keys:
            if type(key.expression) is Column:
                column_keys.append(key)
            else:
                items.append(self._new_item(key.expression))
                column_keys.append(replace(key, expression=item_reference(items[-1])))
        return OrderedRows(with_items(relation, items), tuple(column_keys))

    def _number(self, rows: OrderedRows) -> OrderedRows:
        """Return the rows with their number as the only key. Those that have no order are numbered as they come."""
        number = self._new_item(Window("row_number", (), BIGINT, (), rows.keys))
        return _by_column(WindowCalculation(rows.relation, (number,)), item_reference(number))

    def _break_ties(self, rows: OrderedRows) -> OrderedRows:
        """Give each row keys of its own, so that the rows which are made of it stay together."""
        return rows if rows.is_total or not self.numbers_rows else self._number(rows)

    def _expose_function(self, function: TableFunction) -> OrderedRows:
        """Order the rows of a function in FROM, by adding WITH ORDINALITY if no column tells their order."""
        if function.with_ordinality:
            # "unnest(a) WITH ORDINALITY" numbers its rows already.
            return _by_column(function, reference(function.columns[-1]))
        if not function.columns:
            return OrderedRows(function)
        first = reference(function.columns[0])
        if key := find_series_key(Call(function.function, function.arguments, first.type), first):
            # The values of "generate_series(1, 9)" are their own order.
            return OrderedRows(function, (key,), is_total=True)
        if not self.has_positions:
            return OrderedRows(function)
        column = OutputColumn(next(self.ids), "position", BIGINT)
        return _by_column(
            replace(function, columns=(*function.columns, column), with_ordinality=True), reference(column)
        )

    def _expose_sets(self, sets: ProjectSet) -> OrderedRows:
        """Order the rows of ``SELECT unnest(a) FROM t`` by the row of ``t``, and then by their position in ``a``."""
        made = self._add_positions(sets)
        if not made.keys:
            return made
        child = self._break_ties(self.expose(sets.child))
        return OrderedRows(replace(made.relation, child=child.relation), (*child.keys, *made.keys), child.is_total)

    def _expose_join(self, join: Join) -> OrderedRows:
        """Order the rows of a join by those of its left side, and then by those of its right side."""
        left = self.expose(join.left)
        # Beside a table, only a sorted or correlated right side is worth numbering the table's rows.
        is_wanted = left.keys or left.is_total or isinstance(join.right, Sort) or outer_references(join.right)
        right = self.expose(join.right) if is_wanted and join.kind not in ("semi", "anti") else OrderedRows(join.right)
        if right.keys:
            # The rows of two left rows that tie must not be interleaved by the keys of the right side.
            left = self._break_ties(left)
        joined = replace(join, left=left.relation, right=right.relation)
        return OrderedRows(joined, (*left.keys, *right.keys), left.is_total and right.is_total)

    def _expose_windows(self, windows: WindowCalculation) -> OrderedRows:
        """Order the rows like the last window that sorts them."""
        if windows.items[0].name == ARRIVAL:
            return _by_column(windows, item_reference(windows.items[0]))
        child = self.expose(windows.child)
        calls = [item.expression for item in windows.items if isinstance(item.expression, Window)]
        last = next((call for call in reversed(calls) if call.partition_by or call.order_by), None)
        calculated = WindowCalculation(child.relation, windows.items)
        if last is None:
            # "count(*) OVER ()" does not sort, so the rows keep the order of the input.
            return OrderedRows(calculated, child.keys, child.is_total)
        keys = (*map(SortKey, last.partition_by), *last.order_by)
        if any(key.expression.type.kind not in NATIVE_ORDER or is_volatile(key.expression) for key in keys):
            # Sorting by these keys again might not give the order that the window had.
            return OrderedRows(windows)
        # "rank() OVER (PARTITION BY a ORDER BY b)" returns the rows by a and b. Ties keep the order of the input.
        rows = self._as_columns(calculated, (*keys, *(key for key in child.keys if key not in keys)))
        return OrderedRows(rows.relation, rows.keys, child.is_total)

    def _expose_union(self, union: SetOperation) -> OrderedRows:
        """Return a UNION ALL with the number of each row's branch, and the row's place in that branch."""
        branches: list[Relation] = []
        is_total = True
        for number, child in enumerate(union.children):
            rows = self.expose(child)
            is_total &= rows.is_total or bool(rows.keys)
            rows = self._number(rows) if rows.keys else rows
            place = rows.keys[0].expression if rows.keys else Literal(0, BIGINT)
            added = (self._new_item(Literal(number, BIGINT)), self._new_item(place))
            branches.append(Project(rows.relation, (*identity_items(output_columns(child)), *added)))
        columns = tuple(OutputColumn(next(self.ids), name, BIGINT) for name in ("branch", "position"))
        combined = replace(union, children=tuple(branches), columns=(*union.columns, *columns))
        return OrderedRows(combined, tuple(SortKey(reference(column)) for column in columns), is_total)


def is_sorted(relation: Relation) -> bool:
    """Return True if the relation is a Sort, possibly below projections, limits and filters."""
    while isinstance(relation, Project | Filter | Limit):
        relation = relation.child
    return isinstance(relation, Sort)


def _by_column(relation: Relation, number: Column) -> OrderedRows:
    return OrderedRows(relation, (SortKey(number),), is_total=True)


def find_series_key(call: Expression, value: Column) -> SortKey | None:
    """Return the key for a series of integers whose direction is known. Without numbers, it can still be streamed."""
    if not isinstance(call, Call) or call.function != "generate_series" or not value.type.is_integer:
        return None
    step = strip_casts(call.arguments[2]) if len(call.arguments) > 2 else Literal(1, BIGINT)
    return SortKey(value, step.value < 0) if isinstance(step, Literal) and isinstance(step.value, int) else None

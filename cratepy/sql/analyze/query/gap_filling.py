"""Adds the missing buckets to a query that is grouped by ``time_bucket_gapfill``, using ordinary operators.

  the select list          aggregates become NULL in the added rows
  └ ProjectSet             repeats each group for its own bucket and for the missing ones next to it
    └ WindowCalculation    counts the series, so that the limit on generated rows is checked before any is made
      └ WindowCalculation  finds the next bucket and the next values of each series
        └ the groups, after HAVING

A *series* is the groups that agree in all other keys. Each group is repeated for the missing buckets up to the next
group of its series, and the first group also for those before it. With hourly groups at 01:00 and 04:00, the first is
repeated for 02:00 and 03:00. There ``avg(x)`` is NULL, and ``locf(avg(x))`` (last observation carried forward) is the
value of 01:00. Without other keys, a row without a bucket is added, so that an empty input is filled too.

The calls of ``time_bucket_gapfill``, ``locf`` and ``interpolate`` are *placeholders*, which ``GapFiller`` replaces.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.plan.expressions import (
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    Literal,
    SortKey,
    Window,
    conjuncts,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Filter,
    Item,
    OutputColumn,
    Project,
    ProjectSet,
    Relation,
    SetOperation,
    Values,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import (
    column_ids,
    expression_key,
    has_columns,
    item_reference,
    map_child_expressions,
    outer_columns,
    output_ids,
    reference,
    subexpressions,
    substitute,
)
from cratepy.sql.analyze.expression.bucket_calls import ABSENT, simplify_bucket
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.gap_range import (
    convert_bound,
    find_comparisons,
    find_unconverted_time,
    list_conditions,
    list_row_steps,
)
from cratepy.sql.parse import tree
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, DataType

_BUCKET: Final = "time_bucket_gapfill"
_PLACEHOLDERS: Final = (_BUCKET, "locf", "interpolate")
_CALL: Final = tree.Function((_BUCKET,))


def find_gap_filler(
    a: ExpressionAnalyzer,
    keys: Sequence[Expression],
    shown: Sequence[Expression],
    rows: Relation,
    where: Expression | None,
) -> GapFiller | None:
    """Return the gap filler of a SELECT with the group keys ``keys``, or None if it needs none.

    ``shown`` are the expressions that follow the grouping, and ``rows`` is its input with all subqueries of the SELECT.
    Raise SQLParseError for a misplaced placeholder.
    """
    used = [part for expression in (*keys, *shown) for part in _placeholders_in(expression)]
    if not used:
        return None
    buckets = {expression_key(call): call for call in used if call.function == _BUCKET}
    if len(buckets) > 1:
        raise UnsupportedFeature(f"A query can have only one call of {_BUCKET}")
    if not buckets.keys() & set(map(expression_key, keys)):
        raise SQLParseError(f"{used[0].function} needs a query whose GROUP BY has a call of {_BUCKET} as a key")
    if any(part.function != _BUCKET for key in keys for part in _placeholders_in(key)):
        raise SQLParseError("locf and interpolate are not allowed in GROUP BY")
    return GapFiller(a, next(iter(buckets.values())), rows, where)


def _placeholders_in(expression: Expression) -> Iterator[Call]:
    return (part for part in subexpressions(expression) if isinstance(part, Call) and part.function in _PLACEHOLDERS)


class GapFiller:
    """Builds the operators that fill the gaps of one SELECT."""

    def __init__(self, a: ExpressionAnalyzer, placeholder: Call, rows: Relation, where: Expression | None) -> None:
        self._a = a
        bucket, start, finish = placeholder.arguments
        assert isinstance(bucket, Call)
        self._bucket = simplify_bucket(a, bucket, _CALL)
        width, time, *rest = bucket.arguments
        self._definition = (width, *rest)
        steps = list(list_row_steps(rows))
        self._subqueries = {
            step.id: step for step in steps if isinstance(step, Apply) and _is_constant_subquery(step, rows)
        }
        if not column_ids(*self._definition, start, finish) <= self._subqueries.keys():
            raise SQLParseError(
                f"The bucket width, time zone, origin, offset, start and finish of {_BUCKET} cannot use columns"
            )
        self._where, self._conditions = conjuncts(where), list_conditions(steps)
        low = start if isinstance(start, Literal) and start != ABSENT else self._infer_bound(time, 1)
        if start != ABSENT and not isinstance(start, Literal):
            low = start if low is None else a.call("coalesce", [start, low], _CALL)
        high = self._infer_bound(time, -1) if finish == ABSENT else self._adjacent(finish, -1)
        if low is None or high is None:
            name = "start" if low is None else "finish"
            raise SQLParseError(
                f"{_BUCKET} cannot find its {name} in WHERE. Compare the time with a constant there, or pass {name} as "
                "an argument"
            )
        self._low, self._high = low, high
        self._windows: list[Item] = []
        #: The group keys other than the bucket, by which the windows are partitioned.
        self._series: tuple[Expression, ...] = ()
        #: The bucket of a group, that of the next group in its series, and that of an output row. ``fill`` sets them.
        self._row_bucket = self._next = self._filled = Column(0, "", bucket.type)

    def replace_bucket(self, expression: Expression) -> Expression:
        """Replace the calls of ``time_bucket_gapfill`` in an expression by the ordinary bucket."""
        if isinstance(expression, Call) and expression.function == _BUCKET:
            return self._bucket
        return map_child_expressions(expression, self.replace_bucket)

    def fill(self, groups: Relation, rewrite_clauses: Callable[[Callable[[Expression], Expression]], None]) -> Relation:
        """Return the groups with their gaps filled. ``groups`` is the Aggregation, or HAVING above it.

        ``rewrite_clauses`` applies a function to each expression that follows, which makes it read the filled rows.
        """
        aggregation = groups
        while not isinstance(aggregation, Aggregation):
            aggregation = children(aggregation)[0]
        wanted = expression_key(self._bucket)
        (key,) = (item for item in aggregation.keys if expression_key(item.expression) == wanted)
        self._series = tuple(item_reference(item) for item in aggregation.keys if item is not key)
        relation: Relation = Filter(groups, _call("op_not", _call("op_isnull", item_reference(key))))
        renamed: dict[int, Expression] = {}
        if not self._series:
            relation, renamed = self._add_row_without_bucket(relation)
        bucket = renamed.get(key.id, item_reference(key))
        assert isinstance(bucket, Column)
        self._row_bucket, self._filled = bucket, Column(self._a.context.next_id(), key.name, bucket.type)
        self._next = self._add_window("lead", (bucket,), bucket.type)
        is_first = _call("op_=", self._add_window("row_number", (), INTEGER), Literal(1, INTEGER))
        after: dict[int, Expression] = {key.id: self._filled}
        for item in aggregation.aggregates:
            value = renamed.get(item.id, item_reference(item))
            after[item.id] = value if _is_kept_column(item) else _case(self._compare("op_="), value)
        grouped_ids = output_ids(groups)

        def rewrite(expression: Expression) -> Expression:
            if isinstance(expression, Column):
                return after.get(expression.id, expression)
            if not isinstance(expression, Call) or expression.function not in _PLACEHOLDERS:
                return map_child_expressions(expression, rewrite)
            value = expression.arguments[0]
            is_nested = any(_placeholders_in(value)) or any(isinstance(node, Window) for node in subexpressions(value))
            if is_nested or not column_ids(value) <= grouped_ids:
                raise UnsupportedFeature(f"The value of {expression.function} can use only aggregates and group keys")
            value, rest = substitute(value, renamed), list(map(rewrite, expression.arguments[1:]))
            return (
                self._carry_forward(value, *rest) if expression.function == "locf" else self._interpolate(value, rest)
            )

        rewrite_clauses(rewrite)
        count = Item(self._a.context.next_id(), "series", Window("count", (), BIGINT, filter=is_first))
        relation = WindowCalculation(WindowCalculation(relation, tuple(self._windows)), (count,))
        relation, constants = self._add_subqueries(relation)
        buckets = self._a.call("_gap_buckets", [bucket, is_first, self._next, item_reference(count), *constants], _CALL)
        return ProjectSet(relation, (Item(self._filled.id, key.name, Call("unnest", (buckets,), bucket.type)),))

    def _add_subqueries(self, groups: Relation) -> tuple[Relation, list[Expression]]:
        """Add a copy of each subquery that the range or the buckets need, and return those arguments over the copies.

        A subquery may find no row, as ``min`` of an empty table does. Then there is no range, and no row is added.
        """
        constants, next_id = (self._low, self._high, *self._definition), self._a.context.next_id
        copies: dict[int, Expression] = {}
        for subquery in (self._subqueries[number] for number in sorted(column_ids(*constants))):
            groups = replace(subquery, left=groups, right=renumber_columns(subquery.right, next_id), id=next_id())
            copies[subquery.id] = Column(groups.id, groups.name, groups.type)
        low, high, *definition = (substitute(constant, copies) for constant in constants)
        if has_columns(low) or has_columns(high):
            is_empty = _call("op_or", _call("op_isnull", low), _call("op_isnull", high))
            zero = Literal(0, low.type)
            low, high = _case(is_empty, self._adjacent(zero, 1), low), _case(is_empty, zero, high)
        return groups, [low, high, *definition]

    def _infer_bound(self, time: Expression, direction: int) -> Expression | None:
        """Return the first (1) or the last (-1) time that the query's conditions allow, or None if they do not say.

        Comparisons of the time with constants in WHERE come first. Without any, joins and subqueries count too, and
        then the conditions on the time from which this one is converted. Negations and lists of values come last.
        """
        strict = "op_>" if direction > 0 else "op_<"
        inner, outer = ("greatest", "least") if direction > 0 else ("least", "greatest")
        unconverted, subqueries = find_unconverted_time(time), self._subqueries.keys()
        for compared, conditions, constant_ids, is_any_spelling in (
            (time, self._where, None, False),
            (time, self._conditions, subqueries, False),
            (unconverted, self._conditions, subqueries, False),
            (time, self._conditions, subqueries, True),
            (unconverted, self._conditions, subqueries, True),
        ):
            bounds = []
            for operator, values in find_comparisons(
                compared, conditions, constant_ids, is_any_spelling=is_any_spelling
            ):
                if operator in (strict, f"{strict}=", "op_="):
                    value = self._adjacent(values[0], direction) if operator == strict else self._choose(outer, values)
                    bounds.append(convert_bound(self._a.context, value, compared, time))
            if bounds:
                return self._choose(inner, bounds)
        return None

    def _choose(self, function: str, values: Sequence[Expression]) -> Expression:
        """Return the ``least`` or the ``greatest`` of the values."""
        return values[0] if len(values) == 1 else self._a.call(function, list(values), _CALL)

    def _adjacent(self, value: Expression, direction: int) -> Expression:
        """Return the next value of the type in a direction, 1 or -1. That makes an exclusive bound inclusive."""
        value = cast_to(self._a.context, value, BIGINT) if value.type.is_integer else value
        return self._a.call("_adjacent", [value, Literal(direction, INTEGER)], _CALL)

    def _add_row_without_bucket(self, groups: Relation) -> tuple[Relation, dict[int, Expression]]:
        """Add a row of NULLs to the groups. Return the result, and its columns by the ids of the groups' columns."""
        old, next_id = output_columns(groups), self._a.context.next_id
        added, united = (tuple(OutputColumn(next_id(), column.name, column.type) for column in old) for _ in range(2))
        nulls = Values(rows=(tuple(Literal(None, column.type) for column in old),), columns=added)
        shown = Project(groups, tuple(Item(next_id(), column.name, reference(column)) for column in old))
        union = SetOperation(kind="union_all", children=(shown, nulls), columns=united)
        return union, {column.id: reference(new) for column, new in zip(old, united, strict=True)}

    def _add_window(
        self, function: str, arguments: tuple[Expression, ...], result: DataType, *, ignores_nulls: bool = False
    ) -> Column:
        """Compute a window function over each series in time order, and return its column."""
        order = (SortKey(self._row_bucket, nulls_first=True),)
        window = Window(function, arguments, result, self._series, order, ignores_nulls=ignores_nulls)
        self._windows.append(Item(self._a.context.next_id(), function, window))
        return item_reference(self._windows[-1])

    def _compare(self, operator: str) -> Expression:
        """Compare the bucket of a filled row with the bucket of the group that it was made from."""
        return _call(operator, self._filled, self._row_bucket)

    def _carry_forward(self, value: Expression, previous: Expression, skips_nulls: Expression) -> Expression:
        """Build ``locf``: the value of the last group up to this bucket, or ``previous`` if there is none."""
        has_group = self._compare("op_>=")
        if skips_nulls == TRUE:
            value = self._add_window("last_value", (value,), value.type, ignores_nulls=True)
            has_group = _call("op_and", has_group, _call("op_not", _call("op_isnull", value)))
        return _case(has_group, value, previous)

    def _interpolate(self, height: Expression, rest: Sequence[Expression]) -> Expression:
        """Build ``interpolate``: a group's own value, or the point on the line between the groups around a gap."""
        a, bucket = self._a, self._row_bucket
        first_time, first_height, last_time, last_height, exact = rest
        first_time, last_time = (cast_to(a.context, time, bucket.type) for time in (first_time, last_time))
        is_after, is_before = self._compare("op_>"), self._compare("op_<")
        is_last = _call("op_isnull", self._next)
        next_height = self._add_window("lead", (height,), height.type)
        points = [
            _case(is_after, bucket, first_time),
            _case(is_after, height, first_height),
            _case(is_before, bucket, _case(is_last, last_time, self._next)),
            _case(is_before, height, _case(is_last, last_height, next_height)),
        ]
        estimate = a.call("_interpolate", [self._filled, *points], _CALL)
        if exact.type.is_integer:
            estimate = a.call("round", [estimate, Literal(0, INTEGER)], _CALL)
        return _case(
            self._compare("op_="), exact, estimate if estimate.type == exact.type else Cast(estimate, exact.type)
        )


def _is_constant_subquery(subquery: Apply, rows: Relation) -> bool:
    """Return True for a scalar subquery that has the same value for all of the rows."""
    return subquery.kind == "scalar" and not outer_columns(subquery.right).keys() & output_ids(rows)


def _is_kept_column(item: Item) -> bool:
    """Return True if an aggregate only passes on a column that the group keys determine."""
    assert isinstance(item.expression, Aggregate)
    return item.id in column_ids(item.expression)


def _call(operator: str, *arguments: Expression) -> Call:
    return Call(operator, arguments, BOOLEAN)


def _case(condition: Expression, value: Expression, default: Expression | None = None) -> Case:
    return Case((Branch(condition, value),), default or Literal(None, value.type), value.type)

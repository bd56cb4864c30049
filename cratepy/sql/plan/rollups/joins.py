"""Splits a view that joins other tables to a time series into a rollup of the series, and a join of its groups.

The series is grouped by the keys of the join as well. Only those groups are stored, and the join runs when the view is
read::

    Aggregation [hour, d.site] [avg(r.v)]        Aggregation [hour, d.site] [the merged avg]
    └ Join r.device = d.id                       └ Join device = d.id
      ├ Scan readings r                            ├ the rollup: [hour, device] [sum(v), count(v)]
      └ Scan devices d                             └ Scan devices d

A change of ``devices`` therefore needs no refresh, and applies to expired buckets as well. A group that has several
partners is merged once for each, just as each of its rows would have been counted.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from cratepy.functions.aggregate.partial import IGNORE_DUPLICATES, split_aggregate
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import TRUE, Aggregate, Call, Case, Cast, Column, Expression, conjuncts
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Join,
    OutputColumn,
    Project,
    Relation,
    Scan,
    Values,
    output_columns,
)
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    conjunction,
    expression_key,
    expressions_of,
    identity_items,
    item_reference,
    map_relations,
    operators,
    output_ids,
    replace_subexpressions,
)
from cratepy.plan_analysis.bucket_boundaries import find_time_bucket
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_immutable
from cratepy.sql.plan.formatting import expression_text
from cratepy.sql.plan.rollups.not_incremental import NotIncremental
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupJoin:
    """The part of a view's query that runs when the view is read."""

    #: The view's group keys, and the aggregates that are not stored, over the joined rows. A Values without rows stands
    #: for the rollup's groups, and its columns have the ids of the rollup's keys.
    aggregation: Aggregation
    #: The tables that are joined to the groups.
    scans: tuple[Scan, ...]

    def renumber(self, new_id: Callable[[], int]) -> JoinRead:
        """Return the join for one read of the view, with column ids of the reading statement."""
        copy = renumber_columns(self.aggregation, new_id)
        assert isinstance(copy, Aggregation)
        (groups,) = (operator for operator in operators(self.aggregation) if isinstance(operator, Values))
        pairs = zip(*((*step.keys, *step.aggregates) for step in (self.aggregation, copy)), strict=True)
        columns: dict[int, Expression] = {old.id: item_reference(new) for old, new in pairs}
        return JoinRead(aggregation=copy, key_ids=tuple(column.id for column in groups.columns), columns=columns)


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinRead:
    """A :class:`RollupJoin` in one query."""

    aggregation: Aggregation
    #: The ids of the rollup's keys that the columns of the Values stand for.
    key_ids: tuple[int, ...]
    #: The columns of the aggregation, by the ids that they have in the view's query.
    columns: dict[int, Expression]

    def apply(self, groups: Relation, keys: dict[int, Expression], merges: Sequence[Item]) -> Relation:
        """Join a rollup's groups and aggregate them, also by ``merges``. ``keys`` are their columns by ``key_ids``."""

        def insert_groups(relation: Relation) -> Relation:
            if not isinstance(relation, Values):
                return relation
            renamed = (Item(to.id, to.name, keys[key]) for key, to in zip(self.key_ids, relation.columns, strict=True))
            return Project(groups, (*renamed, *identity_items(output_columns(groups))))

        joined = map_relations(self.aggregation.child, insert_groups)
        return Aggregation(joined, self.aggregation.keys, (*self.aggregation.aggregates, *merges))


def has_join(aggregation: Aggregation) -> bool:
    """Return True if an aggregation reads a join, with or without WHERE."""
    source = aggregation.child
    return isinstance(source.child if isinstance(source, Filter) else source, Join)


def split_join(aggregation: Aggregation, new_id: Callable[[], int]) -> tuple[Aggregation, RollupJoin]:
    """Return the aggregation of the time series alone, and the rest of the query. Raises NotIncremental."""
    leaves = list(_list_leaves(aggregation.child, is_kept=True))
    scans = [leaf for leaf, _ in leaves if isinstance(leaf, Scan)]
    if any(scan.matches for scan in scans):
        raise NotIncremental("it has both a join and MATCH")
    if len(scans) < len(leaves) or len({scan.table_uuid for scan in scans}) < len(scans):
        raise NotIncremental("it joins a table to itself or to anything but tables, or has a FULL or ASOF join")
    if not all(is_immutable(expression) for step in operators(aggregation) for expression in expressions_of(step)):
        raise NotIncremental("it has a function whose result can change, such as now()")
    buckets = [scaled.bucketing for key in aggregation.keys if (scaled := find_time_bucket(key.expression))]
    candidates = (
        (scan, bucketing.column)
        for bucketing in sorted(buckets, key=lambda bucket: bucket.preference)
        for scan, (_, is_kept) in zip(scans, leaves, strict=True)
        if is_kept and bucketing.column.id in output_ids(scan)
    )
    if (chosen := next(candidates, None)) is None:
        raise NotIncremental("it does not group by a time bucket of a table whose rows its joins keep")
    series = _Series(*chosen, aggregation.keys, new_id)
    keys = tuple(replace(key, expression=series.to_groups(key.expression)) for key in aggregation.keys)
    joined = series.rewrite_joins(aggregation.child)
    stored, late = series.split_aggregates(aggregation.aggregates)
    columns = tuple(OutputColumn(key.id, key.name, key.expression.type) for key in series.keys.values())
    joined = map_relations(
        joined, lambda operator: Values(rows=(), columns=columns) if operator == series.scan else operator
    )
    rows = Filter(series.scan, conjunction(series.conditions)) if series.conditions else series.scan
    others = tuple(scan for scan in scans if scan is not series.scan)
    join = RollupJoin(aggregation=Aggregation(joined, keys, late), scans=others)
    return Aggregation(rows, tuple(series.keys.values()), stored), join


def _list_leaves(relation: Relation, *, is_kept: bool) -> Iterator[tuple[Relation, bool]]:
    """Yield the inputs of the joins, each with False if an outer join can put NULLs in place of its row."""
    match relation:
        case Filter(child=Join() as join):
            yield from _list_leaves(join, is_kept=is_kept)
        case Join(kind="inner" | "cross" | "left" | "right"):
            yield from _list_leaves(relation.left, is_kept=is_kept and relation.kind != "right")
            yield from _list_leaves(relation.right, is_kept=is_kept and relation.kind != "left")
        case _:
            yield relation, is_kept


class _Series:
    """Collects the group keys and the conditions of the time series in a join."""

    def __init__(self, scan: Scan, time: Column, view_keys: Sequence[Item], new_id: Callable[[], int]) -> None:
        self.scan, self._time, self._ids, self._new_id = scan, time, output_ids(scan), new_id
        #: The keys by their encoded expressions. Those of the view keep their ids.
        self.keys = {expression_key(key.expression): key for key in view_keys if self._owns(key.expression)}
        self.conditions: list[Expression] = []

    def _owns(self, expression: Expression) -> bool:
        """Return True if the expression reads the series and no other table."""
        return bool(ids := column_ids(expression)) and ids <= self._ids

    def to_groups(self, expression: Expression) -> Expression:
        """Rewrite an expression over the groups of the series, whose keys get the parts that it needs."""

        def to_key(node: Expression) -> Expression | None:
            key = self.keys.get(expression_key(node))
            # An implicit cast depends on the type of the other table's column, which can be widened.
            if key is None and self._owns(node) and not isinstance(node, Aggregate) and not _is_implicit_cast(node):
                if self._time.id in column_ids(node):
                    raise NotIncremental(f"it needs the time '{self._time.name}' of each row after the join")
                key = self.keys[expression_key(node)] = Item(self._new_id(), expression_text(node), node)
            return None if key is None else item_reference(key)

        return replace_subexpressions(expression, to_key)

    def rewrite_joins(self, relation: Relation) -> Relation:
        """Rewrite the conditions of the joins and of WHERE over the groups, and take out those of the series alone."""
        if isinstance(relation, Filter):
            child = self.rewrite_joins(relation.child)
            return Filter(child, self._rewrite_condition(relation.predicate, filters_series=True))
        if not isinstance(relation, Join):
            return relation
        left, right = self.rewrite_joins(relation.left), self.rewrite_joins(relation.right)
        condition = relation.condition
        if condition is not None:
            condition = self._rewrite_condition(condition, filters_series=relation.kind == "inner")
        return Join(relation.kind, left, right, condition)

    def _rewrite_condition(self, condition: Expression, *, filters_series: bool) -> Expression:
        terms = []
        for term in conjuncts(condition):
            if filters_series and self._owns(term):
                self.conditions.append(term)
                continue
            key_count = len(self.keys)
            terms.append(self.to_groups(term))
            is_equality = isinstance(term, Call) and term.function == "op_="
            # Grouping by a measurement, as for ``r.value > d.threshold``, would store about every row.
            if not is_equality and any(key.expression.type.is_numeric for key in [*self.keys.values()][key_count:]):
                raise NotIncremental(f"its condition {expression_text(term)} compares two tables by more than equality")
        return conjunction(terms) if terms else TRUE

    def split_aggregates(self, aggregates: Sequence[Item]) -> tuple[tuple[Item, ...], tuple[Item, ...]]:
        """Return the aggregates that are stored, and those that are computed from the keys and the other tables."""
        stored, late = [], []
        for item in aggregates:
            aggregate = item.expression
            assert isinstance(aggregate, Aggregate)
            ignores_duplicates = aggregate.is_distinct or aggregate.function in IGNORE_DUPLICATES
            key_ids = {key.expression.id for key in self.keys.values() if isinstance(key.expression, Column)}
            if ignores_duplicates and column_ids(aggregate) & self._ids <= key_ids:
                late.append(replace(item, expression=self.to_groups(aggregate)))
            elif column_ids(aggregate) <= self._ids:
                stored.append(item)
            else:
                raise NotIncremental(f"its aggregate {expression_text(aggregate)} reads a joined table")
        return tuple(stored), tuple(late)


def _is_implicit_cast(expression: Expression) -> bool:
    return isinstance(expression, Cast) and expression.is_implicit


def check_new_join(series: Aggregation, join: RollupJoin, find_table: Callable[[Scan], TableDefinition]) -> None:
    """Raise NotIncremental unless the new query of a view gains from a rollup, and can merge its aggregates."""
    scan = series.child.child if isinstance(series.child, Filter) else series.child
    assert isinstance(scan, Scan)
    if any(table.partitioned_by or table.materialized for table in map(find_table, join.scans)):
        raise NotIncremental("it joins a partitioned table or a materialized view to its time series")
    grouped = {key.expression.name for key in series.keys if isinstance(key.expression, Column)}
    if (primary_key := find_table(scan).primary_key) and grouped.issuperset(primary_key):
        raise NotIncremental(f"it joins or groups by the primary key of '{scan.table}', so every row would be stored")
    steps = operators(join.aggregation.child)
    if any(isinstance(step, Filter) or (isinstance(step, Join) and step.kind == "inner") for step in steps):
        for item in (*series.keys, *series.aggregates):
            if (part := _find_partial_function(item.expression)) is not None:
                raise NotIncremental(
                    f"{expression_text(part)} could fail for rows that its join leaves out. Guard it with TRY_CAST, "
                    "NULLIF or CASE"
                )
    for aggregate in (item.expression for item in series.aggregates):
        assert isinstance(aggregate, Aggregate)
        if split_aggregate(aggregate, itertools.count().__next__) is None and not _keeps_groups(
            series, join, find_table
        ):
            raise NotIncremental(
                f"its aggregate {expression_text(aggregate)} cannot be merged. Join each table by its primary key, and "
                "group by the keys of the joins"
            )


def _find_partial_function(expression: Expression) -> Expression | None:
    """Return a part of an expression that fails for ordinary values, such as a cast of a text, and has no guard.

    A rollup computes it for all rows of the series, whereas the query needs it only for those that have a partner.
    """
    match expression:
        case Case():
            return None
        case Cast(argument) if argument.type.kind == TypeKind.TEXT and may_fail(expression):
            return expression
        case Call("op_/" | "op_%" | "mod", (_, divisor)) if may_fail(expression) and column_ids(divisor):
            value = divisor.argument if isinstance(divisor, Cast) else divisor
            if not isinstance(value, Case) and not (isinstance(value, Call) and value.function == "nullif"):
                return expression
        case Call("ln" | "log" | "sqrt") if may_fail(expression):
            return expression
    return next(filter(None, map(_find_partial_function, child_expressions(expression))), None)


def _keeps_groups(series: Aggregation, join: RollupJoin, find_table: Callable[[Scan], TableDefinition]) -> bool:
    """Return True if each row of the view comes from one stored group, which has at most one partner in each table."""
    stored = {key.id for key in series.keys}
    known = {key.expression.id for key in join.aggregation.keys if isinstance(key.expression, Column)}
    matched: set[int] = set()
    for step in operators(join.aggregation.child):
        condition = step.predicate if isinstance(step, Filter) else step.condition if isinstance(step, Join) else None
        holds = isinstance(step, Filter) or (isinstance(step, Join) and step.kind == "inner")
        # An outer join's condition restricts only the side that it can replace by NULLs.
        restricted = step if holds or not isinstance(step, Join) else step.right if step.kind == "left" else step.left
        for first, second in _list_equal_columns(condition):
            if first in stored and second in output_ids(restricted):
                matched.add(second)
                known |= {first} if holds and second in known else set()
    return stored <= known and all(
        (key := find_table(scan).primary_key)
        and {column.name for column in scan.columns if column.id in matched}.issuperset(key)
        for scan in join.scans
    )


def _list_equal_columns(condition: Expression | None) -> Iterator[tuple[int, ...]]:
    """Yield the pairs of column ids that a condition equates: for ``a = b AND x > 1``, (a, b) and (b, a)."""
    for term in conjuncts(condition):
        if isinstance(term, Call) and term.function == "op_=":
            sides = [
                argument.argument
                if isinstance(argument, Cast) and argument.type.is_integer and argument.is_implicit
                else argument
                for argument in term.arguments
            ]
            if len(ids := tuple(side.id for side in sides if isinstance(side, Column))) == 2:
                yield from (ids, ids[::-1])

"""Decides whether an aggregation of a table can be computed from the stored groups of a rollup of that table.

A rollup of ``sum(x)`` by hour and host can answer ``sum(x)`` by day ``WHERE host = 'a'``: the stored groups are
filtered by host, and their sums are added up. It cannot answer ``WHERE x > 0``, which needs the single rows.

``match_rollup`` checks four things. The query has every condition of the rollup. Its other conditions test the rollup's
keys or bound the time. Its group keys can be computed from the rollup's keys. The partial results of its aggregates are
stored. Expressions are compared as they are written, so an exact aggregate is never computed from a sketch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import field
from typing import Final

from msgspec.structs import replace

from cratepy.functions.aggregate.partial import IGNORE_DUPLICATES, split_aggregate
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal
from cratepy.model.plan.relations import Item
from cratepy.model.plan.rollup_reads import TimeBound
from cratepy.model.plan.walk import column_ids, has_columns, replace_subexpressions, substitute
from cratepy.model.settings.access_paths import Declined
from cratepy.plan_analysis.bucket_boundaries import find_time_bucket
from cratepy.plan_analysis.restrictions import INEQUALITIES, AllOf, Term, analyze_condition, required_parts
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.rollups.definition import GroupedScan, Rollup, StoredValue, canonical_key
from cratepy.support.records import dataclass
from cratepy.types.data_types import FLOAT_KINDS, TypeKind, innermost
from cratepy.types.time_spans import EARLIEST, NULL_TIME

#: The aggregates whose results ``rollup`` merges if their periods do not overlap.
_SUMMARIES: Final = frozenset({"counter_agg", "time_weight"})
#: The kinds of keys whose equal values, such as 0.0 and -0.0 or objects with their keys in another order, form one
#: group although functions tell them apart.
_EQUAL_BUT_DIFFERENT: Final = FLOAT_KINDS | {TypeKind.NUMERIC, TypeKind.INTERVAL, TypeKind.OBJECT, TypeKind.JSONB}


@dataclass(slots=True)
class GroupInputs:
    """The stored values of a rollup that a query reads, each with the column that stands for it."""

    rollup: Rollup
    new_id: Callable[[], int]
    #: By canonical key. The bucket comes first.
    columns: dict[bytes, tuple[StoredValue, Column]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.find(self.rollup.groups.keys[0].expression)

    @property
    def bucket(self) -> Column:
        return next(iter(self.columns.values()))[1]

    def find(self, expression: Expression) -> Column | None:
        """Return the column for a canonical key or aggregate and add it to the inputs, or None if it is not stored."""
        key = canonical_key(expression)
        if key not in self.columns:
            value = self.rollup.stored_keys.get(key) or self.rollup.stored_aggregates.get(key)
            if value is None:
                return None
            self.columns[key] = value, Column(self.new_id(), value.label, expression.type)
        return self.columns[key][1]

    def add_coarse_bucket(self, expression: Expression) -> Column:
        """Return a column for a longer time bucket, by which the table's rows are grouped in addition to the keys.

        This is needed where one of the rollup's buckets may have rows of two such buckets.
        """
        value = StoredValue(expression, "")
        column = Column(self.new_id(), value.label, expression.type)
        return self.columns.setdefault(canonical_key(expression), (value, column))[1]

    def renumber(self) -> GroupInputs:
        """Return the same inputs with other column ids."""
        columns = {key: (value, replace(column, id=self.new_id())) for key, (value, column) in self.columns.items()}
        return GroupInputs(self.rollup, self.new_id, columns)

    def merge(self, aggregate: Aggregate) -> tuple[list[Item], Expression] | None:
        """Return the aggregates that merge an aggregate's stored partial results, and its value from their results.

        Return None if it has no partial results, or if they are not stored.
        """
        split = split_aggregate(aggregate, self.new_id)
        if split is None or any(
            canonical_key(i.expression) not in self.rollup.stored_aggregates for i in split.partial
        ):
            return None
        partials = {item.id: column for item in split.partial if (column := self.find(item.expression)) is not None}
        return [replace(item, expression=substitute(item.expression, partials)) for item in split.merge], split.final


@dataclass(slots=True)
class Match:
    """An aggregation of a table, expressed over the groups of a rollup."""

    inputs: GroupInputs
    conditions: list[Expression] = field(default_factory=list)
    keys: list[Item] = field(default_factory=list)
    merges: list[Item] = field(default_factory=list)
    #: The query's aggregates, as expressions of ``merges``, or of the inputs if the query has the rollup's own groups.
    results: list[Item] = field(default_factory=list)
    has_same_groups: bool = False
    #: The conditions that bound the time, in canonical form and as bounds.
    time_conditions: list[Expression] = field(default_factory=list)
    bounds: list[TimeBound] = field(default_factory=list)
    #: Earlier buckets of the rollup may not lie within those of the query.
    usable_from: int = NULL_TIME


def match_rollup(query: GroupedScan, rollup: Rollup, new_id: Callable[[], int]) -> Match | Declined:
    """Express an aggregation over the groups of a rollup of the same table.

    If that is not possible, the reason is a phrase that follows the name of the rollup.
    """
    found = Match(GroupInputs(rollup, new_id))
    conditions = {canonical_key(condition): condition for condition in query.conditions}
    required = set(map(canonical_key, rollup.groups.conditions))
    if not required <= conditions.keys():
        return Declined("has a WHERE condition that the query lacks")
    for condition in (condition for key, condition in conditions.items() if key not in required):
        if (bounds := _as_time_bounds(condition, rollup.bucketing.column)) is not None:
            found.time_conditions.append(condition)
            found.bounds += bounds
        elif (derived := _derive(condition, found)) is not None:
            found.conditions.append(derived)
        else:
            return Declined("cannot test a condition, which is neither about its group keys nor a range of its time")
    for key in query.keys:
        if (derived := _derive(key.expression, found)) is None:
            is_time = column_ids(key.expression) == {rollup.bucketing.column.id}
            return Declined(
                "has buckets that do not fit into the query's" if is_time else "lacks a key of the GROUP BY"
            )
        found.keys.append(replace(key, expression=derived))
    missing = rollup.stored_keys.keys() - {canonical_key(key.expression) for key in query.keys}
    stored_bucket, written_bucket = (
        canonical_key(key.expression) for key in (rollup.groups.keys[0], rollup.written_bucket)
    )
    has_all_keys = missing <= {stored_bucket} and written_bucket not in missing
    # Without the other keys, the groups that are merged would be several series with the same times.
    has_one_series = missing <= {stored_bucket, *map(canonical_key, _list_fixed_values(query.conditions))}
    merges_periods = has_one_series and not rollup.bucketing.zones and rollup.merges_counters
    is_stored = all(canonical_key(item.expression) in rollup.stored_aggregates for item in query.aggregates)
    if has_all_keys and is_stored and found.usable_from == NULL_TIME:
        found.has_same_groups = True
        found.results = [replace(item, expression=found.inputs.find(item.expression)) for item in query.aggregates]
        return found
    for item in query.aggregates:
        if not _add_aggregate(item, found, merges_periods=merges_periods):
            assert isinstance(item.expression, Aggregate)
            return Declined(f"stores nothing from which the query's {item.expression.function} can be computed")
    return found


def _list_fixed_values(conditions: Iterable[Expression]) -> Iterator[Expression]:
    """Yield the expressions that a condition makes equal to a constant."""
    for part in required_parts(AllOf(tuple(map(analyze_condition, conditions)))):
        if isinstance(part, Term) and part.is_equality and len(part.values) == 1 and not part.is_array:
            yield part.operand


def _as_time_bounds(condition: Expression, time: Column) -> list[TimeBound] | None:
    """Return the bounds of the time column that together mean the same as a condition, or None if there are none."""
    bounds = []
    for part in required_parts(analyze_condition(condition)):
        if not isinstance(part, Term) or part.operator not in INEQUALITIES or part.plain_column != time:
            return None
        bounds.append(TimeBound(part.operator, part.values[0]))
    return bounds


def _derive(expression: Expression, found: Match) -> Expression | None:
    """Rewrite an expression of the table's rows over the keys of the rollup.

    Return None if it needs more than those.
    """
    inputs, is_complete = found.inputs, not is_volatile(expression)
    bucketing = inputs.rollup.bucketing

    def to_key(node: Expression) -> Expression | None:
        nonlocal is_complete
        if not has_columns(node):
            return node
        is_exact = node is expression or innermost(node.type).kind not in _EQUAL_BUT_DIFFERENT
        if is_exact and not isinstance(node, Aggregate) and (column := inputs.find(node)) is not None:
            return column
        if is_exact and (part := _read_from_key(node, inputs)) is not None:
            return part
        coarse = find_time_bucket(node) if column_ids(node) == {bucketing.column.id} else None
        start = None if coarse is None else bucketing.find_start_of_nesting(coarse.bucketing)
        if start is not None and (
            inputs.bucket.type == bucketing.column.type or bucketing.column.type.precision in (None, 3, 6)
        ):
            if start <= EARLIEST:
                return inputs.rollup.apply_to_bucket(node, inputs.bucket)
            found.usable_from = max(found.usable_from, start)
            return inputs.add_coarse_bucket(node)
        is_complete &= not isinstance(node, Column)
        return None

    derived = replace_subexpressions(expression, to_key)
    return derived if is_complete else None


def _read_from_key(node: Expression, inputs: GroupInputs) -> Expression | None:
    """Return a subscript such as ``labels['job']`` over the stored object, or None if it is no part of a group key.

    An undeclared key may hold 1 in one row of a group and 1.0 in another, which are different texts.
    """
    match node:
        case Call("subscript", (base, Literal(str(name)) as key, *rest)) if innermost(base.type).field(name):
            stored = inputs.find(base) or _read_from_key(base, inputs)
            return stored and replace(node, arguments=(stored, key, *rest))
    return None


def _add_aggregate(item: Item, found: Match, *, merges_periods: bool) -> bool:
    """Add an aggregate of the query to the match, and return False if it cannot be computed from the rollup.

    ``merges_periods`` says that the stored groups which form one group of the query have separate times.
    """
    aggregate = item.expression
    assert isinstance(aggregate, Aggregate)
    if (merged := found.inputs.merge(aggregate)) is None:
        derived: Expression | None = None
        if aggregate.is_distinct or aggregate.function in IGNORE_DUPLICATES:
            derived = _derive(aggregate, found)
        elif merges_periods and _is_summary_over(aggregate, found.inputs.rollup.bucketing.column):
            stored = found.inputs.find(aggregate)
            derived = stored and Aggregate("rollup", (stored,), aggregate.type)
        if derived is None:
            return False
        over_keys = Item(found.inputs.new_id(), item.name, derived)
        merged = [over_keys], Column(over_keys.id, item.name, aggregate.type)
    found.merges += merged[0]
    found.results.append(replace(item, expression=merged[1]))
    return True


def _is_summary_over(aggregate: Aggregate, time: Column) -> bool:
    """Return True if an aggregate summarizes readings in the order of this column."""
    return aggregate.function in _SUMMARIES and aggregate.arguments[-2] == time

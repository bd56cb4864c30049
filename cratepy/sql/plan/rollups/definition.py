"""Decides whether the query of a materialized view can be maintained incrementally, and what is then stored for it.

Expressions over the rows of a table are compared in a canonical form, in which a column's id is its oid.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.functions.aggregate.moments import is_mean_refinement
from cratepy.functions.aggregate.partial import EXACT_SUM, split_aggregate
from cratepy.functions.scalar.json.json_texts import FROM_JSON_TEXT, TO_JSON_TEXT
from cratepy.model.catalog.kept_conflicts import without_keys
from cratepy.model.catalog.rollups import BUCKET_COLUMN, DOCUMENT_SUFFIX, HIDDEN_PREFIX, RollupProgress
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Column, Expression, Literal, conjuncts
from cratepy.model.plan.relations import Aggregation, Filter, Item, Project, Relation, Scan, Sort, output_columns
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    count_nodes,
    expression_key,
    item_reference,
    outer_column_ids,
    reference,
    replace_subexpressions,
    subexpressions,
    substitute,
    transform,
    unused_ids,
)
from cratepy.plan_analysis.bucket_boundaries import Bucketing, find_time_bucket
from cratepy.plan_analysis.time_conversions import TimeScale
from cratepy.plan_analysis.volatility import is_immutable
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.plan.formatting import expression_text
from cratepy.sql.plan.rollups.joins import RollupJoin, check_new_join, has_join, split_join
from cratepy.sql.plan.rollups.not_incremental import NotIncremental
from cratepy.support.records import dataclass
from cratepy.types.data_types import (
    BIGINT,
    BPCHAR,
    DOUBLE,
    INTEGER,
    JSON_TEXT_KINDS,
    TEXT,
    DataType,
    TypeKind,
    innermost,
    with_element,
)
from cratepy.types.registry import definition_of

COUNT_ALL: Final = Aggregate("count", (), BIGINT)
_DOCUMENT_KINDS: Final = JSON_TEXT_KINDS | {TypeKind.OBJECT}
_UNSTORED_KINDS: Final = _DOCUMENT_KINDS | {TypeKind.UNDEFINED, TypeKind.RECORD, TypeKind.GEO_SHAPE}


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupedScan:
    """An aggregation of the filtered rows of one table, in canonical form. The items keep their ids."""

    scan: Scan
    conditions: tuple[Expression, ...]
    keys: tuple[Item, ...]
    aggregates: tuple[Item, ...]


@dataclass(frozen=True, slots=True)
class StoredValue:
    """A group key or an aggregate of the base table's rows, and the hidden column that stores it."""

    expression: Expression
    #: The name without the type, which a widening of the base table's columns does not change. It is empty for a longer
    #: time bucket that a query needs, which is not stored but computed from the stored bucket.
    stem: str
    #: The places in the view's query that the value has. See :mod:`cratepy.sql.plan.rollups.widening`.
    roles: tuple[str, ...] = ()

    @property
    def column_type(self) -> DataType:
        """The type of the column. A numeric of any precision is stored as text, which loses no digits.

        So is an object, whose column then need not follow the keys that it gains, or their types.
        """
        kind = self.expression.type
        is_text = is_document(kind) or _has_open_numerics(kind) or innermost(kind) == BPCHAR
        return with_element(kind, TEXT) if is_text else kind

    @property
    def column_name(self) -> str:
        if is_document(self.expression.type):
            return self.stem + DOCUMENT_SUFFIX
        return self.stem if self.stem == BUCKET_COLUMN else f"{self.stem}_{self.column_type.kind.name.lower()}"

    @property
    def label(self) -> str:
        """What EXPLAIN calls the value."""
        return self.expression.function if isinstance(self.expression, Aggregate) else expression_text(self.expression)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollup:
    """The analyzed query of an incrementally maintained view."""

    #: The view's table.
    table: TableDefinition
    #: The first key is the time bucket, in the ticks of the table at the bottom of the views.
    groups: GroupedScan
    bucketing: Bucketing
    #: The time of a row of the source, in those ticks.
    time: Expression
    #: The bucket as the query has it, and its scale. It is the first key unless it is a local time or in another unit.
    written_bucket: Item
    scale: TimeScale
    #: The join of the groups with other tables, if the query has one. HAVING and the outputs then follow it.
    join: RollupJoin | None
    #: False while a node of the cluster computes summaries of counters that cannot be merged.
    merges_counters: bool
    #: HAVING and the view's columns, as expressions of the keys and the aggregates.
    having: tuple[Expression, ...]
    outputs: tuple[Expression, ...]
    #: What is stored for each group, by :func:`canonical_key`.
    stored_keys: Mapping[bytes, StoredValue]
    stored_aggregates: Mapping[bytes, StoredValue]
    #: The rollup that the query reads, or None if it reads a table.
    lower: Rollup | None
    #: Changes whenever the same base rows could give other stored rows.
    fingerprint: str

    @property
    def progress(self) -> RollupProgress:
        return self.table.rollup or RollupProgress()

    @property
    def expired_end(self) -> int | None:
        """The view's boundary in the ticks of its buckets, or None unless it has one in that column."""
        boundary, time = self.progress.expired, self.bucketing.column
        return boundary.to_ticks(time.type.unit) if boundary is not None and boundary.column == time.name else None

    @property
    def stored_values(self) -> list[StoredValue]:
        return [*self.stored_keys.values(), *self.stored_aggregates.values()]

    @property
    def has_documents(self) -> bool:
        """True if a key or an aggregate is an object or a JSON value, or an array of those."""
        return any(is_document(value.expression.type) for value in self.stored_values)

    @property
    def levels(self) -> tuple[Rollup, ...]:
        """The rollups from the one that reads a table up to this one."""
        return (self,) if self.lower is None else (*self.lower.levels, self)

    @property
    def filled_outputs(self) -> dict[str, Expression]:
        """The view's own columns that place a row in a partition or a shard. The others are not stored."""
        names = (*self.table.partitioned_by, self.table.clustered_by)
        pairs = zip(self.table.columns, self.outputs, strict=False)
        filled = {column.name: output for column, output in pairs if column.name in names}
        for name in (name for name in self.table.partitioned_by if filled[name].type == TEXT):
            # The value of a partition has a limit, and the beginning of a text places its row just as well.
            filled[name] = Call("left", (filled[name], Literal(limits.KEY_TEXT_BYTES_MAX // 4, INTEGER)), TEXT)
        return filled

    def apply_to_bucket(self, expression: Expression, bucket: Column) -> Expression:
        """Return an expression of the source's time with the start of the bucket in place of that time."""
        time = self.bucketing.column

        def to_bucket(node: Expression) -> Expression | None:
            # The first bucket of a small integer type may start below its range.
            is_widened = (
                isinstance(node, Cast) and node.argument == time and node.type == BIGINT and time.type.is_integer
            )
            return (
                cast_if_needed(bucket, node.type)
                if is_widened or (isinstance(node, Column) and node.id == time.id)
                else None
            )

        return replace_subexpressions(expression, to_bucket)


def canonical_key(expression: Expression) -> bytes:
    """Return a key that is equal for canonical expressions that compute the same."""

    def normalize(node: Expression) -> Expression:
        is_exact = isinstance(node, Cast) and node.type == DOUBLE and node.argument.type.is_numeric
        return replace(node, is_implicit=True) if is_exact else node

    return expression_key(transform(expression, normalize))


def cast_if_needed(expression: Expression, kind: DataType) -> Expression:
    """Return the expression with this type."""
    return expression if expression.type == kind else Cast(expression, kind)


def is_document(kind: DataType) -> bool:
    """Return True for the types that a rollup stores as JSON texts: objects, JSON values and arrays of them."""
    return innermost(kind).kind in _DOCUMENT_KINDS and not innermost(kind).is_any_json


def _has_open_numerics(kind: DataType) -> bool:
    """Return True for a numeric without a precision, and for an array of them."""
    return innermost(kind).kind == TypeKind.NUMERIC and innermost(kind).precision is None


def cast_stored(expression: Expression, kind: DataType) -> Expression:
    """Convert a key or an aggregate to the type of its hidden column, or the value of that column back."""
    is_json, becomes_json = (innermost(data_type).kind in _DOCUMENT_KINDS for data_type in (expression.type, kind))
    if (expression.type, kind) == (BPCHAR, TEXT):
        return Call("_with_blanks", (expression,), kind)
    if is_json == becomes_json:
        return cast_if_needed(expression, kind)
    if expression.type.kind == TypeKind.CHARACTER:
        # A dump of an earlier version has ``min`` and ``max`` of an undeclared key as a character.
        return Call("to_jsonb", (Cast(expression, TEXT),), kind)
    return Call(FROM_JSON_TEXT if becomes_json else TO_JSON_TEXT, (expression,), kind)


def as_grouped_scan(aggregation: Aggregation) -> GroupedScan | None:
    """Return the canonical form of an aggregation of one table, or None if it reads anything but the
    table's columns.
    """
    scan, steps = _split_steps(aggregation.child, (Filter, Project))
    if not isinstance(scan, Scan) or any(not column.source[1:].isdigit() for column in scan.columns):
        return None
    columns = {column.id: Column(int(column.source[1:]), column.name, column.type) for column in scan.columns}
    if (flat := _flatten(steps, columns)) is None:
        return None
    conditions, values = flat
    keys, aggregates = (
        tuple(Item(item.id, item.name, substitute(item.expression, values)) for item in items)
        for items in (aggregation.keys, aggregation.aggregates)
    )
    if any(map(outer_column_ids, (*conditions, *(item.expression for item in (*keys, *aggregates))))):
        return None
    return GroupedScan(scan=scan, conditions=conditions, keys=keys, aggregates=aggregates)


def _split_steps(
    relation: Relation, kinds: tuple[type[Filter | Project | Sort], ...]
) -> tuple[Relation, list[Relation]]:
    """Return the first operator that is not of these kinds, and the operators above it from the bottom up."""
    steps: list[Relation] = []
    while isinstance(relation, kinds):
        steps.append(relation)
        relation = relation.child
    return relation, steps[::-1]


def _flatten(
    steps: Sequence[Relation], values: Mapping[int, Expression]
) -> tuple[tuple[Expression, ...], Mapping[int, Expression]] | None:
    """Return the conditions and the output of filters and projections, as expressions of their input ``values``.

    Return None if an expression would grow too large, or if one that is not immutable would be copied.
    """
    conditions: list[Expression] = []
    for step in steps:
        if isinstance(step, Filter):
            conditions += conjuncts(substitute(step.predicate, values))
        elif isinstance(step, Project):
            values = {item.id: substitute(item.expression, values) for item in step.items}
            most = limits.COPIED_NODES_MAX
            if any(count_nodes(value, up_to=most) >= most or not is_immutable(value) for value in values.values()):
                return None
    return tuple(conditions), values


def define_rollup(
    table: TableDefinition,
    query: Relation,
    find_table: Callable[[Scan], TableDefinition],
    find_lower: Callable[[Scan], Rollup | None],
    state: ClusterState,
    *,
    is_new: bool,
) -> Rollup:
    """Describe the analyzed and constant-folded query of a view as a rollup, or raise NotIncremental.

    ``find_lower`` returns the rollup that a scan reads, or None for a table. A query that ``is_new`` must also suit the
    keys and partitions of its tables. An existing view stays readable when those change.
    """
    merges_counters = state.all_nodes_have(Capability.LEVEL_8_FUNCTIONS)
    aggregation, steps = _split_steps(query, (Filter, Project, Sort))
    new_id, join = unused_ids(query).__next__, None
    results = {column.id: reference(column) for column in output_columns(aggregation)}
    if isinstance(aggregation, Aggregation) and has_join(aggregation):
        aggregation, join = split_join(aggregation, new_id)
        if is_new:
            check_new_join(aggregation, join, find_table)
    groups = as_grouped_scan(aggregation) if isinstance(aggregation, Aggregation) else None
    if groups is None:
        raise NotIncremental(
            "it does more than join, filter and group the columns of tables. It must have GROUP BY, and no "
            "subquery, DISTINCT, window function, LIMIT, MATCH or system column"
        )
    items = (*groups.keys, *groups.aggregates)
    flat = _flatten(steps, results)
    if flat is None or not all(map(is_immutable, (*flat[0], *groups.conditions, *(i.expression for i in items)))):
        raise NotIncremental("it has a very large expression, or a function whose result can change, such as now()")
    lower = find_lower(groups.scan)
    written, time, bucketing, scale = _choose_bucket(groups.keys, lower)
    source_column = find_table(groups.scan).column(bucketing.column.name)
    if is_new and source_column is not None and source_column.is_inferred and source_column.type.is_integer:
        raise NotIncremental(
            f"the type of '{source_column.name}' was inferred, and a fraction would widen it. Declare it"
        )
    start = scale.to_column_ticks(written.expression)
    bucket = written if start is written.expression else Item(new_id(), written.name, start)
    keys = (bucket, *(key for key in groups.keys if key is not bucket))
    aggregates = [*_list_stored_aggregates(item.expression for item in groups.aggregates)]
    has_documents = any(is_document(expression.type) for expression in (*(key.expression for key in keys), *aggregates))
    has_documents |= lower is not None and any(level.has_documents for level in lower.levels)

    def identify(expressions: Iterable[Expression]) -> list[Expression]:
        # The fingerprints of the rollups that earlier versions can maintain have to stay the same.
        return [transform(expression, _forget_keys) if has_documents else expression for expression in expressions]

    identity = (
        identify(key.expression for key in keys),
        identify(groups.conditions),
        # Rows without the refinements of their means stay valid.
        identify(aggregate for aggregate in aggregates if not is_mean_refinement(aggregate)),
        lower and (lower.table.uuid, lower.fingerprint, identify(lower.having), identify(lower.outputs)),
    )
    # The stored summaries of an earlier version have to be computed again before they can be merged.
    has_counters = any(
        isinstance(aggregate, Aggregate) and aggregate.function == "counter_agg" for aggregate in aggregates
    )
    rollup = Rollup(
        table=table,
        groups=GroupedScan(scan=groups.scan, conditions=groups.conditions, keys=keys, aggregates=groups.aggregates),
        bucketing=bucketing,
        time=time,
        written_bucket=written,
        scale=scale,
        join=join,
        merges_counters=merges_counters,
        having=flat[0],
        outputs=tuple(substitute(reference(column), flat[1]) for column in output_columns(query)),
        stored_keys=_name_columns([key.expression for key in keys], first=BUCKET_COLUMN),
        stored_aggregates=_name_columns(aggregates),
        lower=lower,
        fingerprint=_digest((identity, "mergeable") if has_counters and merges_counters else identity),
    )
    _check_stored_values(rollup)
    return rollup


def _forget_keys(node: Expression) -> Expression:
    """Return a node without the keys in its type, because a new key changes no stored row. A cast depends on them."""
    is_passed_on = isinstance(node, Column | Call | Aggregate) and is_document(node.type)
    return replace(node, type=without_keys(node.type)) if is_passed_on else node


class _BucketKey(NamedTuple):
    """A group key that is a time bucket, with the time that it rounds."""

    key: Item
    time: Expression
    bucketing: Bucketing
    scale: TimeScale


def _choose_bucket(keys: Sequence[Item], lower: Rollup | None) -> _BucketKey:
    """Return the key with the shortest time buckets.

    Above a rollup, the key must round that rollup's bucket.
    """
    candidates = []
    for key in keys:
        scaled = find_time_bucket(key.expression)
        if scaled is not None:
            candidates.append(_BucketKey(key, scaled.bucketing.column, scaled.bucketing, scaled.scale))
    if not candidates:
        raise NotIncremental(
            "it does not group by date_trunc, date_bin or time_bucket of a timestamp, date or integer column"
        )
    if lower is not None:
        if lower.join is not None:
            raise NotIncremental(f"it reads '{lower.table.name}', whose rows change with the tables that it joins")
        below = item_reference(lower.written_bucket)
        oids = [
            column.oid for column, output in zip(lower.table.columns, lower.outputs, strict=False) if output == below
        ]
        candidates = [candidate for candidate in candidates if candidate.bucketing.column.id in oids]
        if not candidates:
            raise NotIncremental(f"it does not group by a time bucket of the bucket of '{lower.table.name}'")
    chosen = min(candidates, key=lambda candidate: candidate.bucketing.preference)
    if lower is None or lower.written_bucket is lower.groups.keys[0]:
        return chosen
    # The view below shows its buckets in another scale than it stores them in, and all views have to use the same.
    time = chosen.bucketing.column
    stored = replace(time, type=lower.groups.keys[0].expression.type)
    rescaled = find_time_bucket(substitute(chosen.key.expression, {time.id: lower.scale.from_column_ticks(stored)}))
    if rescaled is None:
        raise NotIncremental(f"its time bucket does not fit that of '{lower.table.name}'")
    return _BucketKey(chosen.key, lower.scale.to_column_ticks(time), rescaled.bucketing, rescaled.scale)


def _list_stored_aggregates(aggregates: Iterable[Expression]) -> Iterator[Expression]:
    """Yield each aggregate and its partial aggregates, and those that let queries use ``sum`` and ``avg`` alike."""
    yield COUNT_ALL
    for aggregate in aggregates:
        assert isinstance(aggregate, Aggregate)
        yield aggregate
        for related in (aggregate, *_list_related(aggregate)):
            split = split_aggregate(related, itertools.count().__next__)
            yield from () if split is None else (item.expression for item in split.partial)


def _list_related(aggregate: Aggregate) -> Iterator[Aggregate]:
    """Yield the sum and the average of the argument of either, if that is an integer or a float."""
    if aggregate.function in ("sum", "avg"):
        kind = aggregate.arguments[0].type
        if kind.is_integer or kind.kind in (TypeKind.REAL, TypeKind.DOUBLE):
            total = replace(aggregate, function="sum", type=BIGINT if kind.is_integer else kind)
            # A sum of bigints can overflow where their average does not. Its partial sum cannot.
            may_overflow = kind == BIGINT and aggregate.function == "avg"
            yield replace(total, function="_sum_exact", type=EXACT_SUM) if may_overflow else total
            yield replace(aggregate, function="avg", type=DOUBLE)


def _name_columns(expressions: Sequence[Expression], *, first: str = "") -> dict[bytes, StoredValue]:
    """Give each distinct expression a hidden column. These names are stored, so their derivation must never change."""
    named: dict[bytes, StoredValue] = {}
    for expression in expressions:
        if (key := canonical_key(expression)) not in named:
            stem = first if first and not named else HIDDEN_PREFIX + _digest([*_outline(expression)])
            while any(StoredValue(expression, stem).column_name == known.column_name for known in named.values()):
                stem += "x"
            named[key] = StoredValue(expression, stem)
    return named


def _outline(expression: Expression) -> Iterator[object]:
    """Yield the functions, columns and constants of an expression, as they stay when an integer column is widened."""
    for node in subexpressions(expression):
        match node:
            case Cast(argument) if argument.type.is_integer:
                pass
            case Column():
                yield node.name
            case Literal(value):
                yield float(value) if type(value) is int else value
            case Aggregate():
                yield node.function, node.is_distinct, len(child_expressions(node))
            case Call():
                yield node.function


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:12]


def _check_stored_values(rollup: Rollup) -> None:
    """Raise NotIncremental unless the view's table can store every key and aggregate unchanged."""
    view = rollup.table.materialized
    assert view is not None
    for value in rollup.stored_values:
        kind = innermost(value.column_type)
        is_numeric_array = value.expression.type.element is not None and _has_open_numerics(value.expression.type)
        is_too_new = is_numeric_array and not view.has_exact_values  # Earlier versions cannot maintain it.
        if kind.kind in _UNSTORED_KINDS or is_too_new or not definition_of(kind).is_storable:
            raise NotIncremental(f"it has a group key or an aggregate of type {value.expression.type.name}")
    key_ids = {key.id for key in rollup.groups.keys}
    for name, output in rollup.filled_outputs.items():
        if not column_ids(output) <= key_ids:
            raise NotIncremental(f"it is partitioned or clustered by '{name}', which comes from an aggregate or a join")

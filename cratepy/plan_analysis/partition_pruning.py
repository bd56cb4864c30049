"""Prunes the partitions of a scan by their partition values, before any shard is read.

Conditions on the PARTITIONED BY columns are evaluated for each partition. A condition on another column also counts if
a partition column is generated from it. With ``month GENERATED ALWAYS AS date_trunc('month', ts)``, the rows with ``ts
>= '2024-05-17'`` are in partitions with ``month >= '2024-05-01'``, because date_trunc is monotonic.

All other conditions keep every partition. Parameters prune nothing at compile time, but do once the statement runs.
Modelled on CrateDB's ``PartitionResolver`` and ``GeneratedColumnExpander``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, NamedTuple, assert_never

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression as evaluated
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.catalog.size_limits import Period
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import parse_key_string, partitions_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column, Expression, SortKey
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.relations import Aggregation, PartitionColumn, Project, Relation, Scan
from cratepy.model.plan.rollup_reads import as_placeholder
from cratepy.model.plan.walk import column_ids, subexpressions
from cratepy.plan_analysis.bounds import Domain, compute_bounds
from cratepy.plan_analysis.generated_partitions import GeneratedPartition, describe_generated
from cratepy.plan_analysis.restrictions import AllOf, AnyOf, Restriction, Term, restrictions_of
from cratepy.plan_analysis.time_buckets import TimeBucket, as_time_bucket
from cratepy.plan_analysis.volatility import is_foldable, is_volatile
from cratepy.types.data_types import (
    DATETIME_KINDS,
    IDENTICAL_KINDS,
    INTEGER_KINDS,
)

#: A partition: its SQL values in the order of the PARTITIONED BY columns, followed by its uuid.
PartitionEntry = tuple[Any, ...]


class PartitionOrder(NamedTuple):
    """A sort key that is the column ``source``, or a time bucket of it."""

    source: str
    key: SortKey
    bucket: TimeBucket | None


def remaining_partitions(state: ClusterState, scan: Scan, context: StatementContext | None = None) -> list[str]:
    """Return the uuids of the partitions, except closed ones, that may hold rows matching the scan's filter.

    Without ``context``, only the parts of the filter that can be computed at compile time prune.
    Raise OperationOnInaccessibleRelation if a table block forbids reading one of the partitions.
    """
    entries = _partition_entries(state, scan.table_uuid, scan.partition_columns)
    found = []
    for entry in entries if scan.filter is None else _Pruner(scan, context).keep(restrictions_of(scan), entries):
        uuid = entry[-1]
        partition = state.tables[uuid].definition
        if not partition.is_closed:
            check_blocks(partition, "READ")
            found.append(uuid)
    return found


def filters_whole_partitions(scan: Scan) -> bool:
    """Return True if the scan has no filter, or a deterministic one that reads only partition columns.

    Such a scan matches either all rows of a partition or none.
    """
    if scan.filter is None:
        return True
    named = column_ids(scan.filter)
    return named <= _partition_column_indexes(scan).keys() and not is_volatile(scan.filter)


def whole_partitions(state: ClusterState, scan: Scan, context: StatementContext) -> list[str]:
    """Return the uuids of the partitions in which the filter matches every row.

    The scan must satisfy :func:`filters_whole_partitions`. Errors of the filter are raised.
    """
    by_id, found = _partition_column_indexes(scan), []
    for entry in _partition_entries(state, scan.table_uuid, scan.partition_columns):
        row = {column_id: entry[index] for column_id, index in by_id.items()}
        if scan.filter is None or evaluated(scan.filter, row, context) is True:
            found.append(entry[-1])
    return found


def partitions_before(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn], time: ColumnDefinition, bound_ms: int
) -> list[str] | None:
    """Return the uuids of the partitions in which every row's ``time`` column is before ``bound_ms``.

    Returns None if the partition values imply nothing about that column.
    """
    if not (bounds := _bound_partition_values(columns, time, bound_ms, is_lower=True)):
        return None
    return [
        entry[-1]
        for entry in _partition_entries(state, table_uuid, columns)
        if any(None not in (entry[index], bound) and entry[index] < bound for index, bound in bounds.items())
    ]


def group_by_period(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn], time: ColumnDefinition, now_ms: int
) -> list[Period] | None:
    """Group the uuids of the partitions by the period of the ``time`` column that they cover, oldest first.

    Partitions whose time is NULL are left out. Returns None if the partition values imply nothing about the column.
    """
    lower = _bound_partition_values(columns, time, now_ms, is_lower=True)
    upper = _bound_partition_values(columns, time, now_ms, is_lower=False)
    if not lower:
        return None
    groups: dict[tuple[Any, ...], list[str]] = {}
    for entry in _partition_entries(state, table_uuid, columns):
        if None not in (key := tuple(entry[index] for index in lower)):
            groups.setdefault(key, []).append(entry[-1])
    return [
        Period(
            partitions=tuple(groups[key]),
            has_begun=all(now is not None and value <= now for value, now in zip(key, upper.values(), strict=True)),
            has_ended=any(now is not None and value < now for value, now in zip(key, lower.values(), strict=True)),
        )
        for key in sorted(groups)
    ]


def _bound_partition_values(
    columns: Sequence[PartitionColumn], time: ColumnDefinition, bound_ms: int, *, is_lower: bool
) -> dict[int, Any]:
    """Return the least values of the rows from ``bound_ms`` on, or the greatest of those up to it, or None if unknown.

    The keys are the indexes of the partition columns that never decrease as the ``time`` column grows.
    """
    bounds, ticks = {}, bound_ms * time.type.unit.per_millisecond
    for index, column in enumerate(columns):
        if column.source == f"c{time.oid}":
            bounds[index] = ticks
        elif (derived := describe_generated(column)) and derived.is_monotone and derived.column.id == time.oid:
            bounds[index] = derived.bound(ticks, is_lower=is_lower)
    return bounds


def is_cold(state: ClusterState, uuid: str) -> bool:
    """Return True if the uuid is that of a partition whose rows are read from a repository."""
    return (entry := state.tables.get(uuid)) is not None and entry.definition.is_remote


def has_cold_partitions(state: ClusterState, table_uuid: str) -> bool:
    """Return True if some partition of the table :func:`is_cold`."""
    return state.look_up(_has_cold_partitions, table_uuid)


def _has_cold_partitions(state: ClusterState, table_uuid: str) -> bool:
    return any(is_cold(state, uuid) for uuid in partitions_of(state, table_uuid).by_oid.values())


def find_partition_order(scan: Scan, steps: Sequence[Relation], key: SortKey) -> PartitionOrder | None:
    """Trace a sort key through the ``steps`` above a scan, given from the scan upwards, to a column of the scan.

    Return None unless the partitions follow that column. The key must be a key of each aggregation among the steps.
    """
    value, bucket = key.expression, None
    for step in [*reversed(steps), None]:
        if not isinstance(value, Column):
            if bucket is not None or (bucket := as_time_bucket(value)) is None or bucket.has_zone:
                return None
            value = bucket.column
        if isinstance(step, Project | Aggregation):
            items = step.items if isinstance(step, Project) else step.keys
            if (item := next((item for item in items if item.id == value.id), None)) is None:
                return None
            value = item.expression
    sources = [column.source for column in scan.columns if isinstance(value, Column) and column.id == value.id]
    if not sources or not any(_follows_order(column, sources[0]) for column in scan.partition_columns):
        return None
    return PartitionOrder(sources[0], key, bucket)


def order_partitions(
    state: ClusterState, scan: Scan, uuids: Collection[str], order: PartitionOrder
) -> list[list[str]] | None:
    """Group some partitions so that all rows of a group sort before those of the next, and none ties with them.

    Return None if no partition column follows the order, or if a uuid is not that of a partition.
    """
    source, key, bucket = order
    indexes = (index for index, column in enumerate(scan.partition_columns) if _follows_order(column, source))
    if (index := next(indexes, None)) is None or scan.table_uuid not in state.tables:
        return None
    groups: dict[Any, list[str]] = {}
    for entry in _partition_entries(state, scan.table_uuid, scan.partition_columns):
        if entry[-1] in uuids:
            groups.setdefault(entry[index], []).append(entry[-1])
    if sum(map(len, groups.values())) < len(uuids):
        return None
    nulls = [groups.pop(None)] if None in groups else []
    column = scan.partition_columns[index]
    derived = None if column.source == source else describe_generated(column)
    ordered: list[list[str]] = []
    for value in sorted(groups):
        may_overlap = derived is not None and derived.may_overlap_earlier(value)
        if ordered and (may_overlap or (bucket is not None and not _begins_bucket(value, derived, bucket))):
            ordered[-1] += groups[value]
        else:
            ordered.append(groups[value])
    if key.is_descending:
        ordered.reverse()
    return [*nulls, *ordered] if key.nulls_first else [*ordered, *nulls]


def _begins_bucket(value: int, derived: GeneratedPartition | None, bucket: TimeBucket) -> bool:
    """Return True if the first time of the partition with this value is known to be the first of a bucket too."""
    start = value
    if derived is not None:
        start = value * derived.expression.type.unit.micros // derived.column.type.unit.micros
        before, first = derived.evaluate(start - 1), derived.evaluate(start)
        if before is None or first != (value,) or before == first:
            return False
    try:
        return (
            len({evaluated(bucket.expression, {bucket.column.id: at}, NO_STATEMENT) for at in (start - 1, start)}) > 1
        )
    except CrateError:
        return False


def _follows_order(column: PartitionColumn, source: str) -> bool:
    """Return True if a partition column never decreases as the column ``source`` grows, and is NULL where that is.

    The exception is a time zone's change of offset, which ``GeneratedPartition.may_overlap_earlier`` tells.
    """
    if column.type.kind not in INTEGER_KINDS | DATETIME_KINDS:
        return False
    if column.source == source:
        return True
    derived = describe_generated(column)
    if derived is None or f"c{derived.column.id}" != source or derived.column.type.kind not in IDENTICAL_KINDS:
        return False
    return derived.is_stable and derived.is_monotone and (not derived.zones or derived.is_one_truncation)


def _partition_column_indexes(scan: Scan) -> dict[int, int]:
    """Map the id of each partition column that the scan reads to its index among the PARTITIONED BY columns."""
    places = {column.source: index for index, column in enumerate(scan.partition_columns)}
    return {column.id: places[column.source] for column in scan.columns if column.source in places}


def _partition_entries(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn]
) -> Sequence[PartitionEntry]:
    """Return the table's partitions as tuples of their values and their uuid."""
    partitions = partitions_of(state, table_uuid)
    if partitions.by_values and not partitions.entries:
        # Built on first use and cached. The types of partition columns never change.
        kinds = [column.type for column in columns]
        partitions.entries[:] = [
            (*(parse_key_string(text, kind) for text, kind in zip(texts, kinds, strict=True)), uuid)
            for texts, uuid in partitions.by_values.items()
        ]
    return partitions.entries


class _Pruner:
    """Selects the partitions in which the filter of one scan may be true."""

    def __init__(self, scan: Scan, context: StatementContext | None) -> None:
        self._context = context
        self._places = _partition_column_indexes(scan)
        #: For each column by id: the partition columns that are generated from it, with their indexes.
        self._generated: dict[int, list[tuple[int, GeneratedPartition]]] = {}
        # The values of other kinds may be equal although a function tells them apart, as 0.0 and -0.0 are.
        ids = {column.source: column.id for column in scan.columns if column.type.kind in IDENTICAL_KINDS}
        for index, derived in enumerate(map(describe_generated, scan.partition_columns)):
            if derived is not None and derived.is_stable and (source := f"c{derived.column.id}") in ids:
                self._generated.setdefault(ids[source], []).append((index, derived))
        self._bounded = {*self._generated, *self._places.keys() & ids.values()}

    def keep(self, restriction: Restriction, entries: Sequence[PartitionEntry]) -> Sequence[PartitionEntry]:
        """Return the partitions that may have a row which satisfies the restriction, in their order."""
        match restriction:
            case AllOf(parts):
                for part in parts:
                    entries = self.keep(part, entries)
                return entries
            case AnyOf(parts):
                return _unite(entries, (self.keep(part, entries) for part in parts))
            case Term():
                bounds = compute_bounds(restriction, self._bounded, self._context)
                for key, domain in bounds.domains.items():
                    entries = self._keep_by_column(key, domain, entries)
                if bounds.is_exact:
                    return () if bounds.is_empty else entries
                return self._keep_by_evaluation(restriction.condition, entries)
            case _:
                assert_never(restriction)

    def _keep_by_column(self, key: int, domain: Domain, entries: Sequence[PartitionEntry]) -> Sequence[PartitionEntry]:
        """Return the partitions in which the column with this id may have a value of the domain."""
        if domain.alternatives:
            return _unite(entries, (self._keep_by_column(key, part, entries) for part in domain.alternatives))
        if key in self._places:
            return _keep_within(self._places[key], domain, entries)
        for index, derived in self._generated[key]:
            if (image := _find_image(derived, domain)) is not None:
                entries = _keep_within(index, image, entries)
        return entries

    def _keep_by_evaluation(self, condition: Expression, entries: Sequence[PartitionEntry]) -> Sequence[PartitionEntry]:
        """Return the partitions for which the condition is true or fails.

        All are kept unless it reads only partition columns, at least one, and can be computed now.
        """
        named = column_ids(condition) if self._places else frozenset()
        if not named or not named <= self._places.keys():
            return entries
        if not is_foldable(condition) if self._context is None else is_volatile(condition):
            return entries
        if any(map(as_placeholder, subexpressions(condition))):
            return entries  # The times that a rollup recomputes are not known yet.
        places = {column_id: self._places[column_id] for column_id in named}
        context = self._context or NO_STATEMENT

        def may_be_true(entry: PartitionEntry) -> bool:
            try:
                return evaluated(condition, {key: entry[index] for key, index in places.items()}, context) is True
            except CrateError:
                return True  # Keep the partition, so that the error is raised only if it has rows.

        return [entry for entry in entries if may_be_true(entry)]


def _find_image(derived: GeneratedPartition, domain: Domain) -> Domain | None:
    """Return the values of a generated column in the rows whose source is in the domain, or None if unknown."""
    if domain.allows_null:
        return None
    if domain.values is None:
        low = None if domain.low is None else derived.bound(domain.low, is_lower=True)
        high = None if domain.high is None else derived.bound(domain.high, is_lower=False)
        return None if low is None and high is None else Domain(low, high)
    images = [image[0] for image in map(derived.evaluate, domain.values) if image and image[0] == image[0]]
    return Domain(values=frozenset(images), allows_null=None in images) if len(images) == len(domain.values) else None


def _keep_within(index: int, domain: Domain, entries: Sequence[PartitionEntry]) -> Sequence[PartitionEntry]:
    """Return the partitions whose value at the index is in a domain that has no alternatives."""
    if domain.values is not None:
        allowed = domain.values | {None} if domain.allows_null else domain.values
        return [entry for entry in entries if entry[index] in allowed]
    low, high = domain.low, domain.high
    return [
        e for e in entries if (v := e[index]) is not None and (low is None or low <= v) and (high is None or v <= high)
    ]


def _unite(entries: Sequence[PartitionEntry], choices: Iterable[Sequence[PartitionEntry]]) -> Sequence[PartitionEntry]:
    """Return the entries that are in any of the choices."""
    kept: set[str] = set()
    for choice in choices:
        if len(choice) == len(entries):
            return entries
        kept.update([entry[-1] for entry in choice])
    return [entry for entry in entries if entry[-1] in kept]

"""Prunes the partitions of a scan by their partition values, before any shard is read.

Take a table that is PARTITIONED BY ``(region, month)``, with ``month GENERATED ALWAYS AS date_trunc('month', ts)``::

    condition                 keeps the partitions with        found by
    region IN ('eu', 'us')    one of those regions             the bounds of a partition column
    ts >= '2024-05-17'        month >= '2024-05-01'            the bounds of the column that month is generated from
    length(region) = 2        a region of two letters          evaluating the condition for each partition
    value > 5                 any values

The second works because date_trunc is monotonic. Parameters prune nothing at compile time, but do once the statement
runs. Modelled on CrateDB's ``PartitionResolver`` and ``GeneratedColumnExpander``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from typing import Final, NamedTuple, assert_never

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import PartitionEntry, parse_key_string, partitions_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.relations import PartitionColumn, Scan
from cratepy.model.plan.rollup_reads import as_placeholder
from cratepy.model.plan.walk import column_ids, subexpressions
from cratepy.plan_analysis.bounds import Domain, compute_bounds, evaluate_values
from cratepy.plan_analysis.generated_partitions import GeneratedPartition, describe_generated
from cratepy.plan_analysis.restrictions import (
    INEQUALITIES,
    AllOf,
    AnyOf,
    Restriction,
    Term,
    required_parts,
    restrictions_of,
)
from cratepy.plan_analysis.volatility import is_foldable, is_volatile
from cratepy.resources.caches import Cache, CacheName
from cratepy.types.data_types import IDENTICAL_KINDS

#: Some partitions of one table, in the order of their creation.
_Entries = Sequence[PartitionEntry]

#: The partitions in the cached results of pruning by a period. A result counts as some partitions itself.
PRUNED_PARTITIONS_CACHED_MAX: Final = 16_384
_PERIOD_SIZE: Final = 16
#: By a table and a period: all its partitions, and those that are left.
_PERIODS: Final = Cache[Hashable, tuple[_Entries, _Entries]](CacheName.PARTITIONS, PRUNED_PARTITIONS_CACHED_MAX)


def remaining_partitions(state: ClusterState, scan: Scan, context: StatementContext | None = None) -> list[str]:
    """Return the uuids of the partitions, except closed ones, that may hold rows matching the scan's filter.

    Without ``context``, only the parts of the filter that can be computed at compile time prune.
    Raise OperationOnInaccessibleRelation if a table block forbids reading one of the partitions.
    """
    entries = list_partition_entries(state, scan.table_uuid, scan.partition_columns)
    if scan.filter is not None:
        entries = _prune(scan, entries, context)
    uuids = []
    for entry in entries:
        partition = state.tables[entry.uuid].definition
        if not partition.is_closed:
            check_blocks(partition, "READ")
            uuids.append(entry.uuid)
    return uuids


def _prune(scan: Scan, entries: _Entries, context: StatementContext | None) -> _Entries:
    """Return the partitions in which a scan's filter may be true. Scans of the same period share the result."""
    terms = None if context is None else derive(scan, _find_period_terms)
    if not terms:
        return _Pruner(scan, context).keep(restrictions_of(scan), entries)
    period = []
    for source, term in terms:
        values = evaluate_values(term, context)
        period.append((source, term.operator, None if values is None else tuple(values)))
    key = (scan.table_uuid, *period)
    known = _PERIODS.get(key)
    # The list of a table's partitions is replaced whenever they change.
    if known is None or known[0] is not entries:
        known = entries, _Pruner(scan, context).keep(AllOf(tuple([term for _, term in terms])), entries)
        _PERIODS.put(key, known, size=len(entries) + _PERIOD_SIZE)
    return known[1]


def _find_period_terms(scan: Scan) -> list[tuple[str, Term]] | None:
    """Return the conditions such as ``ts >= $1`` with their columns' sources and units, or None if others may prune."""
    columns = _find_pruning_columns(scan)
    sources = {column.id: column.source for column in scan.columns}
    terms = []
    for part in required_parts(restrictions_of(scan)):
        if not isinstance(part, Term) or part.is_constant:
            return None
        if column_ids(part.condition).isdisjoint([*columns.indexes, *columns.generated]):
            continue
        column = part.plain_column
        if column is None or not column.type.is_timestamp or part.operator not in INEQUALITIES:
            return None
        if column.id in columns.indexes:
            return None
        terms.append((f"{sources[column.id]} {column.type.unit}", part))
    return terms


def filters_whole_partitions(scan: Scan) -> bool:
    """Return True if the scan has no filter, or a deterministic one that reads only partition columns.

    Such a scan matches either all rows of a partition or none, so a DELETE can drop the partitions instead.
    """
    if scan.filter is None:
        return True
    return column_ids(scan.filter) <= _partition_column_indexes(scan).keys() and not is_volatile(scan.filter)


def whole_partitions(state: ClusterState, scan: Scan, context: StatementContext) -> list[str]:
    """Return the uuids of the partitions in which the filter matches every row.

    The scan must satisfy :func:`filters_whole_partitions`. Errors of the filter are raised.
    """
    indexes = _partition_column_indexes(scan)
    uuids = []
    for entry in list_partition_entries(state, scan.table_uuid, scan.partition_columns):
        row = {column_id: entry.values[index] for column_id, index in indexes.items()}
        if scan.filter is None or evaluate_expression(scan.filter, row, context) is True:
            uuids.append(entry.uuid)
    return uuids


def list_partition_entries(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn]
) -> Sequence[PartitionEntry]:
    """Return the table's partitions with their SQL values. ``columns`` are its PARTITIONED BY columns."""
    partitions = partitions_of(state, table_uuid)
    if partitions.by_values and not partitions.entries:
        # Built on first use and cached. The types of partition columns never change.
        entries = []
        for texts, uuid in partitions.by_values.items():
            values = [parse_key_string(text, column.type) for text, column in zip(texts, columns, strict=True)]
            entries.append(PartitionEntry(tuple(values), uuid))
        # Other threads may read the list, so it is filled in one step.
        partitions.entries[:] = entries
    return partitions.entries


def _partition_column_indexes(scan: Scan) -> dict[int, int]:
    """Map the id of each partition column that the scan reads to its index among the PARTITIONED BY columns."""
    indexes = {column.source: index for index, column in enumerate(scan.partition_columns)}
    return {column.id: indexes[column.source] for column in scan.columns if column.source in indexes}


class _PruningColumns(NamedTuple):
    """The columns of a scan that can rule out a partition."""

    #: For the id of a partition column, its index among the PARTITIONED BY columns.
    indexes: dict[int, int]
    #: For the id of a column such as ts: the partition columns that are generated from it, by their indexes.
    generated: dict[int, dict[int, GeneratedPartition]]
    #: The ids of those of both kinds whose bounds can be used.
    bounded_ids: set[int]


def _find_pruning_columns(scan: Scan) -> _PruningColumns:
    indexes = _partition_column_indexes(scan)
    # The values of other kinds may be equal although a function tells them apart, as 0.0 and -0.0 are.
    ids = {column.source: column.id for column in scan.columns if column.type.kind in IDENTICAL_KINDS}
    by_column: dict[int, dict[int, GeneratedPartition]] = {}
    for index, column in enumerate(scan.partition_columns):
        generated = describe_generated(column)
        if generated is None or not generated.is_stable:
            continue
        column_id = ids.get(f"c{generated.column.id}")
        if column_id is not None:
            by_column.setdefault(column_id, {})[index] = generated
    return _PruningColumns(indexes, by_column, by_column.keys() | (indexes.keys() & ids.values()))


class _Pruner:
    """Selects the partitions in which the filter of one scan may be true."""

    def __init__(self, scan: Scan, context: StatementContext | None) -> None:
        self._context = context
        self._indexes, self._generated, self._bounded_ids = derive(scan, _find_pruning_columns)

    def keep(self, restriction: Restriction, entries: _Entries) -> _Entries:
        """Return the partitions that may have a row which satisfies the restriction, in their order."""
        match restriction:
            case AllOf(parts):
                for part in parts:
                    entries = self.keep(part, entries)
                return entries
            case AnyOf(parts):
                # Each branch prunes alone, so "region = 'eu' OR ts < $1" prunes although it bounds neither column.
                return _unite(entries, (self.keep(part, entries) for part in parts))
            case Term():
                bounds = compute_bounds(restriction, self._bounded_ids, self._context)
                if bounds.is_empty:
                    # region = NULL
                    return ()
                for column_id, domain in bounds.domains.items():
                    entries = self._keep_by_column(column_id, domain, entries)
                if bounds.is_exact:
                    # region = 'eu'
                    return entries
                # "region <> 'eu'" and "length(region) = 2" say more than their bounds do.
                return self._keep_by_evaluation(restriction.condition, entries)
            case _:
                assert_never(restriction)

    def _keep_by_column(self, column_id: int, domain: Domain, entries: _Entries) -> _Entries:
        """Return the partitions in which a column may have a value of the domain."""
        if domain.alternatives:
            # "date_trunc('day', ts) IN ($1, $2)" is two ranges of ts.
            return _unite(entries, (self._keep_by_column(column_id, part, entries) for part in domain.alternatives))
        if column_id in self._indexes:
            # The column is a partition column itself, as region is.
            return _keep_within(self._indexes[column_id], domain, entries)
        # The column is ts, so its domain is translated into one of month.
        for index, generated in self._generated[column_id].items():
            generated_domain = _find_generated_domain(generated, domain)
            if generated_domain is not None:
                entries = _keep_within(index, generated_domain, entries)
        return entries

    def _keep_by_evaluation(self, condition: Expression, entries: _Entries) -> _Entries:
        """Return the partitions for which the condition is true or fails.

        All are kept unless it reads only partition columns, at least one, and can be computed now.
        """
        read_ids = column_ids(condition) if self._indexes else frozenset()
        if not read_ids or not read_ids <= self._indexes.keys():
            return entries
        # "length(region) = $1" has to wait until the statement runs, and "length(region) > random()" never prunes.
        is_computable = is_foldable(condition) if self._context is None else not is_volatile(condition)
        if not is_computable:
            return entries
        if any(map(as_placeholder, subexpressions(condition))):
            return entries  # The times that a rollup recomputes are not known yet.
        indexes = {column_id: self._indexes[column_id] for column_id in read_ids}
        context = self._context or NO_STATEMENT

        def may_be_true(entry: PartitionEntry) -> bool:
            row = {column_id: entry.values[index] for column_id, index in indexes.items()}
            try:
                return evaluate_expression(condition, row, context) is True
            except CrateError:
                return True  # Keep the partition, so that the error is raised only if it has rows.

        return [entry for entry in entries if may_be_true(entry)]


def _find_generated_domain(generated: GeneratedPartition, domain: Domain) -> Domain | None:
    """Return the values of a generated column in the rows whose source is in the domain, or None if unknown."""
    if domain.allows_null:
        # "ts IS NULL": an expression such as coalesce(ts, 0) can make any value of NULL.
        return None
    if domain.values is None:
        # "ts >= '2024-05-17'" is a range, which only a monotonic expression turns into another range.
        low = None if domain.low is None else generated.bound(domain.low, is_lower=True)
        high = None if domain.high is None else generated.bound(domain.high, is_lower=False)
        return None if low is None and high is None else Domain(low, high)
    # "id IN (7, 8)" is a list, for which any expression can be computed, such as id % 4.
    partition_values = set()
    for value in domain.values:
        computed = generated.evaluate(value)
        if computed is None:
            return None
        (partition_value,) = computed
        if partition_value != partition_value:
            return None  # A set would not find NaN again.
        partition_values.add(partition_value)
    return Domain(values=frozenset(partition_values), allows_null=None in partition_values)


def _keep_within(index: int, domain: Domain, entries: _Entries) -> _Entries:
    """Return the partitions whose value at the index is in a domain that has no alternatives."""
    if domain.values is not None:
        allowed = domain.values | {None} if domain.allows_null else domain.values
        return [entry for entry in entries if entry.values[index] in allowed]
    low, high = domain.low, domain.high
    kept = []
    for entry in entries:
        value = entry.values[index]
        if value is not None and (low is None or low <= value) and (high is None or value <= high):
            kept.append(entry)
    return kept


def _unite(entries: _Entries, branches: Iterable[_Entries]) -> _Entries:
    """Return the entries that any branch of an OR keeps. Once a branch keeps all, the later ones are not computed."""
    kept_uuids: set[str] = set()
    for branch in branches:
        if len(branch) == len(entries):
            return entries
        kept_uuids.update([entry.uuid for entry in branch])
    return [entry for entry in entries if entry.uuid in kept_uuids]

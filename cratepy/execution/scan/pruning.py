"""Turns the bounds of a scan's filter into the column ranges by which a shard skips blocks and selects rows.

The bounds come from :mod:`cratepy.plan_analysis.bounds`. A row that passes the filter is within all ranges, so a block
whose statistics are outside one of them is not read. (Zone maps: Moerkotte, "Small Materialized Aggregates", 1998.)
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.execution.scan.member_ranges import MemberTest, build_member_ranges, find_member_tests
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExternalScan, Scan, ScanColumn
from cratepy.model.settings.access_paths import AccessPath, may_try
from cratepy.plan_analysis.bounds import ORDERED_KINDS, Bounds, Domain, compute_bounds, intersect_bounds
from cratepy.plan_analysis.restrictions import restrictions_of
from cratepy.storage.operations import ColumnRange
from cratepy.types.data_types import TypeKind

#: The system columns that have statistics.
_SYSTEM: Final = frozenset({"_id", "_uid", "_seq_no", "_primary_term", "_version"})
#: The kinds whose rows :mod:`row_selection` can test.
_SELECTABLE: Final = ORDERED_KINDS.keys() - {TypeKind.DATE, TypeKind.BOOLEAN}


class FilterBounds:
    """The ranges of column values that a scan's filter allows, computed once for the parameters of an execution."""

    __slots__ = ("_columns", "_exact", "_parts", "ranges")

    def __init__(self, program: ScanProgram, context: StatementContext) -> None:
        self._columns = columns = program.analyze(_find_columns)
        self._parts = [compute_bounds(part, columns, context) for part in restrictions_of(program.plan).parts]
        self._exact: list[tuple[ColumnRange, int]] | None = None
        is_pruned = self._parts and may_try(AccessPath.BLOCK_STATISTICS, context)
        #: The same as :func:`column_ranges`.
        self.ranges = _to_ranges(intersect_bounds(self._parts), columns) if is_pruned else ()
        if is_pruned and (tests := program.analyze(_find_member_tests)):
            self.ranges += build_member_ranges(tests, context)

    def find_range(self, index: int, column: ScanColumn) -> ColumnRange:
        """Return a range that has the column's value in every row for which the condition with this index is true."""
        domain = self._parts[index].domains.get(column.id)
        return ColumnRange(column.source) if domain is None else _to_range(column, domain)

    def list_exact(self) -> list[tuple[ColumnRange, int]]:
        """Return ranges that hold exactly the rows for which some conditions are true, with the mask of those.

        A column has at most one. It is a list of values or has an end; for strings it is a list. A range that only
        excludes NULL selects little, so it is returned only beside others.
        """
        if self._exact is None:
            self._exact = self._find_exact()
        return self._exact

    def _find_exact(self) -> list[tuple[ColumnRange, int]]:
        columns = self._columns
        found: dict[int, tuple[Bounds, int]] = {}
        for index, bounds in enumerate(self._parts):
            if bounds.is_exact and len(bounds.domains) == 1:
                ((key, domain),) = bounds.domains.items()
                if _is_selectable(columns[key].type.kind, domain):
                    earlier, conditions = found.get(key, (None, 0))
                    if not (both := bounds if earlier is None else intersect_bounds((earlier, bounds))).is_empty:
                        found[key] = both, conditions | 1 << index
        if not any(_is_bounded(both.domains[key]) for key, (both, _) in found.items()):
            return []
        return [(_to_range(columns[key], both.domains[key]), conditions) for key, (both, conditions) in found.items()]


def column_ranges(scan: Scan | ExternalScan, context: StatementContext) -> tuple[ColumnRange, ...]:
    """Return the column ranges that contain every row for which the scan's filter is true.

    The result is empty if there is no filter or pruning by block statistics is disabled.
    """
    if scan.filter is None or not may_try(AccessPath.BLOCK_STATISTICS, context):
        return ()
    columns = _columns_with_statistics(scan)
    ranges = _to_ranges(compute_bounds(restrictions_of(scan), columns, context), columns)
    return ranges + build_member_ranges(find_member_tests(scan), context) if isinstance(scan, Scan) else ranges


def _to_ranges(bounds: Bounds, columns: Mapping[int, ScanColumn]) -> tuple[ColumnRange, ...]:
    if bounds.is_empty:
        # No row can match. Express that as contradictory ranges on an arbitrary column.
        source = next((column.source for column in columns.values()), "_seq_no")
        return ColumnRange(source, is_null=True), ColumnRange(source, is_null=False)
    return tuple([_to_range(columns[key], domain) for key, domain in bounds.domains.items()])


def _find_columns(program: ScanProgram) -> dict[int, ScanColumn]:
    return _columns_with_statistics(program.plan)


def _find_member_tests(program: ScanProgram) -> list[list[MemberTest]]:
    return find_member_tests(program.plan)


def _columns_with_statistics(scan: Scan | ExternalScan) -> dict[int, ScanColumn]:
    return {one.id: one for one in scan.columns if not one.source.startswith("_") or one.source in _SYSTEM}


def _is_selectable(kind: TypeKind, domain: Domain) -> bool:
    if kind not in _SELECTABLE or domain.allows_null:
        return False
    is_any_value = domain.has_values and not domain.alternatives
    return domain.values is not None or (kind != TypeKind.TEXT and (_is_bounded(domain) or is_any_value))


def _is_bounded(domain: Domain) -> bool:
    return domain.values is not None or domain.low is not None or domain.high is not None


def _to_range(column: ScanColumn, domain: Domain) -> ColumnRange:
    """Convert a column's domain into the form that storage understands."""
    source = "_id" if column.source == "_uid" else column.source
    if not domain.has_values:
        return ColumnRange(source, is_null=True)
    if column.type.kind in ORDERED_KINDS:
        alternatives = tuple([_to_range(column, part) for part in domain.alternatives])
        found = ColumnRange(source, domain.low, domain.high, False, domain.values or frozenset(), alternatives)
    else:
        found = ColumnRange(source, is_null=False, values=domain.values or frozenset())
    return ColumnRange(source, alternatives=(found, ColumnRange(source, is_null=True))) if domain.allows_null else found

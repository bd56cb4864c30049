"""Turns the bounds of a scan's filter into the column ranges by which indexes skip blocks and choose rows.

The bounds come from :mod:`cratepy.plan_analysis.bounds`. Every row that passes the filter is within all ranges. A range
is *exact* if the reverse holds too for some conditions::

    ts >= 5 AND ts < 9                  the times from 5 to 8, exactly
    host LIKE 'db%1'                    the strings from 'db' to 'dc', of which not all pass
    n = 1 AND x > 0 OR n = 2            the values 1 and 2 of n, and no range of x
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

import msgspec

from cratepy.execution.scan.member_ranges import MemberTest, build_member_ranges, find_member_tests
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExternalScan, Scan, ScanColumn
from cratepy.model.settings.access_paths import AccessPath, is_closed, may_try
from cratepy.plan_analysis.bounds import ORDERED_KINDS, Bounds, Domain, compute_bounds, intersect_bounds
from cratepy.plan_analysis.restrictions import restrictions_of
from cratepy.storage.operations import ColumnRange
from cratepy.types.data_types import TypeKind

#: The system columns that have statistics.
_SYSTEM_COLUMNS: Final = frozenset({"_id", "_uid", "_seq_no", "_primary_term", "_version"})
#: The kinds whose rows :mod:`indexes.range_tests` can test.
_TESTABLE_KINDS: Final = ORDERED_KINDS.keys() - {TypeKind.DATE, TypeKind.BOOLEAN}


class ExactRange(msgspec.Struct, frozen=True):
    """A range that holds exactly the rows for which some conditions are true."""

    range: ColumnRange
    #: The mask of those conditions.
    conditions: int


class FilterBounds:
    """The ranges of column values that a scan's filter allows, computed once for the parameters of an execution."""

    __slots__ = ("_by_condition", "_columns", "_exact", "ranges")

    def __init__(self, program: ScanProgram, context: StatementContext) -> None:
        self._columns = columns = program.analyze(_find_columns)
        self._by_condition = [compute_bounds(part, columns, context) for part in restrictions_of(program.plan).parts]
        self._exact: Mapping[str, ExactRange] | None = None
        #: Ranges that contain every row that passes the filter. There are none if ``block_statistics`` is closed.
        self.ranges: tuple[ColumnRange, ...] = ()
        if self._by_condition and not is_closed(AccessPath.BLOCK_STATISTICS, context):
            self.ranges = _to_ranges(intersect_bounds(self._by_condition), columns)
            if member_tests := program.analyze(_find_member_tests):
                self.ranges += build_member_ranges(member_tests, context)

    def find_range(self, index: int, column: ScanColumn) -> ColumnRange:
        """Return a range that has the column's value in every row for which the condition with this index is true."""
        domain = self._by_condition[index].domains.get(column.id)
        return ColumnRange(column.source) if domain is None else _to_range(column, domain)

    @property
    def exact(self) -> Mapping[str, ExactRange]:
        """The exact ranges by their source.

        Each is a list of values or has an end, and for strings it is a list. A range that only excludes NULL selects
        little, so it is returned only beside others.
        """
        if self._exact is None:
            self._exact = self._find_exact()
        return self._exact

    def _find_exact(self) -> dict[str, ExactRange]:
        bounds_by_column: dict[int, Bounds] = {}
        conditions_by_column: dict[int, int] = {}
        for index, bounds in enumerate(self._by_condition):
            if not bounds.is_exact or len(bounds.domains) != 1:
                continue
            ((column_id, domain),) = bounds.domains.items()
            if not _is_testable(self._columns[column_id].type.kind, domain):
                continue
            if column_id in bounds_by_column:
                # `ts >= 5` and `ts < 9` become one range.
                bounds = intersect_bounds((bounds_by_column[column_id], bounds))
            if bounds.is_empty:
                continue  # No range stands for `ts < 5 AND ts > 9`, so the second condition stays in the filter.
            bounds_by_column[column_id] = bounds
            conditions_by_column[column_id] = conditions_by_column.get(column_id, 0) | (1 << index)

        exact: dict[str, ExactRange] = {}
        has_bounded = False
        for column_id, bounds in bounds_by_column.items():
            domain = bounds.domains[column_id]
            has_bounded = has_bounded or _is_bounded(domain)
            wanted = _to_range(self._columns[column_id], domain)
            # `_id` and `_uid` have the same source. The conditions of the second one stay in the filter.
            exact.setdefault(wanted.source, ExactRange(wanted, conditions_by_column[column_id]))
        return exact if has_bounded else {}


def column_ranges(scan: Scan | ExternalScan, context: StatementContext) -> tuple[ColumnRange, ...]:
    """Return ranges that contain every row that passes the filter, for a reader that skips blocks by itself.

    Such are the readers of files, and the searches that return scores. They test bounds and filters in one call, so the
    ranges leave out what a closed path would use.
    """
    if scan.filter is None:
        return ()
    if not may_try(AccessPath.BLOCK_STATISTICS, context) or not may_try(AccessPath.BLOCK_BOUNDS, context):
        return ()
    columns = _columns_with_statistics(scan)
    ranges = _to_ranges(compute_bounds(restrictions_of(scan), columns, context), columns)
    if is_closed(AccessPath.BLOCK_FILTERS, context):
        return tuple([replace(wanted, values=frozenset()) for wanted in ranges])
    if isinstance(scan, Scan):
        ranges += build_member_ranges(find_member_tests(scan), context)
    return ranges


def _to_ranges(bounds: Bounds, columns: Mapping[int, ScanColumn]) -> tuple[ColumnRange, ...]:
    if bounds.is_empty:
        # No row can match. Express that as contradictory ranges on an arbitrary column.
        source = next((column.source for column in columns.values()), "_seq_no")
        return ColumnRange(source, is_null=True), ColumnRange(source, is_null=False)
    return tuple([_to_range(columns[column_id], domain) for column_id, domain in bounds.domains.items()])


def _to_range(column: ScanColumn, domain: Domain) -> ColumnRange:
    """Convert a column's domain into the form that storage understands."""
    source = "_id" if column.source == "_uid" else column.source
    if not domain.has_values:
        # n IS NULL
        return ColumnRange(source, is_null=True)
    values = domain.values or frozenset()
    if column.type.kind in ORDERED_KINDS:
        # `n < 3 OR n > 7` has no bounds of its own, and two alternatives.
        alternatives = tuple([_to_range(column, part) for part in domain.alternatives])
        not_null = ColumnRange(source, domain.low, domain.high, False, values, alternatives)
    else:
        # The stored order of an IP address is not that of SQL, so only `=` and IN are of use.
        not_null = ColumnRange(source, is_null=False, values=values)
    if domain.allows_null:
        # n = 1 OR n IS NULL
        return ColumnRange(source, alternatives=(not_null, ColumnRange(source, is_null=True)))
    return not_null


def _find_columns(program: ScanProgram) -> dict[int, ScanColumn]:
    return _columns_with_statistics(program.plan)


def _find_member_tests(program: ScanProgram) -> list[list[MemberTest]]:
    return find_member_tests(program.plan)


def _columns_with_statistics(scan: Scan | ExternalScan) -> dict[int, ScanColumn]:
    return {
        column.id: column
        for column in scan.columns
        if not column.source.startswith("_") or column.source in _SYSTEM_COLUMNS
    }


def _is_testable(kind: TypeKind, domain: Domain) -> bool:
    """Return True if :mod:`indexes.range_tests` can tell which rows are in a domain."""
    if kind not in _TESTABLE_KINDS or domain.allows_null:
        return False
    if domain.values is not None:
        return True  # host IN ('a', 'b')
    if kind == TypeKind.TEXT:
        return False  # Strings are compared only for equality.
    is_any_value = domain.has_values and not domain.alternatives  # n IS NOT NULL
    return _is_bounded(domain) or is_any_value


def _is_bounded(domain: Domain) -> bool:
    return domain.values is not None or domain.low is not None or domain.high is not None

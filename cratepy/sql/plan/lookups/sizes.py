"""Estimates which inputs of a query are small enough to run first, and which scans gain from their keys.

The estimates are hopeful, because the real number of keys decides: an attempt that finds too many costs one short read.

For example, ``users WHERE email = $1`` is *guessed* to be small if there are no statistics of ``email``, because
applications use such a condition to find few rows. Its ids are then worth handing to a scan of a million orders, but
not to one of a hundred. ``joins`` asks all such questions through one ``Sizes`` for each query.

To *narrow* a scan is to give it a condition with such keys. Its *partners* are the rows that have one of them. A
*restriction* is a scan's filter as a tree of AND (``AllOf``), OR, and single comparisons (``Term``).
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from cratepy import limits
from cratepy.model.plan.expressions import Expression, Literal, SubqueryValue
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Barrier,
    Join,
    Limit,
    MaterializedScan,
    RecursiveQuery,
    Relation,
    Scan,
    SeriesEvaluation,
    SetOperation,
    TableFunction,
    Values,
    children,
)
from cratepy.model.plan.walk import column_ids, operators
from cratepy.plan_analysis.index_conditions import IndexMatcher
from cratepy.plan_analysis.restrictions import INEQUALITIES, AllOf, Restriction, Term, restrictions_of
from cratepy.sql.plan.cost.cardinality import estimate_cardinality, estimate_distinct
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.storage.index.specs import list_declared
from cratepy.storage.segment.blocks import Layout
from cratepy.types.data_types import TypeKind

#: A smaller table is joined as a whole in about the time that one more step takes.
LOOKUP_TABLE_ROWS_MIN: Final = 2_000
#: Keys are not handed to a scan if they are more than this fraction of its column's distinct values.
LOOKUP_SELECTIVITY_MAX: Final = 0.1
#: More than a few keys are handed over only if they are expected to find at most this many rows. Otherwise the scan
#: has to test every row, which a hash join does faster.
LOOKUP_PARTNERS_MAX: Final = 8_192
#: What counts as a few keys: a number of them, and the share of the column's values that so many may be.
_FEW_KEYS: Final = ((16, 0.05), (128, 0.002))
#: The tables that get keys must have this many times the rows of those that are still read in full.
LOOKUP_GAIN_MIN: Final = 5
#: The assumed rows of a LIMIT whose count is known only when the statement runs, and of a search in a small table.
_FEW_ROWS: Final = 20
_PATTERNS: Final = frozenset({"op_like", "op_ilike"})


class Size(NamedTuple):
    """The expected rows of an input. Sizes that rest on statistics sort before mere guesses."""

    is_guess: bool
    rows: float

    @property
    def is_small(self) -> bool:
        """True if the estimate is at most half the limit of a key list, which leaves room for its error."""
        return 2 * self.rows <= limits.LOOKUP_VALUES_MAX


#: The sizes of an input that cannot run first, and of one about which nothing is known.
_LARGE: Final = Size(is_guess=False, rows=math.inf)
_MAYBE_SMALL: Final = Size(is_guess=True, rows=1)


class Sizes:
    """The sizes of one query's inputs. If paths are forced, every table counts both as small and as worth a lookup."""

    def __init__(self, estimates: Estimates, *, is_forced: bool) -> None:
        self._estimates = estimates
        self._is_forced = is_forced
        #: The scans that have got keys and those of kept rows, by their identities. The objects are kept alive.
        self._known: dict[int, tuple[Relation, Size]] = {}
        #: The same for all other inputs, which the search for each lookup asks about again.
        self._estimated: dict[int, tuple[Relation, Size]] = {}

    def record(self, leaf: Relation, size: Size) -> None:
        """Note the size of a leaf that the planner has made."""
        self._known[id(leaf)] = leaf, size

    def is_worth_narrowing(self, scan: Scan) -> bool:
        """Return True for the scan of a large table that has not got keys yet."""
        return id(scan) not in self._known and (
            self._is_forced or (self._estimates.rows(scan) or 0) >= LOOKUP_TABLE_ROWS_MIN
        )

    def is_large_without_index(self, scan: Scan) -> bool:
        """Return True for the scan of a large table that has no declared index for its filter."""
        table = self._estimates.tables.get(scan.table_uuid)
        if table is None or (self._estimates.rows(scan) or 0) < LOOKUP_TABLE_ROWS_MIN:
            return False
        indexes = [spec.parts for spec in list_declared(Layout(table.definition)).values()]
        return not IndexMatcher(scan, indexes).match_filter().matches

    def spares_most_rows(self, rest: Relation) -> bool:
        """Return True if the tables that are filtered by join keys are much larger than those still scanned in full."""
        narrowed = [leaf for leaf, _ in self._known.values() if isinstance(leaf, Scan)]
        scans = (step for step in operators(rest) if isinstance(step, Scan) and self.is_worth_narrowing(step))
        full = [scan for scan in scans if not self.estimate(scan).is_small]
        spared, read = (sum(self._estimates.rows(scan) or 0 for scan in tables) for tables in (narrowed, full))
        return spared >= LOOKUP_GAIN_MIN * read

    def count_useful_keys(self, scan: Scan, key: Expression) -> int:
        """Return the most values of a key that are worth handing to a scan."""
        if self._is_forced:
            return limits.LOOKUP_VALUES_MAX
        values, rows = self._count_values(scan, key), self._estimates.rows(scan) or 1
        # Each key finds ``rows / values`` rows. With a million rows and 100,000 values, 819 keys find the most partners
        # that are allowed, and 128 count as few. The larger number applies, within the two general limits.
        with_few_partners = values * LOOKUP_PARTNERS_MAX / rows
        few = max(min(keys, values * share) for keys, share in _FEW_KEYS)
        return int(min(limits.LOOKUP_VALUES_MAX, values * LOOKUP_SELECTIVITY_MAX, max(few, with_few_partners)))

    def is_selective(self, source: Relation, scan: Scan, key: Expression) -> bool:
        """Return True if the keys of a small input are likely to rule out most rows of a scan."""
        is_whole_table = isinstance(source, Scan) and source.filter is None and not source.matches
        if is_whole_table and not self._is_forced and estimate_distinct(key, scan, self._estimates) is None:
            return False  # A small table usually has every key that a large one refers to.
        return self.estimate(source).rows <= self.count_useful_keys(scan, key)

    def estimate_share(self, scan: Scan, key: Expression, keys: Size) -> float:
        """Estimate the fraction of a scan's rows that has one of these keys."""
        return min(1, keys.rows / self._count_values(scan, key))

    def estimate_partners(self, scan: Scan, key: Expression, keys: Size) -> Size:
        """Estimate the rows of a scan that have one of these keys."""
        rows = (estimate_cardinality(scan, self._estimates) or 1) * self.estimate_share(scan, key, keys)
        return Size(is_guess=False, rows=max(1, rows))

    def _count_values(self, scan: Scan, key: Expression) -> float:
        return estimate_distinct(key, scan, self._estimates) or self._estimates.rows(scan) or 1

    def estimate(self, rows: Relation) -> Size:
        """Estimate the rows of any input."""
        found = self._known.get(id(rows)) or self._estimated.get(id(rows))
        if found is None:
            found = self._estimated[id(rows)] = rows, self._estimate_operator(rows)
        return found[1]

    def _estimate_operator(self, rows: Relation) -> Size:
        match rows:
            case Scan() | MaterializedScan():
                size = Size(is_guess=False, rows=estimate_cardinality(rows, self._estimates) or math.inf)
                may_be_selective = isinstance(rows, Scan) and bool(
                    rows.matches or self._may_be_selective(restrictions_of(rows), rows)
                )
                if size.is_small:
                    return size._replace(rows=min(size.rows, _FEW_ROWS)) if may_be_selective else size
                if may_be_selective or self._is_forced or isinstance(rows, MaterializedScan):
                    return _MAYBE_SMALL
                return size
            case Values():
                return Size(is_guess=False, rows=len(rows.rows))
            case TableFunction():
                return _MAYBE_SMALL
            case Aggregation(keys=()):
                return Size(is_guess=False, rows=1)
            # A Barrier is a Limit that is never reached, so it says nothing about the size.
            case Limit(count=count) if count is not None and not isinstance(rows, Barrier):
                size = Size(is_guess=False, rows=(count.value or math.inf) if isinstance(count, Literal) else _FEW_ROWS)
                return size if size.is_small else self.estimate(rows.child)
            case Apply() | Join(kind="semi" | "anti"):
                return self.estimate(rows.left)
            case RecursiveQuery() | SeriesEvaluation():
                return _LARGE
        below = list(map(self.estimate, children(rows))) or [_LARGE]
        counts = [size.rows for size in below]
        row_count = sum(counts) if isinstance(rows, SetOperation) else max(counts)
        return Size(is_guess=any(size.is_guess for size in below), rows=row_count)

    def _may_be_selective(self, restriction: Restriction, scan: Scan) -> bool:
        """Return True for a condition that applications use to find few rows, and that statistics cannot judge."""
        if not isinstance(restriction, Term):
            found = (self._may_be_selective(part, scan) for part in restriction.parts)
            # One selective part is enough for an AND, whereas an OR needs all of its parts to be selective.
            return any(found) if isinstance(restriction, AllOf) else all(found)
        if restriction.is_negated or isinstance(restriction.operand, SubqueryValue):
            return False
        if restriction.is_equality:
            is_short = restriction.column is not None or len(restriction.values) == 1
            return is_short and estimate_distinct(restriction.operand, scan, self._estimates) is None
        value = restriction.values[0] if restriction.values else None
        if restriction.operator in INEQUALITIES:
            if isinstance(value, Literal):
                return isinstance(value.value, str) and value.type.kind is not TypeKind.NUMERIC
            return not isinstance(value, SubqueryValue)
        if restriction.operator in _PATTERNS:
            # A pattern counts as selective unless it is known to begin with a wildcard.
            return not (isinstance(value, Literal) and str(value.value).startswith("%"))
        # Among the others are the tests of one column, such as "$1 = ANY(tags)" and "paid IS NULL".
        return len(column_ids(restriction.condition)) == 1

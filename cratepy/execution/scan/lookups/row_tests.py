"""Tests the conditions of a scan on the rows that an index has found, before their other columns are read.

Suppose that an index has answered ``customer = 7``. ``total > 100`` is then a *comparison*: its column is fetched and
tested against a *domain*, which is a list or a range of values. ``total > paid`` has to be evaluated row by row. A set
of conditions is a mask with the bit ``1 << index`` for each. :mod:`.few_rows` calls this.

A condition is *decided* once all remaining rows are known to pass it. Its *restriction* is what the planner has derived
from it about single columns, such as the ``Term`` ``total > $1``. A column's *source* is its name in storage. This code
may run on the event loop. ``spend_work`` announces nanoseconds of work, and raises NeedsWorkerThread if they are too
many for the loop. ``leave_event_loop`` always does so there.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import Any, Final, NamedTuple

from cratepy.execution.rows.executor import needs_engine
from cratepy.execution.scan.programs import ScanProgram
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ScanColumn
from cratepy.model.plan.walk import column_ids, count_nodes
from cratepy.plan_analysis.bounds import Domain, compute_bounds, evaluate_values
from cratepy.plan_analysis.restrictions import Restriction, Term, restrictions_of
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.storage.read.fetching import LocatedRow, fetch_column

#: Rough times in nanoseconds for one row: for a comparison with constants, and for each node of another condition.
_COMPARISON_NS: Final = 600
_NODE_NS: Final = 1_500


class _Condition(NamedTuple):
    restriction: Restriction
    columns: Sequence[ScanColumn]
    #: The rough time in nanoseconds for evaluating it for one row, or None if only the engine can.
    row_ns: int | None


class RowTests:
    """The conditions of one execution that an index has not decided."""

    def __init__(self, program: ScanProgram, decided: int, context: StatementContext) -> None:
        self._program, self._context = program, context
        #: The conditions that hold for the rows that :meth:`compare` returns.
        self.decided = decided
        self._comparisons: list[tuple[str, Domain]] = []
        self._others: dict[int, _Condition] = {}
        for index, condition in enumerate(program.analyze(_describe_conditions)):
            if decided >> index & 1:
                continue
            if (domain := _find_exact_domain(condition, context)) is None:
                self._others[index] = condition
            else:
                self._comparisons.append((condition.columns[0].source, domain))
                self.decided |= 1 << index

    def estimate_row(self) -> int | None:
        """Return the nanoseconds that finding and testing a row may take, or None if :meth:`evaluate` cannot."""
        times = [condition.row_ns for condition in self._others.values()]
        # The time of a user-defined function is unknown.
        if None in times or (times and self._context.calls_user_functions):
            return None
        # The 1 stands for finding the row.
        return _COMPARISON_NS * (1 + len(self._comparisons)) + sum(filter(None, times))

    def compare(self, rows: list[LocatedRow]) -> list[LocatedRow]:
        """Return the rows that pass the comparisons of single columns with constants."""
        for source, domain in self._comparisons:
            rows = list(compress(rows, mark_members(fetch_column(rows, source), domain)))
        return rows

    def evaluate(self, rows: list[LocatedRow]) -> list[LocatedRow]:
        """Return the rows that pass the other conditions. Raises the error of a condition that fails."""
        for index, condition in self._others.items():
            if self._program.costly_conditions >> index & 1:
                leave_event_loop()
            spend_work((condition.row_ns or 0) * len(rows))
            expression = self._program.conditions[index]
            columns = [(column.id, fetch_column(rows, column.source)) for column in condition.columns]
            # Each row becomes a dictionary of its values by column id.
            named = ({column_id: values[at] for column_id, values in columns} for at in range(len(rows)))
            rows = list(compress(rows, [evaluate_expression(expression, row, self._context) for row in named]))
        return rows


def mark_members(values: Sequence[Any], domain: Domain) -> list[bool]:
    """Return for each SQL value whether it is in a domain, whose alternatives are ignored."""
    listed, low, high, allows_null = domain.values, domain.low, domain.high, domain.allows_null
    if listed is not None:
        # `labels IS NULL` has an empty list, which must not be searched, because an array cannot be hashed.
        return [allows_null if value is None else bool(listed) and value in listed for value in values]
    if prefix := domain.prefix:
        return [allows_null if value is None else value.startswith(prefix) for value in values]
    # In SQL, NaN is above all numbers. It passes `not value < low` and fails `value <= high`, as it should.
    return [
        allows_null if value is None else (low is None or not value < low) and (high is None or value <= high)
        for value in values
    ]


def _describe_conditions(program: ScanProgram) -> list[_Condition]:
    described = []
    for expression, restriction in zip(program.conditions, restrictions_of(program.plan).parts, strict=True):
        used = column_ids(expression)
        columns = [column for column in program.plan.columns if column.id in used]
        row_ns = None if needs_engine(expression) else _NODE_NS * count_nodes(expression)
        described.append(_Condition(restriction, columns, row_ns))
    return described


def _find_exact_domain(condition: _Condition, context: StatementContext) -> Domain | None:
    """Return the values of a condition's only column for which it is true, if they are a list, a range or a prefix."""
    if len(condition.columns) != 1:
        return None
    term, column_id = condition.restriction, condition.columns[0].id
    bounds = compute_bounds(term, (column_id,), context)
    domain = bounds.domains.get(column_id)
    if domain is None or bounds.is_exact:
        return domain
    # An inexact domain also has values that fail the condition. LIKE gets such a domain from the start of its pattern,
    # but with 'abc%', unlike 'abc%d', that prefix is the whole condition.
    if not (domain.prefix and isinstance(term, Term) and term.operator == "op_like"):
        return None
    return domain if evaluate_values(term, context) == [domain.prefix + "%"] else None

"""Decides whether an UPDATE or DELETE still applies to rows that have changed since its search.

This is the counterpart of PostgreSQL's EvalPlanQual. ``model.plan.plans.Recheck`` describes the rule.

The statement's search runs again for a changed row if a column has changed on which a subquery or MATCH depends, or if
the row no longer fits its partner in a join. Uncorrelated subqueries keep their first values. A MERGE joins such rows
again, and chooses their branches anew.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from cratepy.execution.column_values import to_storage_array
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.column_changes import column_conflict
from cratepy.execution.writes.rows.row_expressions import evaluate
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import Recheck, StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import referenced_columns
from cratepy.types.arrow import from_arrow


def recheck_rows(
    recheck: Recheck,
    searched: Mapping[int, pa.Array],
    latest: Mapping[int, pa.Array],
    rows: Mapping[int, int],
    engine: Engine,
    context: StatementContext,
) -> tuple[list[int], list[int]]:
    """Return the changed rows that still match, and those on which only the recheck's query can decide.

    ``searched`` has the columns of the search, and ``latest`` those of the present versions, both by column id.
    ``rows`` maps the index of each changed row in ``latest`` to that in ``searched``. The result has the former.
    Raise the error of the condition, or VersionConflict if one of its columns has been dropped.
    """

    def take_searched(column: Column, indexes: Sequence[int]) -> pa.Array:
        return _take(to_storage_array(searched[column.id], column.type), [rows[index] for index in indexes])

    same = list(rows)
    for column in recheck.query_inputs:
        if column.id not in searched or column.id not in latest:
            return [], list(rows)
        before, now = take_searched(column, same), _take(latest[column.id], same)
        if before.type != now.type:
            return [], list(rows)
        pairs = zip(same, from_arrow(before, column.type), from_arrow(now, column.type), strict=True)
        same = [index for index, old, new in pairs if _are_identical(old, new)]

    def keep_passing(test: Item | None, indexes: list[int]) -> list[int]:
        if test is None or not indexes:
            return indexes
        columns = {column.id: take_searched(column, indexes) for column in recheck.carried}
        for key, column in referenced_columns((test,)).items():
            if key not in columns:
                if key not in latest:
                    raise column_conflict(column.name, "was dropped")
                columns[key] = _take(latest[key], indexes)
        (holds,) = evaluate(engine, (test,), columns, len(indexes), context, None)
        return [index for index, is_true in zip(indexes, holds.to_pylist(), strict=True) if is_true]

    matching = keep_passing(recheck.condition, same)
    undecided = sorted(rows.keys() - same)
    if recheck.has_join:
        failed = sorted(set(same).difference(matching))
        # As in PostgreSQL, a transaction does not join a row to a partner that its old version did not have.
        keeps_partners = bool(context.transaction_id) and recheck.query is not None
        undecided = sorted(undecided + keep_passing(recheck.join_keys if keeps_partners else None, failed))
    return matching, undecided


def _take(array: pa.Array, indexes: Sequence[int]) -> pa.Array:
    return array.take(pa.array(indexes, type=pa.int64()))


def _are_identical(first: Any, second: Any) -> bool:
    """Return True if no expression can tell two SQL values apart. Python's ``==`` takes -0.0 for 0.0, for example."""
    return bool(first == second) and (isinstance(first, str) or repr(first) == repr(second))

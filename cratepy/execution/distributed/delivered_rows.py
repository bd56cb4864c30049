"""Finds the rows that a client already has in the result of a second execution of its query.

What the client gets in the end must be a correct result of that second execution: the same rows, and in an order that
the query allows (docs/architecture/queries.md#losing-a-node). Rows are compared by 128-bit hashes of their SQL
values.

For example, a client has the rows 1 and 2 of ``ORDER BY x`` when a node fails. If the second execution gives 1, 2, 3,
only 3 is sent. If it gives 0, 1, 2, it is too late to send 0, and ``remove_from`` raises ResultChanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.execution.engine.partitioning import take_rows
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import QueryPlan
from cratepy.model.plan.relations import Filter, Limit, OutputColumn, Project, Relation, Sort, output_columns
from cratepy.model.plan.walk import operators
from cratepy.types.arrow import from_arrow


class ResultChanged(Exception):
    """The rows that the client has cannot be the beginning of the new result."""


def find_order(plan: QueryPlan) -> tuple[int, ...] | None:
    """Return the positions of the result columns that determine the order of the rows, or () if any order will do.

    Return None if the rows may be ordered by something that is not in the result.
    """
    relation = plan.phases[-1].relation
    positions = {column.id: position for position, column in enumerate(output_columns(relation))}
    while isinstance(relation, Project | Limit | Filter):
        if isinstance(relation, Project):
            positions = {
                item.expression.id: positions[item.id]
                for item in relation.items
                if item.id in positions and isinstance(item.expression, Column)
            }
        relation = relation.child
    if not isinstance(relation, Sort):
        return None if any(isinstance(operator, Sort) for operator in _all_operators(plan)) else ()
    keys = [key.expression for key in relation.keys]
    found = tuple(positions[key.id] for key in keys if isinstance(key, Column) and key.id in positions)
    return found if len(found) == len(keys) else None


def _all_operators(plan: QueryPlan) -> Iterator[Relation]:
    """Yield the operators of all phases, and of the WITH queries whose rows they read."""
    for phase in plan.phases:
        yield from operators(phase.relation)
    for subplan in plan.subplans:
        if subplan.is_materialized:
            yield from _all_operators(subplan.plan)


class DeliveredRows:
    """The rows that a client has, to be crossed off as they appear in a new result. Use it on a worker thread."""

    def __init__(self, columns: Sequence[OutputColumn], count: int, order: tuple[int, ...] | None) -> None:
        """Prepare for ``count`` rows. ``order`` is the result of :func:`find_order`."""
        self._columns = columns
        self._order = order
        self._hashes: np.ndarray = np.empty(count, dtype="S16")
        self._added = 0
        #: The hash of the sort key of the last row.
        self._last_key = b""
        #: How often each of the distinct, sorted ``_hashes`` is still missing, unless the order is unknown.
        self._missing: np.ndarray = np.empty(0, dtype=np.int64)
        #: The number of rows that have not appeared yet.
        self.remaining = count

    def add(self, batch: pa.RecordBatch) -> None:
        """Record the next rows that the client has received."""
        start, self._added = self._added, self._added + batch.num_rows
        self._hashes[start : self._added] = self._hash_rows(batch, range(len(self._columns)))
        if self._added == self.remaining and self._order is not None:
            self._hashes, self._missing = np.unique(self._hashes, return_counts=True)
            self._last_key = self._hash_rows(batch.slice(batch.num_rows - 1), self._order).item()

    def remove_from(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the next batch of the new result without the rows that the client has. Raise ResultChanged."""
        hashes = self._hash_rows(batch, range(len(self._columns)))
        if self._order is None:
            # Without the sort keys, ties cannot be recognized, so the rows must come in exactly the same order.
            expected = self._hashes[len(self._hashes) - self.remaining :][: len(hashes)]
            if not np.array_equal(expected, hashes[: len(expected)]):
                raise ResultChanged
            self.remaining -= len(expected)
            return batch.slice(len(expected))
        is_new: np.ndarray = np.ones(len(hashes), dtype=bool)
        found = np.minimum(self._hashes.searchsorted(hashes), len(self._hashes) - 1)
        for row in np.flatnonzero(self._hashes[found] == hashes).tolist():
            if self._missing[found[row]]:
                self._missing[found[row]] -= 1
                self.remaining -= 1
                is_new[row] = False
        if self._order:
            # A new row that comes before a delivered one can be sent after it only if the two are tied.
            end = len(hashes) if self.remaining else int(np.flatnonzero(~is_new)[-1])
            if (self._hash_rows(batch, self._order)[:end][is_new[:end]] != self._last_key).any():
                raise ResultChanged
        return take_rows(batch, np.flatnonzero(is_new)) if self._columns else batch.slice(0, int(is_new.sum()))

    def _hash_rows(self, batch: pa.RecordBatch, positions: Sequence[int]) -> np.ndarray:
        """Return a hash of each row's values in the columns at these positions."""
        values = [from_arrow(batch.column(position), self._columns[position].type) for position in positions]
        rows = zip(*values, strict=True) if values else [()] * batch.num_rows
        return np.array([xxhash.xxh3_128_digest(repr(row).encode()) for row in rows], dtype="S16")

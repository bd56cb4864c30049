"""Holds what has been found for the inputs of a query, and the series of their runs."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from cratepy.functions.promql.labels import Labels
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.relations import SeriesInput
from cratepy.storage.series.runs import Runs
from cratepy.storage.series.selectors import SeriesColumns
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class Omission:
    """The metrics that an input leaves to the tables of other schemas."""

    metrics: frozenset[str]
    #: True if the input supplies no other metric either, so that none of its rows is read.
    is_whole_input: bool


@dataclass(frozen=True, slots=True)
class InputRows:
    """The rows of one input. Its expressions other than the name and the labels are columns."""

    given: SeriesInput
    #: The runs that storage has selected. No part is empty.
    parts: Sequence[Runs] = ()
    #: The columns of the table that has those.
    columns: SeriesColumns | None = None
    #: The rows that SQL has computed instead, as it does for a view with a join. No batch is empty.
    batches: Sequence[pa.RecordBatch] = ()
    #: What storage has found for a list in place of rows.
    listed: Sequence[Labels] = ()
    #: The metrics that other schemas supply instead.
    omitted: frozenset[str] = frozenset()

    @property
    def row_count(self) -> int:
        return sum([runs.row_count for runs in self.parts]) + sum([batch.num_rows for batch in self.batches])

    @property
    def has_rows(self) -> bool:
        return bool(self.parts or self.batches)


@dataclass(frozen=True, slots=True)
class NumberedRuns:
    """The runs of one input with their series. Each part has runs, and says how their samples are read."""

    parts: Sequence[tuple[Runs, SeriesInput]]
    #: For the runs of all parts, the row of ``labels``.
    series: np.ndarray
    labels: Labels


def list_row_expressions(given: SeriesInput) -> list[Expression]:
    """Return the expressions of an input that are needed for each row, and not only for each series."""
    is_stale = () if given.is_stale is None else (given.is_stale,)
    return [given.time, *given.keys, *is_stale, *(item.expression for item in given.fields)]


def as_column(expression: Expression) -> Column:
    """Return an expression of an input that is known to be a column."""
    assert isinstance(expression, Column)
    return expression

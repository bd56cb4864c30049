"""Reads rows whose columns each belong to another metric, as the fields of line protocol do."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy.execution.promql.sample_rows import NumberedRuns, Runs, as_column, keep_runs_with_values
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import NAME, Labels
from cratepy.functions.promql.series import Context
from cratepy.model.plan.relations import SeriesInput


def split_fields(
    given: SeriesInput, parts: Sequence[Runs], stored: np.ndarray, tags: Labels, context: Context
) -> NumberedRuns:
    """Return the runs of each field with the input that reads it, given the row of ``tags`` for each run."""
    numbers: list[np.ndarray] = [np.zeros(0, np.int64)]
    pieces, first = [], 0
    inputs = [replace(given, fields=(field,)) for field in given.fields]
    for runs in parts:
        context.check()
        for index, own_input in enumerate(inputs):
            own, indexes = keep_runs_with_values(runs, as_column(own_input.fields[0].expression))
            if len(indexes):
                pieces.append((own, own_input))
                numbers.append(stored[first + indexes] * len(inputs) + index)
        first += len(runs.starts)
    used, series = np.unique(np.concatenate(numbers), return_inverse=True)
    context.reserve(sum(column.nbytes for column in tags.columns.values()) * len(used) // tags.count)
    names = pa.array([field.name for field in given.fields], pa.string()).take(used % len(inputs))
    return NumberedRuns(pieces, series, label_sets.with_column(label_sets.take(tags, used // len(inputs)), NAME, names))

"""Reads rows whose columns each belong to another metric, as the fields of line protocol do.

For example, the line ``net,host=a bytes=10,errors=1`` is one row. It has a sample of ``net_bytes{host="a"}``, and one
of ``net_errors{host="a"}``.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy.execution.promql.input_rows import NumberedRuns, as_column
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import NAME
from cratepy.functions.promql.series import Context
from cratepy.model.plan.relations import SeriesInput
from cratepy.storage.series.runs import Runs, keep_runs_with_values


def split_fields(given: SeriesInput, stored: NumberedRuns, context: Context) -> NumberedRuns:
    """Return the runs of each field with the input that reads it, given the stored series with their tags."""
    tags = stored.labels
    if len(given.fields) == 1 and all(_has_values_in_all(runs, given) for runs, _ in stored.parts):
        # A panel names one metric, which all hosts report. The stored series then only need that name.
        names = pa.array([given.fields[0].name] * tags.count, pa.string())
        return NumberedRuns(stored.parts, stored.series, label_sets.with_column(tags, NAME, names))
    field_inputs = [replace(given, fields=(field,)) for field in given.fields]
    field_count = len(field_inputs)
    field_parts = []
    # A series is a set of tags and a field, so ``row of tags * field_count + index of the field`` identifies it.
    series_ids: list[np.ndarray] = [np.zeros(0, np.int64)]
    first_run = 0
    for runs, _ in stored.parts:
        context.check()
        for field_index, field_input in enumerate(field_inputs):
            # A host that never reports errors has no series net_errors.
            field_runs, run_indexes = keep_runs_with_values(runs, as_column(field_input.fields[0].expression))
            if len(run_indexes):
                field_parts.append((field_runs, field_input))
                series_ids.append(stored.series[first_run + run_indexes] * field_count + field_index)
        first_run += len(runs.starts)
    all_ids = np.concatenate(series_ids)
    context.reserve(tags.count * field_count)
    is_used: np.ndarray = np.zeros(tags.count * field_count, np.bool_)
    is_used[all_ids] = True
    used_ids = is_used.nonzero()[0]
    context.reserve(label_sets.count_bytes(tags) * len(used_ids) // tags.count)
    names = np.array([field.name for field in given.fields], object)[used_ids % field_count]
    labels = label_sets.with_column(label_sets.take(tags, used_ids // field_count), NAME, pa.array(names, pa.string()))
    return NumberedRuns(field_parts, np.asarray(used_ids.searchsorted(all_ids)), labels)


def _has_values_in_all(runs: Runs, given: SeriesInput) -> bool:
    return keep_runs_with_values(runs, as_column(given.fields[0].expression))[0] is runs

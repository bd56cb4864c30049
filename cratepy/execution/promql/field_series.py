"""Reads rows whose columns each belong to another metric, as the fields of line protocol do."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
from msgspec.structs import replace

from cratepy.execution.promql.sample_rows import InputRows, Runs, as_column, find_runs, keep_runs_with_values
from cratepy.execution.promql.series_labels import LabelSet, SeriesNumbers
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.model.plan.relations import SeriesInput


def split_fields(
    one: InputRows, statement: StatementContext, label_sets: list[LabelSet]
) -> Iterator[tuple[Runs, SeriesInput, list[int]]]:
    """Yield the runs of each field, the input that reads that field, and the indexes of the runs in ``label_sets``."""
    tags: list[LabelSet] = []
    numbering, keys = SeriesNumbers(one.given, one.sources, statement, tags), list(map(as_column, one.given.keys))
    fields = [(field, replace(one.given, fields=(field,)), dict[int, int]()) for field in one.given.fields]
    for rows, positions, count in one.parts:
        runs = find_runs(rows, positions, count, keys)
        stored = np.array(numbering.number_runs(runs))
        for field, given, numbers in fields:
            own, indexes = keep_runs_with_values(runs, as_column(field.expression))
            series = stored[indexes].tolist()
            for number in series:
                if number not in numbers:
                    numbers[number] = len(label_sets)
                    label_sets.append({**tags[number], NAME_LABEL: field.name})
            if series:
                yield own, given, [numbers[number] for number in series]

"""Turns the runs of a selector's tables into Prometheus' series, and keeps those whose labels match.

A stored series of remote write is one such series. One of line protocol has a series for each field, and one of OTLP
may have one for each bucket. Series with equal labels are one, even if they come from different tables.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy.execution.promql.field_series import split_fields
from cratepy.execution.promql.input_rows import InputRows, NumberedRuns, as_column
from cratepy.execution.promql.otlp_series import LabelSet, OtlpSeries
from cratepy.execution.promql.series_labels import number_known_series, number_series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.matchers import match_labels
from cratepy.functions.promql.series import Context
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL, Selector
from cratepy.model.plan.relations import METRIC_FIELDS, OTLP_POINTS
from cratepy.storage.series.runs import Runs, find_runs
from cratepy.storage.series.sample_rows import ComputedRows
from cratepy.types.fixed_width import unpack_booleans

#: The memory of a series of OTLP while its labels are put together.
_SERIES_BYTES = 600


def find_series(
    selector: Selector,
    inputs: Sequence[InputRows],
    statement: StatementContext,
    context: Context,
    *,
    needs_only_names: bool,
    is_partial: bool,
) -> NumberedRuns:
    """Return all runs with the distinct label sets that match. The series of a run that does not match is -1."""
    inputs = [rows for rows in inputs if rows.has_rows]
    numbered: list[tuple[InputRows, NumberedRuns]] = []
    for rows in inputs:
        parts = rows.parts or _arrange_batches(rows, context)
        if rows.given.layout == OTLP_POINTS:
            points = _number_points(
                rows, parts, selector, context, needs_only_names=needs_only_names, is_partial=is_partial
            )
            numbered.append((rows, points))
            continue
        found = []
        columns = rows.columns
        if columns is not None and columns.labels_source and (columns.name_source or rows.given.layout):
            known_parts = [runs for runs in parts if runs.known is not None]
            parts = [runs for runs in parts if runs.known is None]
            if known_parts:
                found.append(number_known_series(rows.given, columns, known_parts, statement, context))
        if parts:
            context.reserve(sum([runs.held_bytes for runs in parts]))
            series, labels = number_series(rows.given, parts, statement, context)
            found.append(NumberedRuns([(runs, rows.given) for runs in parts], series, labels))
        if rows.given.layout == METRIC_FIELDS:
            found = [split_fields(rows.given, stored, context) for stored in found]
        elif len(inputs) == 1 and not parts and not rows.omitted:
            return found[0]  # Heads and directories have decided all matchers, and have all the rows.
        numbered += [(rows, runs) for runs in found]
    return _unite_series(numbered, selector)


def _arrange_batches(rows: InputRows, context: Context) -> list[Runs]:
    keys = list(map(as_column, rows.given.keys))
    parts = []
    for batch in rows.batches:
        context.check()
        parts.append(find_runs(ComputedRows(batch), None, batch.num_rows, keys))
        context.reserve(parts[-1].held_bytes)
    return parts


def _number_points(
    rows: InputRows,
    stored: Sequence[Runs],
    selector: Selector,
    context: Context,
    *,
    needs_only_names: bool,
    is_partial: bool,
) -> NumberedRuns:
    found: list[LabelSet] = []
    parts = []
    numbers = []
    known = 0
    series = OtlpSeries(rows, selector, found, context)
    for runs, given, run_numbers in series.split(stored, needs_only_names=needs_only_names, is_partial=is_partial):
        context.check()
        numbers += run_numbers
        parts.append((runs, given))
        context.reserve(runs.held_bytes + _SERIES_BYTES * (len(found) - known))
        known = len(found)
    labels = label_sets.from_dicts(found, lambda size: (context.check(), context.reserve(size)))
    return NumberedRuns(parts, np.array(numbers, np.int64), labels)


def _unite_series(numbered: Sequence[tuple[InputRows, NumberedRuns]], selector: Selector) -> NumberedRuns:
    labels = label_sets.concat([runs.labels for _, runs in numbered] or [Labels(0, {})])
    is_kept = match_labels(labels, selector.matchers)
    numbers: list[np.ndarray] = [np.zeros(0, np.int64)]
    first = 0
    for input_rows, runs in numbered:
        if input_rows.omitted:
            is_omitted = pc.is_in(runs.labels.column(NAME_LABEL), pa.array(input_rows.omitted, pa.string()))
            is_kept[first : first + runs.labels.count] &= ~unpack_booleans(is_omitted)
        numbers.append(runs.series + first)
        first += runs.labels.count
    kept = is_kept.nonzero()[0]
    labels = label_sets.take(labels, kept)
    ids, firsts = label_sets.group(labels)
    renumbered = np.full(len(is_kept), -1)
    renumbered[kept] = ids
    parts = [part for _, runs in numbered for part in runs.parts]
    return NumberedRuns(parts, renumbered[np.concatenate(numbers)], label_sets.take(labels, firsts))

"""Evaluates PromQL over series in memory without plans, tables or nodes."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from cratepy.execution.promql.evaluation import Evaluator, to_vector
from cratepy.execution.promql.parts import Part, QueryTimes
from cratepy.functions.promql import exchange, native, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.durations import compute_duration
from cratepy.functions.promql.matchers import match_labels
from cratepy.functions.promql.series import Context, Samples, Steps, Vector
from cratepy.model.plan.promql import bind_execution
from cratepy.sql.promql.parser import parse_query
from cratepy.telemetry.decoders.prometheus.remote_write import HISTOGRAMS

LOOKBACK_MS = 300_000
STALE = "stale"
#: A series: its labels, and for each time in milliseconds a float, STALE, or the columns of a native histogram.
Series = tuple[Mapping[str, str], Mapping[int, Any]]
#: The values of each series by time. The key is the sorted pairs of its labels.
Answer = dict[tuple[tuple[str, str], ...], dict[int, Any]]


def to_samples(data: Sequence[Series]) -> Samples:
    """Return series in the form that the functions take."""
    labels = label_sets.from_dicts([one for one, _ in data])
    points = [(row, time, value) for row, (_, values) in enumerate(data) for time, value in values.items()]
    floats = [point for point in points if not isinstance(point[2], dict)]
    histograms = [point for point in points if isinstance(point[2], dict)]

    def column(some: list[Any], position: int) -> np.ndarray:
        return np.array([point[position] for point in some], np.int64)

    values = np.array([0 if value == STALE else value for _, _, value in floats], np.float64)
    is_stale = np.array([value == STALE for _, _, value in floats], np.bool_)
    samples = series.samples_from_rows(labels, column(floats, 0), column(floats, 1), values, is_stale)
    if not histograms:
        return samples
    schema = pa.schema([(name, HISTOGRAMS.columns[name].arrow) for name in native.COLUMNS])
    batch = pa.RecordBatch.from_pylist([value for _, _, value in histograms], schema)
    return series.merge_samples(
        [samples, native.from_rows(labels, column(histograms, 0), batch, column(histograms, 1))]
    )


def ask(query: str, data: Sequence[Series], steps: Steps, *, parts: int = 1, context: Context | None = None) -> Answer:
    """Evaluate a query over chunks of the series, so that aggregations merge ``parts`` states."""
    times = QueryTimes(steps=steps, end_ms=int(steps.times[-1]), lookback_ms=LOOKBACK_MS)
    lengths = steps.step_ms if steps.count > 1 else 0, times.end_ms - steps.start_ms
    tree = bind_execution(parse_query(query), (), lambda text, is_length: compute_duration(text, *lengths, is_length))
    result = to_vector(Evaluator(times, _Supply(data, parts), context or Context()).evaluate(tree, steps))
    result = exchange.from_batches([exchange.to_batch(result)], steps.count)
    samples = series.to_samples(result, steps)
    values: list[Any] = samples.values.tolist()
    if (cells := samples.histograms) is not None:
        (positions,) = (cells.slots >= 0).nonzero()
        for position, shown in zip(positions, native.to_api(cells.table, cells.slots[positions]), strict=True):
            values[position] = shown
    points = list(zip(samples.times.tolist(), values, strict=True))
    rows = zip(label_sets.to_dicts(result.labels), samples.offsets, samples.offsets[1:], strict=False)
    answer = {tuple(labels.items()): dict(points[start:end]) for labels, start, end in rows}
    assert len(answer) == result.labels.count
    return answer


def at(query: str, data: Sequence[Series], time_ms: int = 0, context: Context | None = None) -> dict[str, Any]:
    """Return the result at one time in its order. A series is written as ``name=value,name=value``."""
    answer = ask(query, data, Steps(time_ms, 1, 1), context=context)
    return {",".join(map("=".join, labels)): values[time_ms] for labels, values in answer.items()}


def assert_same(found: Answer, wanted: Answer, *, tolerance: float = 1e-12) -> None:
    """Compare the floats of two answers, with NaN equal to itself."""
    assert {key: list(values) for key, values in found.items()} == {key: list(values) for key, values in wanted.items()}
    for key, values in wanted.items():
        assert found[key] == pytest.approx(values, rel=tolerance, abs=tolerance, nan_ok=True), key


@dataclass(frozen=True)
class _Supply:
    data: Sequence[Series]
    parts: int

    def read_chunks(self, part: Part, steps: Steps) -> Iterator[tuple[Samples, None]]:
        is_selected = match_labels(label_sets.from_dicts([labels for labels, _ in self.data]), part.selector.matchers)
        selected = list(itertools.compress(self.data, is_selected))
        return ((to_samples(selected[first :: self.parts]), None) for first in range(self.parts))

    def read_results(self, part: Part, width: int) -> list[Vector]:
        return []

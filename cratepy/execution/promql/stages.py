"""Runs a SeriesEvaluation as a whole, or as one of its two stages.

In the first stage, each node computes the parts of the query (:mod:`cratepy.execution.promql.parts`) for its series. A
series can have partitions on different nodes. The steps whose windows lie within one partition are still computed where
the samples are. For the other steps, the nodes send the samples of those windows, and the second stage computes them::

    partitions   |---- day 1 on node A ----|---- day 2 on node B ----|
    steps          A   A   A   A   A   A     2   2   B   B   B   B        2 = in the second stage

A row of the first stage is one of three things. With ``times``, it has the samples of a series from the input with the
number ``input``. Without, it is a result for the selector with that number, or has annotations if that is -1.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy.errors import BadRequest
from cratepy.execution.promql.evaluation import Evaluator, to_vector
from cratepy.execution.promql.listed_labels import reduce_to_listed
from cratepy.execution.promql.parts import Part, QueryTimes, list_parts, make_steps
from cratepy.execution.promql.results import build_label_batches, build_result_batches, cast_batch
from cratepy.execution.promql.sample_rows import InputRows
from cratepy.execution.promql.samples import SelectedSeries
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql import exchange, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Mask
from cratepy.functions.promql.durations import compute_duration
from cratepy.functions.promql.matchers import matches_empty_string
from cratepy.functions.promql.series import Context, Samples, Steps, Vector
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.promql import (
    MATRIX,
    NAME_LABEL,
    TIME_MS_MAX,
    TIME_MS_MIN,
    Selector,
    bind_execution,
    list_selectors,
    type_of,
)
from cratepy.model.plan.relations import LABEL_SETS, PartitionColumn, SeriesEvaluation, SeriesSpread
from cratepy.model.plan.walk import subexpressions
from cratepy.types.fixed_width import to_numpy
from cratepy.work_budget import spend_work

_ANNOTATIONS: Final = -1
#: The times of a query are at most this far from 1970, so that no sum of times and durations overflows.
_DISTANCE_MS_MAX: Final = 2**60
#: The time in nanoseconds that reading a received label takes.
_LABEL_NS: Final = 150


def run_on_samples(
    operator: SeriesEvaluation, inputs: Sequence[InputRows], statement: StatementContext, context: Context
) -> list[pa.RecordBatch]:
    """Return the result of an evaluation, or of its first stage, over the rows of its inputs."""
    operator = _bind(operator, times := _evaluate_times(operator, statement), statement)
    supply = _ScannedSamples(inputs, statement, context)
    if operator.output == LABEL_SETS:
        assert isinstance(operator.expression, Selector)
        selector = operator.expression
        only_names = {operator.listed_label, *(matcher.name for matcher in selector.matchers)} == {NAME_LABEL}
        labels = SelectedSeries(selector, inputs, statement, context, needs_only_names=only_names).labels
        found = [reduce_to_listed(labels, operator), *(own for one in inputs for own in one.listed)]
        labels = reduce_to_listed(label_sets.concat([own for own in found if own.count] or found), operator)
        if not operator.is_partial:
            return build_label_batches(labels, operator.columns, context)
        listed = Vector(labels, np.zeros((labels.count, 1)), np.ones((labels.count, 1), np.bool_))
        return [_tag(exchange.to_batch(listed), 0, operator)]
    if operator.is_partial:
        return list(_run_first_stage(operator, inputs, times, statement, context))
    return _evaluate(operator, Evaluator(times, supply, context), times, context)


def run_second_stage(
    operator: SeriesEvaluation, batches: Iterable[pa.RecordBatch], statement: StatementContext, context: Context
) -> list[pa.RecordBatch]:
    """Return the result of an evaluation, given the rows of its first stage from all nodes."""
    operator = _bind(operator, times := _evaluate_times(operator, statement), statement)
    supply = _ReceivedSamples(batches, operator.spreads, times, context)
    if operator.output == LABEL_SETS:
        labels = exchange.from_batches(supply.results.get(0, ()), 1).labels
        return build_label_batches(reduce_to_listed(labels, operator), operator.columns, context)
    return _evaluate(operator, Evaluator(times, supply, context), times, context)


def _bind(operator: SeriesEvaluation, times: QueryTimes, statement: StatementContext) -> SeriesEvaluation:
    """Return the operator with the label values and the durations of this execution. Raises BadRequest."""
    values = [evaluate_expression(one, NO_COLUMNS, statement) for one in operator.label_values]
    if not all(values):
        # The scans have left out the series without the label, which an empty string would select.
        raise BadRequest('The label_values of a PromQL query must not be NULL or empty. Write label="" instead')
    matchers = (one for selector, _ in list_selectors(operator.expression) for one in selector.matchers)
    if any(
        matches_empty_string(values[one.parameter])
        for one in matchers
        if one.parameter is not None and "~" in one.operator
    ):
        raise BadRequest("A pattern in the label_values of a PromQL query must not match the empty string")

    def compute(formula: str, is_length: bool) -> int:
        step_ms = 0 if operator.step is None else times.steps.step_ms
        return compute_duration(formula, step_ms, times.end_ms - times.steps.start_ms, is_length)

    return replace(operator, expression=bind_execution(operator.expression, values, compute))


def _evaluate_times(operator: SeriesEvaluation, statement: StatementContext) -> QueryTimes:
    """Compute the times of the query. Raises BadRequest or PromqlEvaluationError."""

    def evaluate(name: str, expression: Expression) -> int:
        value: int | None = evaluate_expression(expression, NO_COLUMNS, statement)
        if value is None:
            raise BadRequest(f"The {name} of a PromQL query must not be NULL")
        if value <= 0 and name in ("step", "lookback"):
            raise BadRequest(f"The {name} of a PromQL query must be at least a millisecond")
        return max(-_DISTANCE_MS_MAX, min(value, _DISTANCE_MS_MAX))

    start, end = evaluate("start", operator.start), evaluate("end", operator.end)
    if end < start:
        raise BadRequest("The end of a PromQL query must not be before its start")
    steps = Steps(start, 1, 1) if operator.step is None else make_steps(start, end, evaluate("step", operator.step))
    return QueryTimes(steps=steps, end_ms=end, lookback_ms=evaluate("lookback", operator.lookback))


def _evaluate(
    operator: SeriesEvaluation, evaluator: Evaluator, times: QueryTimes, context: Context
) -> list[pa.RecordBatch]:
    if type_of(operator.expression) == MATRIX:
        return build_result_batches(evaluator.evaluate_range(operator.expression), operator, context)
    vector = to_vector(evaluator.evaluate(operator.expression, times.steps))
    context.reserve(vector.values.size * 2 * series.CELL_BYTES)
    return build_result_batches(series.to_samples(vector, times.steps), operator, context)


class _ScannedSamples:
    """Supplies the samples of this node's scans."""

    def __init__(self, inputs: Sequence[InputRows], statement: StatementContext, context: Context) -> None:
        self._inputs, self._statement, self._context = inputs, statement, context

    def read_chunks(self, part: Part, steps: Steps) -> Iterator[tuple[Samples, None]]:
        inputs = [one for one in self._inputs if one.given.selector == part.selector.number and one.parts]
        if inputs:
            for samples in SelectedSeries(part.selector, inputs, self._statement, self._context).read_chunks(
                steps.count
            ):
                yield samples, None

    def read_results(self, part: Part, width: int) -> list[Vector]:
        return []


# --- two stages ------------------------------------------------------------------------------------------------------


def _run_first_stage(
    operator: SeriesEvaluation,
    inputs: Sequence[InputRows],
    times: QueryTimes,
    statement: StatementContext,
    context: Context,
) -> Iterator[pa.RecordBatch]:
    evaluator = Evaluator(times, _ScannedSamples((), statement, context), context)
    for part, steps in list_parts(operator.expression, times.steps, times):
        for numbers, is_shared in _group_inputs(part, steps, operator.spreads, times, context):
            supply = _ScannedSamples([inputs[number] for number in numbers], statement, context)
            sent: list[pa.RecordBatch] = []
            chunks = _set_aside(
                supply.read_chunks(part, steps), _list_windows(part, steps, times), is_shared, sent, context
            )
            for result in evaluator.compute_part(part, steps, chunks):
                yield _tag(exchange.to_batch(result), part.selector.number, operator)
            yield from (_tag(batch, numbers[0], operator) for batch in sent)
    if texts := sorted(context.warnings | context.infos):
        notes = label_sets.from_dicts([{"text": text} for text in texts])
        listed = Vector(notes, np.zeros((notes.count, 1)), np.ones((notes.count, 1), np.bool_))
        yield _tag(exchange.to_batch(listed), _ANNOTATIONS, operator)


def _set_aside(
    chunks: Iterable[tuple[Samples, None]],
    windows: tuple[np.ndarray, int],
    is_shared: Mask,
    sent: list[pa.RecordBatch],
    context: Context,
) -> Iterator[tuple[Samples, Mask | None]]:
    """Append the samples in the windows of the shared steps to ``sent``, and yield the chunks for the other steps."""
    ends, length_ms = windows[0][is_shared], windows[1]
    for samples, _ in chunks:
        if len(ends):
            following = ends[ends.searchsorted(samples.times).clip(max=len(ends) - 1)]
            needed = series.filter_samples(
                samples, (samples.times <= following) & (samples.times > following - length_ms)
            )
            if len(needed.times):
                sent.append(exchange.samples_to_batch(needed))
                context.reserve(sent[-1].nbytes)
        if len(ends) < len(is_shared):
            yield samples, ~is_shared if len(ends) else None


def _tag(batch: pa.RecordBatch, number: int, operator: SeriesEvaluation) -> pa.RecordBatch:
    """Return series as rows of the first stage."""
    columns = batch.columns
    times = [] if "times" in batch.schema.names else [pa.nulls(batch.num_rows, pa.list_(pa.int64()))]
    return cast_batch([pa.array(np.full(batch.num_rows, number, np.int32)), *times, *columns], operator.columns)


class _ReceivedSamples:
    """Supplies what the first stage has sent, and adds its annotations to the context."""

    def __init__(
        self, batches: Iterable[pa.RecordBatch], spreads: Sequence[SeriesSpread], times: QueryTimes, context: Context
    ) -> None:
        self._spreads, self._times, self._context = spreads, times, context
        self.results: dict[int, list[pa.RecordBatch]] = {}
        self._samples: dict[int, list[pa.RecordBatch]] = {}
        for batch in batches:
            context.reserve(batch.nbytes)
            # An exchange may have joined batches of different kinds.
            kinds = 2 * to_numpy(batch.column(0))[0] + batch.column(1).is_valid().to_numpy(zero_copy_only=False)
            starts = [0, *((kinds[1:] != kinds[:-1]).nonzero()[0] + 1).tolist()] if batch.num_rows else []
            for start, end in zip(starts, [*starts[1:], batch.num_rows], strict=False):
                number, has_times = divmod(int(kinds[start]), 2)
                rows = batch.slice(start, end - start).select(range(2 - has_times, batch.num_columns))
                (self._samples if has_times else self.results).setdefault(number, []).append(rows)
        if notes := self.results.get(_ANNOTATIONS):
            context.warnings.update(
                note["text"] for note in label_sets.to_dicts(exchange.from_batches(notes, 1).labels)
            )

    def read_chunks(self, part: Part, steps: Steps) -> Iterator[tuple[Samples, Mask | None]]:
        for numbers, is_shared in _group_inputs(part, steps, self._spreads, self._times, self._context):
            if batches := self._samples.pop(numbers[0], None):
                self._context.reserve(4 * sum(batch.nbytes for batch in batches))
                samples = series.merge_samples([exchange.samples_from_batch(batch) for batch in batches])
                yield samples, None if is_shared.all() else is_shared

    def read_results(self, part: Part, width: int) -> list[Vector]:
        batches = self.results.pop(part.selector.number, ())
        for batch in batches:
            self._context.check()
            spend_work(_LABEL_NS * len(batch.column(0).values))
        return [exchange.from_batches([batch], width) for batch in batches]


def _list_windows(part: Part, steps: Steps, times: QueryTimes) -> tuple[np.ndarray, int]:
    """Return the last millisecond that a part's selector sees at each step, and the length of those windows."""
    reach = times.find_reach(part.selector)
    length_ms = reach.before_ms + (part.selector.range_ms or 0) + reach.after_ms
    return times.shift(part.selector, steps).times + reach.after_ms, length_ms


def _group_inputs(
    part: Part, steps: Steps, spreads: Sequence[SeriesSpread], times: QueryTimes, context: Context
) -> Iterator[tuple[list[int], Mask]]:
    """Yield the numbers of a part's inputs that are spread alike, with the steps that no node can compute alone."""
    groups: dict[bytes, tuple[list[int], Mask]] = {}
    for number, spread in enumerate(spreads):
        if spread.selector == part.selector.number:
            is_shared = np.full(steps.count, spread.partitions is None or not part.is_local)
            for column in spread.partitions or ():
                is_shared |= _find_crossings(column, *_list_windows(part, steps, times), context)
            groups.setdefault(is_shared.tobytes(), ([], is_shared))[0].append(number)
    yield from groups.values()


def _find_crossings(partition: PartitionColumn, ends: np.ndarray, length_ms: int, context: Context) -> Mask:
    """Return which windows begin in one bucket of time and end in another. ``ends`` do not decrease."""
    bucket = partition.generated
    assert bucket is not None
    time = next(one for one in subexpressions(bucket) if isinstance(one, Column))
    per_ms = 1000 if time.type.has_micros else 1

    def find_bucket(time_ms: int) -> object:
        ticks = max(TIME_MS_MIN, min(time_ms, TIME_MS_MAX)) * per_ms
        return evaluate_expression(bucket, {time.id: ticks}, NO_STATEMENT)

    spans = [(0, len(ends) - 1)]
    is_crossing: np.ndarray = np.zeros(len(ends), np.bool_)
    while spans:
        context.check()
        first, last = spans.pop()
        begin = find_bucket(int(ends[first]) - length_ms + 1)
        if begin == find_bucket(int(ends[last])):
            continue
        # Every window between two others contains the times that those two have in common.
        if (common := int(ends[last]) - length_ms + 1) <= ends[first] and find_bucket(common) != find_bucket(
            int(ends[first])
        ):
            is_crossing[first : last + 1] = True
        else:
            middle = (first + last) // 2
            spans += [(first, middle), (middle + 1, last)]
    return is_crossing

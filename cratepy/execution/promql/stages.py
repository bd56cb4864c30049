"""Runs a SeriesEvaluation as a whole, or as one of its two stages.

In the first stage, each node computes the parts of the query (:mod:`cratepy.execution.promql.parts`) for its series. A
series can have partitions on different nodes. The steps whose windows lie within one partition are still computed where
the samples are. For the other steps, the nodes send the samples of those windows, and the second stage computes them::

    partitions   |---- day 1 on node A ----|---- day 2 on node B ----|
    steps          A   A   A   A   A   A     2   2   B   B   B   B        2 = in the second stage

The columns ``input`` and ``times`` say what a row of the first stage holds:

==============================  =========  ================================================
``input``                       ``times``  The row
==============================  =========  ================================================
the number of an input          not NULL   samples of one series from that input
the number of a selector        NULL       a series or a partial state of that one's part
-1                              NULL       a warning or another annotation
-2 - the number of a selector   NULL       a result of that part from native histograms
==============================  =========  ================================================
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import BadRequest, PromqlEvaluationError, ThinnedSamplesOverlap
from cratepy.execution.batches import batch_bytes
from cratepy.execution.promql.double_counts import FLOATS_AND_HISTOGRAMS, warn_of_double_counts
from cratepy.execution.promql.evaluation import Evaluator, to_vector
from cratepy.execution.promql.input_rows import InputRows
from cratepy.execution.promql.parts import Part, QueryTimes, list_parts, make_steps
from cratepy.execution.promql.results import build_label_batches, build_result_batches, cast_batch
from cratepy.execution.promql.samples import SelectedSeries
from cratepy.functions.evaluate import NO_COLUMNS, PreparedExpression, evaluate_expression
from cratepy.functions.promql import exchange, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Mask
from cratepy.functions.promql.durations import compute_duration
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.listed_labels import reduce_to_listed
from cratepy.functions.promql.matchers import matches_empty_string
from cratepy.functions.promql.series import Context, Samples, Steps, Vector
from cratepy.functions.promql.streams import warn_of_frequent_falls
from cratepy.functions.promql.thinning import merge_thinned
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.promql import (
    AS_RATES,
    MATRIX,
    NAME_LABEL,
    TIME_MS_MAX,
    TIME_MS_MIN,
    Selector,
    bind_execution,
    list_selectors,
    type_of,
)
from cratepy.model.plan.relations import LABEL_SETS, OTLP_POINTS, PartitionColumn, SeriesEvaluation, SeriesSpread
from cratepy.model.plan.walk import subexpressions
from cratepy.plan_analysis.time_arithmetic import prepare_constant
from cratepy.resources.work_budget import expect_work, is_on_event_loop, spend_work
from cratepy.types.fixed_width import from_numpy, is_constant

_ANNOTATIONS: Final = -1
_FROM_HISTOGRAMS: Final = -2
_TIMES: Final = pa.list_(pa.int64())
#: The times of a query are at most this far from 1970, so that no sum of times and durations overflows.
_DISTANCE_MS_MAX: Final = 2**60
#: The time in nanoseconds that reading a received label takes.
_LABEL_NS: Final = 150
#: About the least nanoseconds that an evaluation announces in all: for a part, for a sample, for a series at a step,
#: and for a value that is returned.
_PART_NS: Final = 350_000
_SAMPLE_NS: Final = 48
_CELL_NS: Final = 95
_RESULT_NS: Final = 110


class _Windows(NamedTuple):
    """The times whose samples a selector sees at each step."""

    #: The last millisecond of each window. These do not decrease.
    ends: np.ndarray
    length_ms: int


class _InputGroup(NamedTuple):
    """The inputs of a selector whose series are spread alike over the nodes."""

    numbers: list[int]
    #: Which steps no node can compute alone, so that they are left to the second stage.
    is_shared: Mask


def run_on_samples(
    operator: SeriesEvaluation, inputs: Sequence[InputRows], statement: StatementContext, context: Context
) -> list[pa.RecordBatch]:
    """Return the result of an evaluation, or of its first stage, over the rows of its inputs."""
    times = _evaluate_times(operator, statement)
    operator = _bind(operator, times, statement)
    if operator.output == LABEL_SETS:
        labels = _list_label_sets(operator, inputs, statement, context)
        if operator.is_partial:
            return [_tag(_encode_label_sets(labels), 0, operator)]
        return build_label_batches(labels, operator.columns, context)
    if is_on_event_loop():
        expect_work(_estimate_work(operator, inputs, times))
    if operator.is_partial:
        return list(_run_first_stage(operator, inputs, times, statement, context))
    supply = _ScannedSamples(inputs, times, statement, context)
    return _evaluate(operator, Evaluator(times, supply, context), times, context)


def _estimate_work(operator: SeriesEvaluation, inputs: Sequence[InputRows], times: QueryTimes) -> int:
    """Return about how many nanoseconds the runs of heads and directories will cost, before any of them is read.

    A query that is too large for the event loop then leaves it at once, and not when its result is nearly complete.
    The estimate is rather too low than too high. Other rows do not count, because the matchers may still reject them.
    """
    work_ns = 0
    for part, steps in list_parts(operator.expression, times.steps, times):
        parts = [runs for rows in inputs if rows.given.selector == part.selector.number for runs in rows.parts]
        found = [runs for runs in parts if runs.known is not None]
        # A series can have a run in each block and in the head, so only the largest of those counts.
        series_count = max([len(runs.starts) for runs in found], default=0)
        # Each value of rate(a[5m]) is returned, but not each value below sum(rate(a[5m])).
        is_returned = part.top is operator.expression
        cell_ns = _CELL_NS + _RESULT_NS if is_returned else _CELL_NS
        sample_count = sum([runs.row_count for runs in found])
        work_ns += _PART_NS + _SAMPLE_NS * sample_count + cell_ns * series_count * steps.count
    return work_ns


def _list_label_sets(
    operator: SeriesEvaluation, inputs: Sequence[InputRows], statement: StatementContext, context: Context
) -> Labels:
    """Return what an operator lists, from the rows of its inputs and from what their scans have found without rows."""
    selector = operator.expression
    assert isinstance(selector, Selector)
    # This is so for /api/v1/label/__name__/values, unless it has a matcher such as job="api".
    needs_only_names = {operator.listed_label, *(matcher.name for matcher in selector.matchers)} == {NAME_LABEL}
    in_rows = SelectedSeries(selector, inputs, statement, context, needs_only_names=needs_only_names).labels
    found = [_reduce_to_listed(in_rows, operator), *(labels for rows in inputs for labels in rows.listed)]
    return _reduce_to_listed(label_sets.concat([labels for labels in found if labels.count] or found), operator)


def _reduce_to_listed(labels: Labels, operator: SeriesEvaluation) -> Labels:
    return reduce_to_listed(labels, listed_label=operator.listed_label, lists_names=operator.lists_names)


def run_second_stage(
    operator: SeriesEvaluation, batches: Iterable[pa.RecordBatch], statement: StatementContext, context: Context
) -> list[pa.RecordBatch]:
    """Return the result of an evaluation, given the rows of its first stage from all nodes."""
    times = _evaluate_times(operator, statement)
    operator = _bind(operator, times, statement)
    supply = _ReceivedSamples(batches, operator.spreads, times, context)
    if operator.output == LABEL_SETS:
        labels = exchange.from_batches(supply.results.get(0, ()), 1).labels
        return build_label_batches(_reduce_to_listed(labels, operator), operator.columns, context)
    try:
        return _evaluate(operator, Evaluator(times, supply, context), times, context)
    except PromqlEvaluationError as error:
        if error.message == series.DUPLICATE_LABELS and any(each.partitions is not None for each in operator.spreads):
            # The duplicates may be one series, which two protocols have sent. Only all samples can show that.
            raise ThinnedSamplesOverlap(error.message) from error
        raise


def _bind(operator: SeriesEvaluation, times: QueryTimes, statement: StatementContext) -> SeriesEvaluation:
    """Return the operator with the label values and the durations of this execution. Raises BadRequest."""
    values = [evaluate_expression(value, NO_COLUMNS, statement) for value in operator.label_values]
    if not all(values):
        # The scans have left out the series without the label, which an empty string would select.
        raise BadRequest('The label_values of a PromQL query must not be NULL or empty. Write label="" instead')
    for selector, _ in list_selectors(operator.expression):
        for matcher in selector.matchers:
            if (
                matcher.parameter is not None
                and "~" in matcher.operator
                and matches_empty_string(values[matcher.parameter])
            ):
                raise BadRequest("A pattern in the label_values of a PromQL query must not match the empty string")

    def compute(formula: str, is_length: bool) -> int:
        """Compute a duration that depends on the times, as that of ``a[4 * step()]`` does."""
        step_ms = 0 if operator.step is None else times.steps.step_ms
        return compute_duration(formula, step_ms, times.end_ms - times.steps.start_ms, is_length)

    return replace(operator, expression=bind_execution(operator.expression, values, compute))


def _prepare_times(operator: SeriesEvaluation) -> dict[str, PreparedExpression]:
    times = {"start": operator.start, "end": operator.end, "step": operator.step, "lookback": operator.lookback}
    return {name: prepare_constant(expression) for name, expression in times.items() if expression is not None}


def _evaluate_times(operator: SeriesEvaluation, statement: StatementContext) -> QueryTimes:
    """Compute the times of the query. Raises BadRequest or PromqlEvaluationError."""

    prepared = derive(operator, _prepare_times)

    def evaluate(name: str) -> int:
        value: int | None = prepared[name](NO_COLUMNS, statement)
        if value is None:
            raise BadRequest(f"The {name} of a PromQL query must not be NULL")
        if value <= 0 and name in ("step", "lookback"):
            raise BadRequest(f"The {name} of a PromQL query must be at least a millisecond")
        return max(-_DISTANCE_MS_MAX, min(value, _DISTANCE_MS_MAX))

    start = evaluate("start")
    end = evaluate("end")
    if end < start:
        raise BadRequest("The end of a PromQL query must not be before its start")
    steps = Steps(start, 1, 1) if operator.step is None else make_steps(start, end, evaluate("step"))
    return QueryTimes(steps=steps, end_ms=end, lookback_ms=evaluate("lookback"))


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

    def __init__(
        self, inputs: Sequence[InputRows], times: QueryTimes, statement: StatementContext, context: Context
    ) -> None:
        self._inputs = inputs
        self._times = times
        self._statement = statement
        self._context = context

    def read_chunks(
        self, part: Part, steps: Steps, *, may_thin: bool = True, is_partial: bool = False
    ) -> Iterator[tuple[Samples, None]]:
        inputs = [rows for rows in self._inputs if rows.given.selector == part.selector.number]
        if any(rows.has_rows for rows in inputs):
            selected = SelectedSeries(part.selector, inputs, self._statement, self._context, is_partial=is_partial)
            are_otlp_rates = part.selector.stream_use == AS_RATES and all(
                rows.given.layout == OTLP_POINTS for rows in inputs if rows.has_rows
            )
            find_thinning = partial(self._times.find_thinning, part, steps) if may_thin else lambda: None
            for samples in selected.read_chunks(steps.count, find_thinning):
                if are_otlp_rates:
                    warn_of_frequent_falls(samples, self._context)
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
    """Yield what this node can compute of each part, and the samples for the steps that it cannot."""
    evaluator = Evaluator(times, _ScannedSamples((), times, statement, context), context)
    found = {rows.given.selector for rows in inputs if rows.has_rows}
    for part, steps in list_parts(operator.expression, times.steps, times):
        if part.selector.number not in found:
            continue
        for group in _group_inputs(part, steps, operator.spreads, times, context):
            supply = _ScannedSamples([inputs[number] for number in group.numbers], times, statement, context)
            takes_thinned = all(operator.spreads[number].takes_thinned for number in group.numbers)
            is_partial = bool(group.is_shared.any())
            scanned = supply.read_chunks(part, steps, may_thin=takes_thinned or not is_partial, is_partial=is_partial)
            windows = _list_windows(part, steps, times)
            shared: list[pa.RecordBatch] = []
            chunks = _set_aside(scanned, windows, group.is_shared, shared, context)
            for result in evaluator.compute_part(part, steps, chunks):
                if result.labels.count:
                    yield _tag(exchange.to_batch(result), _choose_tag(part, group, inputs, operator), operator)
            for batch in shared:
                yield _tag(batch, group.numbers[0], operator)
    if texts := sorted(context.warnings | context.infos):
        annotations = label_sets.from_dicts([{"text": text} for text in texts])
        yield _tag(_encode_label_sets(annotations), _ANNOTATIONS, operator)


def _choose_tag(part: Part, group: _InputGroup, inputs: Sequence[InputRows], operator: SeriesEvaluation) -> int:
    """Return the column ``input`` for a part's results. Raises ThinnedSamplesOverlap for a metric of both kinds."""
    kinds = {operator.spreads[number].marks_histograms for number in group.numbers if inputs[number].has_rows}
    if True not in kinds or part.selector.metric is None:
        return part.selector.number
    if False in kinds:
        raise ThinnedSamplesOverlap(FLOATS_AND_HISTOGRAMS)
    return _FROM_HISTOGRAMS - part.selector.number


def _set_aside(
    chunks: Iterable[tuple[Samples, None]],
    windows: _Windows,
    is_shared: Mask,
    shared: list[pa.RecordBatch],
    context: Context,
) -> Iterator[tuple[Samples, Mask | None]]:
    """Append the samples in the windows of the shared steps to ``shared``, and yield the chunks for the other steps."""
    shared_ends = windows.ends[is_shared]
    for samples, _ in chunks:
        if not len(shared_ends):
            # For example, the query looks at one day, and that partition is on this node.
            yield samples, None
            continue
        # A sample is in some window exactly if it is in the first one that ends at or after its time.
        next_ends = shared_ends[shared_ends.searchsorted(samples.times).clip(max=len(shared_ends) - 1)]
        is_needed = (samples.times <= next_ends) & (samples.times > next_ends - windows.length_ms)
        needed = series.filter_samples(samples, is_needed)
        if len(needed.times):
            shared.append(exchange.samples_to_batch(needed))
            context.reserve(shared[-1].nbytes)
        if len(shared_ends) < len(is_shared):
            # For example, only the steps just after midnight are shared.
            yield samples, ~is_shared


def _encode_label_sets(labels: Labels) -> pa.RecordBatch:
    """Return label sets in the form in which vectors are sent, with one step whose values mean nothing."""
    shape = (labels.count, 1)
    return exchange.to_batch(Vector(labels, np.zeros(shape), np.ones(shape, np.bool_)))


def _tag(batch: pa.RecordBatch, number: int, operator: SeriesEvaluation) -> pa.RecordBatch:
    """Return series as rows of the first stage, with this number in the column ``input``."""
    columns = [from_numpy(np.full(batch.num_rows, number, np.int32), pa.int32())]
    if batch.num_columns == len(exchange.SCHEMA):
        columns.append(pa.nulls(batch.num_rows, _TIMES))
    return cast_batch([*columns, *batch.columns], operator.columns)


class _ReceivedSamples:
    """Supplies what the first stage has sent, and adds its annotations to the context."""

    def __init__(
        self, batches: Iterable[pa.RecordBatch], spreads: Sequence[SeriesSpread], times: QueryTimes, context: Context
    ) -> None:
        self._spreads = spreads
        self._times = times
        self._context = context
        #: The results by the number of their selector, and the samples by that of their input.
        self.results: dict[int, list[pa.RecordBatch]] = {}
        self._samples: dict[int, list[pa.RecordBatch]] = {}
        #: The labels of the results that have been read, by the number of their selector.
        self._result_labels: dict[int, list[Labels]] = {}
        for batch in batches:
            context.reserve(_count_bytes([batch]))
            for rows in _split_kinds(batch):
                self._add_rows(rows)
        if annotation_batches := self.results.get(_ANNOTATIONS):
            annotations = label_sets.to_dicts(exchange.from_batches(annotation_batches, 1).labels)
            context.warnings.update(annotation["text"] for annotation in annotations)

    def _add_rows(self, rows: pa.RecordBatch) -> None:
        """File rows of one kind as results or as samples."""
        number = rows.column(0)[0].as_py()
        if rows.column(1).null_count:
            self.results.setdefault(number, []).append(rows.select(range(2, rows.num_columns)))
        else:
            self._samples.setdefault(number, []).append(rows.select(range(1, rows.num_columns)))

    def read_chunks(self, part: Part, steps: Steps) -> Iterator[tuple[Samples, Mask | None]]:
        if not self._samples:
            return
        for group in _group_inputs(part, steps, self._spreads, self._times, self._context):
            if batches := self._samples.pop(group.numbers[0], None):
                self._context.reserve(4 * sum(batch.nbytes for batch in batches))
                samples = merge_thinned([exchange.samples_from_batch(batch) for batch in batches])
                if group.is_shared.all():
                    computed = self._result_labels.get(part.selector.number, ())
                    warn_of_double_counts(part, samples.labels, computed, self._context)
                yield samples, None if group.is_shared.all() else group.is_shared

    def read_results(self, part: Part, width: int) -> list[Vector]:
        batches = self.results.pop(part.selector.number, [])
        if from_histograms := self.results.pop(_FROM_HISTOGRAMS - part.selector.number, None):
            if batches:
                raise ThinnedSamplesOverlap(FLOATS_AND_HISTOGRAMS)
            batches = from_histograms
        for batch in batches:
            self._context.check()
            spend_work(_LABEL_NS * len(batch.column(0).values))
        if len(batches) > 1 and _count_bytes(batches) <= limits.COMPACT_INLINE_BYTES_MAX:
            batches = [pa.concat_batches(batches)]  # Then the fixed cost of decoding does not grow with the nodes.
        results = [exchange.from_batches([batch], width) for batch in batches]
        if self._samples and part.aggregate is not None:
            self._result_labels[part.selector.number] = [result.labels for result in results]
        return results


def _count_bytes(batches: Sequence[pa.RecordBatch]) -> int:
    """Return the size of some batches. If their buffers are small, unused bytes count too, which is much quicker."""
    held: int = sum([batch.get_total_buffer_size() for batch in batches])
    return held if held <= limits.COMPACT_INLINE_BYTES_MAX else sum(map(batch_bytes, batches))


def _split_kinds(batch: pa.RecordBatch) -> list[pa.RecordBatch]:
    """Cut rows of the first stage wherever their kind changes, because an exchange may have joined batches."""
    if not batch.num_rows:
        return []
    if is_constant(batch.column(0)) and batch.column(1).null_count in (0, batch.num_rows):
        return [batch]
    numbers = batch.column(0).to_numpy()
    has_times = batch.column(1).is_valid().to_numpy(zero_copy_only=False)
    changes = (numbers[1:] != numbers[:-1]) | (has_times[1:] != has_times[:-1])
    cuts = [0, *(changes.nonzero()[0] + 1).tolist(), batch.num_rows]
    return [batch.slice(start, end - start) for start, end in pairwise(cuts)]


def _list_windows(part: Part, steps: Steps, times: QueryTimes) -> _Windows:
    """Return the times that a part's selector sees at each step."""
    reach = times.find_reach(part.selector)
    length_ms = reach.before_ms + (part.selector.range_ms or 0) + reach.after_ms
    return _Windows(times.shift(part.selector, steps).times + reach.after_ms, length_ms)


def _group_inputs(
    part: Part, steps: Steps, spreads: Sequence[SeriesSpread], times: QueryTimes, context: Context
) -> Iterable[_InputGroup]:
    """Return the inputs of a part, in groups that have the same shared steps. Both stages find the same groups."""
    groups: dict[bytes, _InputGroup] = {}
    for number, spread in enumerate(spreads):
        if spread.selector != part.selector.number:
            continue
        # All steps are shared if a series can be on any node, or if the part needs other series.
        is_shared = np.full(steps.count, spread.partitions is None or not part.is_local)
        for partition in spread.partitions or ():
            is_shared |= _find_crossings(partition, _list_windows(part, steps, times), context)
        groups.setdefault(is_shared.tobytes(), _InputGroup([], is_shared)).numbers.append(number)
    return groups.values()


def _find_crossings(partition: PartitionColumn, windows: _Windows, context: Context) -> Mask:
    """Return which windows begin in one bucket of time and end in another.

    The bucket is any SQL expression, such as ``date_trunc('day', time)``, which is too slow to evaluate for each step.
    So ranges of steps are halved until all their windows have the same answer.
    """
    bucket = partition.generated
    assert bucket is not None
    time = next(expression for expression in subexpressions(bucket) if isinstance(expression, Column))
    ticks_per_ms = 1000 if time.type.has_micros else 1

    def find_bucket(time_ms: int) -> object:
        ticks = max(TIME_MS_MIN, min(time_ms, TIME_MS_MAX)) * ticks_per_ms
        return evaluate_expression(bucket, {time.id: ticks}, NO_STATEMENT)

    is_crossing: np.ndarray = np.zeros(len(windows.ends), np.bool_)
    step_ranges = [(0, len(windows.ends) - 1)]
    while step_ranges:
        context.check()
        first, last = step_ranges.pop()
        first_end = int(windows.ends[first])
        last_end = int(windows.ends[last])
        first_start = first_end - windows.length_ms + 1
        last_start = last_end - windows.length_ms + 1
        if find_bucket(first_start) == find_bucket(last_end):
            # For example, the windows lie between 08:00 and 17:00 of one day.
            continue
        if last_start <= first_end and find_bucket(last_start) != find_bucket(first_end):
            # For example, the first and the last window both contain 23:59 to 00:01, and so do all between them.
            is_crossing[first : last + 1] = True
        else:
            middle = (first + last) // 2
            step_ranges += [(first, middle), (middle + 1, last)]
    return is_crossing

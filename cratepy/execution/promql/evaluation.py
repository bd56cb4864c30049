"""Evaluates a PromQL expression at all steps at once, by calling the array functions of ``functions.promql``.

The tree is walked from the top until a part is reached (:mod:`cratepy.execution.promql.parts`). For example, in
``sum(rate(a[5m])) / 2`` the left side is a part. Each chunk of its series gives a partial sum, these sums are merged,
and the division is then applied to the complete vector.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final, Protocol, assert_never

import numpy as np

from cratepy.execution.promql.parts import Part, QueryTimes, as_part
from cratepy.functions.promql import aggregations, boundaries, instant, operators, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Mask
from cratepy.functions.promql.histograms import forget_resets
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.ranges import over_range
from cratepy.functions.promql.replicas import COUNTER_FUNCTIONS, join_replicas
from cratepy.functions.promql.selection import select_instant, select_range
from cratepy.functions.promql.series import Context, Samples, Scalar, Steps, Vector
from cratepy.functions.promql.stream_identities import STREAM
from cratepy.functions.promql.streams import evaluate_streams
from cratepy.model.plan.promql import (
    SMOOTHED,
    VECTOR,
    FunctionCall,
    Negation,
    Node,
    Number,
    Operation,
    Selector,
    SeriesAggregate,
    String,
    Subquery,
    type_of,
)
from cratepy.resources.work_budget import spend_work

#: The partial results of an aggregation are combined whenever there are this many.
PROMQL_STATES_MAX: Final = 16

type Value = Vector | Scalar | str
#: The aggregations that choose series. They prefer the earlier of two equal ones, and their order has a meaning.
_CHOOSING: Final = frozenset({"topk", "bottomk", "limitk", "limit_ratio"})
#: Rough times in nanoseconds that an operator takes: in any case, and for each float, native histogram and label.
_OPERATOR_NS, _CELL_NS, _HISTOGRAM_NS, _LABEL_NS = 60_000, 30, 3_000, 150
#: The time that finding and reading the series of a selector takes, even for one.
_SELECTOR_NS: Final = 200_000


class SampleSupply(Protocol):
    """Where the samples of a query come from: the scans of this node, or the first stage on all nodes."""

    def read_chunks(self, part: Part, steps: Steps) -> Iterator[tuple[Samples, Mask | None]]:
        """Yield chunks of series, each with the steps that are to be computed from it, or None for all."""

    def read_results(self, part: Part, width: int) -> list[Vector]:
        """Return what other nodes have computed of a part."""


class Evaluator:
    """Evaluates the expressions of one query. Its methods raise PromqlEvaluationError, and what the context raises."""

    def __init__(self, times: QueryTimes, supply: SampleSupply, context: Context) -> None:
        self._times = times
        self._supply = supply
        self._context = context

    def evaluate(self, node: Node, steps: Steps) -> Value:
        """Return the value of an expression that is no range vector."""
        self._context.check()
        spend_work(_CELL_NS * steps.count)
        if (part := as_part(node)) is not None:
            return _announce_use(self._finish_part(part, steps))
        value = _announce_use(self._compute(node, steps, lambda operand: self.evaluate(operand, steps)))
        # Each operator around this one may hold a value of the same size, and its own result needs as much again.
        self._context.reserve(_count_bytes(value))
        return value

    def evaluate_range(self, node: Node) -> Samples:
        """Return the range vector that is the result of an instant query."""
        assert isinstance(node, Selector | Subquery)
        assert node.range_ms is not None
        steps = self._times.steps
        if isinstance(node, Subquery):
            # rate(a[5m])[1h:1m]
            return self._evaluate_subquery(node, steps)
        end_ms = self._times.shift(node, steps).start_ms
        chunks = self._supply.read_chunks(Part(node, node, node, is_local=False), steps)
        reach = self._times.find_reach(node)
        length_ms = reach.before_ms + node.range_ms + reach.after_ms
        joined = (join_replicas(samples, node.replica_labels, self._context) for samples, _ in chunks)
        selected = [select_range(samples, end_ms=end_ms + reach.after_ms, range_ms=length_ms) for samples in joined]
        merged = series.merge_samples(selected or [series.to_samples(series.empty_vector(1), steps)])
        if node.modifier is None:
            # a[5m]
            return merged
        # ``a[5m] anchored`` and ``a[5m] smoothed`` also use the samples around the range.
        return boundaries.select_range(merged, reach, self._context, end_ms=end_ms, range_ms=node.range_ms)

    def compute_part(self, part: Part, steps: Steps, chunks: Iterable[tuple[Samples, Mask | None]]) -> list[Vector]:
        """Return the series that a part makes of some chunks or, if it aggregates, partial states."""
        spend_work(_SELECTOR_NS)
        known: dict[int, Value] = {}

        def evaluate_once(node: Node) -> Value:
            """Evaluate an operand that is the same for all chunks, such as the 8 in ``a * 8``."""
            if id(node) not in known:
                known[id(node)] = self.evaluate(node, steps)
            return known[id(node)]

        results: list[Vector] = []
        for samples, mask in chunks:
            selected = self._read_samples(part, samples, steps, evaluate_once)
            if mask is not None:
                # The other stage computes the remaining steps.
                selected = series.restrict(selected, mask)
            vector = _as_vector(self._evaluate_series(part, steps, selected, evaluate_once, part.top))
            if part.aggregate is None:
                results.append(series.compact(vector))
            else:
                self._add_partial_state(results, part.aggregate, vector, evaluate_once)
            # The results will be joined, which takes as much memory again.
            self._context.reserve(sum([result.values.size for result in results]) * series.CELL_BYTES)
        return results

    def _add_partial_state(
        self, states: list[Vector], aggregate: SeriesAggregate, vector: Vector, evaluate: Callable[[Node], Value]
    ) -> None:
        """Append the partial state of an aggregation for one chunk, and merge the states if they are many."""
        parameter = None if aggregate.parameter is None else _as_parameter(evaluate(aggregate.parameter))
        grouping = _grouping_of(aggregate)
        if aggregate.name in _CHOOSING:
            vector = _sort_series(vector)
        states.append(aggregations.partial(aggregate.name, vector, grouping, self._context, parameter))
        if len(states) >= PROMQL_STATES_MAX:
            joined = series.concat(states, states[0].step_count)
            states[:] = [aggregations.combine(aggregate.name, joined, grouping, self._context, parameter)]

    def _evaluate_series(
        self, part: Part, steps: Steps, selected: Vector, evaluate_once: Callable[[Node], Value], node: Node
    ) -> Value:
        """Evaluate a node of a part for the selected series.

        As a nested function it would refer to itself, and that cycle would keep the query's segments mapped.
        """
        if node is part.reader:
            # In abs(rate(a[5m]) * 8), this is the rate.
            return _announce_use(selected)
        if type_of(node) != VECTOR:
            # This is the 8.
            return evaluate_once(node)
        evaluate_operand = partial(self._evaluate_series, part, steps, selected, evaluate_once)
        return _announce_use(self._compute(node, steps, evaluate_operand))

    def _finish_part(self, part: Part, steps: Steps) -> Vector:
        """Return the complete value of a part, from the results of this node and of the others."""
        aggregate = part.aggregate
        width = steps.count * (1 if aggregate is None else aggregations.state_width(aggregate.name))
        received = self._supply.read_results(part, width)
        results = received + self.compute_part(part, steps, self._supply.read_chunks(part, steps))
        if aggregate is not None and aggregate.name not in _CHOOSING and len(results) == 1 and not received:
            # For sum(a) over one chunk, nothing has to be merged. A received vector may hold several states of a group.
            return _sort_series(aggregations.finalize(aggregate.name, results[0], self._context))
        self._context.reserve(sum(result.values.size for result in results) * series.CELL_BYTES)
        joined = series.concat(results, width)
        if aggregate is None:
            # For rate(a[5m]), two nodes may each have computed some steps of one series.
            return _sort_series(joined if len(results) <= 1 and not received else series.merge_duplicates(joined))
        parameter = None if aggregate.parameter is None else _as_parameter(self.evaluate(aggregate.parameter, steps))
        vector = aggregations.finish(aggregate.name, joined, _grouping_of(aggregate), self._context, parameter)
        return vector if aggregate.name in _CHOOSING else _sort_series(vector)

    def _read_samples(self, part: Part, samples: Samples, steps: Steps, evaluate: Callable[[Node], Value]) -> Vector:
        """Apply the selector of a part, or the function that takes its range, to a chunk."""
        if part.selector.stream_use and STREAM in samples.labels.columns:
            function = part.reader.name if isinstance(part.reader, FunctionCall) else ""
            read_ordinary = partial(self._read_samples, part, steps=steps, evaluate=evaluate)
            shifted = self._times.shift(part.selector, steps)
            return evaluate_streams(function, part.selector, samples, shifted, self._context, read_ordinary)
        if part.selector.replica_labels:
            is_counter = isinstance(part.reader, FunctionCall) and part.reader.name in COUNTER_FUNCTIONS
            samples = join_replicas(samples, part.selector.replica_labels, self._context, is_counter=is_counter)
        if part.selector.range_ms is not None:
            # rate(a[5m])
            assert isinstance(part.reader, FunctionCall)
            return self._apply_to_ranges(part.reader, part.selector, samples, steps, evaluate)
        if part.selector.modifier == SMOOTHED and part.reader is part.selector:
            # ``a smoothed`` interpolates between the samples around each step.
            shifted = self._times.shift(part.selector, steps)
            return boundaries.select_smoothed(samples, shifted, self._context, lookback_ms=self._times.lookback_ms)
        # a, or timestamp(a)
        return select_instant(
            samples,
            self._times.shift(part.selector, steps),
            self._context,
            lookback_ms=self._times.lookback_ms,
            timestamps=part.reader is not part.selector,
        )

    def _apply_to_ranges(
        self,
        call: FunctionCall,
        ranges: Selector | Subquery,
        samples: Samples,
        steps: Steps,
        evaluate: Callable[[Node], Value],
    ) -> Vector:
        assert ranges.range_ms is not None
        return over_range(
            call.name,
            samples,
            self._times.shift(ranges, steps),
            self._context,
            range_ms=ranges.range_ms,
            arguments=[_as_scalar(evaluate(argument)) for argument in call.arguments if argument is not ranges],
            query_steps=steps,
            reach=self._times.find_reach(ranges) if isinstance(ranges, Selector) and ranges.modifier else None,
        )

    def _evaluate_subquery(self, subquery: Subquery, steps: Steps) -> Samples:
        inner = self._times.list_inner_steps(subquery, steps)
        vector = _as_vector(self.evaluate(subquery.operand, inner)) if inner.count else series.empty_vector(0)
        self._context.reserve(vector.values.size * 2 * series.CELL_BYTES)
        samples = series.to_samples(vector, inner)
        # A subquery may repeat or skip a sample, so what it says about a reset before it no longer holds.
        return samples if samples.histograms is None else replace(samples, histograms=forget_resets(samples.histograms))

    def _compute(self, node: Node, steps: Steps, evaluate: Callable[[Node], Value]) -> Value:
        """Return the value of an expression. ``evaluate`` returns those of its operands."""
        match node:
            case Number():
                return np.full(steps.count, node.value)
            case String():
                return node.value
            case Negation():
                return operators.negate(_as_operand(evaluate(node.operand)))
            case Operation():
                matching = operators.Matching(
                    names=node.labels, is_on=node.is_on, group=node.group, include=node.included
                )
                left = _as_operand(evaluate(node.left))
                # The left side stays in memory while the right one is computed.
                left_bytes = _count_bytes(left)
                self._context.held_bytes += left_bytes
                right = _as_operand(evaluate(node.right))
                self._context.held_bytes -= left_bytes
                return operators.binary(
                    node.operator, left, right, self._context, matching=matching, returns_bool=node.returns_bool
                )
            case SeriesAggregate():
                parameter = None if node.parameter is None else _as_parameter(evaluate(node.parameter))
                vector = _as_vector(evaluate(node.operand))
                return aggregations.aggregate(node.name, vector, _grouping_of(node), self._context, parameter)
            case FunctionCall():
                return self._call(node, steps, evaluate)
            case Selector() | Subquery():
                raise AssertionError("a selector is read by its part, and a subquery by its function")
            case _:
                assert_never(node)

    def _call(self, call: FunctionCall, steps: Steps, evaluate: Callable[[Node], Value]) -> Value:
        for argument in call.arguments:
            if isinstance(argument, Subquery):
                # max_over_time(rate(a[5m])[1h:1m])
                samples = self._evaluate_subquery(argument, steps)
                return self._apply_to_ranges(call, argument, samples, steps, evaluate)
        values = [evaluate(argument) for argument in call.arguments]
        if call.name == "absent":
            # The parser has turned absent(a{job="x"}) into absent(a{job="x"}, "job", "x"), for the result's labels.
            texts = [str(value) for value in values[1:]]
            return instant.absent(_as_vector(values[0]), dict(zip(texts[::2], texts[1::2], strict=True)))
        return instant.call(call.name, values, steps, self._context)


def to_vector(value: Value) -> Vector:
    """Return a vector as it is, and a scalar as one series without labels."""
    if isinstance(value, Vector):
        return value
    row = _as_scalar(value)[np.newaxis]
    return Vector(Labels(1, {}), row, np.ones(row.shape, np.bool_))


def _announce_use[ValueT: Value](value: ValueT) -> ValueT:
    """Announce the work of the operator that will take a value, and return the value."""
    if isinstance(value, Vector):
        cell_ns = _CELL_NS if value.histograms is None else _HISTOGRAM_NS
        labels = value.labels.count * len(value.labels.columns)
        spend_work(_OPERATOR_NS + cell_ns * value.values.size + _LABEL_NS * labels)
    return value


def _count_bytes(value: Value) -> int:
    return (value.values.size if isinstance(value, Vector) else len(value)) * series.CELL_BYTES


def _sort_series(vector: Vector) -> Vector:
    """Order series by their labels, so that a result does not depend on where they are stored."""
    if vector.labels.count <= 1 or vector.labels.is_sorted:
        return vector
    return series.take(vector, label_sets.order(vector.labels))


def _grouping_of(aggregate: SeriesAggregate) -> aggregations.Grouping:
    return aggregations.Grouping(aggregate.labels, is_without=aggregate.is_without)


def _as_vector(value: Value) -> Vector:
    assert isinstance(value, Vector)
    return value


def _as_scalar(value: Value) -> Scalar:
    assert isinstance(value, np.ndarray)
    return value


def _as_operand(value: Value) -> Vector | Scalar:
    assert not isinstance(value, str)
    return value


def _as_parameter(value: Value) -> Scalar | str:
    assert not isinstance(value, Vector)
    return value

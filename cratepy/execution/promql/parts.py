"""Finds the parts of a PromQL expression that can be computed for some series at a time, and at which steps.

A *part* is a selector with what is done to each of its series alone, and perhaps an aggregation of the results. In
``sum(rate(a[5m]) * 8) / count(b)``, the parts are the two sides of the division. Parts are what the nodes of a cluster
compute, chunk by chunk. Everything above them needs all series at once.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import numpy as np

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql.aggregations import MERGEABLE
from cratepy.functions.promql.boundaries import Reach
from cratepy.functions.promql.instant import SERIES_WISE
from cratepy.functions.promql.series import Steps
from cratepy.functions.promql.thinning import NEEDS, Need, Thinning
from cratepy.model.plan.promql import (
    AT_END,
    AT_START,
    SMOOTHED,
    VECTOR,
    FunctionCall,
    Negation,
    Node,
    Operation,
    Selector,
    SeriesAggregate,
    Subquery,
    list_selectors,
    operands_of,
    type_of,
)
from cratepy.support.records import dataclass

#: The steps of a query or of a subquery. The HTTP API allows fewer, as Prometheus does.
PROMQL_STEPS_MAX: Final = 2_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryTimes:
    """The times of one execution of a query."""

    steps: Steps
    end_ms: int
    lookback_ms: int

    def shift(self, node: Selector | Subquery, steps: Steps) -> Steps:
        """Return the times at which a selector or a subquery looks, after ``@`` and ``offset``."""
        if node.at is None:
            return Steps(steps.start_ms - node.offset_ms, steps.step_ms, steps.count)
        # With ``@ 100`` or ``@ start()``, every step looks at the same time.
        at = {AT_START: self.steps.start_ms, AT_END: self.end_ms}[node.at] if isinstance(node.at, str) else node.at
        return Steps(at - node.offset_ms, 0, steps.count)

    def find_reach(self, selector: Selector) -> Reach:
        """Return how far before and after its range, or its time, a selector sees samples."""
        return Reach(
            before_ms=self.lookback_ms if selector.looks_back else 0,
            after_ms=self.lookback_ms if selector.modifier == SMOOTHED else 0,
        )

    def find_thinning(self, part: Part, steps: Steps) -> Thinning | None:
        """Return which samples of a long range a part needs, or None if it needs all."""
        selector = part.selector
        if selector.modifier or selector.replica_labels:
            return None
        function = part.reader.name if isinstance(part.reader, FunctionCall) else ""
        need = Need.LATEST if selector.range_ms is None else NEEDS.get(function)
        ends = self.shift(selector, steps).times
        starts = ends - (selector.range_ms or self.lookback_ms)
        return None if need is None else Thinning(need, np.union1d(starts, ends))

    def list_inner_steps(self, subquery: Subquery, steps: Steps) -> Steps:
        """Return the multiples of a subquery's step that are in its ranges. There may be none."""
        ends = self.shift(subquery, steps)
        step = subquery.step_ms
        first = (ends.start_ms - subquery.range_ms) // step + 1
        last = (ends.start_ms + ends.step_ms * (ends.count - 1)) // step
        return make_steps(first * step, last * step, step)


def make_steps(start_ms: int, end_ms: int, step_ms: int) -> Steps:
    """Return the steps from the start up to the end. Raises PromqlEvaluationError if they are too many."""
    count = max(0, (end_ms - start_ms) // step_ms + 1)
    if count > PROMQL_STEPS_MAX:
        raise PromqlEvaluationError(
            f"A PromQL query or subquery may have {PROMQL_STEPS_MAX:,} steps, not {count:,}. Use a longer step"
        )
    return Steps(start_ms, step_ms, count)


@dataclass(frozen=True, slots=True)
class Part:
    """A selector, and the expressions around it that are computed chunk by chunk."""

    selector: Selector
    #: The expression that reads samples: the selector itself, or the call of a range function or of ``timestamp``.
    reader: Node
    #: The largest expression around ``reader`` that treats each series alone.
    top: Node
    aggregate: SeriesAggregate | None = None
    #: False if an argument depends on other series, so that only the handler node can compute the part.
    is_local: bool = True


def as_part(node: Node) -> Part | None:
    """Return the expression as a part, or None if it is not one."""
    match node:
        case Selector(range_ms=None):
            # up
            return Part(node, node, node)
        case FunctionCall("timestamp", (Selector() as selector,)):
            # timestamp(up) needs the times of the samples, which a vector no longer has.
            return Part(selector, node, node)
        case FunctionCall() if (ranges := _find_range_selector(node)) is not None:
            # rate(a[5m]) is local, but quantile_over_time(scalar(b), a[5m]) needs b from all nodes.
            others = [argument for argument in node.arguments if argument is not ranges]
            return Part(ranges, node, node, is_local=not any(map(_has_selector, others)))
        case FunctionCall(name) if name not in SERIES_WISE:
            # histogram_quantile(0.9, a) combines several series.
            return None
        case SeriesAggregate(name=name) if name not in MERGEABLE:
            # quantile(0.9, a) has no partial state.
            return None
        case FunctionCall() | Negation() | Operation() | SeriesAggregate():
            # abs(a), -a, a * 8 and sum(a) are parts if a is one.
            return _extend_part(node)
        case _:
            return None


def _find_range_selector(call: FunctionCall) -> Selector | None:
    for argument in call.arguments:
        if isinstance(argument, Selector) and argument.range_ms:
            return argument
    return None


def _extend_part(node: Node) -> Part | None:
    """Return the part of an expression whose only vector is a part, if it can be extended."""
    operands = operands_of(node)
    vectors = [operand for operand in operands if type_of(operand) == VECTOR]
    if len(vectors) != 1 or any(_has_selector(operand) for operand in operands if operand is not vectors[0]):
        # In a / b and in a * scalar(b), a series of a depends on other series.
        return None
    below = as_part(vectors[0])
    if below is None or below.aggregate is not None or not below.is_local:
        # In sum(a) * 8, the sum has to be complete first.
        return None
    is_aggregated_directly = isinstance(node, SeriesAggregate) and below.top is below.selector
    if below.selector.metric is None and not is_aggregated_directly:
        # In abs({job="a"}), series of several metrics can collide once their names are dropped. That is an error, which
        # shows only when all are together.
        return None
    if isinstance(node, SeriesAggregate):
        return Part(below.selector, below.reader, below.top, node)
    return Part(below.selector, below.reader, node)


def _has_selector(node: Node) -> bool:
    return next(list_selectors(node), None) is not None


def list_parts(node: Node, steps: Steps, times: QueryTimes) -> Iterator[tuple[Part, Steps]]:
    """Yield the parts of an expression with the steps at which they are evaluated."""
    if isinstance(node, Subquery):
        # In max_over_time(a[1h:1m]), a is evaluated every minute, whatever the query's step is.
        steps = times.list_inner_steps(node, steps)
    if not steps.count:
        return
    if isinstance(node, Selector) and node.range_ms:
        # The whole query is a[5m], so its samples are the result.
        yield Part(node, node, node, is_local=False), steps
    elif (part := as_part(node)) is not None:
        yield part, steps
        if not part.is_local:
            # In quantile_over_time(scalar(b), a[5m]), b is a part too.
            for operand in operands_of(part.reader):
                if operand is not part.selector:
                    yield from list_parts(operand, steps, times)
    else:
        for operand in operands_of(node):
            yield from list_parts(operand, steps, times)

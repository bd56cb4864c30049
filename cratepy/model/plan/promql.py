"""Defines typed PromQL expressions, which the operator ``SeriesEvaluation`` evaluates over the rows of its inputs.

An expression has been checked, and has no parentheses. All times and durations are in milliseconds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal, assert_never

import msgspec
from msgspec.structs import replace

NAME_LABEL: Final = "__name__"
SCALAR, VECTOR, MATRIX, STRING = "scalar", "vector", "matrix", "string"
#: The values of ``at`` for ``@ start()`` and ``@ end()``.
AT_START, AT_END = "start", "end"
#: The modifiers that give a selector values at the boundaries of its range.
ANCHORED, SMOOTHED = "anchored", "smoothed"
#: The operators that keep the observations of a native histogram below a value, and above it.
TRIM_OPERATORS: Final = ("</", ">/")
#: The first and the last millisecond of the years 1 to 9999, which every type of timestamp can hold.
TIME_MS_MIN, TIME_MS_MAX = -62_135_596_800_000, 253_402_300_799_999
#: How a query uses the streams of OTLP (``functions.promql.streams``). It adds up their rates or their sums, or else it
#: reads their values as one series, which may have to be running totals.
AS_RATES: Final = "rates"
AS_SUMS: Final = "sums"
AS_VALUES: Final = "values"
AS_TOTALS: Final = "totals"
#: The other functions of a range, such as ``max_over_time``, are right for the mixed values of several senders.
_STREAM_USES: Final = {
    **dict.fromkeys(("rate", "increase", "irate", "resets"), AS_RATES),
    **dict.fromkeys(("delta", "idelta", "deriv", "predict_linear"), AS_TOTALS),
    **dict.fromkeys(("changes", "first_over_time", "last_over_time"), AS_VALUES),
    "sum_over_time": AS_SUMS,
}


class LabelMatcher(msgspec.Struct, frozen=True):
    """A condition on one label. ``operator`` is ``=``, ``!=``, ``=~`` or ``!~``. A missing label is an empty string."""

    name: str
    operator: str
    value: str
    #: For ``$1`` and so on, the index of the label value that replaces ``value``. That value is not
    #: empty, and as a pattern it does not match the empty string.
    parameter: int | None = None


class Number(msgspec.Struct, frozen=True, tag_field="$", tag="num"):
    value: float


class String(msgspec.Struct, frozen=True, tag_field="$", tag="str"):
    value: str
    #: That of the matcher from which ``absent`` has the string.
    parameter: int | None = None


class Selector(msgspec.Struct, frozen=True, tag_field="$", tag="sel", kw_only=True):
    """Selects the latest sample of each matching series or, with ``range_ms``, all samples in that range."""

    #: Counts the selectors of a query from 0.
    number: int
    matchers: tuple[LabelMatcher, ...]
    range_ms: int | None = None
    offset_ms: int = 0
    #: The time after ``@``, which may also be AT_START or AT_END.
    at: int | str | None = None
    #: ANCHORED or SMOOTHED.
    modifier: str | None = None
    #: The formulas (``functions.promql.durations``) from which each execution computes the durations. Until then,
    #: the duration's own field has a placeholder.
    range_formula: str | None = None
    offset_formula: str | None = None
    #: Series that differ only in these labels are copies of one (``functions.promql.replicas``).
    replica_labels: tuple[str, ...] = ()
    #: AS_RATES or one of its neighbours, or empty if the streams of a series are not told apart.
    stream_use: str = ""

    @property
    def looks_back(self) -> bool:
        """Whether the selector sees the samples within the look-back before its range or its time."""
        return self.range_ms is None or self.modifier is not None

    @property
    def metric(self) -> str | None:
        """The name that all selected series have, if a matcher fixes it."""
        return next(
            (matcher.value for matcher in self.matchers if (matcher.name, matcher.operator) == (NAME_LABEL, "=")), None
        )


class Subquery(msgspec.Struct, frozen=True, tag_field="$", tag="sub", kw_only=True):
    """A range vector of the values that an expression has at the multiples of ``step_ms``."""

    operand: Node
    range_ms: int
    step_ms: int
    offset_ms: int = 0
    at: int | str | None = None
    #: As in Selector.
    range_formula: str | None = None
    step_formula: str | None = None
    offset_formula: str | None = None


class FunctionCall(msgspec.Struct, frozen=True, tag_field="$", tag="call"):
    """A call of a function. ``absent`` has the names and values of its result's labels as further arguments."""

    name: str
    arguments: tuple[Node, ...]
    #: SCALAR or VECTOR.
    type: str


class SeriesAggregate(msgspec.Struct, frozen=True, tag_field="$", tag="agg", kw_only=True):
    """An aggregation over series, such as ``sum by (job) (…)`` or ``topk(3, …)``."""

    name: str
    operand: Node
    parameter: Node | None = None
    labels: tuple[str, ...] = ()
    is_without: bool = False


class Negation(msgspec.Struct, frozen=True, tag_field="$", tag="neg"):
    operand: Node


class Operation(msgspec.Struct, frozen=True, tag_field="$", tag="op", kw_only=True):
    """A binary operator with its modifiers."""

    operator: str
    left: Node
    right: Node
    #: SCALAR if both sides are, and otherwise VECTOR.
    type: str
    returns_bool: bool = False
    #: The labels of ``on`` or of ``ignoring``.
    labels: tuple[str, ...] = ()
    is_on: bool = False
    #: ``left`` for group_left and ``right`` for group_right, and the labels that those take from the other side.
    group: Literal["left", "right"] | None = None
    included: tuple[str, ...] = ()


Node = Number | String | Selector | Subquery | FunctionCall | SeriesAggregate | Negation | Operation


def describe_omission(schema: str) -> str:
    """Return the warning that metrics of a schema were left out in favor of another schema."""
    return (
        f"Metrics of the schema '{schema}' were left out, because another schema has precedence for a selector. "
        "Name the schemas in the query to see them."
    )


def type_of(node: Node) -> str:
    """Return SCALAR, VECTOR, MATRIX or STRING."""
    match node:
        case Number():
            return SCALAR
        case String():
            return STRING
        case Selector():
            return VECTOR if node.range_ms is None else MATRIX
        case Subquery():
            return MATRIX
        case SeriesAggregate():
            return VECTOR
        case Negation():
            return type_of(node.operand)
        case FunctionCall() | Operation():
            return node.type
        case _:
            assert_never(node)


def operands_of(node: Node) -> tuple[Node, ...]:
    """Return the direct parts of an expression."""
    match node:
        case Number() | String() | Selector():
            return ()
        case Subquery() | Negation():
            return (node.operand,)
        case FunctionCall():
            return node.arguments
        case SeriesAggregate():
            return (node.operand,) if node.parameter is None else (node.parameter, node.operand)
        case Operation():
            return (node.left, node.right)
        case _:
            assert_never(node)


def list_selectors(node: Node, around: tuple[Subquery, ...] = ()) -> Iterator[tuple[Selector, tuple[Subquery, ...]]]:
    """Yield each selector of an expression with the subqueries around it, the outermost first."""
    if isinstance(node, Selector):
        yield node, around
    for operand in operands_of(node):
        yield from list_selectors(operand, (*around, node) if isinstance(node, Subquery) else around)


def has_recent_syntax(node: Node) -> bool:
    """Return whether an expression has syntax that became stable with Prometheus 3.16 or shortly before."""
    match node:
        case Selector() if node.modifier or node.range_formula or node.offset_formula:
            return True
        case Subquery() if node.range_formula or node.step_formula or node.offset_formula:
            return True
        case Operation() if node.operator in TRIM_OPERATORS:
            return True
        case FunctionCall("first_over_time"):
            return True
        case _:
            return any(map(has_recent_syntax, operands_of(node)))


def bind_execution(node: Node, values: Sequence[str], compute: Callable[[str, bool], int]) -> Node:
    """Return the expression with these label values in place of its parameters, and with its durations computed.

    ``compute`` takes a formula, and whether it is that of a range or a step.
    """
    operands = tuple([bind_execution(operand, values, compute) for operand in operands_of(node)])
    if isinstance(node, Selector | Subquery):
        if node.range_formula:
            node = replace(node, range_ms=compute(node.range_formula, True), range_formula=None)
        if node.offset_formula:
            node = replace(node, offset_ms=compute(node.offset_formula, False), offset_formula=None)
    if isinstance(node, Subquery) and node.step_formula:
        node = replace(node, step_ms=compute(node.step_formula, True), step_formula=None)
    match node:
        case String():
            return node if node.parameter is None else String(values[node.parameter])
        case Selector():
            matchers = [
                matcher
                if matcher.parameter is None
                else LabelMatcher(matcher.name, matcher.operator, values[matcher.parameter])
                for matcher in node.matchers
            ]
            return replace(node, matchers=tuple(matchers))
        case _:
            return with_operands(node, operands)


def with_replica_labels(node: Node, names: Sequence[str]) -> Node:
    """Return the expression with replica labels in its selectors. A selector with a matcher on one keeps that label."""
    if isinstance(node, Selector):
        kept = {NAME_LABEL, *(matcher.name for matcher in node.matchers)}
        return replace(node, replica_labels=tuple(name for name in names if name not in kept))
    return with_operands(node, tuple([with_replica_labels(operand, names) for operand in operands_of(node)]))


def with_stream_uses(node: Node, use: str = "") -> Node:
    """Return the expression with the ``stream_use`` of its selectors. ``use`` is that of the function around it."""
    if isinstance(node, Selector):
        if node.range_ms is None:
            # In rate(sum(a)[5m:]), the rate no longer sees the streams.
            use = AS_TOTALS if use in (AS_RATES, AS_TOTALS) else AS_VALUES
        return replace(node, stream_use=use)
    if isinstance(node, FunctionCall) and MATRIX in map(type_of, node.arguments):
        use = _STREAM_USES.get(node.name, "")
    return with_operands(node, tuple([with_stream_uses(operand, use) for operand in operands_of(node)]))


def with_operands(node: Node, operands: tuple[Node, ...]) -> Node:
    """Return an expression with other parts, which are in the order of :func:`operands_of`."""
    match node:
        case Number() | String() | Selector():
            return node
        case Subquery() | Negation():
            return replace(node, operand=operands[0])
        case FunctionCall():
            return replace(node, arguments=operands)
        case SeriesAggregate():
            return replace(node, operand=operands[-1], parameter=None if node.parameter is None else operands[0])
        case Operation():
            return replace(node, left=operands[0], right=operands[1])
        case _:
            assert_never(node)

"""Splits off the window functions that the engine cannot compute, or computes wrongly, into a second stage.

These are moving aggregates over floats, running variances, sums of numerics of unknown size, frames with EXCLUDE or a
time zone, most uses of IGNORE NULLS, and calls whose offset or default differs from row to row.
In the first stage the engine numbers the rows of each partition and measures their
frames. The second stage is one call of :mod:`cratepy.execution.engine.window.window_evaluators` for all rows, however
many partitions there are. ::

    sum(x) OVER (PARTITION BY p ORDER BY t ROWS 2 PRECEDING)

    _evaluate_sum(x, n) OVER (ORDER BY p, n)
    └ n = row_number() OVER (PARTITION BY p ORDER BY t)

The second stage holds all rows in memory. If they do not fit, the fragment runs again in small batches, and a moving
aggregate then gathers each row's frame as a list. That streams, but its cost grows with the width of the frames.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from cratepy.errors import CrateError
from cratepy.execution.engine.rewrite.sort_keys import with_key_columns
from cratepy.execution.engine.window.calendar_frames import list_calendar_measures, without_calendar
from cratepy.execution.engine.window.frame_functions import VALUE_FUNCTIONS
from cratepy.functions.aggregate.frame_aggregates import BITWISE_AGGREGATES, FLOAT_AGGREGATES, is_numpy_aggregate
from cratepy.functions.aggregate.moments import DISPERSIONS, SHIFT_INVARIANT, keep_bigint
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.comparison_keys import SORTED_BY
from cratepy.model.plan.expressions import (
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    FrameBound,
    Literal,
    SortKey,
    Window,
    WindowFrame,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Item,
    Project,
    Relation,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import identity_items, map_expressions, unused_ids
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.arrow import is_text
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, FLOAT_KINDS, TypeKind

#: The prefix of the name of a second-stage function.
EVALUATOR_PREFIX: Final = "_evaluate_"
#: The prefix of the name of a moving aggregate that collects its frames as lists. Its last argument is the frame's
#: size.
GATHERING_PREFIX: Final = "_gather_"
#: The prefix of the name of a function that needs no first stage (:mod:`.batched_windows`).
BATCHED_PREFIX: Final = "_batched_"
#: For each function, the index of the argument that is a number of rows.
_COUNT_ARGUMENTS: Final = {"lag": 1, "lead": 1, "nth_value": 1, "ntile": 0}
#: The engine searches the whole frame again for each row when these ignore NULLs.
_FRAME_END_FUNCTIONS: Final = frozenset({"first_value", "last_value"})
_PARTITION_START: Final = FrameBound("unbounded_preceding")
_DEFAULT_FRAME: Final = WindowFrame("range", _PARTITION_START, FrameBound("current_row"))
_WHOLE_PARTITION: Final = WindowFrame("rows", _PARTITION_START, FrameBound("unbounded_following"))


def split_windows(relation: Relation, context: StatementContext, *, prefers_streaming: bool) -> Relation:
    """Rewrite the window functions that the engine computes wrongly or slowly into two stages.

    The first stage numbers rows and measures frames, and our own code computes the function in the second. The output
    columns stay the same. With ``prefers_streaming``, our evaluator, which holds all rows in memory, is avoided for
    functions that have a streaming form.
    """

    def is_split(item: Item) -> bool:
        window = item.expression
        assert isinstance(window, Window)
        if window.function.startswith(BATCHED_PREFIX):
            return False
        if (_is_running_statistic(window) or is_numeric_sum(window)) and not window.has_irregular_frame:
            return not prefers_streaming
        if window.has_irregular_frame or _is_moving_aggregate(window) or not _engine_takes_arguments(window, context):
            return True
        is_slow = window.ignores_nulls and window.function in _FRAME_END_FUNCTIONS
        return is_slow and not (prefers_streaming and can_stream(window))

    def rewrite(node: Relation) -> Relation:
        node = with_children(node, [rewrite(child) for child in children(node)])
        node = map_expressions(node, _keep_bigints) if isinstance(node, WindowCalculation) else node
        if prefers_streaming and isinstance(node, WindowCalculation):
            node = map_expressions(node, partial(without_calendar, context))
        if isinstance(node, WindowCalculation) and (split := {item.id for item in node.items if is_split(item)}):
            stages = _split_into_stages(with_key_columns(node, ids), split, ids, gathers_frames=prefers_streaming)
            return Project(stages, identity_items(output_columns(node)))
        return node

    ids = unused_ids(relation)
    return rewrite(relation)


def _keep_bigints(window: Expression) -> Expression:
    """Remove the casts of a variance's bigints, before its arguments become columns."""
    if not isinstance(window, Window) or window.function not in SHIFT_INVARIANT:
        return window
    return msgspec.structs.replace(window, arguments=tuple(map(keep_bigint, window.arguments)))


def can_stream(window: Window) -> bool:
    """Return True if a two-stage window function has an alternative form that does not hold all rows in memory."""
    function = window.function.removeprefix(EVALUATOR_PREFIX)
    if window.zone and not window.exclusion:
        return True
    if window.exclusion or (window.frame is not None and window.frame.end.kind == "unbounded_following"):
        return False
    return function in _FRAME_END_FUNCTIONS or function in FLOAT_AGGREGATES or function in BITWISE_AGGREGATES


def _is_moving_aggregate(window: Window) -> bool:
    """Return True if the window is an aggregate over a sliding frame whose departing rows the engine cannot subtract
    exactly.
    """
    if window.frame is None or window.frame.start.kind == "unbounded_preceding":
        return False
    if window.function not in FLOAT_AGGREGATES:
        return window.function in BITWISE_AGGREGATES
    kind = window.arguments[0].type.kind
    # A double holds the sum of small integers exactly.
    is_exact = window.function == "avg" and kind in (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER)
    is_exact |= window.function in DISPERSIONS and kind == TypeKind.NUMERIC  # It is computed from decimals.
    return window.type.kind in FLOAT_KINDS and not is_exact


def _is_running_statistic(window: Window) -> bool:
    """Return True for a variance or covariance of a growing frame, whose origin has to be a value of its first rows."""
    frame = window.frame or (_DEFAULT_FRAME if window.order_by else _WHOLE_PARTITION)
    is_growing = frame.start.kind == "unbounded_preceding" and frame.end.kind != "unbounded_following"
    return is_growing and window.function in SHIFT_INVARIANT and window.arguments[0].type.kind != TypeKind.NUMERIC


def is_numeric_sum(window: Window) -> bool:
    """Return True for a sum or an average of numerics of unknown size, for which the engine needs four windows."""
    return window.function in ("sum", "avg") and is_text(window.arguments[0].type)


def to_frame_arguments(window: Window) -> list[Expression]:
    """Return a moving aggregate's arguments in the form that ``aggregate_frames`` takes: NULL where the FILTER is not
    true.
    """
    arguments = list(window.arguments)
    if window.function in FLOAT_AGGREGATES and not is_numeric_sum(window):
        arguments = [
            argument if argument.type == DOUBLE else Cast(argument, DOUBLE, is_implicit=True) for argument in arguments
        ]
    if window.function in SHIFT_INVARIANT:
        arguments = [*map(keep_bigint, arguments)]
    if window.filter is None:
        return arguments
    return [
        Case((Branch(window.filter, argument),), Literal(None, argument.type), argument.type) for argument in arguments
    ]


def _engine_takes_arguments(window: Window, context: StatementContext) -> bool:
    """Return True if the engine's built-in window function can be used: the offset and default are constants, and the
    offset is valid.
    """
    position = _COUNT_ARGUMENTS.get(window.function)
    if position is None or len(window.arguments) <= position:
        return True
    if not all(map(is_constant, window.arguments[position:])):
        return False
    try:
        count, *_ = [evaluate_expression(argument, NO_COLUMNS, context) for argument in window.arguments[position:]]
    except CrateError:
        return False  # The engine needs literals here, and the error is due only if there is a row.
    if count is None:
        return False
    if window.function in ("lag", "lead"):
        # With IGNORE NULLS the engine miscounts offsets other than 1 and -1.
        return not window.ignores_nulls or abs(count) == 1
    return bool(count > 0)


def _split_into_stages(
    relation: WindowCalculation, split: set[int], ids: Iterator[int], *, gathers_frames: bool
) -> WindowCalculation:
    """Split a window operator in two: the first numbers rows and measures frames, and the second computes the items in
    ``split``.
    """
    first = [item for item in relation.items if item.id not in split]
    second: list[Item] = []
    measures: dict[bytes, Column] = {}

    def measure(window: Window) -> Column:
        key = msgspec.msgpack.encode(window)
        if key not in measures:
            first.append(Item(next(ids), "", window))
            measures[key] = Column(first[-1].id, "", BIGINT)
        return measures[key]

    for item in relation.items:
        window = item.expression
        assert isinstance(window, Window)
        if item.id not in split:
            continue
        is_aggregate = _is_moving_aggregate(window) or _is_running_statistic(window) or is_numeric_sum(window)
        if window.has_irregular_frame:
            is_aggregate = is_numpy_aggregate(window.function, window.type)
        if is_aggregate and gathers_frames and can_stream(window):
            keys = window.partition_by, window.order_by, window.frame
            arguments = (*to_frame_arguments(window), measure(Window("count", (), BIGINT, *keys)))
            second.append(Item(item.id, "", Window(GATHERING_PREFIX + window.function, arguments, window.type, *keys)))
            continue
        partition = tuple(map(to_sort_key, window.partition_by))
        has_frame = is_aggregate or window.has_irregular_frame or window.function in VALUE_FUNCTIONS
        frame = (window.frame or _DEFAULT_FRAME) if has_frame else _WHOLE_PARTITION
        positions: list[Expression] = [measure(Window("row_number", (), BIGINT, partition, window.order_by))]
        if frame.zone:
            positions += list_calendar_measures(frame, window.order_by[0])
        elif frame.unit != "rows":
            for counted in (
                WindowFrame(frame.unit, _PARTITION_START, frame.end),
                WindowFrame(frame.unit, frame.start, frame.end),
            ):
                written = None if window.frame is None else counted
                positions.append(measure(Window("count", (), BIGINT, partition, window.order_by, written)))
        given = to_frame_arguments(window) if is_aggregate else list(window.arguments)
        if window.has_irregular_frame:
            # The rank and the count up to the last peer delimit the row's group.
            given.append(window.filter or Literal(True, BOOLEAN))
            given += (measure(Window(name, (), BIGINT, partition, window.order_by)) for name in ("rank", "count"))
        evaluated = Window(
            EVALUATOR_PREFIX + window.function,
            (*given, *positions),
            window.type,
            order_by=tuple(map(SortKey, (*partition, positions[0]))),
            frame=frame,
            ignores_nulls=window.ignores_nulls,
        )
        second.append(Item(item.id, item.name, evaluated))
    return WindowCalculation(WindowCalculation(relation.child, tuple(first)), tuple(second))


def to_sort_key(key: Expression) -> Expression:
    """Return the sort key for a partition key, so that both stages distinguish the same partitions."""
    if key.type.kind not in SORTED_BY:
        return key
    function, result = SORTED_BY[key.type.kind]
    return Call(function, (key,), result)

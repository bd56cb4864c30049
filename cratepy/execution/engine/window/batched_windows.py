"""Chooses the window functions that one call of our evaluator computes for all partitions, from their sorted keys.

The engine spends 5 to 10 µs on each partition and up to 5 µs on each frame, and it copies each row's frame for an
aggregate that it lacks. For a *batched* window it only sorts::

    sum(x) OVER (PARTITION BY p ORDER BY t)   ⇒   w1(x, p, t) OVER (ORDER BY p, t)

The evaluator holds all rows. If they are unlikely to fit, or turn out not to, the engine streams the window instead.

The *engine* is DataFusion, and the *evaluator* is our NumPy code, which the engine calls as ``w1`` above. Start at
``batch_windows``. It gives the chosen functions a prefix, by which the renderer of the engine's SQL knows them.
``find_distances`` also tells the evaluator where the frames end.

``HeldRows`` estimates whether the rows are many and fit in memory. ``window_of`` returns None for an aggregate such as
sum, and a declaration for a pure window function such as rank. ``collects_values`` is True for an aggregate that the
engine lacks, and ``spans_partition`` if each frame is the whole partition.
"""

from __future__ import annotations

from typing import Final

import msgspec
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.engine.rewrite.held_rows import HeldRows
from cratepy.execution.engine.window.frame_sizes import collects_values
from cratepy.execution.engine.window.sorted_layout import Distances, spans_partition
from cratepy.execution.engine.window.window_stages import (
    BATCHED_PREFIX,
    is_numeric_sum,
    to_frame_arguments,
    to_sort_key,
)
from cratepy.functions.aggregate.frame_aggregates import is_numpy_aggregate
from cratepy.functions.aggregate.moments import DISPERSIONS, SHIFT_INVARIANT
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import window_of
from cratepy.model.plan.expressions import FrameBound, Literal, Window, case_when
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item, Project, Relation, Sort, WindowCalculation, output_columns
from cratepy.model.plan.walk import identity_items, map_keys, map_relations, operators
from cratepy.plan_analysis.volatility import is_constant, is_volatile
from cratepy.types import intervals
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import DATETIME_KINDS, INTEGER, TypeKind
from cratepy.types.temporal import MICROS_PER_DAY

#: Distances stay below this, so that sums with them do not overflow.
_DISTANCE_MAX: Final = 2**60
#: The result of these is as large as their frame, so the engine loses little by copying it.
_LISTING: Final = frozenset({"array_agg", "string_agg"})


def batch_windows(relation: Relation, held: HeldRows, context: StatementContext) -> Relation:
    """Mark the window functions that are worth batching, and give them operators of their own.

    Functions with the same keys stay together, because two sorts could order their ties differently.
    """
    if not any(isinstance(node, WindowCalculation) for node in operators(relation)):
        return relation

    def change(node: Relation) -> Relation:
        if not isinstance(node, WindowCalculation):
            return node
        # The calls by their encoded PARTITION BY and ORDER BY, and then by the ids of their result columns.
        by_keys: dict[bytes, dict[int, Window]] = {}
        for item in node.items:
            call = item.expression
            assert isinstance(call, Window)
            by_keys.setdefault(msgspec.msgpack.encode((call.partition_by, call.order_by)), {})[item.id] = call
        is_large = held.are_many_and_fit(node)
        batched = {
            column_id: Item(column_id, "", _mark(call))
            for calls in by_keys.values()
            if _should_batch(calls, node.child, held, context, is_large=is_large)
            for column_id, call in calls.items()
        }
        if not batched:
            return node
        others = tuple(item for item in node.items if item.id not in batched)
        rows = WindowCalculation(node.child, others) if others else node.child
        # The projection restores the original order of the columns.
        return Project(WindowCalculation(rows, tuple(batched.values())), identity_items(output_columns(node)))

    return map_relations(relation, change)


def find_distances(call: Window, context: StatementContext) -> Distances:
    """Return the distances of a frame's ends. Raise ValueError if they are invalid or no fixed integers.

    ``ROWS BETWEEN 2 PRECEDING AND CURRENT ROW`` gives ``(-2, 0)``, and an unbounded end is None. Under RANGE, an
    interval is counted in *ticks*, which are the unit of the key: days for a date, and fractions of a second for a
    timestamp.
    """

    def measure(bound: FrameBound, unit: str) -> int | None:
        if bound.offset is None:
            return 0 if bound.kind == "current_row" else None
        # An offset needs exactly one ORDER BY key under RANGE, and at least one under GROUPS.
        if unit != "rows" and not (len(call.order_by) == 1 or (unit == "groups" and call.order_by)):
            raise ValueError("the frame has no key")
        value = evaluate_expression(bound.offset, NO_COLUMNS, context)
        key = call.order_by[0].expression.type if unit == "range" else None
        if key and key.kind in DATETIME_KINDS and isinstance(value, list):
            # The offset is an interval. It is no fixed distance if it has months, a fraction of a tick, or a negative
            # part.
            months, days, micros = intervals.unpack(value)
            tick_micros = key.unit.micros if key.is_timestamp else MICROS_PER_DAY
            ticks, rest = divmod(days * MICROS_PER_DAY + micros, tick_micros)
            value = None if months or rest or min(days, micros) < 0 else ticks
        # Otherwise, the offset has to be an integer, and under RANGE so has the key.
        elif not bound.offset.type.is_integer or (key and not key.is_integer):
            value = None
        if value is None or not 0 <= value < _DISTANCE_MAX:
            raise ValueError("the offset is no number of rows or ticks")
        return -int(value) if bound.kind == "preceding" else int(value)

    # The default frame reaches from the start of the partition to the current row.
    if call.frame is None:
        return None, 0
    start, end = measure(call.frame.start, call.frame.unit), measure(call.frame.end, call.frame.unit)
    if start is not None and end is not None and start > end:
        raise ValueError("the frame starts after its end")
    return start, end


def _should_batch(
    calls: dict[int, Window], rows: Relation, held: HeldRows, context: StatementContext, *, is_large: bool
) -> bool:
    """Return True if the evaluator can compute all these calls with equal keys, and is faster than the engine."""
    # At least one call has to gain. Quadratic time is worth avoiding whatever the estimates say.
    if not any(_is_quadratic(call) or (is_large and _is_slow(call)) for call in calls.values()):
        return False
    if not all(_can_batch(call, rows, context) for call in calls.values()):
        return False
    if not all(map(_takes_one_step, calls.values())):
        return True
    # The engine takes one step for each partition of these calls, so it loses only if there are many partitions. All
    # calls have the same ones.
    first = next(iter(calls.values()))
    return not held.have_few_partitions(rows, first)


def _is_quadratic(call: Window) -> bool:
    """Return True if the engine would copy an unbounded frame for each row's small result."""
    is_unbounded = call.frame is None or any("unbounded" in end.kind for end in (call.frame.start, call.frame.end))
    # Sums and averages of numerics are no such case, because the engine computes them from four other windows.
    return is_unbounded and collects_values(call) and call.function not in _LISTING and not is_numeric_sum(call)


def _is_slow(call: Window) -> bool:
    """Return True if the engine would work partition by partition or frame by frame."""
    if spans_partition(call) and call.function in SHIFT_INVARIANT:
        # These are variances, covariances and correlations. The engine reads a large partition once for them, where the
        # evaluator would merge it in many steps.
        return False
    # PARTITION BY costs a step for each partition, and an aggregate with ORDER BY one for each frame.
    return bool(call.partition_by or (call.order_by and window_of(call.function) is None))


def _takes_one_step(call: Window) -> bool:
    """Return True if the engine computes a whole partition at once. For large ones it is then faster than we are."""
    if window_of(call.function) is not None:
        return call.function in ("row_number", "lag", "lead") and not call.ignores_nulls
    return spans_partition(call) and not call.exclusion and not collects_values(call)


def _can_batch(call: Window, rows: Relation, context: StatementContext) -> bool:
    """Return True if the evaluator supports the call's frame, keys, types and function."""
    try:
        find_distances(call, context)
    except ValueError, CrateError:
        return False
    # Some results depend on the order of the rows. Without an ORDER BY of its own, such a call follows the order of a
    # sorted subquery, which the sort by PARTITION BY could destroy.
    needs_order = window_of(call.function) is not None or call.function in _LISTING or not spans_partition(call)
    if needs_order and not call.order_by and any(isinstance(node, Sort) for node in operators(rows)):
        return False
    keys = map(to_sort_key, (*call.partition_by, *(key.expression for key in call.order_by)))
    has_plain_keys = not any(pa.types.is_nested(arrow_type(key.type)) for key in keys)
    # UNDEFINED is the type of a bare NULL, or of a value whose type is not known.
    has_types = all(
        part.type.kind != TypeKind.UNDEFINED
        for part in (*call.arguments, *call.partition_by, *(key.expression for key in call.order_by))
    )
    # Names with an underscore are internal functions. The evaluator has only two of those: the sum of intervals as
    # PostgreSQL computes it, and another name for covar_pop.
    is_known = not call.function.startswith("_") or call.function in ("_postgres_sum", "_covariance")
    # With a time zone, the length of a day varies, so the frame has no fixed distances (see calendar_frames). A
    # volatile FILTER would be evaluated several times for a row, because `_mark` copies it into the arguments.
    return (
        has_plain_keys and has_types and is_known and not call.zone and not (call.filter and is_volatile(call.filter))
    )


def _mark(call: Window) -> Window:
    """Return the batched form of a call, whose keys and arguments have the types that the evaluator takes."""
    call = msgspec.structs.replace(call, function="covar_pop") if call.function == "_covariance" else call
    arguments = list(call.arguments)
    # Variances and standard deviations of numerics are computed exactly, so their argument must stay a numeric.
    is_exact = call.function in DISPERSIONS and arguments[0].type.kind == TypeKind.NUMERIC
    if is_numpy_aggregate(call.function, call.type) and not is_exact:
        # This casts to doubles where the function needs them, and gives NULL for the rows that the FILTER rejects.
        arguments = to_frame_arguments(call)
    elif call.filter is not None:
        # An argument could fail for the rows that the FILTER rejects, so it becomes NULL there. A constant after the
        # first argument, such as the fraction of a percentile, has to stay a constant.
        arguments = [
            value if position > 0 and is_constant(value) else case_when(call.filter, value)
            for position, value in enumerate(arguments)
        ]
    elif call.function in ("lag", "lead") and len(arguments) == 1:
        # Spell out the default offset.
        arguments.append(Literal(1, INTEGER))
    return msgspec.structs.replace(
        call,
        function=BATCHED_PREFIX + call.function,
        arguments=tuple(arguments),
        partition_by=tuple(map(to_sort_key, call.partition_by)),
        order_by=map_keys(call.order_by, to_sort_key),
    )

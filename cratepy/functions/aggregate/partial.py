"""Splits an aggregate into a partial aggregation on the nodes that hold the rows and a final one that merges the
results.

A :class:`SplitAggregate` has aggregates over the rows, aggregates over their results, and an expression for the final
value. Some aggregates cannot be split (DISTINCT, array_agg, percentile, topk …), so all rows of a group must go to one
node. ::

  avg(x)    partial  sum(x::double) → #7, count(x) → #8
            merge    sum(#7) → #9, sum(#8) → #10
            final    #9 / #10::double

Partial sums of bigint are numeric(38,0), so that an intermediate sum beyond 64 bits is not an error if the total fits.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cratepy.functions.aggregate.moments import DISPERSIONS, MEAN_REFINEMENTS
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Expression, Literal
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import item_reference
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, DOUBLE, NUMERIC, DataType, TypeKind, numeric
from cratepy.types.numeric_bounds import bounded_argument, bounded_result

#: A type that holds the sum of as many 64-bit integers as a cluster can store.
EXACT_SUM: Final = numeric(38, 0)
_IDEMPOTENT: Final = frozenset({"min", "max", "any_value", "bool_and", "bool_or", "bit_and", "bit_or"})
#: The aggregates whose result does not depend on how often a value occurs.
IGNORE_DUPLICATES: Final = _IDEMPOTENT | {"hyperloglog_distinct"}


@dataclass(frozen=True, slots=True)
class SplitAggregate:
    """An aggregate in two steps.

    ``partial`` aggregates the rows, ``merge`` aggregates the partial results, and ``final`` computes the value from
    those.
    """

    partial: tuple[Item, ...]
    merge: tuple[Item, ...]
    final: Expression


def split_aggregate(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate | None:
    """Split an aggregate into partial and final steps with new column ids, or return None if it cannot be.

    None means that it must be computed from all rows of a group: no split exists for its function or argument type, or
    it has a DISTINCT or ORDER BY that matters.
    """
    function = aggregate.function
    if function in _IDEMPOTENT:
        return _split_simple(aggregate, function, aggregate.type, new_id)
    if aggregate.is_distinct or aggregate.order_by:
        return None
    match function:
        case "bit_xor":
            return _split_simple(aggregate, function, aggregate.type, new_id)
        case "count":
            return _split_count(aggregate, new_id)
        case "sum":
            return _split_sum(aggregate, new_id)
        case "avg":
            return _split_average(aggregate, new_id)
        case "_sum_exact":
            return _split_simple(aggregate, function, aggregate.type, new_id)
        case "geometric_mean":
            return _split_geometric_mean(aggregate, new_id)
        case "min_by" | "max_by":
            return _split_min_max_by(aggregate, new_id)
        case "_covariance":
            return _split_covariance(aggregate, new_id)
        case "_origin":
            return _split_simple(aggregate, "min", DOUBLE, new_id)
        case "_mean_offset":
            return _split_mean_offset(aggregate, new_id)
        case "hyperloglog" | "percentile_agg" | "histogram" | "rollup" if aggregate.type.element != DOUBLE:
            return _split_simple(aggregate, "rollup", aggregate.type, new_id)
        case "collect_set":
            return _split_simple(aggregate, "_merge_sets", aggregate.type, new_id)
    return _split_dispersion(aggregate, new_id) if function in DISPERSIONS else None


def _partial(aggregate: Aggregate, function: str, arguments: tuple[Expression, ...], result: DataType) -> Aggregate:
    """Build a partial aggregate that keeps the FILTER of the original."""
    return Aggregate(function, arguments, result, filter=aggregate.filter)


def _item(new_id: Callable[[], int], name: str, expression: Expression) -> Item:
    """Return a named output item for the expression, with a new column id."""
    return Item(new_id(), name, expression)


def _split_simple(aggregate: Aggregate, merge: str, result: DataType, new_id: Callable[[], int]) -> SplitAggregate:
    """Split an aggregate that is its own partial step and whose partial results are combined by the
    function ``merge``.
    """
    partial = _item(new_id, aggregate.function, _partial(aggregate, aggregate.function, aggregate.arguments, result))
    merged = _item(new_id, merge, Aggregate(merge, (item_reference(partial),), result))
    return SplitAggregate((partial,), (merged,), item_reference(merged))


def _split_count(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate:
    """Split ``count`` into partial counts and their sum."""
    partial = _item(new_id, "count", _partial(aggregate, "count", aggregate.arguments, BIGINT))
    merged = _item(new_id, "sum", Aggregate("sum", (item_reference(partial),), BIGINT))
    final = Call("coalesce", (item_reference(merged), Literal(0, BIGINT)), BIGINT)
    return SplitAggregate((partial,), (merged,), final)


def _split_sum(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate | None:
    """Split ``sum`` into partial sums and their sum, or return None if the type does not allow it."""
    (argument,) = aggregate.arguments
    kind = argument.type.kind
    if kind in (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.REAL, TypeKind.DOUBLE, TypeKind.NUMERIC):
        if kind == TypeKind.REAL:
            return _split_real_sum(aggregate, new_id)
        return _split_simple(aggregate, "sum", aggregate.type, new_id)
    if kind == TypeKind.BIGINT:
        partial = _item(new_id, "sum", _partial(aggregate, "_sum_exact", (argument,), EXACT_SUM))
        merged = _item(new_id, "sum", Aggregate("_sum_exact", (item_reference(partial),), EXACT_SUM))
        return SplitAggregate((partial,), (merged,), Call("_narrowed_sum", (item_reference(merged),), BIGINT))
    return None


def _split_real_sum(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate:
    """Split a sum of reals, which is computed in double precision and rounded once."""
    wide = Cast(aggregate.arguments[0], DOUBLE, is_implicit=True)
    partial = _item(new_id, "sum", _partial(aggregate, "sum", (wide,), DOUBLE))
    merged = _item(new_id, "sum", Aggregate("sum", (item_reference(partial),), DOUBLE))
    return SplitAggregate((partial,), (merged,), Cast(item_reference(merged), aggregate.type, is_implicit=True))


def _split_average(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate | None:
    """Split ``avg`` into partial sums and counts and a final division. Returns None for intervals."""
    (argument,) = aggregate.arguments
    kind = argument.type.kind
    if kind == TypeKind.INTERVAL:
        return None
    unit = bounded_result("sum", (argument.type,), NUMERIC) if kind == TypeKind.NUMERIC else DOUBLE
    value = argument if kind == unit.kind else Cast(argument, unit, is_implicit=True)
    total = _item(new_id, "sum", _partial(aggregate, "sum", (value,), unit))
    count = _item(new_id, "count", _partial(aggregate, "count", (argument,), BIGINT))
    merged_total = _item(new_id, "sum", Aggregate("sum", (item_reference(total),), unit))
    merged_count = _item(new_id, "count", Aggregate("sum", (item_reference(count),), BIGINT))
    # Without rows the sum is NULL, and so is the quotient. nullif avoids dividing by a count of zero.
    divisor = Call("nullif", (item_reference(merged_count), Literal(0, BIGINT)), BIGINT)
    divisor_type = bounded_argument(NUMERIC, BIGINT) if kind == TypeKind.NUMERIC else DOUBLE
    quotient = (item_reference(merged_total), Cast(divisor, divisor_type, is_implicit=True))
    final = Call("op_/", quotient, aggregate.type)
    return SplitAggregate((total, count), (merged_total, merged_count), final)


def _split_geometric_mean(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate:
    """Split ``geometric_mean`` into partial sums of logarithms and counts, and a final ``exp``."""
    total = _item(new_id, "sum", _partial(aggregate, "_sum_of_logarithms", aggregate.arguments, DOUBLE))
    count = _item(new_id, "count", _partial(aggregate, "count", aggregate.arguments, BIGINT))
    merged_total = _item(new_id, "sum", Aggregate("sum", (item_reference(total),), DOUBLE))
    merged_count = _item(new_id, "count", Aggregate("sum", (item_reference(count),), BIGINT))
    # Without rows the sum is NULL, and so is the result.
    mean = Call(
        "op_/", (item_reference(merged_total), Cast(item_reference(merged_count), DOUBLE, is_implicit=True)), DOUBLE
    )
    return SplitAggregate((total, count), (merged_total, merged_count), Call("exp", (mean,), DOUBLE))


def _split_min_max_by(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate:
    """Split min_by or max_by. Each partial result carries its value and its key.

    The key is chosen by the same function applied to itself, so that both use the same ordering.
    """
    key = aggregate.arguments[1]
    value = _item(
        new_id, aggregate.function, _partial(aggregate, aggregate.function, aggregate.arguments, aggregate.type)
    )
    best = _item(new_id, "key", _partial(aggregate, aggregate.function, (key, key), key.type))
    merged = Aggregate(aggregate.function, (item_reference(value), item_reference(best)), aggregate.type)
    item = _item(new_id, aggregate.function, merged)
    return SplitAggregate((value, best), (item,), item_reference(item))


def _split_dispersion(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate | None:
    """Split a variance or standard deviation into partial counts, means and variances. Return None for a numeric.

    They are merged with Chan's formula. See :mod:`cratepy.functions.aggregate.moments` for the refined means.
    """
    (argument,) = aggregate.arguments
    if argument.type.kind == TypeKind.NUMERIC:
        return None
    value = argument if argument.type == DOUBLE else Cast(argument, DOUBLE, is_implicit=True)
    count = _item(new_id, "count", _partial(aggregate, "count", (argument,), BIGINT))
    mean = _item(new_id, "avg", _partial(aggregate, "avg", (value,), DOUBLE))
    variance = _item(new_id, "variance", _partial(aggregate, "variance", (value,), DOUBLE))
    parts = (count, mean, variance, *_refine_mean(aggregate, value, new_id))
    merged = _item(
        new_id, aggregate.function, Aggregate(f"_merge_{aggregate.function}", tuple(map(item_reference, parts)), DOUBLE)
    )
    return SplitAggregate(parts, (merged,), item_reference(merged))


def _split_covariance(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate:
    """Split a covariance into partial counts, means and covariances. Its FILTER must keep out the rows with a NULL."""
    y, x = aggregate.arguments
    parts = (
        _item(new_id, "count", _partial(aggregate, "count", (x,), BIGINT)),
        *(_item(new_id, "avg", _partial(aggregate, "avg", (value,), DOUBLE)) for value in (y, x)),
        _item(new_id, "covariance", aggregate),
        *(item for value in (y, x) for item in _refine_mean(aggregate, value, new_id)),
    )
    merged = _item(new_id, "covariance", Aggregate("_merge_covariance", tuple(map(item_reference, parts)), DOUBLE))
    return SplitAggregate(parts, (merged,), item_reference(merged))


def _refine_mean(aggregate: Aggregate, value: Expression, new_id: Callable[[], int]) -> list[Item]:
    """Return the partial aggregates that have the mean of a value with more digits than a double."""
    return [_item(new_id, name[1:], _partial(aggregate, name, (value,), DOUBLE)) for name in MEAN_REFINEMENTS]


def _split_mean_offset(aggregate: Aggregate, new_id: Callable[[], int]) -> SplitAggregate:
    """Split the offset of a mean, which a rollup stores, into partial counts, origins and offsets."""
    count = _item(new_id, "count", _partial(aggregate, "count", aggregate.arguments, BIGINT))
    parts = (count, *_refine_mean(aggregate, aggregate.arguments[0], new_id))
    merged = _item(new_id, "mean_offset", Aggregate("_merge_mean_offset", tuple(map(item_reference, parts)), DOUBLE))
    return SplitAggregate(parts, (merged,), item_reference(merged))

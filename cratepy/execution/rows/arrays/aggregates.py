"""Computes aggregates for the groups of a batch.

Those that the engine has built in are computed with NumPy. The others get the list of each group's values, and use the
same kernels as in the engine (:mod:`cratepy.functions.aggregate.array_collectors`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.batches import copied_bytes
from cratepy.execution.rows.arrays.expressions import (
    compile_condition,
    compile_constant,
    compile_expression,
    compile_for_some_rows,
)
from cratepy.execution.rows.arrays.groups import Groups, KeyCodes, encode_key, group_rows
from cratepy.execution.rows.arrays.ordering import (
    has_negative_zero,
    rank_values,
    require_order,
    sort_rows,
    to_ordinals,
    to_sort_columns,
)
from cratepy.execution.rows.arrays.vectors import (
    DTYPES,
    Execution,
    Vector,
    VectorBatch,
    both,
    check_bytes,
    flatten_strings,
    from_array,
    to_array,
)
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.aggregate.array_collectors import COLLECTORS_OF_ALL_ARGUMENTS, find_array_collector
from cratepy.functions.aggregate.moments import DISPERSIONS, MOMENT_MERGERS, SHIFT_INVARIANT, keep_bigint, split_numbers
from cratepy.functions.size_prediction import aggregate_growth_bytes
from cratepy.model.plan.expressions import Aggregate, Expression
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import FLOAT_KINDS, INTEGER_KINDS, DataType, TypeKind, decimal_digits
from cratepy.types.fixed_width import from_numpy

#: Computes an aggregate for each group, from a vector for each of its arguments. Only the rows that count are given.
Reduce = Callable[[Sequence[Vector], Groups, Execution], Vector]

#: Integers are summed as doubles, which is exact up to here.
EXACT_SUM_MAX: Final = 2**53
_LEAST: Final = frozenset({"min", "any_value", "bool_and"})
_GREATEST: Final = frozenset({"max", "bool_or"})
_MEASURED_KINDS: Final = INTEGER_KINDS | FLOAT_KINDS
_COLLECTED: Final = frozenset(
    {"array_agg", "string_agg", "collect_set", "_merge_sets", "mode"}
    | {"percentile", "median", "percentile_cont", "percentile_disc"}
)
#: The collectors of all arguments whose result for a group has a fixed size.
_SUMMARIES: Final = {
    **MOMENT_MERGERS,
    **{name: COLLECTORS_OF_ALL_ARGUMENTS[name] for name in ("counter_agg", "time_weight", "_merge_summary_parts")},
}
#: Some collectors sort each group with a call of its own. This many take as long as one value in Python.
_GROUPS_PER_PYTHON_VALUE: Final = 8


def compile_aggregate(aggregate: Aggregate) -> Callable[[VectorBatch, Groups], Vector]:
    """Compile an aggregate into a function that returns its value for each group of a batch."""
    arguments, reduce, required = _choose_implementation(aggregate)
    for ordered in (*(key.expression for key in aggregate.order_by), *(arguments if aggregate.is_distinct else ())):
        require_order(ordered)
    if aggregate.is_distinct and len(arguments) != 1:
        raise NeedsEngine
    test = None if aggregate.filter is None else compile_condition(aggregate.filter)
    expressions = [*arguments, *(key.expression for key in aggregate.order_by)]
    computes = [compile_expression(expression) for expression in expressions if test is None]
    filtered_computes = [compile_for_some_rows(expression) for expression in expressions if test is not None]
    count, order_by, is_distinct = len(arguments), aggregate.order_by, aggregate.is_distinct

    def compute(batch: VectorBatch, groups: Groups) -> Vector:
        if test is None:
            mask, vectors = None, [compute_argument(batch) for compute_argument in computes]
        else:
            mask = test(batch)
            vectors = [compute_filtered(batch, mask) for compute_filtered in filtered_computes]
        if required is not None:
            mask = both(mask, vectors[required].is_valid)
        if mask is not None and len(rows := mask.nonzero()[0]) < batch.count:
            vectors, groups = [vector.take(rows) for vector in vectors], groups.take(rows)
        if is_distinct:
            rows = _find_distinct_rows(vectors[0], groups)
            vectors, groups = [vector.take(rows) for vector in vectors], groups.take(rows)
        if order_by:
            columns = [part for pair in zip(vectors[count:], order_by, strict=True) for part in to_sort_columns(*pair)]
            if (order := sort_rows(columns)) is not None:
                vectors, groups = (
                    [vector.take(order) for vector in vectors],
                    Groups(groups.numbers.take(order), groups.sizes),
                )
        return reduce(vectors[:count], groups, batch.execution)

    return compute


def _choose_implementation(aggregate: Aggregate) -> tuple[Sequence[Expression], Reduce, int | None]:
    """Return the arguments that vary by row, the function that takes them, and the one whose NULLs drop their rows."""
    name, arguments, result = aggregate.function, aggregate.arguments, aggregate.type
    if name in SHIFT_INVARIANT:
        arguments = tuple(map(keep_bigint, arguments))
    if (reduce := find_reduction(name, [argument.type for argument in arguments], result)) is not None:
        return arguments, lambda vectors, groups, _: reduce(groups, *vectors), len(arguments) - 1 if arguments else None
    if name in _SUMMARIES:
        return arguments, partial(_summarize, aggregate), None
    if name not in _COLLECTED or (aggregate.is_distinct and not aggregate.order_by and name.endswith("_agg")):
        raise NeedsEngine
    constants, types = (
        [compile_constant(argument) for argument in arguments[1:]],
        tuple(argument.type for argument in arguments),
    )

    def collect(vectors: Sequence[Vector], groups: Groups, execution: Execution) -> Vector:
        values = tuple(constant(execution.context) for constant in constants)
        if (collector := find_array_collector(name, types, result, values)) is None:
            raise NeedsEngine
        check_bytes(aggregate_growth_bytes(name, values, groups=len(groups.sizes), values=len(groups.numbers)))
        return _call_collector(collector, vectors, types, result, groups, execution)

    return arguments[:1], collect, None


def find_reduction(name: str, types: Sequence[DataType], result: DataType) -> Callable[..., Vector] | None:
    """Return the NumPy implementation of an aggregate, or None if it has none for these types.

    It takes the groups and then a vector for each argument. The last argument must have no NULLs.
    """
    kind = types[-1].kind if types else TypeKind.BIGINT
    if name == "count":
        return None if kind in (TypeKind.UNDEFINED, TypeKind.COMPOSITE) else lambda groups, *_: Vector(groups.sizes)
    if name in _LEAST | _GREATEST and kind in NATIVE_ORDER and arrow_type(types[0]) == arrow_type(result):
        return partial(_find_extremes, is_greatest=name in _GREATEST)
    if name in ("min_by", "max_by") and kind in NATIVE_ORDER and arrow_type(types[0]) == arrow_type(result):
        return partial(_pick_by_extremes, is_greatest=name == "max_by")
    if name == "_sum_exact" and (kind in INTEGER_KINDS or decimal_digits(types[0]) == decimal_digits(result)):
        return partial(_sum_as_decimals, arrow_type(types[0]), arrow_type(result))
    if kind not in _MEASURED_KINDS or result.kind not in _MEASURED_KINDS:
        return None
    if name == "sum":
        return _sum_integers if kind in INTEGER_KINDS else partial(_sum_floats, dtype=DTYPES[result.kind])
    if name == "avg":
        return _average
    if name == "_origin":
        return partial(_find_extremes, is_greatest=False)
    if name == "_mean_offset":
        return _find_mean_offsets
    if name in DISPERSIONS:
        return partial(_find_dispersions, is_sample=name.endswith("_samp"), is_root=name.startswith("stddev"))
    return None


def _mask_filled(groups: Groups) -> np.ndarray | None:
    """Return a mask of the groups that have rows, or None if all have."""
    return None if groups.sizes.all() else groups.sizes > 0


def _check_zeros(results: np.ndarray, groups: Groups, numbers: np.ndarray) -> None:
    """Raise NeedsEngine if a group has the value -0.0 and a result of zero, whose sign the engine has to decide."""
    if not results.all() and not results[groups.numbers[(numbers == 0) & np.signbit(numbers)]].all():
        raise NeedsEngine


def _find_extremes(groups: Groups, vector: Vector, *, is_greatest: bool) -> Vector:
    """Return each group's least or greatest value. NaN is greater than any number."""
    vector = vector if vector.dictionary is None else rank_values(vector)
    numbers = vector.values
    found = np.zeros(len(groups.sizes), numbers.dtype)
    found[groups.numbers] = numbers
    (np.maximum if is_greatest else np.minimum).at(found, groups.numbers, numbers)
    if numbers.dtype.kind == "f":
        if not is_greatest and np.isnan(found).any():
            # ``np.fmin`` would not do. A signalling NaN, such as Prometheus' stale marker, makes it start again.
            is_number = ~np.isnan(numbers)
            found[groups.numbers[is_number]] = numbers[is_number]
            np.minimum.at(found, groups.numbers[is_number], numbers[is_number])
        _check_zeros(found, groups, numbers)
    return Vector(found, _mask_filled(groups), vector.dictionary, vector.is_ranked)


def _pick_by_extremes(groups: Groups, values: Vector, keys: Vector, *, is_greatest: bool) -> Vector:
    """Return the value in the first row of each group that has its least or greatest key."""
    ordinals = to_ordinals(keys)
    best = _find_extremes(groups, Vector(ordinals), is_greatest=is_greatest).values
    (candidates,) = (ordinals == best.take(groups.numbers)).nonzero()
    rows = np.full(len(best), len(ordinals))
    np.minimum.at(rows, groups.numbers.take(candidates), candidates)
    return values.take_or_null(rows, groups.sizes > 0)


def bound_sum(numbers: np.ndarray) -> int:
    """Return an upper bound on the magnitude of any sum of these integers."""
    return max(-int(numbers.min(initial=0)), int(numbers.max(initial=0))) * len(numbers)


def _sum_integers(groups: Groups, vector: Vector) -> Vector:
    if bound_sum(vector.values) >= 2**63:
        raise NeedsEngine
    sums: np.ndarray = np.zeros(len(groups.sizes), np.int64)
    np.add.at(sums, groups.numbers, vector.values.astype(np.int64, copy=False))
    return Vector(sums, _mask_filled(groups))


def _sum_as_decimals(source: pa.DataType, result: pa.DataType, groups: Groups, vector: Vector) -> Vector:
    """Return sums of integers, or of such sums, as the decimals in which nodes exchange them."""
    if vector.dictionary is not None:
        try:
            vector = from_array(to_array(vector, source).cast(pa.int64()))
        except pa.ArrowInvalid as error:
            raise NeedsEngine from error
    return from_array(to_array(_sum_integers(groups, vector), pa.int64()).cast(result))


def _add_doubles(groups: Groups, numbers: np.ndarray) -> np.ndarray:
    """Return each group's sum as a double, added from its first row to its last."""
    sums = np.bincount(groups.numbers, numbers, len(groups.sizes)).astype(np.float64, copy=False)
    if numbers.dtype.kind == "f":
        _check_zeros(sums, groups, numbers)
        if not np.isfinite(sums).all() and np.isinf(np.abs(numbers[np.isfinite(numbers)]).sum(dtype=np.float64)):
            raise NeedsEngine  # Whether a sum overflows depends on the order of its terms.
    return sums


def _sum_floats(groups: Groups, vector: Vector, *, dtype: np.dtype) -> Vector:
    return Vector(_add_doubles(groups, vector.values).astype(dtype, copy=False), _mask_filled(groups))


def _average(groups: Groups, vector: Vector) -> Vector:
    if vector.values.dtype == np.int64 and bound_sum(vector.values) >= 2**63:
        raise NeedsEngine  # The rounding of such sums depends much on their order.
    return Vector(_add_doubles(groups, vector.values) / groups.sizes, _mask_filled(groups))


def _find_dispersions(groups: Groups, vector: Vector, *, is_sample: bool, is_root: bool) -> Vector:
    """Return variances or standard deviations. Measuring from a value of the group keeps those of equal values 0."""
    numbers, low = split_numbers(vector.values)
    count = len(groups.sizes)
    origins = np.zeros(count)
    origins[groups.numbers] = numbers
    numbers -= origins.take(groups.numbers)
    numbers += low
    numbers -= (np.bincount(groups.numbers, numbers, count) / groups.sizes).take(groups.numbers)
    squares = np.bincount(groups.numbers, numbers * numbers, count)
    if not np.isfinite(squares).all():
        raise NeedsEngine
    divisors: np.ndarray = groups.sizes - is_sample
    return Vector(np.sqrt(squares / divisors) if is_root else squares / divisors, divisors > 0)


def _find_mean_offsets(groups: Groups, vector: Vector) -> Vector:
    """Return the distance from the least value of each group, as a double, to its mean."""
    high, low = split_numbers(vector.values)
    distances = high - _find_extremes(groups, Vector(high), is_greatest=False).values.take(groups.numbers) + low
    return Vector(np.bincount(groups.numbers, distances, len(groups.sizes)) / groups.sizes, _mask_filled(groups))


def _find_distinct_rows(vector: Vector, groups: Groups) -> np.ndarray:
    """Return the first row of each distinct value in each group, in ascending order."""
    if has_negative_zero(vector):
        raise NeedsEngine
    count = len(groups.numbers)
    pairs, _ = group_rows([KeyCodes(groups.numbers, Vector(groups.sizes)), encode_key(vector)], count)
    rows = np.full(len(pairs.sizes), count)
    np.minimum.at(rows, pairs.numbers, np.arange(count))
    rows.sort()
    return rows


def _summarize(aggregate: Aggregate, vectors: Sequence[Vector], groups: Groups, execution: Execution) -> Vector:
    types = [argument.type for argument in aggregate.arguments]
    return _call_collector(_SUMMARIES[aggregate.function], vectors, types, aggregate.type, groups, execution)


def _call_collector(
    collector: Callable[..., pa.Array],
    vectors: Sequence[Vector],
    types: Sequence[DataType],
    result: DataType,
    groups: Groups,
    execution: Execution,
) -> Vector:
    """Call a kernel with a list array for each vector. A group without rows has a NULL list, as in the engine."""
    kind = arrow_type(result)
    if not len(groups.sizes):
        return from_array(pa.nulls(0, kind))
    execution.spend_in_python(len(groups.sizes) // _GROUPS_PER_PYTHON_VALUE)
    order = sort_rows([groups.numbers])
    offsets: np.ndarray = np.zeros(len(groups.sizes) + 1, np.int32)
    groups.sizes.cumsum(out=offsets[1:])
    is_empty = None if groups.sizes.all() else to_array(Vector(groups.sizes == 0), pa.bool_())
    lists = []
    for vector, data_type in zip(vectors, types, strict=False):
        values = to_array(vector if order is None else vector.take(order), arrow_type(data_type))
        check_bytes(copied_bytes(values))
        lists.append(pa.ListArray.from_arrays(from_numpy(offsets, pa.int32()), flatten_strings(values), mask=is_empty))
    found = collector(*lists)
    return from_array(found if found.type == kind else found.cast(kind))

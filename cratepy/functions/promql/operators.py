"""Evaluates PromQL's arithmetic, comparison and set operators, and matches the series of two vectors.

Two series match if they have the same *signature*: the labels that ``on`` or ``ignoring`` selects. In
``errors / on (job) group_left total``, each series of ``errors`` (the "many" side) is divided by the series of
``total`` with the same job (the "one" side). Start at ``binary``.

Matching is decided at each step, so the "one" side may have two series with one signature if they never have a value at
the same step. Such series are called *successors*.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

import numpy as np
import pyarrow as pa

from cratepy.errors import PromqlEvaluationError, UnsupportedFeature
from cratepy.functions.promql import histograms, native_operators, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Indexes, Mask, expand_runs, owners_of, to_offsets
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.labels import METRIC_LABELS, Labels
from cratepy.functions.promql.series import CELL_BYTES, Context, Scalar, Vector
from cratepy.model.plan.promql import TRIM_OPERATORS
from cratepy.support.records import dataclass

ARITHMETIC: Final[Mapping[str, np.ufunc]] = {
    "+": np.add,
    "-": np.subtract,
    "*": np.multiply,
    "/": np.divide,
    "%": np.fmod,
    "^": np.power,
    "atan2": np.arctan2,
}
COMPARISONS: Final[Mapping[str, np.ufunc]] = {
    "==": np.equal,
    "!=": np.not_equal,
    ">": np.greater,
    "<": np.less,
    ">=": np.greater_equal,
    "<=": np.less_equal,
}
SET_OPERATORS: Final = frozenset({"and", "or", "unless"})


@dataclass(frozen=True, slots=True)
class Matching:
    """The clauses ``on (names)`` or ``ignoring (names)``, and ``group_left (include)`` or ``group_right (include)``."""

    names: tuple[str, ...] = ()
    is_on: bool = False
    group: Literal["left", "right"] | None = None
    include: tuple[str, ...] = ()

    def signature(self, labels: Labels) -> Labels:
        """Return the labels in which matching series are equal."""
        if self.is_on:
            return label_sets.keep(labels, self.names)
        return label_sets.drop(labels, {*METRIC_LABELS, *self.names})


_DEFAULT: Final = Matching()


@np.errstate(all="ignore")
def binary(
    operator: str,
    left: Vector | Scalar,
    right: Vector | Scalar,
    context: Context,
    *,
    matching: Matching = _DEFAULT,
    returns_bool: bool = False,
) -> Vector | Scalar:
    """Apply an operator. Raises PromqlEvaluationError if the matching is ambiguous, and UnsupportedFeature."""
    context.check()
    if operator in SET_OPERATORS:
        assert isinstance(left, Vector)
        assert isinstance(right, Vector)
        return _set_operation(operator, left, right, matching)
    if operator not in ARITHMETIC and operator not in COMPARISONS and operator not in TRIM_OPERATORS:
        raise UnsupportedFeature(f"The PromQL operator {operator} is not supported")
    if isinstance(left, Vector) and isinstance(right, Vector):
        return _match(operator, left, right, matching, context, returns_bool=returns_bool)
    vector = left if isinstance(left, Vector) else right
    if not isinstance(vector, Vector):
        result: Scalar = (ARITHMETIC.get(operator) or COMPARISONS[operator])(left, right).astype(np.float64)
        return result
    first, second = (side if isinstance(side, Vector) else _spread(side, vector) for side in (left, right))
    computed = series.compact(_apply(operator, first, second, vector, context, returns_bool=returns_bool))
    return series.drop_name(computed) if operator in ARITHMETIC or returns_bool else computed


@np.errstate(all="ignore")
def negate(operand: Vector | Scalar) -> Vector | Scalar:
    """Apply the unary minus."""
    if not isinstance(operand, Vector):
        return -operand
    cells = operand.histograms
    cells = cells and HistogramCells(cells.slots, histograms.scaled(cells.table, np.full(len(cells.table), -1.0)))
    return series.drop_name(Vector(operand.labels, -operand.values, operand.present, cells))


def _spread(scalar: Scalar, like: Vector) -> Vector:
    shape = like.values.shape
    return Vector(like.labels, np.broadcast_to(scalar, shape), np.broadcast_to(True, shape))


def _apply(
    operator: str, left: Vector, right: Vector, filtered: Vector, context: Context, *, returns_bool: bool
) -> Vector:
    """Combine two vectors row by row. A comparison keeps the values of ``filtered``, and the result has its labels."""
    present = left.present & right.present
    if operator in ARITHMETIC:
        values = ARITHMETIC[operator](left.values, right.values)
    elif operator in TRIM_OPERATORS:
        if present.any():
            context.inform(
                f'incompatible sample types encountered for binary operator "{operator}": float {operator} float'
            )
        values, present = filtered.values, np.zeros_like(present)
    elif returns_bool:
        values = COMPARISONS[operator](left.values, right.values).astype(np.float64)
    else:
        values = filtered.values
        present &= COMPARISONS[operator](left.values, right.values)
    result = Vector(filtered.labels, values, present)
    if left.histograms is None and right.histograms is None:
        return result
    return native_operators.complete(operator, left, right, result, context, returns_bool=returns_bool)


def _number_signatures(left: Vector, right: Vector, matching: Matching) -> tuple[Indexes, Indexes, int]:
    """Return a number for the signature of each row of both sides, and how many different ones there are."""
    both = label_sets.concat([matching.signature(left.labels), matching.signature(right.labels)])
    ids, firsts = label_sets.group(both)
    return ids[: left.labels.count], ids[left.labels.count :], len(firsts)


def _set_operation(operator: str, left: Vector, right: Vector, matching: Matching) -> Vector:
    left_ids, right_ids, count = _number_signatures(left, right, matching)
    if operator == "or":
        added = series.compact(series.restrict(right, ~_any_by_id(left.occupied, left_ids, count)[right_ids]))
        return series.merge_duplicates(series.concat([left, added], left.step_count)) if added.labels.count else left
    is_matched = _any_by_id(right.occupied, right_ids, count)[left_ids]
    return series.compact(series.restrict(left, is_matched if operator == "and" else ~is_matched))


def _any_by_id(occupied: Mask, ids: Indexes, count: int) -> Mask:
    """Return for each id and step whether a row with that id is occupied."""
    result = np.zeros((count, occupied.shape[1]), np.bool_)
    sizes = np.bincount(ids, minlength=count)
    if sizes.max(initial=0) <= 1:
        result[ids] = occupied
    else:
        result[sizes > 0] = np.logical_or.reduceat(occupied[np.argsort(ids)], to_offsets(sizes)[:-1][sizes > 0], axis=0)
    return result


def _match(
    operator: str, left: Vector, right: Vector, matching: Matching, context: Context, *, returns_bool: bool
) -> Vector:
    """Combine each series of the "many" side with the series of the "one" side that has its signature."""
    is_swapped = matching.group == "right"
    many, one_side = (right, left) if is_swapped else (left, right)
    if not many.labels.count or not one_side.labels.count:
        return series.empty_vector(many.step_count)
    many_ids, one_ids, count = _number_signatures(many, one_side, matching)
    if np.bincount(one_ids).max() > 1:
        one_side, one_ids = _join_successors(one_side, one_ids, many.occupied.any(axis=0), matching)
    many_rows, one_rows = _find_pairs(many, one_side, many_ids, one_ids, count, context)
    context.reserve(3 * len(many_rows) * many.step_count * CELL_BYTES)
    many, one_side = (
        series.take(many, many_rows),
        series.take(series.relabel(one_side, _included(one_side, matching)), one_rows),
    )
    context.check()
    labels = _result_labels(operator, many.labels, one_side.labels, matching, returns_bool=returns_bool)
    if len(many_rows) and np.bincount(many_ids[many_rows]).max() > 1:
        _check_unique(many.occupied & one_side.occupied, many_ids[many_rows], labels, matching)
    first, second = (one_side, many) if is_swapped else (many, one_side)
    result = _apply(operator, first, second, first, context, returns_bool=returns_bool)
    return series.merge_duplicates(series.compact(series.relabel(result, labels)))


def _included(one_side: Vector, matching: Matching) -> Labels:
    return label_sets.keep(one_side.labels, matching.include)


def _join_successors(one_side: Vector, ids: Indexes, is_needed: Mask, matching: Matching) -> tuple[Vector, Indexes]:
    """Join the series of the "one" side that have the same signature and included labels, and return their ids."""
    one_side = series.restrict(one_side, is_needed)
    if rows := series.find_collision(one_side.occupied, ids):
        group = label_sets.describe(matching.signature(one_side.labels), rows[0])
        raise PromqlEvaluationError(
            f"found duplicate series for the match group {group} on the "
            f"{'left' if matching.group == 'right' else 'right'} hand-side of the operation: "
            f"[{label_sets.describe(one_side.labels, rows[1])}, {label_sets.describe(one_side.labels, rows[0])}]"
            ";many-to-many matching not allowed: matching labels must be unique on one side"
        )
    joined_ids, firsts = _group_within(ids, _included(one_side, matching))
    return series.merge_rows(one_side, joined_ids, firsts), ids[firsts]


def _group_within(ids: Indexes, labels: Labels) -> tuple[Indexes, Indexes]:
    """Number the distinct pairs of an id and a label set, and return each row's number and each number's first row."""
    _, firsts, numbers = np.unique(ids * len(ids) + label_sets.group(labels)[0], return_index=True, return_inverse=True)
    if len(firsts) == len(ids):
        return np.arange(len(ids)), np.arange(len(ids))
    return numbers, firsts


def _find_pairs(
    many: Vector, one_side: Vector, many_ids: Indexes, one_ids: Indexes, count: int, context: Context
) -> tuple[Indexes, Indexes]:
    """Return the rows of both sides for each pair with the same signature, in the order of the "many" side."""
    sizes = np.bincount(one_ids, minlength=count)
    partners = sizes[many_ids]
    context.reserve(int(partners.sum()) * 4 * many_ids.itemsize)
    many_rows = owners_of(partners)
    one_rows = np.argsort(one_ids, kind="stable")[expand_runs(to_offsets(sizes)[many_ids], partners)]
    if sizes.max() <= 1:
        return many_rows, one_rows
    # If series come and go on both sides, few of the pairs ever meet.
    (many_first, many_last), (one_first, one_last) = _lifetimes(many), _lifetimes(one_side)
    meet = (many_first[many_rows] <= one_last[one_rows]) & (one_first[one_rows] <= many_last[many_rows])
    return many_rows[meet], one_rows[meet]


def _lifetimes(vector: Vector) -> tuple[Indexes, Indexes]:
    occupied = vector.occupied
    return occupied.argmax(axis=1), vector.step_count - 1 - occupied[:, ::-1].argmax(axis=1)


def _result_labels(operator: str, many: Labels, included: Labels, matching: Matching, *, returns_bool: bool) -> Labels:
    labels = label_sets.drop(many, METRIC_LABELS) if operator in ARITHMETIC else many
    if matching.group is None:
        labels = label_sets.keep(labels, matching.names) if matching.is_on else label_sets.drop(labels, matching.names)
    columns: dict[str, pa.Array] = {**label_sets.drop(labels, matching.include).columns, **included.columns}
    labels = Labels(labels.count, columns)
    return label_sets.drop(labels, METRIC_LABELS) if returns_bool else labels


def _check_unique(is_matched: Mask, ids: Indexes, labels: Labels, matching: Matching) -> None:
    """Refuse matches that the clauses do not allow, even those that a comparison would drop."""
    if matching.group is None:
        if series.find_collision(is_matched, ids):
            raise PromqlEvaluationError(
                "multiple matches for labels: many-to-one matching must be explicit (group_left/group_right)"
            )
    elif series.find_collision(is_matched, _group_within(ids, labels)[0]):
        raise PromqlEvaluationError("multiple matches for labels: grouping labels must ensure unique matches")

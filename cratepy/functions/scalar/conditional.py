"""Implements CrateDB's conditional functions COALESCE, NULLIF, GREATEST, LEAST and IF.

GREATEST and LEAST ignore NULLs. CASE has its own expression class. ``case`` is declared here only for type resolution:
the analyzer resolves ``case(boolean, T, …)`` and builds a Case expression.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CardinalityViolation
from cratepy.functions.kernel_utils import null_mask, to_mask
from cratepy.functions.scalar.operators import make_comparator
from cratepy.functions.scalar.time.datetime_kernels import interval_fields
from cratepy.functions.signatures import ArrowMaker, Declaration, signatures
from cratepy.model.plan.expressions import BIND, BOUND_OPERAND, NEAREST_ROW
from cratepy.model.plan.rollup_reads import PLACEHOLDERS
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DATETIME_KINDS, FLOAT_KINDS, INTEGER_KINDS, DataType, TypeKind
from cratepy.types.ordering import order_key
from cratepy.types.temporal import DAYS_PER_MONTH, MICROS_PER_DAY

_EQUAL_BY_BITS: Final = INTEGER_KINDS | DATETIME_KINDS | {TypeKind.NUMERIC, TypeKind.TEXT}


def _coalesce(*values: Any) -> Any:
    return next((value for value in values if value is not None), None)


def _is_single_row(count: int) -> bool:
    """Return True for the row count of a scalar subquery, or raise CardinalityViolation if it is more than one."""
    if count > 1:
        raise CardinalityViolation("Subquery returned more than 1 row when it shouldn't.")
    return True


def _nullif_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any, Any], Any]:
    """Return the row function of NULLIF for the argument type."""
    equal = make_comparator("=", arguments[0])
    return lambda left, right: None if left is not None and right is not None and equal(left, right) else left


def _is_greater(left: pa.Array, right: pa.Array) -> pa.Array:
    """Compare intervals by their lengths, or floats, of which NaN is the greatest."""
    if pa.types.is_floating(left.type):
        return pc.or_(pc.greater(left, right), pc.and_not(pc.is_nan(left), pc.is_nan(right)))
    months, days, micros = map(np.subtract, interval_fields(left), interval_fields(right))
    return pa.array(months * DAYS_PER_MONTH + days > -micros // MICROS_PER_DAY, mask=null_mask(left, right))


def _nullif_arrays(left: pa.Array, right: pa.Array) -> pa.Array:
    return pc.if_else(pc.or_(_is_greater(left, right), _is_greater(right, left)).fill_null(True), left, None)


def _pick_extremes(*arrays: pa.Array, is_greatest: bool) -> pa.Array:
    """Return the first of the greatest or least values of each row."""
    best, *others = arrays
    for other in others:
        is_better = _is_greater(other, best) if is_greatest else _is_greater(best, other)
        best = pc.if_else(pc.coalesce(is_better, best.is_null()), other, best)
    return best


def _for_floats_and_intervals(kernel: Callable[..., Any]) -> ArrowMaker:
    return lambda _arguments, result: kernel if result.kind in (*FLOAT_KINDS, TypeKind.INTERVAL) else None


def _greatest_least_row(choose: Callable[..., Any]) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a row function factory for GREATEST or LEAST. ``choose`` is ``max`` or ``min``."""

    def make(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        def extreme(*values: Any) -> Any:
            present = [value for value in values if value is not None]
            return choose(present, key=lambda value: order_key(value, result)) if present else None

        return extreme

    return make


def _if(condition: bool | None, value: Any, default: Any = None) -> Any:
    return value if condition else default


def _computed_by_evaluator(*_values: Any) -> Any:
    """Fail if called. This is a placeholder for functions that the expression evaluator computes itself."""
    raise AssertionError("bound operands are computed by functions.evaluate")


def _greatest_least_sql(name: str) -> Callable[[tuple[DataType, ...], DataType], str | None]:
    """Return a template chooser that uses the engine's ``greatest`` or ``least`` for the types it orders correctly."""
    native = {"byte", "smallint", "integer", "bigint", "text", "timestamp with time zone"}
    native |= {"timestamp without time zone", "date", "numeric", "boolean"}
    return lambda _arguments, result: f"{name}({{args}})" if result.kind in native else None


def _declare_null_count(name: str, *, is_null: bool) -> Declaration:
    """Declare the function that counts its arguments that are NULL, or those that are not."""

    def kernel(*arrays: pa.Array) -> pa.Array:
        return pa.array(sum(to_mask(array.is_null()) == is_null for array in arrays), pa.int32())

    return Declaration(
        name=name,
        signatures=signatures("V... -> integer"),
        row=lambda *values: sum((value is None) == is_null for value in values),
        arrow=lambda _arguments, _result: kernel,
        takes_null=True,
        can_raise=False,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="coalesce",
        signatures=signatures("E... -> E"),
        row=_coalesce,
        sql="coalesce({args})",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="nullif",
        signatures=signatures("E,E -> E"),
        row_of=_nullif_row,
        sql=lambda arguments, _result: "nullif({0}, {1})" if arguments[0].kind in _EQUAL_BY_BITS else None,
        arrow=_for_floats_and_intervals(_nullif_arrays),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="greatest",
        signatures=signatures("E... -> E"),
        row_of=_greatest_least_row(max),
        sql=_greatest_least_sql("greatest"),
        arrow=_for_floats_and_intervals(partial(_pick_extremes, is_greatest=True)),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="least",
        signatures=signatures("E... -> E"),
        row_of=_greatest_least_row(min),
        sql=_greatest_least_sql("least"),
        arrow=_for_floats_and_intervals(partial(_pick_extremes, is_greatest=False)),
        takes_null=True,
        can_raise=False,
    ),
    _declare_null_count("num_nulls", is_null=True),
    _declare_null_count("num_nonnulls", is_null=False),
    Declaration(
        name="if",
        signatures=signatures("boolean,E -> E", "boolean,E,E -> E"),
        row=_if,
        sql=lambda arguments, _result: (
            "CASE WHEN {0} THEN {1} ELSE {2} END" if len(arguments) == 3 else "CASE WHEN {0} THEN {1} END"
        ),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(name="_is_single_row", signatures=signatures("bigint -> boolean"), row=_is_single_row),
    # These two have no signatures, so SQL cannot call them. ``is_costly`` keeps an operand from being constant-folded.
    Declaration(name=BIND, signatures=(), row=_computed_by_evaluator, takes_null=True, can_raise=False),
    Declaration(name=BOUND_OPERAND, signatures=(), row=_computed_by_evaluator, is_costly=True),
    # The handler node replaces these before a query runs.
    *(
        Declaration(name=name, signatures=(), row=_computed_by_evaluator, can_raise=False, is_costly=True)
        for name in PLACEHOLDERS
    ),
    Declaration(
        name="case",
        signatures=signatures("boolean...,T... -> T"),
        row=lambda *values: next((v for c, v in zip(values[::2], values[1::2], strict=False) if c), None),
        takes_null=True,
    ),
    Declaration(
        name=NEAREST_ROW,
        signatures=signatures("boolean,boolean -> boolean"),
        row=lambda ordering, tolerance: bool(ordering and tolerance),
        sql="(({0} AND {1}) IS TRUE)",
        takes_null=True,
        can_raise=False,
    ),
)

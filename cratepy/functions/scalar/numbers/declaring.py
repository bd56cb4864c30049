"""Declares the mathematical functions that take a double or a numeric."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from cratepy.functions.scalar.numbers.decimal_math import DECIMAL_FUNCTIONS
from cratepy.functions.scalar.numbers.numeric_kernels import double_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.values import decimal_of, numeric_text


def _without_exceptions(function: Callable[..., float]) -> Callable[..., float]:
    """Wrap a math function so that, as in Java, a domain error gives NaN and an overflow gives infinity."""

    def quiet(*values: float) -> float:
        try:
            return function(*values)
        except ValueError:
            return math.nan
        except OverflowError:
            return math.inf

    return quiet


def real_or_numeric(name: str, function: Callable[..., float]) -> Callable[..., Callable[..., Any]]:
    """Return a row function factory that uses ``function`` for doubles and the decimal version of ``name`` for
    numerics.
    """
    quiet = _without_exceptions(function)

    def make(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        if result.kind == TypeKind.NUMERIC:
            exact = DECIMAL_FUNCTIONS[name]
            return lambda *values: numeric_text(exact(*map(decimal_of, values)))
        return quiet

    return make


def declare_math_function(name: str, function: Callable[..., float], *, sql: str | None = None) -> Declaration:
    """Declare a function of one double or numeric.

    Without an ``sql`` template, doubles use Arrow's function of that name.
    """

    def template(_arguments: tuple[DataType, ...], result: DataType) -> str | None:
        return sql if result.kind != TypeKind.NUMERIC else None

    return Declaration(
        name=name,
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=real_or_numeric(name, function),
        sql=template,
        arrow=None if sql else double_kernel(lambda values: getattr(pc, name)(values)),
    )

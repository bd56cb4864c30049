"""Implements the functions of angles in radians and in degrees, and the hyperbolic functions.

The functions of angles in degrees are exact where the result is 0, 0.5 or 1, and at the angles that give those values.
Source: PostgreSQL's manual, section 9.3.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowOverflow, SQLParseError
from cratepy.functions.kernel_utils import null_mask, to_numbers
from cratepy.functions.scalar.numbers.declaring import declare_math_function, real_or_numeric
from cratepy.functions.scalar.numbers.numeric_kernels import double_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.float_format import float_text


def _in_unit_range(function: Callable[[float], float]) -> Callable[[float], float]:
    """Wrap a function so that it raises SQLParseError for an argument outside [-1, 1]."""

    def checked(value: float) -> float:
        if abs(value) > 1:
            raise SQLParseError(
                f"input value {float_text(value)} is out of range. Values must be in range of [-1.0, 1.0]"
            )
        return function(value)

    return checked


def _cot(value: float) -> float:
    tangent = math.tan(value)
    return 1 / tangent if tangent else math.copysign(math.inf, tangent)


def _out_of_range(name: str) -> RowOverflow:
    return RowOverflow(f"input of {name} is out of range")


# --- angles in degrees -----------------------------------------------------------------------------------------------
# These take NumPy's arrays or scalars. sin(radians(30)) is 0.49999999999999994, but sind(30) must be 0.5. Each formula
# is therefore divided by its own value at such an angle, which makes it exact there.


def _sine_to_30(angle: Any) -> Any:
    return np.sin(np.radians(angle)) / np.sin(np.radians(30.0)) / 2


def _cosine_to_60(angle: Any) -> Any:
    return 1 - (1 - np.cos(np.radians(angle))) / (1 - np.cos(np.radians(60.0))) / 2


def _sine_and_cosine(angle: Any) -> tuple[Any, Any]:
    """Return the sine and the cosine of an angle in degrees, after mirroring it into the first quadrant."""
    turn = np.fmod(angle, 360.0)
    half = np.minimum(abs(turn), 360 - abs(turn))
    quarter = np.minimum(half, 180 - half)
    sine = np.where(quarter <= 30, _sine_to_30(quarter), _cosine_to_60(90 - quarter))
    cosine = np.where(quarter <= 60, _cosine_to_60(quarter), _sine_to_30(90 - quarter))
    return np.where((turn < 0) != (abs(turn) > 180), -sine, sine), np.where(half > 90, -cosine, cosine)


def _tangent(angle: Any) -> Any:
    sine, cosine = _sine_and_cosine(angle)
    return sine / cosine + 0.0


def _cotangent(angle: Any) -> Any:
    sine, cosine = _sine_and_cosine(angle)
    return cosine / sine + 0.0


def _arcsine(value: Any) -> Any:
    size = abs(value)
    angle = np.where(size <= 0.5, np.arcsin(size) / np.arcsin(0.5) * 30, 90 - np.arccos(size) / np.arccos(0.5) * 60)
    return np.copysign(angle, value)


def _arccosine(value: Any) -> Any:
    return np.where(value > 0.5, np.arccos(value) / np.arccos(0.5) * 60, 90 - _arcsine(value))


def _declare_in_degrees(name: str, formula: Callable[..., Any], *, count: int = 1, is_total: bool) -> Declaration:
    """Declare a function of ``count`` doubles that raises if numbers give NaN. With ``is_total``, they never do."""

    def row(*values: float) -> float:
        with np.errstate(all="ignore"):
            found = float(formula(*map(np.float64, values)))
        if math.isnan(found) and not any(map(math.isnan, values)):
            raise _out_of_range(name)
        return found

    def kernel(*arrays: pa.Array) -> pa.Array:
        with np.errstate(all="ignore"):
            return pa.array(formula(*map(to_numbers, arrays)), pa.float64(), mask=null_mask(*arrays))

    return Declaration(
        name=name,
        signatures=signatures(f"{'double,' * count} -> double"),
        row=row,
        arrow=double_kernel(kernel),
        can_raise=not is_total,
    )


# --- hyperbolic functions --------------------------------------------------------------------------------------------


def _declare_hyperbolic(name: str) -> Declaration:
    """Declare the hyperbolic function that Python and Arrow have under this name."""
    compute = getattr(math, name)

    def row(value: float) -> float:
        if name == "atanh" and abs(value) == 1:
            return math.copysign(math.inf, value)
        try:
            return float(compute(value))
        except OverflowError:
            return math.copysign(math.inf, value) if name == "sinh" else math.inf
        except ValueError:
            raise _out_of_range(name) from None

    return Declaration(
        name=name,
        signatures=signatures("double -> double"),
        row=row,
        arrow=double_kernel(lambda values: getattr(pc, name)(values)),
        can_raise=name in ("acosh", "atanh"),
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name="pi", signatures=signatures("-> double"), row=lambda: math.pi),
    declare_math_function("sin", math.sin),
    declare_math_function("cos", math.cos),
    declare_math_function("tan", math.tan),
    declare_math_function("cot", _cot, sql="cot({0})"),
    declare_math_function("asin", _in_unit_range(math.asin)),
    declare_math_function("acos", _in_unit_range(math.acos)),
    declare_math_function("atan", math.atan),
    Declaration(
        name="atan2",
        signatures=signatures("double,double -> double", "numeric,numeric -> numeric"),
        row_of=real_or_numeric("atan2", math.atan2),
        arrow=double_kernel(lambda y, x: pc.atan2(y, x)),
    ),
    declare_math_function("degrees", math.degrees, sql="degrees({0})"),
    declare_math_function("radians", math.radians, sql="radians({0})"),
    _declare_in_degrees("sind", lambda angle: _sine_and_cosine(angle)[0], is_total=False),
    _declare_in_degrees("cosd", lambda angle: _sine_and_cosine(angle)[1], is_total=False),
    _declare_in_degrees("tand", _tangent, is_total=False),
    _declare_in_degrees("cotd", _cotangent, is_total=False),
    _declare_in_degrees("asind", _arcsine, is_total=False),
    _declare_in_degrees("acosd", _arccosine, is_total=False),
    _declare_in_degrees("atand", lambda value: np.arctan(value) / np.arctan(1.0) * 45, is_total=True),
    _declare_in_degrees("atan2d", lambda y, x: np.arctan2(y, x) / np.arctan(1.0) * 45, count=2, is_total=True),
    *map(_declare_hyperbolic, ("sinh", "cosh", "tanh", "asinh", "acosh", "atanh")),
)

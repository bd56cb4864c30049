"""Implements ``random``, and the internal functions by which TABLESAMPLE chooses its rows."""

from __future__ import annotations

from typing import Final

from cratepy.errors import SQLParseError
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.runtime.clock import SystemClock

_HASH_DIGITS: Final = 12
_CLOCK: Final = SystemClock()


def _sample_fraction(percentage: float | None) -> float:
    """Check the percentage of TABLESAMPLE, and return it as a fraction."""
    if percentage is None:
        raise SQLParseError("TABLESAMPLE parameter cannot be null")
    if not 0 <= percentage <= 100:
        raise SQLParseError("sample percentage must be between 0 and 100")
    return percentage / 100


def _sample_hash_bound(percentage: float | None, seed: float | None) -> str:
    """Return a string that sorts after the given percentage of all hashes that are written in hexadecimal."""
    if seed is None:
        raise SQLParseError("TABLESAMPLE REPEATABLE parameter cannot be null")
    fraction = _sample_fraction(percentage)
    return "g" if fraction == 1 else f"{int(fraction * 16**_HASH_DIGITS):0{_HASH_DIGITS}x}"


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="random",
        signatures=signatures("-> double"),
        row=_CLOCK.random,
        sql="random()",
        volatility=Volatility.VOLATILE,
    ),
    Declaration(
        name="_sample_fraction", signatures=signatures("double -> double"), row=_sample_fraction, takes_null=True
    ),
    Declaration(
        name="_sample_hash_bound",
        signatures=signatures("double,double -> text"),
        row=_sample_hash_bound,
        takes_null=True,
    ),
)

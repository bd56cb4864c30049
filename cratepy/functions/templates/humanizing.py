"""Implements the functions that print a number for people, such as ``humanize``."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from cratepy.functions.templates.printing import print_formatted
from cratepy.functions.templates.values import Failure, name_type

_NUMBER: Final = re.compile(r"[-+]?(?:(?:\d++\.?\d*+|\.\d++)(?:e[-+]?\d++)?|inf|infinity)|nan", re.I | re.ASCII)


def humanize(value: Any) -> str:
    """Print a number with a metric prefix."""
    number = _to_float(value)
    return _scale_up(number) if abs(number) < 1 else _scale_down(number, 1000, "kMGTPEZY")


def humanize_1024(value: Any) -> str:
    """Print a number with a binary prefix."""
    return _scale_down(_to_float(value), 1024, [f"{prefix}i" for prefix in "kMGTPEZY"])


def humanize_percentage(value: Any) -> str:
    """Print a ratio as a percentage."""
    return f"{_round(_to_float(value) * 100)}%"


def humanize_duration(value: Any) -> str:
    """Print seconds as days, hours, minutes and seconds."""
    if not math.isfinite(number := _to_float(value)):
        return _round(number)
    if abs(number) < 60:
        return f"{_scale_up(number)}s"
    seconds = int(abs(number))
    units = [f"{seconds // 86_400}d", f"{seconds // 3_600 % 24}h", f"{seconds // 60 % 60}m", f"{seconds % 60}s"]
    return "-" * (number < 0) + " ".join(units[(seconds < 86_400) + (seconds < 3_600) :])


def humanize_timestamp(value: Any) -> str:
    """Print seconds since 1970 as a time in UTC, to the millisecond."""
    if not math.isfinite(number := _to_float(value)):
        return _round(number)
    if (nanoseconds := abs(number * 1e9)) > 2**63:
        raise Failure(f"{_round(number)} cannot be represented as a timestamp")
    elapsed = timedelta(milliseconds=math.copysign(int(nanoseconds) // 1_000_000, number))
    return f"{datetime(1970, 1, 1, tzinfo=UTC) + elapsed:%Y-%m-%d %H:%M:%S.%f}".rstrip("0").rstrip(".") + " +0000 UTC"


def _to_float(value: Any) -> float:
    if type(value) in (int, float) or (isinstance(value, str) and _NUMBER.fullmatch(value)):
        return float(value)
    raise Failure(f"can't convert this {name_type(type(value))} to a number")


def _scale_down(number: float, base: int, prefixes: Sequence[str]) -> str:
    chosen = ""
    for prefix in prefixes:
        if base <= abs(number) < math.inf:
            number, chosen = number / base, prefix
    return _round(number) + chosen


def _scale_up(number: float) -> str:
    chosen = ""
    for prefix in "munpfazy":
        if 0 < abs(number) < 1:
            number, chosen = number * 1000, prefix
    return _round(number) + chosen


def _round(number: float) -> str:
    return print_formatted("%.4g", number)

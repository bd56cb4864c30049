"""Computes the durations that a query writes as expressions, such as ``[max_of(4 * step(), 1m)]``.

A *formula* is such an expression in postfix order and in seconds: ``4.0 step * 60.0 max_of``. The evaluation and the
filters of its scans compute it with the same function, so they agree to the millisecond.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Mapping
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.signatures import Declaration, signatures

#: Go's longest duration.
DURATION_MS_MAX: Final = (2**63 - 1) // 1_000_000
#: The words of a formula for the step of the query, and for the time from its start to its end.
VARIABLES: Final = ("step", "range")
NEGATION: Final = "neg"
DURATION_FUNCTION: Final = "_promql_duration"
_OPERATORS: Final[Mapping[str, Callable[[float, float], float]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": operator.truediv,
    "%": math.fmod,
    "^": math.pow,
    "min_of": min,
    "max_of": max,
}


def compute_duration(formula: str, step_ms: int, query_range_ms: int, is_length: bool) -> int:
    """Return the whole milliseconds of a formula, which must be positive for a range or a step. Raises BadRequest."""
    stack: list[float] = []
    try:
        for word in formula.split():
            if word in _OPERATORS:
                right = stack.pop()
                if not right and word in ("/", "%"):
                    raise BadRequest(f"{'division' if word == '/' else 'modulo'} by zero in a duration")
                stack[-1] = _OPERATORS[word](stack[-1], right)
            elif word == NEGATION:
                stack[-1] = -stack[-1]
            elif word in VARIABLES:
                stack.append((step_ms if word == "step" else query_range_ms) / 1000)
            else:
                stack.append(float(word))
        (seconds,) = stack
        # Without rounding to microseconds, 1s + 1ms would be cut to 1000.
        millis = int(round(seconds * 1000, 3))
    except ValueError, OverflowError, IndexError:
        raise BadRequest("duration is NaN or infinite") from None
    if abs(millis) > DURATION_MS_MAX:
        raise BadRequest("duration out of range")
    if is_length and millis <= 0:
        raise BadRequest("duration must be greater than 0")
    return millis


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=DURATION_FUNCTION, signatures=signatures("text,bigint,bigint,boolean -> bigint"), row=compute_duration
    ),
)

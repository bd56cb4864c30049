"""Decides whether a value that is given for a generated double differs from the computed one only by rounding.

Mathematical libraries disagree about the last digits of ``exp`` or ``sin``. A row that another database has exported
must not be refused for that, and it keeps the value that it had there.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from cratepy.model.catalog.key_rules import find_type
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import subexpressions
from cratepy.types.data_types import DOUBLE, innermost

#: A subtraction magnifies an error in the last of a double's 16 digits, so only twelve have to agree.
_RELATIVE_TOLERANCE: Final = 1e-12
#: CrateDB approximates the cosines in ``distance``, which leaves fewer correct digits the closer the points are.
_DISTANCE_TOLERANCE_M: Final = 1e-3


def make_rounding_test(item: Item, table: TableDefinition) -> Callable[[Any, Any], bool]:
    """Return a function that is True if a given value of a generated column or key may replace the computed one.

    It is never True for a value that identifies or places a row, because queries compute that again to find the row.
    """
    places_rows = item.name in (*table.primary_key, *table.partitioned_by, table.clustered_by)
    if places_rows or innermost(find_type(table, item.name)) != DOUBLE:
        # Only doubles and arrays of them have a tolerance.
        return lambda _given, _computed: False
    has_distance = any(
        isinstance(part, Call) and part.function == "distance" for part in subexpressions(item.expression)
    )
    return lambda given, computed: _is_close(given, computed, _DISTANCE_TOLERANCE_M if has_distance else 0.0)


def _is_close(given: Any, computed: Any, absolute_tolerance: float) -> bool:
    if isinstance(given, list) and isinstance(computed, list) and len(given) == len(computed):
        return all(a == b or _is_close(a, b, absolute_tolerance) for a, b in zip(given, computed, strict=True))
    if isinstance(given, float) and isinstance(computed, float):
        return math.isclose(given, computed, rel_tol=_RELATIVE_TOLERANCE, abs_tol=absolute_tolerance)
    return False

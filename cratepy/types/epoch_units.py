"""Names the units of a time that is a number since 1970, and tells the unit from the number's size.

Files and log shippers use them alike, for their option ``time_unit``.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Final

NANOS_PER_UNIT: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
#: The smallest number of each unit that is a time after 1973. Each is a thousand times the one before.
UNIT_THRESHOLDS: Final = {"s": 10**8, "ms": 10**11, "us": 10**14, "ns": 10**17}


def guess_unit(number: float | Decimal) -> str | None:
    """Return the unit that makes a number a time between 1973 and 5138, or None if it is too small for any."""
    return next((unit for unit, least in reversed(UNIT_THRESHOLDS.items()) if number >= least), None)

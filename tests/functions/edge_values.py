"""Edge values of every type, for tests that call functions with all of them."""

from __future__ import annotations

import math
from typing import Any

from cratepy.types.data_types import DataType, numeric

DAY = 86_400_000
VALUES: dict[str, list[Any]] = {
    "boolean": [True, False, None],
    "byte": [0, 1, -1, 127, -128, None],
    "smallint": [0, 1, -1, 7, 32_767, -32_768, None],
    "integer": [0, 1, -1, 7, -7, 2**31 - 1, -(2**31), None],
    "bigint": [0, 1, -1, 7, -7, 2**53 + 1, 2**63 - 1, -(2**63), None],
    "real": [0.0, -0.0, 1.5, -2.5, math.inf, math.nan, None],
    "double precision": [0.0, -0.0, 1.5, -2.5, 0.1, 1e300, -1e300, math.inf, -math.inf, math.nan, None],
    "numeric": ["0", "1.5", "-2.25", "12345678901234567890", "0.000000000000000001", "-1" + "0" * 50, None],
    "text": ["", "a", "A", "äÖ😀", "a%b", "_x\\", "line\nbreak", "x" * 40, None],
    "bit": ["0", "1", None],
    "ip": ["127.0.0.1", "::1", None],
    "uuid": ["00000000-0000-0000-0000-000000000001", None],
    "timestamp with time zone": [0, 1_577_836_800_123, -1, -DAY, 4_102_444_800_000, None],
    "timestamp without time zone": [0, 1_582_934_400_000, -1, 1_590_000_000_999, None],
    "date": [0, 1_582_934_400_000, -DAY, 19_000 * DAY, None],
    "interval": [[0, 0, 0], [1, 0, 0], [0, 1, 1000], [-13, 2, -5], None],
}
#: Numerics with few digits take a separate path in the engine.
MONEY = numeric(10, 2)
MONEY_VALUES = ["0.00", "1.50", "-99999999.99", None]


def values_of(data_type: DataType) -> list[Any]:
    if data_type == MONEY:
        return MONEY_VALUES
    return VALUES[data_type.kind]

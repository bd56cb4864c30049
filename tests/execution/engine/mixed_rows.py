"""Provides a table with a column of each kind that aggregates treat differently, with NULLs, ties and extremes."""

from __future__ import annotations

import math
from random import Random

from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    INTERVAL,
    IP,
    NUMERIC,
    TEXT,
    TIMESTAMP,
    array_of,
    numeric,
)
from tests.execution.engine.tables import Table

DAY = 86_400_000
_VALUES = (
    (INTEGER, range(-4, 5)),
    (BIGINT, (-(2**63), 1 - 2**63, 0, 2**63 - 2, 2**63 - 1)),
    (DOUBLE, (0.0, -0.0, 0.1, 7.5, -2.25, 3.0, math.nan, -math.nan, math.inf)),
    (TEXT, ("", "a", "B", "é", "a text that is too long for a view")),
    (numeric(12, 2), ("-1.50", "0.07", "0.10", "1234567890.12")),
    (NUMERIC, ("-1.5", "0.125", "3", "1" + "0" * 30)),
    (INTERVAL, ([0, 0, 1], [0, 0, -7, -1], [1, -3, 5], [0, 0, DAY + 9], [-2, 1, 0], [0, 0, 9 * 10**12], [10**7, 0, 0])),
    (TIMESTAMP, range(-DAY, 2 * DAY, DAY // 2)),
    (DATE, range(-DAY, 4 * DAY, DAY)),
    (BOOLEAN, (True, True, False)),
    (IP, ("9.0.0.1", "10.0.0.1")),
    (array_of(TEXT), ([], ["a"], ["b", "a"])),
)
_CHANCE = Random(1)
#: A third of the rows are in one group, and many groups have a single row.
MIXED = Table(
    98,
    1,
    (INTEGER, INTEGER, *(kind for kind, _ in _VALUES)),
    [
        (number, _CHANCE.randrange(50) if number % 3 else None, *(_CHANCE.choice([None, *some]) for _, some in _VALUES))
        for number in _CHANCE.sample(range(150), 150)
    ],
)
ID, GROUP, SMALL, HUGE, FLOAT, WORD, PRICE, NUMBER, SPAN, TIME, DAYS, FLAG, ADDRESS, WORDS = MIXED

"""Tests that times which are read together equal those that are read one by one."""

from __future__ import annotations

import random

from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.times import read_time_ns, read_times_ns
from tests import effort

_ODD = (
    "1969-12-31T23:59:59Z",
    "2300-01-01T00:00:00Z",
    "2026-02-30T00:00:00Z",
    "2026-01-01T00:00:00",
    "",
    "\n",
    7,
    None,
)


def test_times_are_read_together_as_each_alone() -> None:
    chance, context = random.Random(effort.seed(1)), ReadContext(now_us=18 * 10**14, allowance=Allowance())

    def draw_text() -> str:
        fraction = f".{chance.randrange(10**12):012}"[: chance.choice([0, 2, 4, 7, 8, 10, 13])]
        zone = chance.choice(["Z", "+00:00", "-0330", "+14"])
        return f"{chance.randint(1971, 2261)}-03-09{chance.choice('T ')}23:59:{chance.randrange(60):02}{fraction}{zone}"

    def draw_number() -> int:
        return chance.randrange(10**9, 2 * 10**9) * chance.choice([1, 1000, 1000, 1000, 10**9, 10**10])

    for _ in range(1_000):
        draw = chance.choice([draw_text, draw_number])
        values = [draw() for _ in range(chance.randint(2, 6))] + chance.sample(_ODD, chance.randrange(2))
        assert read_times_ns(context, None, values) == [read_time_ns(context, None, value) for value in values]

"""Generates recursive queries whose step computes a wider type than their first term has.

PostgreSQL refuses those, so its first term is cast to the type that cratepy has to find by itself.
"""

from __future__ import annotations

import random
from typing import Final

from tests.fuzz.marks import differing

_INTEGERS: Final = ("0", "shop", "CAST(num AS SMALLINT)")
_HOURS: Final = "INTERVAL '7 hours'"
#: The first values, the type that holds all values, and the steps from the value ``{}``.
_COLUMNS: Final = (
    (_INTEGERS, "NUMERIC", ("{} + 0.25", "{} * 1.5 + 1", "coalesce({}, 0) - CAST(0.125 AS NUMERIC(5, 3))")),
    ((*_INTEGERS, "ms"), "DOUBLE PRECISION", ("{} / CAST(2 AS DOUBLE PRECISION) + 1",)),
    (_INTEGERS, "BIGINT", ("{} + 3000000000", "{} * CAST(1000 AS BIGINT) + 7")),
    (("CAST(shop AS NUMERIC(4, 1))",), "NUMERIC", ("{} * CAST(1.25 AS NUMERIC(3, 2))", "{} * 100 + 1")),
    (("CAST(shop AS REAL)",), "DOUBLE PRECISION", ("{} + CAST(0.1 AS DOUBLE PRECISION)",)),
    (("NULL",), "INTEGER", ("coalesce({}, 1) + n", "n")),
    (("CAST(region AS VARCHAR(2))", "CAST('a' AS VARCHAR(1))"), "TEXT", ("{} || 'x'", "concat(n, {})")),
    (("DATE '2024-02-28'",), "TIMESTAMP", (f"{{}} + {_HOURS}",)),
    (("ARRAY[shop]", "hops"), "NUMERIC[]", ("ARRAY[{}[1] + CAST(0.5 AS NUMERIC(2, 1))]",)),
)
_COUNTERS: Final = (
    "n + 1",
    "n + 1",
    "(SELECT min(m.id) FROM medium AS m WHERE m.id > r.n)",
    "(SELECT m.id FROM medium AS m WHERE m.id > r.n ORDER BY m.id LIMIT 1)",
)


def generate_query(chance: random.Random) -> str:
    """Return a recursion in which ``y`` takes the previous ``x``, and so becomes wider only after it."""
    firsts, wide, steps = chance.choice(_COLUMNS)
    first, step = chance.choice(firsts), chance.choice(steps).format("x")
    start = differing(first, f"CAST({first} AS {wide})")
    rows = chance.choice(("medium WHERE id < 4", "large WHERE id % 1999 = 3"))
    union = chance.choice(("UNION ALL", "UNION ALL", "UNION"))
    return (
        f"WITH RECURSIVE r (n, x, y) AS (SELECT 0, {start}, {start} FROM {rows} {union} "
        f"SELECT {chance.choice(_COUNTERS)}, {step}, x FROM r WHERE n < {chance.randint(1, 4)}) SELECT * FROM r"
    )

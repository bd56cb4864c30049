"""Tests that variances and covariances of large, close numbers keep their digits, by exact arithmetic."""

from __future__ import annotations

import math
from collections.abc import Sequence
from fractions import Fraction
from unittest import mock

import pytest

from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.plan.distribute import physical
from tests.simulation.nodes.scripts import fetch, run_script

ROWS = 240
#: The groups are far apart, so one origin for all would not do. The last one has small numbers.
BASES = (1_700_000_000_000, -4_000_000_000_000_000, 1_700_000_000_000_000_000, 0)
FUNCTIONS = "var_pop({x}){w}, stddev({x}){w}, covar_samp({y}, {x}){w}, corr({y}, {x}){w}, regr_slope({y}, {x}){w}"
#: The columns n, g, big, seconds and plain.
DATA = [
    (
        n,
        n % 4,
        BASES[n % 4] + n * n % 13 * (101 if n % 4 == 2 else 1),
        1_700_000_000 + n % 4 * 10**7 + n * 7 % 11 / 1000,
        math.sin(n),
    )
    for n in range(ROWS)
]
COLUMNS = {"big": 2, "seconds": 3, "plain": 4}
PAIRS = (("big", "plain"), ("seconds", "big"))


def compute_exactly(rows: Sequence[tuple], x_name: str, y_name: str) -> list[float | None]:
    xs, ys = ([Fraction(row[COLUMNS[name]]) for row in rows] for name in (x_name, y_name))
    count, x_mean, y_mean = len(rows), sum(xs) / len(rows), sum(ys) / len(rows)
    xx, yy = sum((x - x_mean) ** 2 for x in xs), sum((y - y_mean) ** 2 for y in ys)
    xy = sum((x - x_mean) * (y - y_mean) for x, y in zip(xs, ys, strict=True))
    return [
        float(xx / count),
        math.sqrt(xx / (count - 1)) if count > 1 else None,
        float(xy / (count - 1)) if count > 1 else None,
        float(xy) / math.sqrt(xx * yy) if xx and yy else None,
        float(xy / xx) if xx else None,
    ]


def assert_close(found: Sequence[tuple], groups: Sequence[Sequence[tuple]], x: str, y: str) -> None:
    for row, rows in zip(found, groups, strict=True):
        wanted = [None if value is None else pytest.approx(value, rel=1e-11) for value in compute_exactly(rows, x, y)]
        assert list(row) == wanted, (x, y, len(rows))


async def create_table(node) -> None:
    await node.sql(
        "CREATE TABLE t (n INT, g INT, big BIGINT, seconds DOUBLE, plain DOUBLE, at TIMESTAMP) "
        "CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 0)"
    )
    rows = (f"({n}, {g}, {big}, '{seconds!r}', '{plain!r}', {n * 3_600_000})" for n, g, big, seconds, plain in DATA)
    await node.sql(f"INSERT INTO t VALUES {', '.join(rows)}")
    await node.sql("REFRESH TABLE t")


def list_groups() -> list[list[tuple]]:
    return [DATA[group::4] for group in range(4)]


@pytest.mark.parametrize("nodes", [1, 3])
def test_groups_and_rollups_keep_the_digits(nodes: int) -> None:
    async def script(node, *_) -> None:
        await create_table(node)
        for x, y in PAIRS:
            values = FUNCTIONS.format(x=x, y=y, w="")
            for items in (values, values.rpartition(", covar")[0]):  # NumPy computes the variances alone.
                found = await fetch(node, f"SELECT {items}, g FROM t GROUP BY g ORDER BY g")
                wanted = [compute_exactly(rows, x, y)[: len(found[0]) - 1] for rows in list_groups()]
                assert [list(row[:-1]) for row in found] == [pytest.approx(row, rel=1e-11) for row in wanted]
            assert_close(await fetch(node, f"SELECT {values} FROM t WHERE g = 2"), [DATA[2::4]], x, y)
            filtered = FUNCTIONS.format(x=x, y=y, w=" FILTER (WHERE g = 1)")
            assert_close(await fetch(node, f"SELECT {filtered} FROM t"), [DATA[1::4]], x, y)
            totals = await fetch(node, f"SELECT {values} FROM t WHERE g = 0 GROUP BY ROLLUP (n % 3) ORDER BY n % 3")
            assert_close(totals[-1:], [DATA[::4]], x, y)
            await node.sql(
                f"CREATE MATERIALIZED VIEW daily_{x} (day, g, a, b, c, d, e) AS "
                f"SELECT date_trunc('day', at), g, {values} FROM t GROUP BY 1, 2"
            )
            query = f"SELECT {values} FROM t GROUP BY g ORDER BY g"
            assert f"Rollup[doc.daily_{x}" in (await fetch(node, f"EXPLAIN {query}"))[0][0]
            assert_close(await fetch(node, query), list_groups(), x, y)

    run_script(script, nodes=nodes)


def test_windows_keep_the_digits() -> None:
    frames = {
        "PARTITION BY g": lambda n: DATA[n % 4 :: 4],
        "PARTITION BY g ORDER BY n": lambda n: DATA[n % 4 : n + 1 : 4],
        "PARTITION BY g ORDER BY n ROWS 5 PRECEDING": lambda n: DATA[n % 4 : n + 1 : 4][-6:],
        # The frame's first rows are close, and far from the later ones.
        "ORDER BY g, n": lambda n: sorted(DATA, key=lambda row: row[1])[: n % 4 * ROWS // 4 + n // 4 + 1],
        "PARTITION BY g ORDER BY n ROWS BETWEEN 3 PRECEDING AND 3 FOLLOWING EXCLUDE CURRENT ROW": lambda n: [
            row for row in DATA[n % 4 :: 4] if 0 < abs(row[0] - n) <= 12
        ],
    }

    async def script(node) -> None:
        await create_table(node)
        for window, frame in frames.items():
            for x, y in PAIRS[:1] if window.startswith("ORDER") else PAIRS:
                values = FUNCTIONS.format(x=x, y=y, w=" OVER w")
                found = await fetch(node, f"SELECT {values} FROM t WINDOW w AS ({window}) ORDER BY n")
                assert_close(found[::7], [frame(n) for n in range(0, ROWS, 7)], x, y)

    run_script(script)


def test_groups_have_their_own_origins_whatever_their_keys() -> None:
    keys = (
        *(f"g::{kind}" for kind in ("text", "double", "real", "numeric", "numeric(38, 2)", "byte", "timestamp", "ip")),
        *(
            "g > 1, g % 2 = 0",
            "g::numeric(38, 2) * g::numeric(30, 2)",
            "decode('f' || g, 'hex')",
            "nullif(g / 2, 0), nullif(g % 2, 0)",
            "[g]",
            "['a', g::text]",
            "{a = g}",
            "ROW(g, g::text)",
        ),
        *("g * INTERVAL '1 day'", "DATE '2024-01-01' + g", "to_jsonb(g)", "g, NULL::int", "[g, 1]::geo_point"),
    )

    async def script(node) -> None:
        await create_table(node)
        for key in keys:
            values = FUNCTIONS.format(x="big", y="plain", w="")
            found = await fetch(node, f"SELECT {values} FROM t GROUP BY {key} ORDER BY min(g)")
            assert_close(found, list_groups(), "big", "plain")
        distinct = [list({row[2]: row for row in rows}.values()) for rows in list_groups()]
        found = await fetch(node, "SELECT var_pop(DISTINCT big), corr(big, n) FROM t GROUP BY g ORDER BY g")
        wanted = [compute_exactly(rows, "big", "big")[0] for rows in distinct]
        assert [row[0] for row in found] == pytest.approx(wanted, rel=1e-11)

    run_script(script)


def test_older_nodes_get_only_the_aggregates_that_they_know() -> None:
    async def script(node, *_) -> None:
        await create_table(node)
        values = FUNCTIONS.format(x="plain", y="plain", w="")
        query = f"SELECT {values} FROM t GROUP BY g ORDER BY g"
        lacking = dict.fromkeys(("MEAN_REFINEMENTS", "SHARED_PHASES"), max(Capability) + 1)
        with mock.patch.object(physical, "Capability", mock.Mock(**lacking)):
            plan = (await fetch(node, f"EXPLAIN {query}"))[0][0]
            assert "_merge_variance(" in plan
            assert "_origin(" not in plan
            assert "_mean_offset(" not in plan
            await node.sql(
                "CREATE MATERIALIZED VIEW daily (day, g, a, b, c, d, e) AS "
                f"SELECT date_trunc('day', at), g, {values} FROM t GROUP BY 1, 2"
            )
        # The rollup has stored no refinements of its means.
        assert_close(await fetch(node, query), list_groups(), "plain", "plain")

    run_script(script, nodes=3)

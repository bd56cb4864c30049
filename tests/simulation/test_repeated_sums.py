"""Tests that a statement computes the same sums of floats once, and that this changes no other answer."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.errors import CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.model.plan.plans import UNSHARED
from cratepy.statements.session.session import Session
from tests.simulation.nodes.scripts import fetch, run_script

TOTALS = "SELECT shop, sum(x) AS total FROM sales WHERE n > {} GROUP BY shop"
#: The statements, how many relations each materializes, and their rows.
QUERIES = (
    (
        "SELECT shop FROM totals a WHERE total = (SELECT max(total) FROM totals b WHERE b.region = a.region)",
        1,
        [(4,), (5,)],
    ),
    ("SELECT a.shop FROM totals a JOIN totals b USING (total) WHERE a.shop = 1 AND b.region = 1", 1, [(1,)]),
    ("SELECT region FROM regions WHERE total = (SELECT max(total) FROM regions)", 1, [(1,)]),
    ("SELECT count(*) FROM regions a, regions b, totals c WHERE a.total = b.total AND a.total > c.total", 2, [(12,)]),
    (
        "SELECT shop FROM sales GROUP BY shop HAVING min(n) > 0 AND sum(x) = "
        "(SELECT max(s) FROM (SELECT count(*), sum(x) AS s FROM sales WHERE shop < 3 GROUP BY shop) AS t)",
        1,
        [(2,)],
    ),
    (
        "WITH w AS MATERIALIZED (SELECT * FROM totals WHERE shop > 3) SELECT shop FROM totals "
        "WHERE total IN (SELECT total FROM w) AND shop IN (SELECT shop FROM w)",
        2,
        [(4,), (5,)],
    ),
    ("SELECT count(*) FROM shares a JOIN shares b USING (n, share) WHERE a.shop = 2", 1, [(10,)]),
    ("SELECT shop FROM daily WHERE total = (SELECT max(total) FROM daily)", 1, [(5,)]),
    # These compute other rows, exact values, or values that have to differ.
    (f"SELECT count(*) FROM ({TOTALS.format(0)}) a JOIN ({TOTALS.format(6)}) b USING (total)", 0, [(0,)]),
    ("SELECT (SELECT sum(x) FROM sales) = (SELECT sum(x + 1) FROM sales)", 0, [(False,)]),
    ("SELECT (SELECT avg(n) FROM sales) = (SELECT avg(n) FROM sales)", 0, [(True,)]),
    ("SELECT (SELECT sum(x * random()) FROM sales) = (SELECT sum(x * random()) FROM sales)", 0, [(False,)]),
    (
        "SELECT count(*) FROM (SELECT shop, sum(x), sum(1 / shop) AS q FROM sales WHERE shop <> 0 GROUP BY 1) a "
        "JOIN (SELECT shop, sum(x) FROM sales GROUP BY 1) b USING (shop) WHERE q >= 0",
        0,
        [(5,)],
    ),
)
RATIO = "(SELECT sum(x * (10 / shop)) FROM sales)"
PAIRS = "SELECT count(*) FROM ratios a JOIN ratios b USING (shop) WHERE a.total = b.total AND "
#: Queries that divide by zero if they compute the sum of shop 0, each with its value. They share their sums.
RESTRICTED = (
    (f"SELECT CASE WHEN (SELECT min(shop) FROM sales) > 0 THEN {RATIO} / {RATIO} ELSE 1 END", 1),
    (f"SELECT coalesce((SELECT max(shop) FROM sales), {RATIO} + {RATIO})", 5),
    (PAIRS + "a.shop = (SELECT max(shop) FROM sales)", 1),
    (PAIRS + "a.shop = (SELECT shop FROM sales WHERE n = (SELECT min(n) FROM sales))", 1),
    (PAIRS + "a.shop = $1", 1),
    (PAIRS + "a.shop > 3", 2),
    ("SELECT shop FROM ratios WHERE shop + 1 = 2 AND total = (SELECT total FROM ratios WHERE shop * 2 = 2)", 1),
    (
        "SELECT count(*) FROM ratios WHERE total = (SELECT total FROM ratios WHERE shop = 5) "
        "AND shop = (SELECT max(shop) FROM sales)",
        1,
    ),
    ("SELECT count(*) FROM ratios a WHERE shop > 0 AND total = (SELECT max(total) FROM ratios WHERE shop = a.shop)", 5),
    ("SELECT count(*) FROM (SELECT total FROM ratios WHERE shop = 1 UNION (SELECT total FROM ratios LIMIT 0)) t", 1),
    ("SELECT count(*) FROM ratios a JOIN ratios b USING (plain)", 6),
    ("SELECT count(*) FROM ratios a JOIN ratios b USING (plain) WHERE a.shop > 0 AND a.total > 0", 5),
    ("SELECT count(*) FROM ratios a, ratios b WHERE 1 / a.low > 0 AND a.shop = 1 AND b.shop = 0 AND b.plain > 0", 1),
    (
        "SELECT count(*) FROM later a JOIN later b USING (shop, total) WHERE a.shop = (SELECT max(shop) FROM sales)",
        1,
    ),
)
#: The same for queries whose shared sums do fail, so that they run again without sharing.
UNRESTRICTED = (
    (
        "SELECT shop FROM ratios WHERE total > 0 "
        "AND shop = (SELECT max(shop) FROM ratios WHERE shop > 0 AND total > 0)",
        5,
    ),
    (
        "WITH w AS MATERIALIZED (SELECT total FROM ratios WHERE shop = (SELECT max(shop) FROM sales)) "
        "SELECT count(*) FROM w, ratios r WHERE r.shop = 1 AND r.total <> w.total",
        1,
    ),
)


async def create_tables(node) -> None:
    for statement in (
        "CREATE TABLE sales (n INT, shop INT, region INT, x DOUBLE, at TIMESTAMP) WITH (number_of_replicas = 0)",
        "INSERT INTO sales SELECT n, n % 6, n % 2, n % 6 + n / 700.0, 0 FROM generate_series(1, 60) AS g (n)",
        "REFRESH TABLE sales",
        "CREATE VIEW totals AS SELECT shop, region, sum(x) AS total FROM sales GROUP BY 1, 2",
        "CREATE VIEW regions AS SELECT region, sum(total) AS total FROM totals GROUP BY 1",
        "CREATE VIEW shares AS SELECT n, shop, x / sum(x) OVER (PARTITION BY shop) AS share FROM sales",
        "CREATE MATERIALIZED VIEW daily AS "
        "SELECT date_trunc('day', at) AS day, shop, avg(x * 2) AS total FROM sales GROUP BY 1, 2",
    ):
        await node.sql(statement)


@pytest.mark.parametrize("nodes", [1, 3])
def test_repeated_sums_are_materialized_once(nodes: int) -> None:
    async def script(node, *_) -> None:
        await create_tables(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        for query, count, rows in QUERIES:
            subplans = (await session.compile(query)).plan.subplans
            assert sum(subplan.is_materialized for subplan in subplans) == count, query
            assert sorted(await fetch(node, query)) == rows, query

    run_script(script, nodes=nodes)


@pytest.mark.parametrize("nodes", [1, 3])
def test_sharing_raises_no_error_that_the_readers_would_not(nodes: int) -> None:
    async def script(node, *_) -> None:
        await create_tables(node)
        sums = "SELECT shop, sum(x * (10 / shop)) AS total, sum(x) AS plain, min(shop) AS low FROM sales"
        await node.sql(f"CREATE VIEW ratios AS {sums} GROUP BY 1")
        await node.sql(f"CREATE VIEW later AS {sums} WHERE n > (SELECT max(n) - 20 FROM sales) GROUP BY 1")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        for query, value in RESTRICTED:
            compiled = await session.compile(query)
            *subplans, unshared = compiled.plan.subplans
            assert unshared.kind == UNSHARED, query
            compiled = msgspec.structs.replace(
                compiled, plan=msgspec.structs.replace(compiled.plan, subplans=tuple(subplans))
            )
            assert await collect_rows(await session.execute(compiled, (2,) * ("$1" in query))) == [(value,)], query
        for query, value in UNRESTRICTED:
            assert await fetch(node, query) == [(value,)], query
        for query, message in (
            (f"SELECT {RATIO} / {RATIO}", "zero"),
            (PAIRS + "a.shop = (SELECT min(shop) FROM sales)", "zero"),
            (PAIRS + "a.shop = (SELECT shop FROM sales)", "more than 1 row|zero"),
        ):
            with pytest.raises(CrateError, match=message):
                await fetch(node, query)
        await node.sql("CREATE TABLE best (shop INT)")
        steps = f"WITH a AS (INSERT INTO best {UNRESTRICTED[0][0]} RETURNING shop) SELECT * FROM a"
        assert await fetch(node, steps) == [(5,)]

    run_script(script, nodes=nodes)


def test_the_conditions_of_all_readers_reach_the_scan() -> None:
    async def script(node) -> None:
        await create_tables(node)
        query = "SELECT a.total - b.total FROM totals a, totals b WHERE a.shop = 1 AND b.shop = 2 AND a.total > 0"
        ((plan,),) = await fetch(node, f"EXPLAIN {query}")
        assert any("doc.sales" in line and "shop = 1" in line and "shop = 2" in line for line in plan.splitlines()), (
            plan
        )

    run_script(script)


def test_copies_with_their_own_parameters_share_rows_only_if_those_are_equal() -> None:
    async def script(node, *_) -> None:
        await create_tables(node)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        first, second = TOTALS.format("$1"), TOTALS.format("$2")
        compiled = await session.compile(
            f"SELECT count(*), count(*) FILTER (WHERE abs(a.total - b.total) < 1e-9) "
            f"FROM ({first}) a JOIN ({second}) b USING (shop)"
        )
        assert sum(subplan.is_materialized for subplan in compiled.plan.subplans) == 1
        for values, rows in (((3, 3), (6, 6)), ((3, 5), (6, 4)), ((0, 58), (2, 0)), ((0, None), (0, 0))):
            assert await collect_rows(await session.execute(compiled, values)) == [rows]

    run_script(script, nodes=3)


def test_each_step_of_a_write_shares_its_own_sums() -> None:
    async def script(node) -> None:
        await create_tables(node)
        await node.sql("CREATE TABLE best (shop INT)")
        best = "SELECT shop FROM totals WHERE total = (SELECT {}(total) FROM totals)"
        steps = f"WITH a AS (INSERT INTO best {best.format('max')} RETURNING shop) SELECT * FROM a UNION ALL "
        assert sorted(await fetch(node, steps + best.format("min"))) == [(0,), (5,)]
        assert await node.sql(f"DELETE FROM sales WHERE shop IN ({best.format('max')})") == 10

    run_script(script)

"""Each kind of plan for a large query on three nodes gives DuckDB's answer, moves few rows, and copes with faults."""

import re

import duckdb
import pytest
import trio

from cratepy.cluster.transport.wire import Wire
from cratepy.errors import JobKilled
from cratepy.protocols.node.frames import Kind
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_members
from tests.simulation.nodes.scripts import fetch

#: The columns and options of each table, its rows as expressions of ``g``, and their number.
TABLES = {
    "shops": ("(id INT, kind INT) CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = '0-all')", "g, g % 7", 60),
    "customers": (
        "(id INT PRIMARY KEY, login TEXT, region INT, joined DATE) CLUSTERED INTO 6 SHARDS",
        "g, 'the customer number ' || g, g % 20, ((19000 + g)::BIGINT * 86400000)::TIMESTAMP::DATE",
        600,
    ),
    "orders": (
        "(id BIGINT PRIMARY KEY, customer BIGINT, login TEXT, shop INT, day DATE) CLUSTERED INTO 3 SHARDS",
        "g, CASE WHEN g % 50 > 0 THEN g % 700 - 20 END, 'the customer number ' || g % 700, g % 70,"
        " ((19000 + g % 700)::BIGINT * 86400000)::TIMESTAMP::DATE",
        3_000,
    ),
    "lines": (
        "(order_id INT, place INT, amount INT, PRIMARY KEY (order_id, place)) CLUSTERED INTO 6 SHARDS",
        "(g - g % 2) / 2, g % 2, g % 13",
        6_000,
    ),
}
#: For each kind of plan: a query, and what EXPLAIN VERBOSE shows of it.
QUERIES = {
    "routed": (
        "SELECT count(*), sum(o.shop) FROM customers c FULL JOIN orders o ON c.id = o.customer",
        "route by",
    ),
    "routed by two columns": (
        "SELECT count(*), sum(l.amount) FROM orders o JOIN lines l ON l.order_id = o.customer AND l.place = o.shop",
        "route by customer, shop",
    ),
    "key filter": (
        """SELECT count(*), sum(region) FROM customers c
        WHERE region = 3 AND EXISTS (SELECT 1 FROM orders o WHERE o.customer = c.id)""",
        "KeyFilter",
    ),
    "key filter on texts": (
        "SELECT count(*), count(o.id) FROM customers c LEFT JOIN orders o ON o.login = c.login WHERE c.region = 3",
        "KeyFilter",
    ),
    "key filter on dates": (
        "SELECT count(*), count(o.id) FROM customers c LEFT JOIN orders o ON o.day = c.joined WHERE c.region = 3",
        "KeyFilter",
    ),
    "estimated broadcast": (
        "SELECT count(*), sum(l.amount) FROM orders o JOIN lines l ON l.order_id = o.customer WHERE o.shop = 5",
        "up to",
    ),
    "whole table": (
        "SELECT s.kind, max(o.login || s.id) FROM orders o LEFT JOIN shops s ON s.id = o.shop GROUP BY 1",
        "whole table on each node",
    ),
    "set operation": (
        "SELECT count(*) FROM (SELECT order_id FROM lines EXCEPT SELECT id FROM customers WHERE region < 9) AS rest",
        "route by order_id",
    ),
    "percentiles": (
        """SELECT place, count(*), median(order_id), percentile_disc(0.9) WITHIN GROUP (ORDER BY order_id)
        FROM lines GROUP BY 1""",
        "values near the percentiles",
    ),
    "running total": (
        """SELECT sum(total), sum(number * id) FROM (
            SELECT id, sum(shop) OVER w AS total, rank() OVER w AS number FROM orders
            WINDOW w AS (ORDER BY customer DESC NULLS FIRST)
        ) AS running""",
        "totals of earlier nodes",
    ),
    "grand total": (
        "SELECT count(*) FROM (SELECT shop, avg(shop) OVER () AS mean FROM orders) AS o WHERE shop > mean",
        "totals of all nodes",
    ),
    "shared WITH": (
        """WITH spent AS (SELECT customer, shop, sum(id) AS total FROM orders GROUP BY 1, 2)
        SELECT count(*), sum(a.total + b.total) FROM customers c
        JOIN spent a ON a.customer = c.id JOIN spent b ON b.customer = a.shop WHERE c.region = 3""",
        "shared phase",
    ),
    "deep page": ("SELECT id FROM orders ORDER BY day DESC, id LIMIT 5 OFFSET 600", "gather"),
}
#: The planner cannot know that all rows pass these conditions.
MISJUDGED = """SELECT count(*), sum(l.amount) FROM orders o JOIN lines l ON l.order_id = o.customer
    WHERE least(o.id, 1) > 0 AND least(o.id, 2) > 0 AND least(o.id, 3) > 0 AND least(o.id, 4) > 0"""


@pytest.fixture(autouse=True)
def _small_sizes(monkeypatch):
    for name in ("BROADCAST_ROWS_MAX", "NEAR_ROWS_MAX", "EAGER_SCAN_ROWS_MAX"):
        monkeypatch.setattr(limits, name, 50)
    for name, value in {"SMALL_FRAGMENT_ROWS_MAX": 2_500, "TOP_ROWS_MAX": 100, "RANK_SAMPLE_STEP": 16}.items():
        monkeypatch.setattr(limits, name, value)


@pytest.fixture(scope="module")
def oracle():
    duck = duckdb.connect()
    for name, (definition, values, count) in TABLES.items():
        duck.execute(f"CREATE TABLE {name} {definition.split(' CLUSTERED')[0]}")
        values = re.sub(r"\(\((19000.*?)\)::BIGINT.*", r"epoch_ms((\1) * 86400000)::DATE", values)
        duck.execute(f"INSERT INTO {name} SELECT {values} FROM generate_series(1, {count}) AS s(g)")
    return lambda sql: sorted(duck.execute(sql).fetchall(), key=repr)


async def _load(world):
    handler = find_master(world)
    for name, (definition, values, count) in TABLES.items():
        await handler.sql(f"CREATE TABLE {name} {definition}")
        await wait_all_started(world)
        await handler.sql(f"INSERT INTO {name} SELECT {values} FROM generate_series(1, {count}) AS s(g)")
        await handler.sql(f"REFRESH TABLE {name}")
    await trio.sleep(10)  # The nodes report the sizes of their shards.
    await handler.sql("SET closed_access_paths = 'lookup_joins'")
    return handler


async def _ask(node, sql):
    return sorted(await fetch(node, sql), key=repr)


async def _explain(node, options, sql):
    return "\n".join(str(value) for row in await fetch(node, f"EXPLAIN {options} {sql}") for value in row)


def _list_figures(profile, name):
    return [int(figure) for figure in re.findall(rf"^Phase .* {name}=(\d+)", profile, re.MULTILINE)]


def test_each_plan_is_chosen_and_right_also_with_little_memory(oracle):
    async def script(world):
        handler = await _load(world)
        plans = {name: await _explain(handler, "VERBOSE", sql) for name, (sql, _) in QUERIES.items()}
        assert [name for name, (_, mark) in QUERIES.items() if mark not in plans[name]] == []
        for name, (sql, _) in QUERIES.items():
            assert await _ask(handler, sql) == oracle(sql), name
        await handler.sql("SET memory.operation_limit = 1048576")
        for name, (sql, _) in QUERIES.items():
            assert await _ask(handler, sql) == oracle(sql), name

    run_scenario(script)


def test_keys_reach_the_scans_unless_they_are_too_many(oracle, monkeypatch):
    async def script(world):
        handler = await _load(world)
        sql, _ = QUERIES["key filter"]
        filtered = await _explain(handler, "ANALYZE", sql)
        # The 30 customers have 150 orders, of 3,000. No phase gets more than the scan of the customers.
        assert max(_list_figures(filtered, "read")) < 300
        assert re.search(r"Processor time: \S+=[\d.]+ ms, \S+=.*\nBusiest node: \S+, share=\d+%", filtered)
        monkeypatch.setattr(limits, "EXCHANGE_FILTER_KEYS_MAX", 9)
        assert await _ask(handler, sql) == oracle(sql)
        monkeypatch.setattr(limits, "EXCHANGE_FILTER_KEYS_MAX", 1_000)
        await handler.sql("SET closed_access_paths = 'lookup_joins, join_filters'")
        plain = await _explain(handler, "ANALYZE", sql)
        assert sum(_list_figures(plain, "read")) > 6_000
        assert 2 * sum(_list_figures(filtered, "sent")) < sum(_list_figures(plain, "sent"))

    run_scenario(script)


def test_broadcast_keys_reach_the_scans():
    async def script(world):
        handler = await _load(world)
        sql = "SELECT sum(o.id + c.id) FROM orders o JOIN customers c ON c.id = o.customer WHERE c.region = 3"
        profile = await _explain(handler, "ANALYZE", sql)
        assert "broadcast" in profile
        assert max(_list_figures(profile, "read")) < 300  # Each node has 1,000 orders.

    run_scenario(script)


def test_computed_key_of_a_join_is_no_column_of_a_union(oracle):
    async def script(world):
        sql = """SELECT count(*), sum(id) FROM (
            SELECT id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM lines l WHERE l.order_id = o.id + 9)
            UNION ALL SELECT id FROM orders
        ) AS both_kinds"""
        assert await _ask(await _load(world), sql) == oracle(sql)

    run_scenario(script)


def test_grouping_with_two_readers_is_computed_once():
    async def script(world):
        handler = await _load(world)
        sql, _ = QUERIES["shared WITH"]
        once = sum(_list_figures(await _explain(handler, "ANALYZE", sql), "read"))
        await handler.sql("SET closed_access_paths = 'lookup_joins, shared_groups, join_filters'")
        twice = sum(_list_figures(await _explain(handler, "ANALYZE", sql), "read"))
        assert once < twice - 2_000

    run_scenario(script)


def test_no_node_gets_all_rows_of_an_ordered_step():
    async def script(world):
        handler = await _load(world)
        names = ("percentiles", "running total", "grand total", "deep page")
        percentiles, running, grand, page = [await _explain(handler, "ANALYZE", QUERIES[name][0]) for name in names]
        assert sum(_list_figures(percentiles, "sent")) < 16_000  # The rows that would move have 32,000 bytes.
        assert max(_list_figures(running, "read")) < 1_200
        assert max(_list_figures(grand, "read")) < 1_200
        assert sum(_list_figures(grand, "sent")) < 3_000
        assert max(_list_figures(page, "read")) < 700  # Each of the three nodes has 605 first rows of its own.

    run_scenario(script)


def test_outer_filter_does_not_see_the_carry_row():
    async def script(world):
        handler = await _load(world)
        await handler.sql("SET closed_access_paths = 'few_rows, small_batches'")
        sql = "SELECT count(*) FROM (SELECT row_number() OVER (ORDER BY id) AS n FROM orders) AS o WHERE 1000 / n > 3"
        assert "ranges of" in await _explain(handler, "VERBOSE", sql)
        assert await fetch(handler, sql) == [(250,)]

    run_scenario(script)


def test_running_total_without_an_outer_order_comes_in_the_order_of_its_window():
    async def script(world):
        handler = await _load(world)
        sql = "SELECT n FROM (SELECT count(*) OVER (ORDER BY id) AS n FROM orders) AS o WHERE n % 100 = 0"
        assert "ranges of" not in await _explain(handler, "VERBOSE", sql)
        assert await fetch(handler, sql) == [(n,) for n in range(100, 3_001, 100)]

    run_scenario(script)


def test_broadcast_with_more_rows_than_estimated_is_given_up(oracle):
    async def script(world):
        handler = await _load(world)
        await handler.sql("INSERT INTO orders (id, customer) SELECT g, 1 FROM generate_series(3001, 30000) AS s(g)")
        await handler.sql("REFRESH TABLE orders")
        wanted = [(oracle(MISJUDGED)[0][0] + 2 * 27_000, oracle(MISJUDGED)[0][1] + 5 * 27_000)]
        assert "up to" in await _explain(handler, "VERBOSE", MISJUDGED)
        assert "a broadcast had more rows than estimated" in await _explain(handler, "ANALYZE", MISJUDGED)
        assert await _ask(handler, MISJUDGED) == wanted
        assert "a broadcast has recently had too many rows" in await _explain(handler, "ANALYZE", MISJUDGED)

    run_scenario(script)


class _Frames:
    """Sets an event when the nodes have opened a number of streams."""

    def __init__(self, monkeypatch):
        self._left, self._reached = 0, trio.Event()
        send = Wire.send

        def count(wire, kind, *arguments, **options):
            self._left -= kind is Kind.STREAM_OPEN
            if self._left <= 0:
                self._reached.set()
            send(wire, kind, *arguments, **options)

        monkeypatch.setattr(Wire, "send", count)

    def expect(self, streams):
        self._left, self._reached = streams, trio.Event()
        return self._reached


def test_killed_query_leaves_no_work(monkeypatch):
    async def script(world):
        handler, frames = await _load(world), _Frames(monkeypatch)

        async def run_until_killed(sql):
            with pytest.raises(JobKilled):
                await fetch(handler, sql)

        for sql, _ in QUERIES.values():
            async with trio.open_nursery() as nursery:
                opened = frames.expect(1)
                nursery.start_soon(run_until_killed, sql)
                await opened.wait()
                await handler.sql("KILL ALL")
            await trio.sleep(1)
            others = "SELECT name FROM sys.operations WHERE job_id NOT IN (SELECT id FROM sys.jobs)"
            assert await fetch(handler, others) == []

    run_scenario(script)


def test_query_that_loses_a_node_is_repeated_on_the_others(oracle, monkeypatch):
    async def script(world):
        handler, frames = await _load(world), _Frames(monkeypatch)
        lost = next(name for name in world.names if name != handler.name)

        async def crash(opened):
            await opened.wait()
            world.crash(lost, is_power_cut=False)

        for name, (sql, _) in QUERIES.items():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(crash, frames.expect(1))
                assert await _ask(handler, sql) == oracle(sql), name
            world.start(lost)
            await wait_members(world, 3)
            await wait_all_started(world)
            await trio.sleep(10)

    run_scenario(script)

"""Checks that joins with a small input read only the rows that they need, and give the answers of plain joins."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.distributed import phases
from cratepy.execution.distributed.queries import QueryRunner
from cratepy.execution.engine.engine import Engine
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.scan import sources
from cratepy.model.plan.relations import ALL_ROWS, Barrier, Scan
from cratepy.sql.plan.lookups import joins
from cratepy.sql.plan.lookups.tracing import list_join_links, list_sources
from cratepy.statements.session.session import Session
from tests.named_limits import limits
from tests.simulation.nodes.scripts import run_local_script, run_script
from tests.sql.plan.building import Builder

_TABLES: Final = {
    "customers": ("id int PRIMARY KEY, email text, token uuid", "n, 'e' || n, md5(n::text)::uuid", 1),
    "orders": (
        "id bigint PRIMARY KEY, customer int, token uuid, total int",
        "n, n / 2, md5((n / 2)::text)::uuid, n",
        2,
    ),
    "lines": ("order_id bigint, place int, product int, PRIMARY KEY (order_id, place)", "n / 2, n % 2, n", 4),
}
_JOINED: Final = "customers c JOIN orders o ON o.customer = c.id"
_CHAIN: Final = f"SELECT l.product FROM {_JOINED} JOIN lines l ON l.order_id = o.id WHERE c.email = 'e{{}}' ORDER BY 1"
_OWN: Final = "FROM orders o WHERE o.customer = c.id"
_QUERIES: Final = (
    _CHAIN.format(7),
    _CHAIN.format("nobody"),
    "SELECT l.product FROM orders o JOIN lines l ON l.order_id = o.id WHERE o.id = 9 ORDER BY 1",
    "SELECT id FROM orders WHERE customer IN (SELECT id FROM customers WHERE email = 'e7') ORDER BY 1",
    f"SELECT id FROM customers c WHERE email = 'e7' AND NOT EXISTS (SELECT 1 {_OWN} AND total > 99)",
    f"SELECT (SELECT o.id {_OWN} ORDER BY total DESC LIMIT 1) FROM customers c WHERE email = 'e7'",
    f"SELECT x.id FROM customers c, LATERAL (SELECT o.id {_OWN} ORDER BY total LIMIT 1) x WHERE email = 'e7'",
    f"SELECT x.n FROM customers c, LATERAL (SELECT count(*) AS n {_OWN}) x WHERE email = 'e7'",
    "SELECT o.id FROM unnest([3, 4]) AS u (n) JOIN orders o ON o.customer = n ORDER BY 1",
)
#: Each page with the table that it is joined to. How many rows the search for the first ones reads is up to the scan.
_PAGES: Final = (
    (
        "customers",
        "SELECT email FROM orders o LEFT JOIN customers c ON c.id = customer ORDER BY total LIMIT 3 OFFSET 150",
    ),
    ("orders", f"SELECT c.id, (SELECT count(*) {_OWN}) FROM customers c ORDER BY c.id LIMIT 3"),
    (
        "orders",
        "SELECT o.id FROM customers c LEFT JOIN orders o ON customer = c.id ORDER BY c.id, o.id LIMIT 3 OFFSET 1",
    ),
    ("orders", f"SELECT c.id, sum(total) FROM {_JOINED} GROUP BY 1 ORDER BY 1 LIMIT 3 OFFSET 1"),
    ("customers", f"SELECT o.id FROM {_JOINED} WHERE c.id % 3 <> 0 ORDER BY total LIMIT 4"),
    ("orders", f"SELECT email, count(*) FROM {_JOINED} GROUP BY c.id, email ORDER BY email LIMIT 3"),
    ("orders", f"SELECT c.id, (SELECT count(*) {_OWN}) FROM customers c ORDER BY upper(email) LIMIT 3"),
)
_WRITES: Final = (
    "UPDATE lines SET product = product FROM orders o WHERE o.id = order_id AND o.customer = 7",
    "MERGE INTO lines l USING (SELECT id FROM orders WHERE customer = 7) o ON order_id = o.id "
    "WHEN MATCHED THEN UPDATE SET product = l.product",
)


class Shop:
    """A session on the three tables, which notes the rows that the scans of each statement return on any node."""

    def __init__(self, node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        self.node, self.read = node, list[tuple[str, int]]()
        self.session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        self._customers = 0
        read_leaf = phases.read_leaf

        def count_rows(leaf: Any, *arguments: Any) -> Any:
            found = read_leaf(leaf, *arguments)
            if isinstance(leaf, Scan):
                self.read.append((leaf.table.name, found.row_count))
            return found

        monkeypatch.setattr(phases, "read_leaf", count_rows)

    async def run(self, text: str) -> Any:
        self.read.clear()
        result = await self.session.execute(await self.session.compile(text))
        return result.rowcount if result.columns is None else [tuple(row) for row in await collect_rows(result)]

    async def grow(self, customers: int) -> None:
        for name, (columns, values, factor) in _TABLES.items():
            await self.run(
                f"CREATE TABLE IF NOT EXISTS {name} ({columns}) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)"
            )
            numbers = f"generate_series({self._customers * factor}, {customers * factor - 1}) AS g (n)"
            await self.run(f"INSERT INTO {name} SELECT {values} FROM {numbers}")
            await self.run(f"OPTIMIZE TABLE {name}")
        self._customers = customers
        await trio.sleep(15)  # The nodes tell each other the sizes of their tables.

    async def compare(self, text: str, table: str = "") -> int:
        """Check a query against the plain join, and return the rows that it has read of one table or of all."""
        await self.run("SET closed_access_paths = 'lookup_joins'")
        wanted = await self.run(text)
        await self.run("SET closed_access_paths = ''")
        assert [await self.run(text), await self.run(text)] == [wanted, wanted], text
        return sum(rows for name, rows in self.read if table in ("", name))

    async def explain(self, text: str) -> str:
        return str(await self.run(f"EXPLAIN ANALYZE {text}"))


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
def test_the_rows_that_are_read_do_not_grow_with_the_tables(monkeypatch: pytest.MonkeyPatch, nodes: int) -> None:
    async def script(node: Any, *_: Any) -> None:
        shop, counts = Shop(node, monkeypatch), []
        for customers in (2_100, 4_200):
            await shop.grow(customers)
            read = {text: await shop.compare(text) for text in (*_QUERIES, *_WRITES)}
            read |= {text: await shop.compare(text, table) for table, text in _PAGES}
            delete = f"DELETE FROM lines USING orders o WHERE o.id = order_id AND o.customer = {customers - 1}"
            assert await shop.run(delete) == 4
            counts.append(read | {"delete": sum(rows for _, rows in shop.read)})
        assert {text: rows for text, rows in counts[1].items() if rows > 16} == {}
        assert counts[0] == counts[1]
        monkeypatch.delattr(QueryRunner, "_start_stream")
        for text in (_CHAIN.format(7), *(text for _, text in _PAGES)):
            assert await shop.run(text)

    run_script(script, nodes=nodes)


def test_rare_groups_are_sought_in_rounds_only_with_an_index(monkeypatch: pytest.MonkeyPatch) -> None:
    text = f"SELECT c.id FROM {_JOINED} GROUP BY c.id, email HAVING sum(total) > 8390 ORDER BY email LIMIT 10"

    async def count_scans(shop: Shop) -> int:
        assert await shop.run(text) == [(2098,), (2099,)]
        return sum(table == "orders" for table, _ in shop.read)

    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        await shop.grow(2_100)
        assert await count_scans(shop) == 1
        await shop.run("CREATE INDEX ON orders (customer)")
        assert await count_scans(shop) > 1

    run_script(script, nodes=1)


def test_the_real_number_of_keys_decides(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        await shop.grow(2_100)
        by_prefix = f"SELECT count(*), sum(total) FROM {_JOINED} WHERE email LIKE '{{}}%'"
        assert "lookup_joins: taken" in await shop.explain(by_prefix.format("e123"))
        by_token = "SELECT o.id FROM customers c LEFT JOIN orders o ON o.token = c.token WHERE email = 'e7' ORDER BY 1"
        assert await shop.run(by_token) == [(14,), (15,)]
        assert "lookup_joins: taken" in await shop.explain(by_token)
        too_many = (
            by_prefix.format("e"),
            "SELECT count(*) FROM orders o JOIN lines l ON l.order_id = o.id % 2 WHERE nullif(total, total) IS NULL",
            f"SELECT o.id FROM {_JOINED} WHERE c.id / 2099 <> 0 ORDER BY total LIMIT 1",
            f"SELECT c.id, (SELECT count(*) {_OWN}) FROM customers c ORDER BY c.id LIMIT (SELECT NULL::int)",
        )
        for text in too_many:
            await shop.compare(text)
            assert "lookup_joins: declined" in (explained := await shop.explain(text)), explained
        with pytest.raises(CrateError, match="by zero"):
            await shop.run(f"SELECT o.id FROM {_JOINED} WHERE email = 'e7' AND 1 / (c.id - 7) > 0")
        monkeypatch.setattr(limits, "KEY_LIST_BYTES_MAX", 1)
        assert "too many rows or keys" in await shop.explain(_CHAIN.format(7))

    run_script(script)


def test_lookups_see_what_the_plain_join_sees(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        await shop.grow(2_100)
        await shop.run("ALTER TABLE customers SET (refresh_interval = 0)")
        await shop.run("SELECT max(email) FROM customers")  # This refreshes for the session's own writes.
        await node.sql("UPDATE customers SET email = 'new' WHERE id = 7")
        assert await shop.compare(by_total := f"SELECT email FROM {_JOINED} WHERE total = 14") == 2
        assert await shop.run(by_total) == [("e7",)]
        named = f"SELECT DISTINCT email FROM {_JOINED} JOIN lines ON order_id = o.id WHERE o.id = 14"
        assert await shop.run(named) == [("new",)]
        assert await shop.run("SELECT (SELECT email FROM customers WHERE id = n) FROM unnest([7]) u (n)") == [("new",)]

    run_script(script)


def test_keys_select_partitions_and_shards(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        await shop.run("CREATE TABLE visits (day int, who int) PARTITIONED BY (day) CLUSTERED BY (who) INTO 2 SHARDS")
        await shop.run("INSERT INTO visits SELECT n % 3, n FROM generate_series(1, 30) g (n)")
        await shop.run("SET force_optimizations = on")
        text = "SELECT who FROM (VALUES (1, 4)) v (day, who) JOIN visits USING (day, who)"
        with mock.patch.object(sources, "_read_scan", wraps=sources._read_scan) as scan:
            assert await shop.run(text) == [(4,)]
        assert {len(call.args[1]) for call in scan.call_args_list} == {1}

    run_script(script)


def test_padded_keys_reach_an_index(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        await shop.run("CREATE TABLE parts (n int, code char(6)) CLUSTERED INTO 1 SHARDS")
        await shop.run("INSERT INTO parts SELECT n, 'c' || n / 2 FROM generate_series(1, 2100) g (n)")
        await shop.run("CREATE INDEX ON parts (code)")
        await trio.sleep(15)
        assert await shop.compare("SELECT b.n FROM parts a JOIN parts b USING (code) WHERE a.n = 7 ORDER BY 1") == 3

    run_script(script)


def test_no_keys_come_from_below_a_barrier() -> None:
    build = Builder()
    hidden = build.equal_join(build.scan("ta"), build.scan("tb"), "ta.id", "tb.ta_id")
    view = Barrier(hidden, ALL_ROWS)
    (link,) = list_join_links(build.equal_join(view, build.scan("tc"), "tb.id", "tc.tb_id"), to_left=False)
    assert [source.rows for source in list_sources(link)] == [view]


def test_a_repeated_chain_needs_no_job_and_no_compilation(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        await shop.grow(2_100)
        for number in range(8):
            await shop.run(_CHAIN.format(number))
        first, second = [(await shop.session.compile(_CHAIN.format(number))).plan for number in (20, 21)]
        assert first is second
        assert first.lookups is not None
        monkeypatch.delattr(QueryRunner, "query")
        assert await shop.run(_CHAIN.format(10)) == [(40,), (41,), (42,), (43,)]

    run_script(script)


def test_correlated_subqueries_need_no_engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(node: Any) -> None:
        shop = Shop(node, monkeypatch)
        for name, (columns, values, factor) in _TABLES.items():
            await shop.run(f"CREATE TABLE {name} ({columns}) CLUSTERED INTO 1 SHARDS")
            await shop.run(f"INSERT INTO {name} SELECT {values} FROM generate_series(0, {10 * factor}) AS g (n)")
        with pytest.raises(CrateError, match="more than 1 row"):
            await shop.run(f"SELECT (SELECT o.id {_OWN}) FROM customers c WHERE email = 'e7'")
        monkeypatch.delattr(Engine, "run_small")
        assert await shop.run(_QUERIES[5]) == [(15,)]
        assert await shop.run(
            "SELECT (SELECT email FROM customers WHERE id = customer) FROM orders WHERE total = 9"
        ) == [("e4",)]

    # This node does not learn the sizes of its tables, and the setting would force the engine too.
    monkeypatch.setattr(joins, "is_forced", lambda _: True)
    run_local_script(script, tmp_path)

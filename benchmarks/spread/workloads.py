"""Defines the tables and the queries whose gain is measured."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import pyarrow.parquet

from benchmarks import tpcds, tpch
from harness.processes import Node

SHARDS: Final = 6
_LOAD_TIMEOUT_S: Final = 3_600
LAYOUT: Final = f"INTO {SHARDS} SHARDS WITH (number_of_replicas = 0)"

OTHER_QUERIES: Final = {
    "distinct values": "SELECT count(DISTINCT l_partkey), count(DISTINCT l_comment) FROM lineitem",
    "many groups": "SELECT l_partkey, sum(l_quantity) FROM lineitem GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "percentiles": """
        SELECT l_returnflag, percentile_cont(0.9) WITHIN GROUP (ORDER BY l_extendedprice) FROM lineitem GROUP BY 1""",
    "window by customer": """
        SELECT count(*) FROM (
            SELECT row_number() OVER (PARTITION BY o_custkey ORDER BY o_orderdate, o_orderkey) AS place FROM orders
        ) AS numbered WHERE place = 3""",
    "running total": """
        SELECT max(total) FROM (
            SELECT sum(o_shippriority + 1) OVER (ORDER BY o_orderdate, o_orderkey) AS total FROM orders
        ) AS running""",
    "deep page": "SELECT o_orderkey FROM orders ORDER BY o_totalprice DESC, o_orderkey LIMIT 10 OFFSET 50000",
    "EXCEPT": """
        SELECT count(*) FROM (
            SELECT l_orderkey FROM lineitem WHERE l_shipmode = 'AIR'
            EXCEPT SELECT o_orderkey FROM orders WHERE o_orderstatus = 'F'
        ) AS unfinished""",
    "shared WITH": """
        WITH sales AS (SELECT l_partkey, sum(l_extendedprice) AS total FROM lineitem GROUP BY 1)
        SELECT count(*) FROM sales WHERE total > (SELECT avg(total) FROM sales)""",
    "NOT IN": """
        SELECT count(*) FROM orders WHERE o_orderkey NOT IN (SELECT l_orderkey FROM lineitem WHERE l_quantity > 45)""",
}
#: Half of the rows of ``views`` belong to one order.
SKEWED_QUERIES: Final = {
    "all rows": """
        SELECT o_orderpriority, count(*), sum(seconds) FROM views JOIN orders ON o_orderkey = order_id GROUP BY 1""",
    "filtered": """
        SELECT count(*), max(o_totalprice) FROM views JOIN orders ON o_orderkey = order_id WHERE o_orderstatus = 'O'""",
    "left join": """
        SELECT count(o_custkey), sum(seconds) FROM views LEFT JOIN orders ON o_orderkey = order_id""",
}


@dataclass(frozen=True)
class Workload:
    """Queries over the tables that ``load`` creates at a scale factor, and the gain that is wanted by cluster size."""

    load: Callable[[Node, float], None]
    list_queries: Callable[[], Mapping[str, str]]
    aims: Mapping[int, float]
    search_path: str = "doc"
    #: A statement that another client repeats during the queries, with a new number as its parameter each time.
    write: str | None = None


def _has_table(node: Node, schema: str, name: str) -> bool:
    question = "SELECT 1 FROM information_schema.tables WHERE table_schema = ? AND table_name = ?"
    return bool(node.sql(question, [schema, name])["rows"])


def _load_tpch_table(node: Node, factor: float, schema: str, name: str, layout: str) -> None:
    if _has_table(node, schema, name):
        return
    file = tpch.files(factor)[name]
    columns = tpch.define_columns(pyarrow.parquet.read_schema(file))
    node.sql(f"CREATE TABLE {schema}.{name} ({columns}, PRIMARY KEY ({tpch.KEYS[name]})) CLUSTERED {layout}")
    node.sql(f"COPY {schema}.{name} FROM '{file}' WITH (shared = true)", timeout_s=_LOAD_TIMEOUT_S)
    node.sql(f"OPTIMIZE TABLE {schema}.{name}", timeout_s=_LOAD_TIMEOUT_S)


def _load_tpch(node: Node, factor: float) -> None:
    for name in tpch.KEYS:
        layout = "INTO 1 SHARDS WITH (number_of_replicas = 0)" if name in ("region", "nation") else LAYOUT
        _load_tpch_table(node, factor, "doc", name, layout)


def load_written_sources(node: Node, factor: float, *, has_quantities: bool) -> None:
    """Load the orders and, if asked, the only two columns of their lines that a write reads."""
    _load_tpch_table(node, factor, "doc", "orders", LAYOUT)
    if has_quantities and not _has_table(node, "doc", "quantities"):
        node.sql(f"CREATE TABLE quantities (l_orderkey bigint, l_quantity double) CLUSTERED {LAYOUT}")
        file = tpch.files(factor)["lineitem"]
        node.sql(f"COPY quantities (l_orderkey, l_quantity) FROM '{file}'", timeout_s=_LOAD_TIMEOUT_S)
        node.sql("OPTIMIZE TABLE quantities", timeout_s=_LOAD_TIMEOUT_S)


def _load_lines_by_order(node: Node, factor: float) -> None:
    _load_tpch(node, factor)
    _load_tpch_table(node, factor, "by_order", "lineitem", f"BY (l_orderkey) {LAYOUT}")


def _load_copied_dimensions(node: Node, factor: float) -> None:
    _load_tpch(node, factor)
    for name in ("region", "nation", "supplier", "customer", "part"):
        _load_tpch_table(node, factor, "copied", name, "INTO 1 SHARDS WITH (number_of_replicas = '0-all')")
    node.wait_for_copies(_LOAD_TIMEOUT_S)


def _load_views(node: Node, factor: float) -> None:
    _load_tpch(node, factor)
    if not _has_table(node, "doc", "views"):
        node.sql(f"CREATE TABLE views (order_id bigint, seconds double) CLUSTERED {LAYOUT}")
        rows = "SELECT CASE WHEN l_partkey % 2 = 0 THEN 1 ELSE l_orderkey END, l_quantity FROM lineitem"
        node.sql(f"INSERT INTO views {rows}", timeout_s=_LOAD_TIMEOUT_S)
        node.sql("OPTIMIZE TABLE views", timeout_s=_LOAD_TIMEOUT_S)


def _load_tpcds(node: Node, _factor: float) -> None:
    tpcds.generate()
    if not _has_table(node, "doc", "web_site"):
        tpcds.load(node)


def _list_queries_of_orders() -> dict[str, str]:
    return {name: text for name, text in tpch.queries().items() if "o_orderkey" in text}


WORKLOADS: Final = {
    "tpch": Workload(_load_tpch, tpch.queries, {3: 2.0, 6: 2.8}),
    "by_order": Workload(_load_lines_by_order, tpch.queries, {3: 2.4, 6: 3.5}, search_path="by_order, doc"),
    "copied": Workload(_load_copied_dimensions, tpch.queries, {3: 2.0, 6: 2.8}, search_path="copied, doc"),
    "others": Workload(_load_tpch, lambda: OTHER_QUERIES, {3: 2.0, 6: 3.0}),
    "skew": Workload(_load_views, lambda: SKEWED_QUERIES, {3: 1.0, 6: 1.0}),
    "tpcds": Workload(_load_tpcds, tpcds.generate, {3: 1.0, 6: 1.0}),
    # No query reads the clerk, so the clusters still give equal answers.
    "written": Workload(
        _load_tpch,
        _list_queries_of_orders,
        {3: 2.0, 6: 2.8},
        write="UPDATE orders SET o_clerk = 'changed' WHERE o_orderkey = ?",
    ),
}

"""Measures large writes, imports and exports on clusters of several sizes, and on PostgreSQL."""

from __future__ import annotations

import contextlib
import re
import statistics
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psycopg
import pyarrow.csv
import pyarrow.parquet

from benchmarks import tpch
from benchmarks.common import Claim
from benchmarks.scale.meters import read_cpu_seconds, read_traffic
from benchmarks.spread.measuring import Client, Cost
from benchmarks.spread.workloads import LAYOUT, load_written_sources
from harness.postgres import postgres_server
from harness.processes import Node

_GAIN_AIMS: Final = {3: 2.4, 6: 4.0}
_SENT_MB_AIM: Final = 2
_CONDITIONAL_AIM: Final = 1.3
#: DuckDB's default. Nodes divide a Parquet file by its row groups.
_ROW_GROUP_ROWS: Final = 122_880
_KEY_ROUNDS: Final = 7
_KEYS_PER_ROUND: Final = 300
_PLAIN_UPDATE: Final = "UPDATE copied SET o_shippriority = o_shippriority + 1 WHERE o_orderkey = %s"
_CONDITIONAL_UPDATE: Final = f"{_PLAIN_UPDATE} AND o_shippriority >= 0 RETURNING o_shippriority"
_SUMS: Final = "count(*), sum(o_orderkey), sum(o_shippriority), sum(floor(o_totalprice)::bigint)"


@dataclass(frozen=True)
class Write:
    """A statement, and a query whose answer must be the same everywhere after it."""

    sql: str
    check: str = f"SELECT {_SUMS} FROM copied"
    postgres_sql: str | None = None
    #: The most processor time that one node should take, as a multiple of PostgreSQL's.
    postgres_aim: float | None = None
    #: True if no row has to leave its node.
    is_in_place: bool = False
    #: The earlier writes that fill its tables.
    needs: tuple[str, ...] = ("INSERT SELECT",)


#: Each runs once, in this order. PostgreSQL has no reader of Parquet, so it reads CSV both times.
WRITES: Final = {
    "INSERT SELECT": Write("INSERT INTO copied SELECT * FROM orders", is_in_place=True, needs=()),
    "CREATE TABLE AS": Write(
        "CREATE TABLE totals AS SELECT l_orderkey, sum(l_quantity) AS q FROM quantities GROUP BY 1",
        check="SELECT count(*), sum(q) FROM totals",
        needs=(),
    ),
    "UPDATE of a third": Write(
        "UPDATE copied SET o_shippriority = 1 WHERE o_orderkey % 3 = 0", postgres_aim=1.2, is_in_place=True
    ),
    "UPDATE with a join": Write(
        "UPDATE copied c SET o_shippriority = 2 FROM totals t WHERE t.l_orderkey = c.o_orderkey AND t.q > 200",
        needs=("INSERT SELECT", "CREATE TABLE AS"),
    ),
    "upsert": Write(
        """INSERT INTO copied SELECT * FROM orders WHERE o_custkey % 4 = 0
        ON CONFLICT (o_orderkey) DO UPDATE SET o_totalprice = excluded.o_totalprice + 1""",
        postgres_aim=1.2,
        is_in_place=True,
    ),
    "DELETE of a half": Write("DELETE FROM copied WHERE o_orderstatus = 'F'", postgres_aim=2, is_in_place=True),
    **{
        f"COPY FROM {kind}": Write(
            f"COPY from_{kind} FROM '{{folder}}/orders.{kind}' WITH (shared = true)",
            check=f"SELECT {_SUMS} FROM from_{kind}",
            postgres_sql=f"COPY from_{kind} FROM '{{folder}}/orders.csv' CSV HEADER",
            needs=(),
        )
        for kind in ("parquet", "csv")
    },
    "COPY TO": Write(
        "COPY orders TO DIRECTORY '{folder}/export' WITH (shared = true)",
        check="SELECT count(*) FROM orders",
        postgres_sql="COPY (SELECT row_to_json(orders) FROM orders) TO '{folder}/orders.json'",
        needs=(),
    ),
}
_BY_KEY: Final = "UPDATE by key"
_TARGETS: Final = ("copied", "from_parquet", "from_csv")


def measure_writes(clusters: Sequence[Sequence[Node]], *, factor: float, only: str) -> list[Claim]:
    """Run the writes whose names match ``only``, and those that they need. The first cluster is the single node."""
    names = {name for name in WRITES if re.search(only, name)}
    names |= {needed for name in names for needed in WRITES[name].needs}
    names |= {"INSERT SELECT"} if re.search(only, _BY_KEY) else set()
    has_quantities = "CREATE TABLE AS" in names
    columns = tpch.define_columns(pyarrow.parquet.read_schema(tpch.files(factor)["orders"]))
    definition = f"({columns}, PRIMARY KEY (o_orderkey))".replace(" double", " double precision")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        postgres = stack.enter_context(psycopg.connect(stack.enter_context(postgres_server()).dsn, autocommit=True))
        _prepare_postgres(postgres, folder, definition, factor=factor, has_quantities=has_quantities)
        for node, *_ in clusters:
            _drop_targets(node)
            stack.callback(_drop_targets, node)
            node.wait_for_copies(60)
            load_written_sources(node, factor, has_quantities=has_quantities)
            for table in _TARGETS:
                node.sql(f"CREATE TABLE {table} {definition} CLUSTERED {LAYOUT}")
        clients = [stack.enter_context(contextlib.closing(Client(nodes, "doc"))) for nodes in clusters]
        claims, costs = [], []
        for name in filter(names.__contains__, WRITES):
            postgres_ms, wanted = _run_on_postgres(postgres, WRITES[name], folder)
            costs.append([_run(*pair, WRITES[name], folder, wanted) for pair in zip(clients, clusters, strict=True)])
            claims += _compare(name, costs[-1], postgres_ms, list(map(len, clusters[1:])))
        for at, size in enumerate(map(len, clusters[1:]) if costs else (), 1):
            alone, busiest = (statistics.geometric_mean(own[n].busiest_ms for own in costs) for n in (0, at))
            claims.append(_claim_gain(f"writes, geometric mean of {len(costs)}", alone, busiest, size))
        if re.search(only, _BY_KEY):
            claims += map(_compare_key_updates, clients, clusters)
    return claims


def _drop_targets(node: Node) -> None:
    for table in (*_TARGETS, "totals"):
        node.sql(f"DROP TABLE IF EXISTS {table}")


def _prepare_postgres(postgres: Any, folder: Path, definition: str, *, factor: float, has_quantities: bool) -> None:
    """Put the files into the folder, and load PostgreSQL's tables from them."""
    files = tpch.files(factor)
    folder.chmod(0o1777)  # The server may run as another user.
    postgres.execute("SET max_parallel_workers_per_gather = 0")  # Only the session's own process is measured.
    for table in ("orders", *_TARGETS):
        postgres.execute(f"CREATE TABLE {table} {definition}")
    sources = {"orders": pyarrow.parquet.read_table(files["orders"])}
    pyarrow.parquet.write_table(sources["orders"], folder / "orders.parquet", row_group_size=_ROW_GROUP_ROWS)
    if has_quantities:
        postgres.execute("CREATE TABLE quantities (l_orderkey bigint, l_quantity float8)")
        sources["quantities"] = pyarrow.parquet.read_table(files["lineitem"], columns=["l_orderkey", "l_quantity"])
    for table, rows in sources.items():
        plain = [(one.name, pyarrow.string() if one.type == pyarrow.string_view() else one.type) for one in rows.schema]
        pyarrow.csv.write_csv(rows.cast(pyarrow.schema(plain)), folder / f"{table}.csv")
        postgres.execute(f"COPY {table} FROM '{folder}/{table}.csv' CSV HEADER")


def _run_on_postgres(postgres: Any, write: Write, folder: Path) -> tuple[float, tuple[int, list[Any]]]:
    """Return the processor milliseconds of a write, and its row count with the answer of its check."""
    postgres.execute("VACUUM ANALYZE")
    before = read_cpu_seconds(postgres.info.backend_pid)
    count = postgres.execute((write.postgres_sql or write.sql).format(folder=folder)).rowcount
    used = read_cpu_seconds(postgres.info.backend_pid) - before
    return used * 1000, (count, postgres.execute(write.check).fetchall())


def _run(client: Client, nodes: Sequence[Node], write: Write, folder: Path, wanted: tuple[int, list[Any]]) -> Cost:
    """Return the cost of a write on a cluster. Raise RuntimeError if its outcome differs from PostgreSQL's."""
    client.wait_until_quiet()
    before = read_traffic(nodes)
    used, elapsed_ms = client.measure(write.sql.format(folder=folder))
    sent = sum(count for (_, name), count in (read_traffic(nodes) - before).items() if name == "sent")
    count = wanted[0] if write.sql.startswith("CREATE") else client.rowcount  # libpq ignores CrateDB's tag.
    if (found := (count, client.ask(write.check))) != wanted:
        raise RuntimeError(f"{len(nodes)} nodes give {found}, and PostgreSQL gives {wanted}: {write.sql}")
    return Cost(busiest_ms=max(used), total_ms=sum(used), elapsed_ms=elapsed_ms, sent_bytes=sent)


def _compare(name: str, costs: Sequence[Cost], postgres_ms: float, sizes: Sequence[int]) -> list[Claim]:
    """Print the costs of a write, and return them beside its aims."""
    write, alone_ms, claims = WRITES[name], costs[0].total_ms, []
    shown = (cost.describe(alone_ms) for cost in costs[1:])
    print(f"{name:18} one node {alone_ms:5.0f} ms, {alone_ms / postgres_ms:4.1f} × PostgreSQL", *shown, flush=True)
    if write.postgres_aim is not None:
        claims.append(Claim(f"{name}, one node", alone_ms, postgres_ms, "ms", "PostgreSQL", write.postgres_aim, True))
    for size, cost in zip(sizes, costs[1:], strict=True):
        claims.append(_claim_gain(name, alone_ms, cost.busiest_ms, size))
        if write.is_in_place:
            claims.append(Claim(f"{name}, sent by {size}", cost.sent_bytes / 1e6, _SENT_MB_AIM, "MB", "limit", 1, True))
    return claims


def _claim_gain(name: str, alone_ms: float, busiest_ms: float, size: int) -> Claim:
    return Claim(name, alone_ms, busiest_ms, "ms", f"busiest of {size}", _GAIN_AIMS.get(size, 1.0), False)


def _compare_key_updates(client: Client, nodes: Sequence[Node]) -> Claim:
    """Compare the processor time of all nodes for the two forms of an update by key. Each changes other rows."""
    batches = 2 * _KEY_ROUNDS
    keys = client.ask(f"SELECT o_orderkey FROM copied ORDER BY 1 LIMIT {batches * _KEYS_PER_ROUND}")
    client.wait_until_quiet()
    used_us = []
    for number, sql in enumerate((_CONDITIONAL_UPDATE, _PLAIN_UPDATE) * _KEY_ROUNDS):
        own = keys[number::batches]
        used_us.append(sum(client.measure(sql, own)[0]) * 1000 / len(own))
        if client.rowcount != len(own):
            raise RuntimeError(f"{client.rowcount} of {len(own)} rows were changed: {sql}")
    conditional, plain = statistics.median(used_us[::2]), statistics.median(used_us[1::2])
    name = f"{_BY_KEY}, condition and RETURNING, on {len(nodes)}"
    return Claim(name, conditional, plain, "µs", "plain", _CONDITIONAL_AIM, True)

"""The step that dumps the database: with the statements that pg_dump sends, or now and then with pg_dump itself."""

from __future__ import annotations

import json
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from tests.simulation.database.checks import compute_groups
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import ORDERS_SCHEMA, SENT_BY, Database
from tests.simulation.database.steps.step import Step, require
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.postgres_tools import run_tool
from tests.simulation.nodes.protocol_clients import PostgresClient

#: pg_dump's queries of the catalog take as long as a whole history.
_RELOADS: Final = 0.1
_OPENING: Final = (
    "SELECT pg_catalog.set_config('search_path', '', false)",
    "SET synchronize_seqscans TO off",
    "BEGIN",
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
)
_BUCKETS: Final = "_expired_buckets"
_LIST_BUCKETS: Final = (
    f"SELECT relname, obj_description(oid, 'pg_class') FROM pg_catalog.pg_class WHERE relname LIKE '%{_BUCKETS}'"
)


@dataclass(frozen=True)
class Dump(Step):
    """Reads a dump. With ``reloads``, pg_dump writes one, all tables are dropped, and psql restores them."""

    reloads: bool = False

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.happens(_RELOADS))

    def apply(self, database: Database) -> None:
        require(database.tables)
        if self.reloads:
            require(shutil.which("pg_dump") and shutil.which("psql") and not database.is_disk_full)
            require(all(database.owner_may(one, need) for one in database.rollups.values() for need in ("DQL", "DDL")))
            for table in database.tables.values():
                table.id, table.unrefreshed = (
                    database.make_id(),
                    dict.fromkeys(table.rows if table.may_lag else (), (None,)),
                )
                table.change_rows(lambda row: {column: one for column, one in row.items() if column != SENT_BY})

    def may_be_refused(self, database: Database) -> bool:
        return False

    async def run(self, cluster: Cluster, database: Database) -> None:
        if not self.reloads:
            await read_dump(cluster, database)
            return
        script = await run_tool(cluster.chance.choice(cluster.processes), ["pg_dump"])
        for name in database.tables:
            await cluster.sql(f"DROP TABLE {name} CASCADE")
        if database.shipped_orders:
            await cluster.sql(f"DROP SCHEMA {ORDERS_SCHEMA} CASCADE")
        await run_tool(cluster.chance.choice(cluster.processes), ["psql", "-Xq", "-vON_ERROR_STOP=1"], script=script)

    def simplify(self) -> list[Step]:
        return [Dump()] if self.reloads else []


async def read_dump(
    cluster: Cluster, database: Database, *, meanwhile: Callable[[], Awaitable[None]] | None = None
) -> None:
    """Read all tables as pg_dump does, and check that the dump has each row once: in its table or in expired buckets.

    ``meanwhile`` is called before one of the tables is read.
    """
    cluster.world.record_event("pg_dump", "begins")
    with closing((client := await cluster.connect_postgres()).connection):
        for statement in _OPENING:
            await client.query(statement)
        comments = dict((await client.query(_LIST_BUCKETS)).rows) if database.rollups else {}
        names = sorted([*database.tables, *comments])
        for name in names:
            await client.query(f"LOCK TABLE doc.{name} IN ACCESS SHARE MODE")
        interrupted, counts = cluster.chance.choice(names), {}
        for name in names:
            if meanwhile is not None and name == interrupted:
                await meanwhile()
            counts[name] = await _count_rows(client, name, comments.get(name))
    for name, table in database.tables.items():
        if meanwhile is None and counts[name] != Counter(time_ms for _, time_ms in table.rows):
            raise Violation(f"a dump has other rows than the model: {counts[name]}")
    for name, rollup in database.rollups.items():
        found, expected = Counter[int](), Counter[int]()
        buckets = counts.get((rollup.source or name) + _BUCKETS, Counter())
        for time_ms, count in (buckets + counts[rollup.table]).items():
            found[rollup.find_bucket(time_ms)] += count
        for (bucket, _), (count, *_) in compute_groups(rollup, database.tables[rollup.table]).items():
            expected[bucket] += count
        if found != expected:
            raise Violation(f"a dump does not have each row of a rollup once: {found}, not {expected}")


async def _count_rows(client: PostgresClient, name: str, comment: str | None) -> Counter[int]:
    """Return the rows of a table by their times, or the rows that expired buckets stand for by their buckets."""
    columns = "time"
    if comment is not None:
        roles = json.loads(comment[comment.index("{") :])["roles"]
        count = next(column for column, some in roles.items() if any(role.startswith("n/") for role in some))
        columns = f'bucket, "{count}"'
    counts = Counter[int]()
    for line in (await client.query(f"COPY doc.{name} ({columns}) TO stdout")).copied.decode().splitlines():
        time, *number = line.split("\t")
        counts[round(datetime.fromisoformat(time).timestamp() * 1000)] += int(number[0]) if number else 1
    return counts
